//! Every command has an example in its help, and every example is a valid command line.

use super::{Cli, checked, with_negative_numbers};
use clap::CommandFactory;

/// Returns the name and the closing help text of a command and of all commands below it.
fn helps(name: &str, command: &clap::Command) -> Vec<(String, String)> {
    let help = command.get_after_long_help().or(command.get_after_help());
    let own = (name.to_string(), help.map(ToString::to_string).unwrap_or_default());
    let below = command.get_subcommands();
    below.flat_map(|it| helps(&format!("{name} {}", it.get_name()), it)).chain([own]).collect()
}

/// Returns the examples in a help text, each as the arguments that a shell would pass.
fn examples(help: &str) -> Vec<Vec<String>> {
    let help = help.replace("\\\n    ", "");
    let blocks = help.split("\n\n").filter(|block| block.starts_with("Example"));
    let lines = blocks.filter_map(|block| block.split_once(':')).flat_map(|it| it.1.trim().lines());
    // A remark follows after two spaces.
    lines.filter_map(|line| line.trim().split("  ").next()).map(arguments).collect()
}

fn arguments(line: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for letter in line.chars() {
        match (letter, quote) {
            ('\'' | '"', None) => quote = Some(letter),
            _ if quote == Some(letter) => quote = None,
            (' ', None) => words.push(String::new()),
            _ => words.last_mut().expect("it starts with a word").push(letter),
        }
    }
    assert_eq!(quote, None, "{line}");
    let words = words.into_iter().skip_while(|word| word != "weir");
    words.take_while(|word| !["<", ">", "|"].contains(&word.as_str())).collect()
}

#[test]
fn every_command_has_examples_that_parse() {
    let mut parser = with_negative_numbers(Cli::command());
    for (name, help) in helps("weir", &Cli::command()) {
        let examples = examples(&help);
        assert!(!examples.is_empty(), "{name} has no example");
        for words in examples {
            let line = words.join(" ");
            assert!(line.starts_with(&name), "\"{line}\" is no example of {name}");
            if let Err(error) = parser.try_get_matches_from_mut(words).and_then(|it| checked(&it)) {
                panic!("{line}: {error}");
            }
        }
    }
}

/// Longer lines would be wrapped in the middle of an example.
#[test]
fn examples_fit_a_terminal_of_80_columns() {
    for (_, help) in helps("weir", &Cli::command()) {
        for line in help.lines().filter(|it| it.starts_with("  ") || it.starts_with("Example")) {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }
}
