//! Which ACLs are meant, as `weir acl` and the console name them: a user, operations, resources.

use super::{Removed, create, delete, is_last_administrator, principal};
use crate::cli::Failure;
use crate::cli::args::access::Resources;
use crate::cli::said::Refusal;
use weir_bridge::client::Client;
use weir_core::auth::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};

/// Type, pattern and name.
pub type Resource = (ResourceType, PatternType, String);

pub struct Named {
    pub user: String,
    pub operations: Vec<Operation>,
    pub resources: Vec<Resource>,
    /// `None`: whatever it is.
    pub permission: Option<Permission>,
    pub host: Option<String>,
}

impl Named {
    pub fn read(
        user: &str,
        operations: &[String],
        resources: &Resources,
    ) -> Result<Named, Failure> {
        Ok(Named {
            user: user.into(),
            operations: self::operations(operations)?,
            resources: resources.read()?,
            permission: None,
            host: None,
        })
    }

    /// Adds an ACL for each operation on each resource.
    pub async fn add(&self, client: &Client) -> Result<Vec<Acl>, Refusal> {
        if self.resources.is_empty() {
            return Err(Failure::Usage(format!("{NO_RESOURCE} or --cluster")).into());
        }
        if self.operations.is_empty() {
            return Err(Failure::Usage(NO_OPERATION.into()).into());
        }
        let acl = |(resource, pattern, name): &Resource, operation: &Operation| Acl {
            resource: *resource,
            pattern: *pattern,
            name: name.clone(),
            principal: principal(&self.user),
            host: self.host.clone().unwrap_or_else(|| "*".into()),
            operation: *operation,
            permission: self.permission.unwrap_or(Permission::Allow),
        };
        let of = |resource| self.operations.iter().map(move |operation| acl(resource, operation));
        let acls: Vec<Acl> = self.resources.iter().flat_map(of).collect();
        create(client, &acls).await?;
        Ok(acls)
    }

    /// Removes those ACLs of the user that are for these operations and resources; where none are
    /// named, for any.
    pub async fn remove(&self, client: &Client) -> Result<Removed, Refusal> {
        let mut acls = super::acls(client).await?.site;
        let is_last = is_last_administrator(&acls, |acl| self.includes(acl));
        acls.retain(|acl| self.includes(acl));
        if acls.is_empty() {
            let hint = "`weir acl list` shows all ACLs";
            return Err(format!("{} has no such ACL: {hint}", self.user).into());
        }
        delete(client, &acls).await?;
        Ok(Removed::new(client, acls, is_last).await)
    }

    fn includes(&self, acl: &Acl) -> bool {
        let resource = (acl.resource, acl.pattern, acl.name.clone());
        acl.principal == principal(&self.user)
            && (self.operations.is_empty() || self.operations.contains(&acl.operation))
            && (self.resources.is_empty() || self.resources.contains(&resource))
            && self.permission.is_none_or(|permission| permission == acl.permission)
            && self.host.as_ref().is_none_or(|host| *host == acl.host)
    }
}

pub const NO_OPERATION: &str = "name an operation, such as read";
pub const NO_RESOURCE: &str = "name a resource by --topic, --mqtt, --group, --transactional-id";

fn operations(words: &[String]) -> Result<Vec<Operation>, Failure> {
    let mut operations = Vec::new();
    for word in words {
        match word.to_ascii_lowercase().as_str() {
            "publish" => operations.push(Operation::Write),
            "subscribe" | "receive" => operations.push(Operation::Read),
            "readwrite" => operations.extend([Operation::Read, Operation::Write]),
            _ => operations.push(Operation::named(word).ok_or_else(|| {
                let known: Vec<String> = Operation::ALL.iter().map(|it| self::word(*it)).collect();
                Failure::Usage(format!("{word:?} is no operation: there are {}", known.join(", ")))
            })?),
        }
    }
    Ok(operations)
}

/// As commands take it: `describe-configs`.
pub fn word(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

impl Resources {
    fn read(&self) -> Result<Vec<Resource>, Failure> {
        let kafka = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let pattern = if self.prefix { PatternType::Prefixed } else { PatternType::Literal };
        let mut resources = Vec::new();
        for (resource, names) in kafka {
            for name in names {
                if name.len() > 1 && name.ends_with('*') {
                    let start = name.trim_end_matches('*');
                    return Err(Failure::Usage(format!(
                        "{name}: for all names that begin with {start}, write {start} and --prefix"
                    )));
                }
                resources.push((resource, pattern, name.clone()));
            }
        }
        if self.prefix && resources.is_empty() {
            return Err(Failure::Usage(
                "--prefix is for Kafka's resources: MQTT topic filters have # and +".into(),
            ));
        }
        let filters = self.mqtt.iter().cloned();
        resources.extend(filters.map(|it| (ResourceType::MqttTopic, PatternType::Literal, it)));
        if self.cluster {
            resources.push((ResourceType::Cluster, PatternType::Literal, CLUSTER.into()));
        }
        Ok(resources)
    }
}
