//! Tests of users and permissions from the user's point of view.

mod kafka;
mod rules;

use super::scram::{Credential, Exchange, Failed, Login, Mechanism};
use super::testing::{acl, credential, salted};
use super::*;
use alloc::vec;

#[test]
fn client_and_server_reproduce_the_exchange_of_rfc_7677() {
    let mechanism = Mechanism::Sha256;
    let salt = Base64::decode_vec("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let password = |salt: &[u8], iterations| salted(mechanism, "pencil", salt, iterations);
    let (login, first) = Login::begin(mechanism, "user", "rOprNGfwEbeRWgbNEkqO");
    assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
    let known = Credential::new(mechanism, &salt, 4_096, &password(&salt, 4_096));
    let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let (exchange, second) =
        Exchange::begin(mechanism, &first, nonce, b"", |_| Some(known)).unwrap();
    let nonce = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let expected = alloc::format!("{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
    assert_eq!(second, expected.as_bytes());
    let (third, last) = login.answer(&second, password).unwrap();
    let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    assert_eq!(third, alloc::format!("c=biws,{nonce},p={proof}").as_bytes());
    let (user, fourth) = exchange.finish(&third).unwrap();
    assert_eq!((user.as_str(), &fourth), ("user", &last));
    assert_eq!(fourth, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
}

#[test]
fn a_wrong_password_and_an_unknown_name_look_the_same() {
    for mechanism in Mechanism::ALL {
        let attempt = |user: &str, password: &str, known: Option<Credential>| {
            let (login, first) = Login::begin(mechanism, user, "abc");
            let (exchange, second) =
                Exchange::begin(mechanism, &first, "def", b"key", |_| known).unwrap();
            let salted = |salt: &[u8], n| salted(mechanism, password, salt, n);
            let (third, _) = login.answer(&second, salted).unwrap();
            exchange.finish(&third).map(|(user, _)| user)
        };
        let known = || Some(credential(mechanism, "right"));
        assert_eq!(attempt("a=b,c", "right", known()).unwrap(), "a=b,c");
        assert_eq!(attempt("a", "wrong", known()), Err(Failed::Wrong));
        assert_eq!(attempt("a", "right", None), Err(Failed::Wrong));
    }
}

#[test]
fn a_client_that_repeats_its_nonce_as_librdkafka_did_logs_in() {
    use hmac::{Hmac, KeyInit, Mac};
    let mac = |key: &[u8], message: &[u8]| {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(key).unwrap();
        mac.chain_update(message).finalize().into_bytes()
    };
    let mechanism = Mechanism::Sha256;
    let known = credential(mechanism, "right");
    let client_key = mac(&salted(mechanism, "right", b"salt", 4_096), b"Client Key");
    for (nonce, is_taken) in [("abcdef", true), ("abcabcdef", true), ("abcde", false)] {
        let find = |_: &str| Some(known.clone());
        let begun = Exchange::begin(mechanism, b"n,,n=ann,r=abc", "def", b"key", find);
        let (exchange, second) = begun.unwrap();
        let second = String::from_utf8(second).unwrap();
        let said = alloc::format!("n=ann,r=abc,{second},c=biws,r={nonce}");
        let signature = mac(&known.stored_key, said.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let third = alloc::format!("c=biws,r={nonce},p={}", Base64::encode_string(&proof));
        assert_eq!(exchange.finish(third.as_bytes()).is_ok(), is_taken, "{nonce}");
    }
}

/// CVE-2024-56128 (Kafka): the nonce of the last message was not compared.
#[test]
fn a_server_rejects_a_different_nonce_or_authorization_id() {
    let begin = |message: &str| {
        let find = |_: &str| Some(credential(Mechanism::Sha256, "right"));
        Exchange::begin(Mechanism::Sha256, message.as_bytes(), "def", b"key", find)
    };
    for bad in ["", "n,,", "n,,n=a", "n,,n=a,r=", "n,,n=,r=x", "n,,n=a=2,r=x", "n,a=b,n=a,r=x"] {
        assert_eq!(begin(bad).unwrap_err(), Failed::Malformed, "{bad}");
    }
    assert_eq!(begin("p=tls-unique,,n=a,r=x").unwrap_err(), Failed::Malformed);
    for bad in ["", "c=biws,r=xdeg,p=AAAA", "c=cD0s,r=xdef,p=AAAA", "c=biws,r=xdef,p=AAAA"] {
        let (exchange, _) = begin("n,,n=a,r=x").unwrap();
        assert_eq!(exchange.finish(bad.as_bytes()), Err(Failed::Malformed), "{bad}");
    }
}

use base64ct::{Base64, Encoding};

fn rights(anonymous: bool, acls: &[&str]) -> Authorizer {
    let access = Access { acls: acls.iter().map(|text| acl(text)).collect(), ..Access::default() };
    Authorizer::new(access.into(), Local { anonymous, ..Local::default() }.into())
}

const ADMINISTRATOR: &str = "allow root all cluster kafka-cluster";

fn check(rights: &Authorizer, user: &str, host: &str, request: &str) -> bool {
    let principal =
        if user.is_empty() { Principal::Anonymous } else { Principal::User(user.into()) };
    let client = Client { principal: &principal, host };
    let words: Vec<&str> = request.split(' ').collect();
    let operation = Operation::named(words[0]).unwrap();
    rights.allows(&client, operation, ResourceType::named(words[1]).unwrap(), words[2])
}

#[test]
fn kafkas_rules_hold() {
    let rights = rights(
        true,
        &[
            ADMINISTRATOR,
            "allow ann write topic plant",
            "allow * read topic plant",
            "deny bob all topic plant",
            "allow ann read topic line*",
            "deny ann read topic line-7",
            "allow bob read group *",
        ],
    );
    for (user, request, answer) in [
        ("ann", "write topic plant", true),
        ("ann", "describe topic plant", true),
        ("ann", "delete topic plant", false),
        ("carl", "read topic plant", true),
        ("carl", "write topic plant", false),
        ("bob", "read topic plant", false),
        ("ann", "read topic line-1", true),
        ("ann", "read topic line-7", false),
        ("carl", "read topic line-1", false),
        ("carl", "write topic other", true),
        ("carl", "delete topic other", false),
        ("carl", "alter cluster kafka-cluster", false),
        ("carl", "describe cluster kafka-cluster", true),
        ("ann", "read group any", false),
        ("root", "delete topic plant", true),
        ("root", "read topic __consumer_offsets", true),
        ("ann", "read topic __consumer_offsets", false),
    ] {
        assert_eq!(check(&rights, user, "10.0.0.9", request), answer, "{user}: {request}");
    }
}

#[test]
fn the_first_administrator_closes_a_gateway() {
    let create = "alter cluster kafka-cluster";
    // (anonymous access, has an administrator, host) -> whether an anonymous client is allowed.
    for (anonymous, closed, host, may) in [
        (true, false, "10.0.0.9", true),
        (false, false, "10.0.0.9", false),
        (false, false, "127.0.0.1", true),
        (false, false, "::ffff:127.0.0.1", true),
        (false, false, "", false),
        (true, true, "127.0.0.1", false),
        (false, true, "127.0.0.1", false),
    ] {
        let acls: &[&str] = if closed { &[ADMINISTRATOR] } else { &[] };
        assert_eq!(check(&rights(anonymous, acls), "", host, create), may, "{anonymous} {host}");
    }
    let read = "read topic sensors";
    assert!(check(&rights(true, &[ADMINISTRATOR]), "", "10.0.0.9", read));
    assert!(!check(&rights(false, &[ADMINISTRATOR]), "", "127.0.0.1", read));
    assert!(check(&rights(false, &[ADMINISTRATOR]), "ann", "10.0.0.9", read));
    assert!(!check(&rights(false, &[]), "ann", "10.0.0.9", create));
}

fn mqtt(rights: &Authorizer, user: &str, client_id: &str, action: MqttAction, topic: &str) -> bool {
    let principal =
        if user.is_empty() { Principal::Anonymous } else { Principal::User(user.into()) };
    rights.allows_mqtt(&Client { principal: &principal, host: "" }, client_id, action, topic)
}

#[test]
fn patterns_give_each_device_its_own_topics() {
    use MqttAction::{Publish, Receive};
    let rights = rights(
        false,
        &[
            ADMINISTRATOR,
            "allow * all mqtt_topic devices/%u/#",
            "allow * write mqtt_topic ids/x%c",
            "allow ann read mqtt_topic devices/+/state",
            "deny bob write mqtt_topic devices/bob/config",
        ],
    );
    for (user, client_id, action, topic, answer) in [
        ("bob", "b", Publish, "devices/bob/state", true),
        ("bob", "b", Publish, "devices/bob/config", false),
        ("bob", "b", Receive, "devices/bob/config", true),
        ("bob", "b", Publish, "devices/ann/state", false),
        ("ann", "a", Receive, "devices/bob/state", true),
        ("ann", "a", Publish, "devices/bob/state", false),
        ("+", "a", Publish, "devices/bob/state", false),
        ("a/b", "a", Publish, "devices/a/b/c", false),
        ("bob", "b", Publish, "ids/xb", true),
        ("bob", "b", Publish, "ids/xc", false),
        ("bob", "#", Publish, "ids/x#", false),
        ("bob", "b", Publish, "elsewhere", true),
        ("root", "r", Publish, "devices/bob/config", true),
        ("", "b", Publish, "elsewhere", false),
    ] {
        assert_eq!(mqtt(&rights, user, client_id, action, topic), answer, "{user} {topic}");
    }
}

#[test]
fn an_acl_file_closes_every_topic_that_it_does_not_allow() {
    let rule = |user: Option<&str>, filter: &str, publish, receive, permission| MqttRule {
        principal: user.map(|name| Principal::User(name.into())),
        filter: filter.into(),
        publish,
        receive,
        permission,
    };
    let rules = vec![
        rule(Some("ann"), "plant/#", false, true, Permission::Allow),
        rule(None, "out/%c", true, false, Permission::Allow),
        rule(None, "plant/secret/#", true, true, Permission::Deny),
        rule(None, "open/#", true, true, Permission::Allow),
        rule(None, "open/not/#", true, true, Permission::Deny),
        rule(Some("bob"), "plant/#", true, true, Permission::Deny),
    ];
    let local =
        Local { mqtt: Some(AclFile::new(rules, [].into())), anonymous: false, ..Local::default() };
    let rights = Authorizer::new(Arc::default(), local.into());
    assert!(mqtt(&rights, "ann", "a", MqttAction::Receive, "plant/1"));
    assert!(mqtt(&rights, "ann", "a", MqttAction::Receive, "plant"));
    // As in Mosquitto, a `pattern deny` does not revoke a permission from a `topic` line.
    assert!(mqtt(&rights, "ann", "a", MqttAction::Receive, "plant/secret/1"));
    assert!(!mqtt(&rights, "bob", "b", MqttAction::Receive, "plant/1"));
    assert!(mqtt(&rights, "ann", "a", MqttAction::Receive, "open/1"));
    assert!(!mqtt(&rights, "ann", "a", MqttAction::Receive, "open/not/1"));
    assert!(!mqtt(&rights, "ann", "a", MqttAction::Publish, "plant/1"));
    assert!(mqtt(&rights, "bob", "b", MqttAction::Publish, "out/b"));
    assert!(!mqtt(&rights, "bob", "b", MqttAction::Publish, "else"));
    let ann = Principal::User("ann".into());
    let client = Client { principal: &ann, host: "" };
    for (filter, answer) in
        [("#", true), ("plant/secret/#", true), ("open/not/+", false), ("out/#", false)]
    {
        assert_eq!(rights.allows_subscription(&client, "a", filter), answer, "{filter}");
    }
}

#[test]
fn kafka_names_are_parsed_leniently() {
    assert_eq!(Operation::named("describe-configs"), Some(Operation::DescribeConfigs));
    assert_eq!(ResourceType::named("Transactional_Id"), Some(ResourceType::TransactionalId));
    assert_eq!(Operation::named("reed"), None);
}
