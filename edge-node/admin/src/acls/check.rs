//! Checks a permission with the gateway's own authorizer, built from its ACLs and configuration,
//! and explains the decision.

use super::authorizer::authorizer;
use super::stored::{Storage, Viewer, describe, principal_of};
use super::{Selection, Verdict, summary};
use crate::{Error, Result};
use weir_client::Client;
use weir_mqtt::{KafkaTopics, birth_of, is_read_only};
use weir_protocol::auth::{
    self, Authorizer, Decision, MqttAction, Operation, PLACEHOLDER, PatternType, ResourceType,
};

/// A permission to check.
pub struct Check {
    /// The user, the operations, exactly one resource, and the address the client connects from.
    pub selection: Selection,
    /// The MQTT client identifier, which replaces `%c` in topic filters.
    pub client_id: String,
}

/// Checks whether a user has a permission on the gateway that responds.
pub async fn check(client: &Client, check: &Check) -> Result<Verdict> {
    check.selection.check_complete()?;
    let [(resource, PatternType::Literal, name)] = &check.selection.resources[..] else {
        return Err(Error::Invalid("name exactly one resource, by its full name".into()));
    };
    let rights = authorizer(client, check.user()).await?;
    let mut topics = Vec::new();
    if *resource == ResourceType::MqttTopic {
        topics.extend(client.cluster(None).await?.topics.into_iter().map(|topic| topic.name));
    }
    Ok(check.verdict(&rights, &topics, (*resource, name)))
}

impl Check {
    fn user(&self) -> &str {
        let user = &self.selection.user;
        user.strip_prefix("User:").unwrap_or(user)
    }

    /// `topics` are the existing Kafka topics, for rules and downlinks that name them by a pattern.
    fn verdict(
        &self,
        rights: &Authorizer,
        topics: &[String],
        (resource, name): (ResourceType, &str),
    ) -> Verdict {
        let Selection { operations, host, .. } = &self.selection;
        let principal = &principal_of(self.user());
        let client = auth::Client { principal, host: host.as_deref().unwrap_or_default() };
        let decide = |it: &Operation| self.decide(rights, topics, &client, *it, (resource, name));
        let mut verdict = all(operations.iter().map(decide)).expect("there is an operation");
        let is_read = operations.iter().any(|operation| *operation != Operation::Write);
        if resource == ResourceType::MqttTopic && is_read && !verdict.allowed {
            let viewer = &Viewer { rights, client, client_id: &self.client_id };
            let found = Storage::new(rights, topics).map(|it| it.readable_through(viewer, name));
            if let Some(stored_in) = describe(&found.unwrap_or_default()) {
                verdict.why += &format!("; but {} can read it through {stored_in}", self.user());
            }
        }
        verdict
    }

    fn decide(
        &self,
        rights: &Authorizer,
        topics: &[String],
        client: &auth::Client,
        operation: Operation,
        (resource, name): (ResourceType, &str),
    ) -> Verdict {
        let mqtt = |action| self.decide_mqtt(rights, topics, client, action, name);
        match (resource, operation) {
            (ResourceType::MqttTopic, Operation::Write) => mqtt(MqttAction::Publish),
            (ResourceType::MqttTopic, Operation::All) => {
                let both = [MqttAction::Publish, MqttAction::Receive].map(mqtt);
                all(both.into_iter()).expect("there are two verdicts")
            }
            (ResourceType::MqttTopic, _) => mqtt(MqttAction::Receive),
            _ => {
                let decision = rights.decide(client, operation, resource, name);
                let mut verdict = Verdict::of(decision);
                if resource == ResourceType::Cluster && decision == Decision::DefaultAllow {
                    verdict.why.push_str("; listing users, ACLs and quotas needs an ACL");
                }
                verdict
            }
        }
    }

    fn decide_mqtt(
        &self,
        rights: &Authorizer,
        topics: &[String],
        client: &auth::Client,
        action: MqttAction,
        topic: &str,
    ) -> Verdict {
        if action == MqttAction::Publish && is_read_only(topic) {
            return Verdict { allowed: false, why: "only the gateway publishes there".into() };
        }
        let decision = rights.decide_mqtt(client, &self.client_id, action, topic);
        let is_explicit = matches!(decision, Decision::Acl(_) | Decision::Line(..));
        // Unless it is explicitly denied, a Sparkplug certificate is authorized as its birth.
        if let Some(birth) = birth_of(topic).filter(|_| decision.is_allowed() || !is_explicit) {
            return self.decide_mqtt(rights, topics, client, action, birth);
        }
        let verdict = Verdict::of(decision);
        let mapping = &rights.local().mapping;
        // Messages under `$SYS` do not come from a Kafka topic.
        let is_stored = action == MqttAction::Publish || !auth::matches("$SYS/#", topic);
        let Some(kafka) = KafkaTopics::new(mapping).filter(|_| verdict.allowed && is_stored) else {
            return verdict;
        };
        let denied = |name: &str, how: &str| {
            let denial = summary(rights.topic_denial(client, action, name)?);
            Some(Verdict { allowed: false, why: format!("{denial}; {how} {name}") })
        };
        let named = mapping.downlinks.iter().map(|(name, _)| name).filter(|it| !it.contains('*'));
        let mut downlinks = named.chain(topics).filter(|name| kafka.is_downlink(name, topic));
        let by_downlink = match action {
            MqttAction::Publish => None,
            MqttAction::Receive => {
                downlinks.find_map(|name| denied(name, "a downlink sends this topic from"))
            }
        };
        let stored_in = kafka.of_publish(topic, &self.client_id);
        by_downlink
            .or_else(|| denied(&stored_in, "messages published to this topic are stored in"))
            .unwrap_or(verdict)
    }
}

