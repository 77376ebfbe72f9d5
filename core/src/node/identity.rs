//! A client's identity, and the authorization checks based on it.

use crate::auth::{CLUSTER, Client, Operation, Principal, ResourceType, Rights};
use crate::error::ErrorCode;
use crate::metadata::{Image, Topic};
use crate::types::TopicId;
use alloc::string::String;

#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub principal: Principal,
    /// The client's address. Empty when the driver does not say.
    pub host: String,
    /// Nobody can listen in.
    pub encrypted: bool,
    /// What the rights make of all that, kept for the next request.
    pub standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// He has to log in first.
    Unauthenticated,
    /// He may do what the rights allow.
    Client,
    /// He may do everything.
    Administrator,
}

impl Default for Identity {
    /// The gateway itself.
    fn default() -> Identity {
        Identity {
            principal: Principal::Gateway,
            host: String::new(),
            encrypted: true,
            standing: Standing::Administrator,
        }
    }
}

impl Identity {
    pub fn new(principal: Principal, host: String, encrypted: bool, rights: &Rights) -> Identity {
        let mut identity = Identity { principal, host, encrypted, ..Identity::default() };
        identity.judge(rights);
        identity
    }

    /// Somebody who is gone, or of whom nothing is known.
    pub fn nobody(rights: &Rights) -> Identity {
        Identity::new(Principal::Anonymous, String::new(), false, rights)
    }

    pub fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }

    /// Takes note of what these rights say.
    pub fn judge(&mut self, rights: &Rights) {
        let client = self.client();
        self.standing = match rights.lets_in(&client) {
            _ if rights.is_administrator(&client) => Standing::Administrator,
            true => Standing::Client,
            false => Standing::Unauthenticated,
        };
    }
}

/// Who asks, and what he may do.
#[derive(Clone, Copy)]
pub(super) struct Asking<'a> {
    client: Client<'a>,
    standing: Standing,
    rights: &'a Rights,
}

static ANONYMOUS: Principal = Principal::Anonymous;

impl<'a> Asking<'a> {
    pub fn new(identity: Option<&'a Identity>, rights: &'a Rights) -> Asking<'a> {
        let (client, standing) = match identity {
            Some(identity) => (identity.client(), identity.standing),
            None => {
                let nobody = Identity::nobody(rights);
                (Client { principal: &ANONYMOUS, host: "" }, nobody.standing)
            }
        };
        Asking { client, standing, rights }
    }

    /// Nothing needs to be looked up for him.
    pub fn is_administrator(self) -> bool {
        self.standing == Standing::Administrator
    }

    pub fn may(self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        match self.standing {
            Standing::Administrator => true,
            Standing::Client => {
                self.rights.decide_by_acls(&self.client, operation, resource, name).is_allowed()
            }
            Standing::Unauthenticated => false,
        }
    }

    pub fn may_topic(self, operation: Operation, name: &str) -> bool {
        self.may(operation, ResourceType::Topic, name)
    }

    pub fn may_group(self, operation: Operation, name: &str) -> bool {
        self.may(operation, ResourceType::Group, name)
    }

    /// The topic, if he may do this to it. Who may not does not find out whether there is one.
    pub fn topic<'i>(
        self,
        image: &'i Image,
        name: &str,
        operation: Operation,
    ) -> Result<&'i Topic, ErrorCode> {
        match self.may_topic(operation, name) {
            true => image.topic(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            false => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        }
    }

    pub fn topic_by_id(
        self,
        image: &Image,
        id: TopicId,
        operation: Operation,
    ) -> Result<&Topic, ErrorCode> {
        let topic = image.topic_by_id(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        let may = self.may_topic(operation, &topic.name);
        may.then_some(topic).ok_or(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    }

    /// Whether there is a topic to which he may write.
    pub fn may_write_something(self) -> bool {
        self.is_administrator()
            || self.rights.allows_any(&self.client, Operation::Write, ResourceType::Topic)
    }

    /// Which of these operations he may do, as Kafka tells it: one bit each, by its code.
    pub fn operations(self, all: i32, resource: ResourceType, name: &str) -> i32 {
        if self.is_administrator() {
            return all;
        }
        let bit = |operation: &Operation| 1 << *operation as i8;
        let may = |one: &&Operation| all & bit(one) != 0 && self.may(**one, resource, name);
        Operation::ALL.iter().filter(may).map(bit).sum()
    }

    pub fn may_cluster(self, operation: Operation) -> bool {
        self.may(operation, ResourceType::Cluster, CLUSTER)
    }

    /// See [`Rights::allows_listing`].
    pub fn may_list(self, operation: Operation) -> bool {
        self.is_administrator()
            || self.may_cluster(operation) && self.rights.allows_listing(&self.client, operation)
    }

    pub fn may_create_topic(self, topic: &str) -> bool {
        self.may_cluster(Operation::Create) || self.may_topic(Operation::Create, topic)
    }

    /// Whether there is a user of this name, or it is he himself.
    pub fn knows(self, user: &str) -> bool {
        self.rights.has_user(user) || *self.client.principal == Principal::User(user.into())
    }
}
