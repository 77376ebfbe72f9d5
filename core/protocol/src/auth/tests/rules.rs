//! Tests of the default decision, host matching, Mosquitto files and the gateway's own resources.

use super::{ADMINISTRATOR, acl, check, credential, mqtt};
use crate::auth::MqttAction::{Publish, Receive};
use crate::auth::scram::Mechanism;
use crate::auth::*;
use alloc::format;

/// A gateway without anonymous clients, with the site users ann and bob. `user@host` limits an ACL
/// to a host.
fn gateway(default: Permission, acls: &[&str], file: Option<AclFile>) -> Authorizer {
    let acls = acls.iter().map(|text| {
        let mut acl = acl(text);
        if let Some((user, host)) = acl.principal.clone().split_once('@') {
            (acl.principal, acl.host) = (user.into(), host.into());
        }
        acl
    });
    let mut access = Access { acls: acls.collect(), ..Access::default() };
    let credential = credential(Mechanism::Sha256, "right");
    ["ann", "bob"].iter().for_each(|user| access.set_credential(user, credential.clone()));
    let local = Local { anonymous: false, default, mqtt: file, ..Local::default() };
    Authorizer::new(access.into(), local.into())
}

/// Lines for `*` are `pattern` lines.
fn file(lines: &[&str]) -> Option<AclFile> {
    let rules: Vec<MqttRule> = lines.iter().map(|line| MqttRule::of_acl(&acl(line))).collect();
    let users = rules.iter().filter_map(|rule| Some(rule.principal.as_ref()?.name().into()));
    Some(AclFile::new(rules.clone(), users.collect()))
}

#[test]
fn the_default_applies_to_resources_without_an_acl() {
    let acls = [ADMINISTRATOR, "allow ann read topic plant", "allow ann all mqtt_topic plant/#"];
    let ann = Principal::User("ann".into());
    let ann = Client { principal: &ann, host: "" };
    for default in [Permission::Allow, Permission::Deny] {
        let (rights, is_open) = (gateway(default, &acls, None), default == Permission::Allow);
        for request in ["write topic t", "read group g", "write transactional_id t"] {
            assert_eq!(check(&rights, "ann", "", request), is_open, "{request}");
            assert!(check(&rights, "root", "", request));
        }
        assert_eq!(mqtt(&rights, "ann", "a", Publish, "other"), is_open);
        assert_eq!(rights.allows_subscription(&ann, "a", "other/#"), is_open);
        assert_eq!(rights.allows_any(&ann, Operation::Write, ResourceType::Topic), is_open);
        assert_eq!(rights.allows_status(&ann), is_open);
        assert!(check(&rights, "ann", "", "read topic plant"));
        assert!(mqtt(&rights, "ann", "a", Publish, "plant/1"));
        assert!(rights.allows_subscription(&ann, "a", "#"));
        let bob = Client { principal: &Principal::User("bob".into()), host: "" };
        assert!(!rights.allows_subscription(&bob, "b", "plant/+/x"), "all of it is ann's");
        assert_eq!(rights.allows_subscription(&bob, "b", "+/x"), is_open);
    }
}

#[test]
fn with_default_deny_only_a_local_client_creates_the_first_administrator() {
    let local = Local { default: Permission::Deny, ..Local::default() };
    let rights = Authorizer::new(Arc::default(), local.into());
    assert!(check(&rights, "", "127.0.0.1", "alter cluster kafka-cluster"));
    assert!(!check(&rights, "", "10.0.0.9", "read topic sensors"));
    assert!(!rights.is_mqtt_open());
}

#[test]
fn mqtt_acls_hold_for_their_host_in_any_spelling() {
    let acls = [
        ADMINISTRATOR,
        "allow ann@10.0.0.7 all mqtt_topic valves/#",
        "deny ann@0:0:0:0:0:0:0:1 all mqtt_topic pumps/#",
        "allow ann all mqtt_topic pumps/#",
    ];
    let (rights, ann) = (gateway(Permission::Deny, &acls, None), Principal::User("ann".into()));
    for (host, valves, pumps) in [
        ("10.0.0.7", true, true),
        ("::ffff:10.0.0.7", true, true),
        ("10.0.0.8", false, true),
        ("::1", false, false),
        (ANY_HOST, false, false),
    ] {
        let client = Client { principal: &ann, host };
        for (topic, expected) in [("valves/1", valves), ("pumps/1", pumps)] {
            assert_eq!(rights.allows_mqtt(&client, "a", Publish, topic), expected, "{host}");
            assert_eq!(rights.allows_subscription(&client, "a", topic), expected, "{host}");
        }
    }
}

