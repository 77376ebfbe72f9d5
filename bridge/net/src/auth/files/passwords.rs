//! Parses `auth.password_file`: users and password hashes, as written by `mosquitto_passwd`.
//!
//! As in Mosquitto 2.1 (`plugins/password-file/password_parse.c`), `#` starts a comment, a line
//! without `:` is ignored, the first entry for a name wins, and an invalid line affects only its
//! own user.

use super::super::secret::Secret;
use crate::text::NOT_UTF8;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Returns the users, and one error message per invalid line.
pub fn read(text: &str) -> (BTreeMap<String, Secret>, Vec<String>) {
    let (mut users, mut problems) = (BTreeMap::new(), Vec::new());
    for (number, line) in (1..).zip(text.lines()) {
        let Some((name, rest)) = line.split_once(':').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let name = name.trim();
        let hash = rest.split(':').next().unwrap_or_default().trim();
        let mut fail = |why: &str| problems.push(format!("line {number}: {why}"));
        if name.is_empty() {
            fail("there is no name before the colon");
        } else if name.contains(char::REPLACEMENT_CHARACTER) {
            fail(&format!("the name is {NOT_UTF8}"));
        } else if let Entry::Vacant(entry) = users.entry(name.to_string()) {
            match Secret::read(hash) {
                Ok(secret) => _ = entry.insert(secret),
                Err(why) => fail(&format!("{name} cannot log in: {why}")),
            }
        } else {
            fail(&format!("{name} is listed more than once; the first entry is used"));
        }
    }
    (users, problems)
}
