//! The manual's entry for each label. It is compiled in, because a site may have no internet.

use super::Problem;

const PAGE: &str = include_str!("../../../docs/problems.md");

/// A row of the page, as plain text.
pub struct Remedy {
    pub labels: Vec<&'static str>,
    pub meaning: String,
    pub steps: String,
}

impl Remedy {
    /// A label can have several, if its severity varies.
    pub fn of(label: &str) -> Vec<Remedy> {
        let is_meant = |it: &&str| Problem::is_same_label(it, label);
        Remedy::all().filter(|remedy| remedy.labels.iter().any(is_meant)).collect()
    }

    fn all() -> impl Iterator<Item = Remedy> {
        PAGE.lines().filter_map(|line| {
            let row = line.strip_prefix("| `")?.strip_suffix(" |")?;
            let (labels, texts) = row.split_once("` | ")?;
            let (meaning, steps) = texts.split_once(" | ")?;
            let labels = labels.split("`, `").collect();
            Some(Remedy { labels, meaning: plain(meaning), steps: plain(steps) })
        })
    }
}

/// Makes a cell a sentence without markup. A link becomes its text and the name of its page.
fn plain(cell: &str) -> String {
    let (mut text, mut rest) = (String::new(), cell);
    while let Some((before, after)) = rest.split_once("](")
        && let (Some((start, words)), Some((target, after))) =
            (before.rsplit_once('['), after.split_once(')'))
    {
        let page = target.split('#').next().filter(|page| !page.is_empty());
        text += &format!("{start}{words}");
        text.extend(page.map(|page| format!(" ({page})")));
        rest = after;
    }
    (text + rest).replace('`', "") + "."
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::path::Path;

    /// Collects the strings in capitals from the rules' sources.
    fn labels_in(path: &Path, labels: &mut BTreeSet<String>) {
        if path.is_dir() {
            return path.read_dir().unwrap().for_each(|it| labels_in(&it.unwrap().path(), labels));
        }
        let source = std::fs::read_to_string(path).unwrap();
        let rules = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let is_word = |word: &str| {
            let is_capital = |it: char| it.is_ascii_uppercase() || it == '-';
            word == "0" || !word.is_empty() && word.chars().all(is_capital)
        };
        let is_label = |text: &&str| text.len() > 3 && text.split(' ').all(is_word);
        labels.extend(rules.split('"').filter(is_label).map(String::from));
    }

    #[test]
    fn the_manual_has_a_remedy_for_exactly_the_labels_of_the_rules() {
        let mut labels = BTreeSet::new();
        labels_in(Path::new("src/status/health"), &mut labels);
        // A placeholder in a message.
        labels.remove("FINGERPRINT");
        let listed = Remedy::all().inspect(|it| assert!(it.steps.len() > 10, "{:?}", it.labels));
        let listed: BTreeSet<String> = listed.flat_map(|it| it.labels).map(String::from).collect();
        assert_eq!(Vec::from_iter(labels.symmetric_difference(&listed)), [""; 0]);
        assert!(labels.len() > 100 && !Remedy::of("mirror_down").is_empty());
    }

    #[test]
    fn markup_becomes_plain_text() {
        let cell = "Set `[auth]`, see [logins](security.md#users) or [below](#past-losses)";
        assert_eq!(plain(cell), "Set [auth], see logins (security.md) or below.");
    }
}