#[test]
fn users_of_an_acl_file_get_nothing_else_without_an_acl() {
    let lines = ["allow * write mqtt_topic devices/%u/#", "allow ann read mqtt_topic plant/#"];
    let acls = [ADMINISTRATOR, "allow sensor read topic config"];
    let rights = gateway(Permission::Allow, &acls, file(&lines));
    for (user, request, answer) in [
        ("sensor", "read topic sensors", false),
        ("sensor", "create topic new", false),
        ("sensor", "read group g", false),
        ("sensor", "describe cluster kafka-cluster", false),
        ("sensor", "read topic config", true),
        ("ann", "read topic sensors", false),
        ("bob", "read topic sensors", true),
    ] {
        assert_eq!(check(&rights, user, "127.0.0.1", request), answer, "{user}: {request}");
    }
    let new = gateway(Permission::Allow, &[], file(&lines));
    assert!(!check(&new, "sensor", "127.0.0.1", "read topic sensors"));
    assert!(check(&new, "", "127.0.0.1", "alter cluster kafka-cluster"));
}

#[test]
fn odd_names_fill_patterns_as_in_mosquitto() {
    let lines = [
        "allow * write mqtt_topic plant/#",
        "deny * all mqtt_topic plant/%u/settings",
        "allow * write mqtt_topic own/%u/#",
        "allow * write mqtt_topic ids/%c",
        "allow a+b write mqtt_topic named",
    ];
    let acls = ["deny * all mqtt_topic plant/%c/site"];
    let rights = gateway(Permission::Allow, &acls, file(&lines));
    for (user, client_id, topic, answer) in [
        ("hall/7", "c", "plant/hall/7/settings", false),
        ("hall/7", "c", "plant/hall/7/t", true),
        ("hall/7", "c", "own/hall/7/t", true),
        ("hall/7", "c", "own/hall/8/t", false),
        ("ann", "x/y", "ids/x/y", true),
        ("ann", "x/y", "plant/x/y/site", false),
        ("a+b", "c", "plant/x", false),
        ("a+b", "c", "named", true),
        ("ann", "#", "plant/x", false),
    ] {
        assert_eq!(mqtt(&rights, user, client_id, Publish, topic), answer, "{user} {topic}");
    }
}

#[test]
fn only_a_denial_keeps_a_device_from_a_kafka_topic() {
    let acls = [
        ADMINISTRATOR,
        "allow ann read topic sensors",
        "deny * write topic vault*",
        "deny bob read topic sensors",
    ];
    let rights = gateway(Permission::Deny, &acls, None);
    for (user, action, topic, is_denied) in [
        ("bob", Publish, "sensors", false),
        ("bob", Receive, "sensors", true),
        ("ann", Publish, "vault-1", true),
        ("ann", Receive, "vault-1", false),
        ("root", Publish, "vault-1", false),
    ] {
        let client = Client { principal: &Principal::User(user.into()), host: "" };
        assert_eq!(rights.topic_denial(&client, action, topic).is_some(), is_denied, "{user}");
    }
}

#[test]
fn the_gateways_own_groups_need_an_acl_that_names_them() {
    let acls = [ADMINISTRATOR, "allow ann all group *", "allow bob delete group $share/workers/*"];
    let rights = gateway(Permission::Allow, &acls, None);
    for (user, request, answer) in [
        ("ann", "describe group $share/workers/job/#", true),
        ("ann", "read group $share/workers/job/#", false),
        ("ann", "delete group $share/workers/job/#", false),
        ("ann", "read group weir.mqtt.retained", false),
        ("ann", "read group weir.sink.influx", false),
        ("ann", "write transactional_id weir.queries.results", false),
        ("ann", "write transactional_id weir.mqtt.retained.cmd.0", false),
        ("bob", "delete group $share/workers/job/#", true),
        ("root", "delete group weir.mqtt.downlink.1", true),
    ] {
        assert_eq!(check(&rights, user, "", request), answer, "{user}: {request}");
    }
}

/// All strings of up to three parts.
fn combinations(parts: &[&str], separator: &str) -> Vec<String> {
    let mut all: Vec<String> = parts.iter().map(|part| (*part).into()).collect();
    for at in 0..parts.len() + parts.len().pow(2) {
        let start = all[at].clone();
        all.extend(parts.iter().map(|part| format!("{start}{separator}{part}")));
    }
    all
}

#[test]
fn the_indexes_find_what_a_scan_finds() {
    let names = combinations(&["a", "b", "é"], "");
    for step in 1..8 {
        let prefixes: Vec<&String> = names.iter().skip(step).step_by(step).collect();
        let acls = prefixes.iter().map(|name| acl(&format!("allow ann read topic {name}*")));
        let acls: Acls = acls.chain([acl("allow ann read group a*")]).collect();
        for name in &names {
            let found = acls.patterns(ResourceType::Topic, name).count();
            assert_eq!(
                found,
                prefixes.iter().filter(|it| name.starts_with(**it)).count(),
                "{name}"
            );
        }
    }
    let topics = combinations(&["a", "", "$b"], "/");
    let filters = combinations(&["a", "", "$b", "+", "#"], "/");
    for filter in filters.iter().filter(|it| it.find('#').is_none_or(|at| at + 1 == it.len())) {
        let acl = acl(&format!("allow ann read mqtt_topic {filter}"));
        let mut acls = Acls::from_iter([acl.clone()]);
        for topic in &topics {
            assert_eq!(acls.mqtt().has_rule_for(topic), matches(filter, topic), "{filter} {topic}");
        }
        acls.remove(&acl);
        assert!(acls.mqtt().is_empty());
    }
}
