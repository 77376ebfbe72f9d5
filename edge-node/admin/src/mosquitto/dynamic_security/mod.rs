//! Converts the JSON file of Mosquitto's Dynamic Security plugin into a password and an ACL file.
//!
//! The format and its defaults are those of `clients.c`, `groups.c` and `roles.c` in
//! `plugins/dynamic-security` of Mosquitto 2.0 and 2.1.

mod permissions;
mod sharing;
mod topics;

use super::conf::{Conf, Line};
use super::toml::Document;
use permissions::Permissions;
use serde::Deserialize;
use sharing::SharedLines;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use weir_net::auth::files::check_hash;
use weir_protocol::small::OrderBy;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DynamicSecurity {
    clients: Vec<Client>,
    groups: Vec<Group>,
    roles: Vec<Role>,
    anonymous_group: Option<String>,
    #[serde(rename = "defaultACLAccess")]
    defaults: BTreeMap<String, bool>,
    change_index: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Client {
    username: String,
    clientid: Option<String>,
    disabled: bool,
    roles: Vec<Link>,
    /// Mosquitto 2.1 writes this instead of the next three.
    encoded_password: Option<String>,
    password: Option<String>,
    salt: String,
    iterations: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    groupname: String,
    roles: Vec<Link>,
    clients: Vec<Link>,
}

/// A reference to a role, or to a member of a group.
#[derive(Deserialize)]
struct Link {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Role {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    acls: Vec<Acl>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Acl {
    acltype: String,
    topic: String,
    priority: i64,
    allow: bool,
}

/// The differences for the report, each with the clients that it affects.
#[derive(Default)]
struct Notes<'a>(BTreeMap<String, Vec<&'a str>>);

impl DynamicSecurity {
    /// Reads the file that a line names. An error does not quote its contents.
    pub fn read(conf: &Conf, line: &Line) -> Result<DynamicSecurity, String> {
        let text = weir_net::text::read(&conf.resolve(&line.value), 16 << 20)?;
        let mut plugin: DynamicSecurity = serde_json::from_str(&text)
            .map_err(|error| format!("line {} of the file is not valid", error.line()))?;
        let mut names = BTreeSet::new();
        plugin.clients.retain(|client| names.insert(client.username.clone()));
        for role in &mut plugin.roles {
            role.acls.order_by_key(|acl| Reverse(acl.priority));
        }
        Ok(plugin)
    }

    pub fn password_file(&self, document: &mut Document) -> String {
        // No password has this hash. Without a line, the name could connect as anonymous.
        let locked = format!("$6${}${}==", "A".repeat(16), "A".repeat(86));
        let (mut text, mut notes) = (String::new(), Notes::default());
        for client in &self.clients {
            let (name, id) = (client.username.as_str(), client.clientid.as_deref());
            if !fits_line(name)
                || name.contains(':')
                || name.starts_with('#')
                || !id.is_none_or(fits_line)
            {
                notes.add("a password file cannot hold the name or client identifier".into(), name);
                continue;
            }
            let hash = client.hash().unwrap_or_else(|why| {
                notes.add(format!("no login with a password, because {why}"), name);
                locked.clone()
            });
            let binding = id.map(|id| format!(":clientid={id}")).unwrap_or_default();
            text += &format!("{name}:{hash}{binding}\n");
        }
        notes.report(document);
        text
    }

    pub fn acl_file(&self, document: &mut Document) -> String {
        let mut shared = SharedLines::default();
        let mut notes = Notes::default();
        let (anonymous, differences) = Permissions::of(self, None).convert();
        differences.into_iter().for_each(|note| notes.add(note, "anonymous clients"));
        let mut previous = None;
        for client in &self.clients {
            let name = &client.username;
            if client.disabled || !fits_line(name) {
                notes.add("no permissions are imported".into(), name);
                continue;
            }
            let roles = self.roles_of(Some(client));
            let names: Vec<&str> = roles.iter().map(|role| role.rolename.as_str()).collect();
            // Without placeholders, the same roles give the same lines.
            let is_same = roles.iter().flat_map(|it| &it.acls).all(|it| !it.topic.contains('%'));
            previous.take_if(|(before, _)| !is_same || *before != names);
            let (_, (lines, differences)) = previous.get_or_insert_with(|| {
                (names.clone(), Permissions::of(self, Some(client)).convert())
            });
            differences.iter().for_each(|note| notes.add(note.clone(), name));
            shared.add(name, names, lines);
        }
        notes.report(document);
        // The lines for anonymous clients come before the first `role` or `user` line.
        anonymous + &shared.text()
    }

    /// The roles of a client, or of anonymous clients, in the order in which they are checked.
    fn roles_of(&self, client: Option<&Client>) -> Vec<&Role> {
        let membership = |group: &Group| match client {
            Some(client) => {
                group.clients.iter().find(|it| it.name == client.username).map(Link::rank)
            }
            None => (self.anonymous_group.as_ref() == Some(&group.groupname)).then_some(Reverse(0)),
        };
        let groups = self.groups.iter();
        let groups: BTreeMap<_, _> =
            groups.filter_map(|it| Some(((membership(it)?, &it.groupname), &it.roles))).collect();
        let lists = client.map(|client| &client.roles).into_iter().chain(groups.into_values());
        lists
            .flat_map(|links| BTreeSet::from_iter(links.iter().map(|it| (it.rank(), &it.name))))
            .filter_map(|(_, name)| self.roles.iter().find(|role| role.rolename == *name))
            .collect()
    }

    /// Whether Mosquitto 2.1 wrote the file. Earlier releases take `%u` and `%c` literally.
    fn has_placeholders(&self) -> bool {
        self.change_index.is_some() || self.clients.iter().any(|it| it.encoded_password.is_some())
    }
}

impl Client {
    fn hash(&self) -> Result<String, String> {
        let hash = match (&self.encoded_password, &self.password) {
            _ if self.disabled => return Err("the client is disabled".into()),
            (Some(encoded), _) => encoded.clone(),
            (None, Some(hash)) => format!("$7${}${}${hash}", self.iterations, self.salt),
            (None, None) => return Err("none is set".into()),
        };
        check_hash(&hash).map(|()| hash)
    }
}

impl Link {
    fn rank(&self) -> Reverse<i64> {
        Reverse(self.priority.unwrap_or(-1))
    }
}

impl<'a> Notes<'a> {
    fn add(&mut self, note: String, client: &'a str) {
        self.0.entry(note).or_default().push(client);
    }

    fn report(self, document: &mut Document) {
        for (note, clients) in self.0 {
            document.difference(format!("Dynamic Security: {note} ({})", clients.join(", ")));
        }
    }
}

/// Whether text reads back unchanged from a line of a password or ACL file.
fn fits_line(text: &str) -> bool {
    let is_unfit = |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER;
    !text.is_empty() && text.trim() == text && !text.contains(is_unfit)
}
