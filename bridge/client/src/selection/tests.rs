//! Tests topic patterns and their memory.

#![allow(clippy::unwrap_used)]

use super::*;
use regex_lite::Regex;

#[test]
fn names_and_prefixes_match_as_regular_expressions_do() {
    let patterns = ["", ".*", "a", "a.b", r"a\.b", "a-.*", r"a\..*", r"a\.*", "a.*b", r"a\\.", "."];
    let topics = ["a", "b", "ab", "a.", "a..", "a.b", "a-b", "a-", "a.bc", "xa.b"];
    for pattern in patterns {
        let filter = TopicFilter::new(&[pattern.into()]).unwrap();
        let regex = Regex::new(&format!("^(?:{pattern})$")).unwrap();
        for topic in topics {
            assert_eq!(filter.matches(topic), regex.is_match(topic), "{pattern} {topic}");
        }
    }
}

#[test]
fn patterns_that_exceed_their_memory_are_refused() {
    let many = (0..2_000).map(|n| format!(r"(\w{{100}}){{9}}x{n}")).collect();
    let repeated = vec![r"((\w{1000}){1000}){1000}".into()];
    let groups = vec!["(a)".repeat(2_000)];
    let long = vec!["a|".repeat(100_000)];
    for patterns in [many, repeated, groups, long] {
        let error = TopicFilter::new(&patterns).unwrap_err();
        assert!(error.contains("8 MiB of memory") && error.len() < 400, "{error}");
    }
    let error = TopicFilter::new(&["a(".into()]).unwrap_err();
    assert!(error.contains("not a valid regular expression"), "{error}");
}

#[test]
fn thousands_of_ordinary_patterns_fit() {
    let names = (0..10_000).map(|n| format!(r"plant\.line-{n}.*"));
    let patterns: Vec<String> = names.chain((0..500).map(|n| format!("hall{n}-[0-9]+"))).collect();
    let filter = TopicFilter::new(&patterns).unwrap();
    assert!(filter.matches("plant.line-9999.a") && filter.matches("hall7-12"));
    assert!(!filter.matches("hall7-x"));
}

#[test]
fn filters_share_their_patterns_and_lists_share_the_limit() {
    let list = |name: &str| (0..40).map(|n| format!(r"\w{{400}}{name}{n}")).collect::<Vec<_>>();
    let one = list("one");
    let other = list("other");
    let [first, second] = [&one, &one].map(|it| TopicFilter::new(it).unwrap());
    assert!(Arc::ptr_eq(&first.0[0], &second.0[0]));
    assert!(TopicFilter::memory_bytes(&mut other.iter()).is_ok());
    assert!(TopicFilter::memory_bytes(&mut one.iter().chain(&other)).is_err());
}