/// Combines verdicts, as for `readwrite`: the first denial wins.
fn all(verdicts: impl Iterator<Item = Verdict>) -> Option<Verdict> {
    verdicts.reduce(|first, next| if first.allowed { next } else { first })
}

impl Verdict {
    fn of(decision: Decision) -> Verdict {
        let why = match decision {
            Decision::Acl(acl) => summary(acl),
            Decision::Line(rule, user) => summary(&rule.to_acl_for(user)),
            Decision::Gateway => "gateways have full access".into(),
            Decision::NoAdministrator => {
                "there is no administrator yet, so ACLs are not enforced".into()
            }
            Decision::DefaultAllow => "it has no ACL, and auth.default is \"allow\"".into(),
            Decision::DefaultDeny => "it has no ACL, and auth.default is \"deny\"".into(),
            Decision::NotInFile => "neither auth.acl_file nor an ACL allows it".into(),
            Decision::NotAllowed => {
                format!("no ACL allows it, and ACLs for other users or {PLACEHOLDER} close it")
            }
            Decision::NeedsAcl => "that is for administrators only, unless an ACL allows it".into(),
            Decision::Internal => "internal topics and groups are for administrators".into(),
            Decision::NotLoggedIn => "clients must log in, as auth.anonymous is false".into(),
        };
        Verdict { allowed: decision.is_allowed(), why }
    }
}

#[cfg(test)]
mod tests {
    use super::super::administrator;
    use super::*;
    use Operation::{All, Alter, Read, Write};
    use ResourceType::{Cluster, MqttTopic, Topic};
    use std::sync::Arc;
    use weir_protocol::auth::Permission::{Allow, Deny};
    use weir_protocol::auth::{Access, Acl, Local, Mapping, MqttRule, Permission};

