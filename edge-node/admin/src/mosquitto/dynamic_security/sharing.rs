//! Writes an ACL file in which lines that the same clients have appear once, as a role.
//!
//! Why not the plugin's roles as they are: priorities and placeholders make a role's lines depend
//! on the client and on its other roles.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct SharedLines<'a> {
    clients: Vec<Member<'a>>,
    /// The indexes of the clients that have each line.
    lines: BTreeMap<String, Vec<usize>>,
}

struct Member<'a> {
    name: &'a str,
    /// The names of its roles in the plugin.
    roles: Vec<&'a str>,
}

impl<'a> SharedLines<'a> {
    pub fn add(&mut self, name: &'a str, roles: Vec<&'a str>, lines: &str) {
        for line in lines.split_inclusive('\n') {
            self.lines.entry(line.into()).or_default().push(self.clients.len());
        }
        self.clients.push(Member { name, roles });
    }

    /// The roles, and then the users.
    pub fn text(&self) -> String {
        let mut groups: BTreeMap<&[usize], Vec<&str>> = BTreeMap::new();
        for (line, clients) in &self.lines {
            groups.entry(clients).or_default().push(line);
        }
        let mut text = String::new();
        let mut names = BTreeSet::new();
        let mut users: Vec<String> =
            self.clients.iter().map(|client| format!("\nuser {}\n", client.name)).collect();
        for (clients, lines) in groups {
            let mut own = lines.concat();
            if clients.len() > 1 && lines.len() > 1 {
                let base = self.common_role(clients);
                let mut name = base.to_string();
                let mut number = 1;
                while !names.insert(name.clone()) {
                    number += 1;
                    name = format!("{base}-{number}");
                }
                text += &format!("\nrole {name}\n{own}");
                own = format!("use {name}\n");
            }
            clients.iter().for_each(|client| users[*client] += &own);
        }
        text + &users.concat()
    }

    /// The plugin's role that all these clients have, and the fewest others.
    fn common_role(&self, clients: &[usize]) -> &'a str {
        let has = |client: &Member, role: &str| client.roles.contains(&role);
        let roles = self.clients[clients[0]].roles.iter().copied();
        roles
            .filter(|role| super::fits_line(role))
            .filter(|role| clients.iter().all(|client| has(&self.clients[*client], role)))
            .min_by_key(|role| self.clients.iter().filter(|client| has(client, role)).count())
            .unwrap_or("shared")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_the_same_clients_become_one_role() {
        let mut shared = SharedLines::default();
        shared.add("ann", vec!["all", "pump"], "a\nb\nc\nd\nann\n");
        shared.add("bob", vec!["all", "pump"], "a\nb\nc\nd\n");
        shared.add("cy", vec!["all"], "a\nb\ne\nf\n");
        shared.add("di", vec!["all"], "e\nf\n");
        shared.add("ed", vec![], "");
        assert_eq!(
            shared.text(),
            "\nrole pump\nc\nd\n\nrole all\na\nb\n\nrole all-2\ne\nf\n\
             \nuser ann\nann\nuse pump\nuse all\n\nuser bob\nuse pump\nuse all\n\
             \nuser cy\nuse all\nuse all-2\n\nuser di\nuse all-2\n\nuser ed\n"
        );
    }
}
