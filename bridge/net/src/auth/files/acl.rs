//! Parses `auth.acl_file`: permissions for MQTT topics, in the format of Mosquitto's `acl_file`.
//!
//! ```text
//! # ...                                        a comment
//! user NAME                                    the user that the following `topic` lines apply to;
//!                                              lines before the first apply to anonymous clients
//! topic [read|write|readwrite|deny] FILTER     a permission; the default is `readwrite`
//! pattern [read|write|readwrite|deny] FILTER   the same for all clients, with %u for the user name
//!                                              and %c for the client identifier
//! role NAME                                    like `user`, for lines that several users share
//! use NAME                                     gives the user the lines of an earlier role
//! ```
//!
//! As in Mosquitto 2.1 (`plugins/acl-file/acl_parse.c`), one invalid line rejects the whole file.
//! This parser is more lenient in two ways: comments may be indented, and tabs count as spaces.
//! It also accepts `role`, `use`, `deny-read` and `deny-write`, which imported Dynamic Security
//! roles need.

use super::contents::{Contents, Entries, ParseError, lines, report};
use crate::filter_is_valid;
use crate::text::NOT_UTF8;
use weir_protocol::auth::{AclFileBuilder, MqttRule, Permission};

#[derive(Default)]
struct Parser {
    rules: AclFileBuilder,
    is_in_role: bool,
    remarks: Vec<String>,
}

/// Returns the rules, with remarks on lines that have no effect.
pub fn read(file: &[u8], bytes_max: usize) -> Result<Contents, ParseError> {
    let mut parser = Parser::default();
    let mut errors = Vec::new();
    for (number, line) in lines(file) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Err(why) = parser.add(number, line) {
            report(&mut errors, &format!("line {number}: {why}"));
        }
        if parser.rules.bytes() > bytes_max {
            return Err(ParseError::TooLarge { line: number });
        }
    }
    let Parser { rules, remarks, .. } = parser;
    match errors.is_empty() {
        true => Ok(Contents { bytes: rules.bytes(), entries: Entries::Rules(rules), remarks }),
        false => Err(ParseError::Invalid(errors)),
    }
}

impl Parser {
    fn add(&mut self, number: usize, line: &str) -> Result<(), String> {
        let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let rest = rest.trim_start();
        match word {
            _ if line.contains(char::REPLACEMENT_CHARACTER) => {
                return Err(format!("the text is {NOT_UTF8}"));
            }
            "user" | "role" | "use" if rest.is_empty() => {
                return Err(format!("a name is missing after \"{word}\""));
            }
            "user" => {
                self.is_in_role = false;
                self.rules.start_user(rest);
            }
            "role" => {
                self.is_in_role = true;
                self.rules.start_role(rest);
            }
            "use" if self.is_in_role => return Err("a role cannot use another role".into()),
            "use" => {
                let is_known = self.rules.use_role(rest);
                let unknown = || format!("there is no \"role {rest}\" before this line");
                is_known.then_some(()).ok_or_else(unknown)?;
            }
            "topic" => match rule(rest)? {
                // Only `pattern` lines substitute these. Keeping the rule would grant access to a
                // user's topics.
                rule if has_placeholder(&rule.filter) => {
                    let remark = format!(
                        "line {number} has no effect: %u and %c are only substituted in lines \
                         that start with \"pattern\""
                    );
                    report(&mut self.remarks, &remark);
                }
                rule => self.rules.add_topic(rule),
            },
            "pattern" => self.rules.add_pattern(rule(rest)?),
            _ => {
                let expected = "expected user, topic, pattern, role or use";
                return Err(format!("unknown keyword \"{word}\": {expected}"));
            }
        }
        Ok(())
    }
}

fn has_placeholder(filter: &str) -> bool {
    filter.contains("%u") || filter.contains("%c")
}

fn rule(text: &str) -> Result<MqttRule, String> {
    let (access, filter) = match text.split_once(char::is_whitespace) {
        Some((access, filter)) => (access, filter.trim_start()),
        None => ("readwrite", text),
    };
    let (publish, receive, permission) = match access {
        "read" => (false, true, Permission::Allow),
        "write" => (true, false, Permission::Allow),
        "readwrite" => (true, true, Permission::Allow),
        "deny" => (true, true, Permission::Deny),
        "deny-read" => (false, true, Permission::Deny),
        "deny-write" => (true, false, Permission::Deny),
        _ => {
            return Err(format!(
                "unknown access type \"{access}\": expected read, write, readwrite or deny"
            ));
        }
    };
    if !filter_is_valid(filter) {
        return Err(format!("\"{filter}\" is not a valid MQTT topic filter"));
    }
    Ok(MqttRule { principal: None, filter: filter.into(), publish, receive, permission })
}
