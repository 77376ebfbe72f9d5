//! Parses `auth.password_file`: users and password hashes, as written by `mosquitto_passwd`.
//!
//! As in Mosquitto 2.1 (`plugins/password-file/password_parse.c`), `#` starts a comment, a line
//! without `:` is ignored, the first entry for a name wins, and an invalid line affects only its
//! own user.
//!
//! A line may end in `:clientid=ID`, which binds its user to one MQTT client identifier, like
//! `clientid` in Mosquitto's Dynamic Security.

use super::super::secret::Secret;
use super::contents::{Contents, Entries, ParseError, lines, report};
use crate::text::NOT_UTF8;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The memory of a user without its name: its hash and two derived credentials, the authorizer's
/// copies of them, and the previous copies during a reload.
const USER_BYTES: usize = 2_816;

#[derive(Debug)]
pub struct Account {
    pub secret: Secret,
    pub client_id: Option<Box<str>>,
}

/// Returns the users, with one remark per invalid line.
pub fn read(file: &[u8], bytes_max: usize) -> Result<Contents, ParseError> {
    let mut users = BTreeMap::new();
    let mut remarks = Vec::new();
    let mut bytes = 0;
    for (number, line) in lines(file) {
        let Some((name, rest)) = line.split_once(':').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let name = name.trim();
        let (hash, options) = rest.split_once(':').unwrap_or((rest, ""));
        let client_id = options.trim().strip_prefix("clientid=").map(Box::from);
        let mut fail = |why: &str| report(&mut remarks, &format!("line {number}: {why}"));
        if name.is_empty() {
            fail("there is no name before the colon");
        } else if name.contains(char::REPLACEMENT_CHARACTER) {
            fail(&format!("the name is {NOT_UTF8}"));
        } else if let Entry::Vacant(entry) = users.entry(name.to_string()) {
            match Secret::read(hash.trim()) {
                Ok(secret) => {
                    bytes += USER_BYTES + 8 * name.len() + 2 * options.len();
                    entry.insert(Account { secret, client_id });
                }
                Err(why) => fail(&format!("{name} cannot log in: {why}")),
            }
        } else {
            fail(&format!("{name} is listed more than once; the first entry is used"));
        }
        if bytes > bytes_max {
            return Err(ParseError::TooLarge { line: number });
        }
    }
    if users.is_empty() {
        report(&mut remarks, "the file has no users, so only site users can log in");
    }
    Ok(Contents { entries: Entries::Users(users), remarks, bytes })
}
