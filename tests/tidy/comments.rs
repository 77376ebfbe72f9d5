//! Comments start with a noun or a verb, not with a question word.

use super::{report, sources};

const QUESTION_WORDS: [&str; 3] = ["What", "Who", "Whoever"];

/// Returns the numbers of the lines on which a comment, or a paragraph of one, opens with such a
/// word.
fn unclear_openings(text: &str) -> Vec<usize> {
    let (mut found, mut previous_marker) = (Vec::new(), None);
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_start();
        let marker = ["///", "//!", "//"].into_iter().find(|marker| line.starts_with(marker));
        let comment = match marker {
            Some(marker) => &line[marker.len()..],
            None => line.split_once(" // ").map_or("", |(_, comment)| comment),
        };
        let first_word = comment.trim_start().split(|c: char| !c.is_alphanumeric()).next();
        let continues = marker.is_some() && marker == previous_marker;
        if !continues && first_word.is_some_and(|word| QUESTION_WORDS.contains(&word)) {
            found.push(number);
        }
        previous_marker = marker.filter(|_| !comment.is_empty());
    }
    found
}

#[test]
fn no_comment_opens_with_what_who_or_whoever() {
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        let lines = unclear_openings(text).into_iter();
        breaches.extend(lines.map(|line| format!("{}:{line}", path.display())));
    }
    report("comments must start with a noun or a verb", breaches);
}

#[test]
fn the_comment_rule_finds_each_kind_of_opening() {
    // `#` stands for the comment marker, so that this file does not break the rule.
    let check = |text: &str| unclear_openings(&text.replace('#', "//"));
    assert_eq!(check("#! What a\nfn a() {}\n    #/ Who's b\nc(); # Whoever d"), [1, 3, 4]);
    assert_eq!(check("#/ A.\n#/\n#/ What b\n# Who c"), [3, 4]);
    assert_eq!(check("#/ Whole records. Logs\n#/ What a client sent."), []);
}