    type Question<'a> = (&'a str, Operation, ResourceType, &'a str, &'a str);

    fn acl(
        permission: Permission,
        user: &str,
        operation: Operation,
        on: ResourceType,
        name: &str,
    ) -> Acl {
        let principal = format!("User:{user}");
        Acl { resource: on, name: name.into(), operation, permission, ..administrator(&principal) }
    }

    /// The configuration passes through the form in which a gateway reports it.
    fn check(acls: &[Acl], local: &Local, file: Option<&[Acl]>, questions: &[Question]) {
        let acls = acls.iter().cloned().chain([administrator("User:root")]).collect();
        let access = Arc::new(Access { acls, ..Access::default() });
        for (user, operation, resource, name, verdict) in questions {
            let settings = local.settings(user).into_iter().map(|(key, it)| (key.into(), it));
            let rules = file.map(|rules| rules.iter().map(MqttRule::of_acl).collect());
            let local = Local::from_settings(&settings.collect::<Vec<_>>(), rules);
            let selection = Selection::parse(user, &[], &Default::default()).expect("it is valid");
            let selection = Selection { operations: vec![*operation], ..selection };
            let check = Check { selection, client_id: String::new() };
            let rights = Authorizer::new(access.clone(), Arc::new(local));
            let found = check.verdict(&rights, &["to-ships".into()], (*resource, name));
            // A line end in the expected text marks the end of the verdict.
            let found = format!("{found}\n");
            assert!(found.starts_with(verdict), "{user} {operation:?} {name}: {found}");
        }
    }

    #[test]
    fn the_rules_of_an_acl_file_are_checked_too() {
        let file = [
            acl(Allow, "ann", Read, MqttTopic, "plant/#"),
            acl(Deny, "*", All, MqttTopic, "plant/secret"),
            acl(Allow, "*", Write, MqttTopic, "devices/%u/#"),
        ];
        let questions = [
            ("ann", Read, MqttTopic, "plant/1", "yes: allow read on MQTT topics plant/# for ann"),
            ("ann", Read, MqttTopic, "plant/secret", "yes: allow read on MQTT topics plant/#"),
            ("bob", Read, MqttTopic, "plant/secret", "no: deny all on MQTT topics plant/secret"),
            ("bob", Write, MqttTopic, "devices/bob/x", "yes: allow write on MQTT topics devices"),
            ("bob", Read, MqttTopic, "else", "no: neither auth.acl_file nor an ACL allows it"),
            ("bob", Read, Topic, "sensors", "no: neither auth.acl_file nor an ACL allows it"),
        ];
        check(&[], &Local::default(), Some(&file), &questions);
    }

    #[test]
    fn a_verdict_names_the_acl_that_decides() {
        let acls = [
            acl(Allow, "ann", Read, Topic, "sensors"),
            acl(Allow, "*", Read, Topic, "sensors"),
            acl(Deny, "bob", All, Topic, "sensors"),
            acl(Allow, "*", Write, MqttTopic, "devices/%u/#"),
        ];
        let questions = [
            ("ann", Read, Topic, "sensors", "yes: allow read on Kafka topic sensors for ann"),
            ("carl", Read, Topic, "sensors", "yes: allow read on Kafka topic sensors for *"),
            ("bob", Read, Topic, "sensors", "no: deny all on Kafka topic sensors for bob"),
            ("ann", Write, Topic, "sensors", "no: no ACL allows it"),
            ("root", Write, MqttTopic, "$SYS/broker/uptime", "no: only the gateway"),
            ("ann", Write, Topic, "other", "yes: it has no ACL"),
            ("ann", Read, Topic, "__mqtt_sessions", "no: internal topics"),
            ("root", Read, Topic, "__mqtt_sessions", "yes: allow all on cluster"),
            ("ann", Alter, Cluster, "kafka-cluster", "no: that is for administrators"),
            ("ann", Write, MqttTopic, "devices/ann/x", "yes: allow write on MQTT topics"),
            ("ann", Write, MqttTopic, "devices/bob/x", "no: no ACL allows it"),
        ];
        check(&acls, &Local::default(), None, &questions);
    }

    #[test]
    fn a_denial_names_the_kafka_topics_that_reveal_the_mqtt_topic() {
        let mapping = Mapping {
            rules: vec![("home/{room}/#".into(), "home-{room}".into())],
            dead_letters: Vec::new(),
            default_topic: "sensors".into(),
            downlinks: vec![("to-*".into(), "cmd/{key}".into())],
        };
        let acls = [
            acl(Deny, "*", All, MqttTopic, "#"),
            acl(Allow, "*", Read, Topic, "*"),
            acl(Deny, "bob", Read, Topic, "sensors"),
            acl(Deny, "bob", Read, Topic, "home-vault"),
        ];
        let denied = "no: deny all on MQTT topics # for *";
        let but = |user: &str, how: &str| format!("{denied}; but {user} can read it through {how}");
        let plain = format!("{denied}\n");
        let questions: [Question; 7] = [
            ("ann", Read, MqttTopic, "a/b", &but("ann", "the Kafka topic sensors, which")),
            ("ann", All, MqttTopic, "home/vault/x", &but("ann", "the Kafka topic home-vault,")),
            ("ann", Read, MqttTopic, "+/+/x", &but("ann", "the Kafka topics home-*, sensors,")),
            ("bob", Read, MqttTopic, "cmd/1", &but("bob", "the Kafka topic to-ships,")),
            ("bob", Read, MqttTopic, "a/b", &plain),
            ("bob", Read, MqttTopic, "home/vault/x", &plain),
            ("ann", Write, MqttTopic, "a/b", &plain),
        ];
        check(&acls, &Local { mapping, ..Local::default() }, None, &questions);
    }

    #[test]
    fn the_configuration_of_the_gateway_counts() {
        let mapping = Mapping {
            rules: vec![("home/{room}/#".into(), "home-{room}".into())],
            dead_letters: Vec::new(),
            default_topic: "sensors".into(),
            downlinks: vec![("to-*".into(), "cmd/{key}".into())],
        };
        let local = Local { anonymous: false, default: Deny, mapping, ..Local::default() };
        let acls = [
            acl(Allow, "*", All, MqttTopic, "home/#"),
            acl(Allow, "*", All, MqttTopic, "cmd/#"),
            acl(Deny, "ann", Write, Topic, "home-vault"),
            acl(Deny, "bob", Read, Topic, "to-ships"),
        ];
        let questions = [
            ("ann", Read, Topic, "other", "no: it has no ACL, and auth.default is \"deny\""),
            ("ann", Write, MqttTopic, "other", "no: it has no ACL"),
            ("ann", Write, MqttTopic, "home/hall/x", "yes"),
            ("ann", Write, MqttTopic, "home/vault/x", "no: deny write on Kafka topic home-vault"),
            ("ann", Read, MqttTopic, "home/vault/x", "yes"),
            ("bob", Read, MqttTopic, "cmd/1", "no: deny read on Kafka topic to-ships"),
            ("bob", Read, MqttTopic, "home/hall/x", "yes"),
            ("ANONYMOUS", Read, MqttTopic, "home/hall/x", "no: clients must log in"),
        ];
        check(&acls, &local, None, &questions);
    }
}
