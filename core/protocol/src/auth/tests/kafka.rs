//! The cases of Kafka's `StandardAuthorizerTest`, as a table.
//!
//! Resources without an ACL are open here, as in Kafka with `allow.everyone.if.no.acl.found=true`.

use super::{ADMINISTRATOR, acl, check, rights};
use crate::auth::{Access, Authorizer, Local};

/// ACLs as `weir acl` prints them (`user@host` limits one to a host), then a list of (client,
/// request, expected decision).
type Case<'a> = (&'a [&'a str], &'a [(&'a str, &'a str, bool)]);

const CASES: &[Case<'_>] = &[
    // testDenyPrecedenceWithOperationAll
    (
        &[
            "deny alice all topic foo",
            "allow alice read topic foo*",
            "deny * all topic foo",
            "allow * describe topic foo*",
        ],
        &[
            ("alice", "write topic foo", false),
            ("alice", "read topic foo", false),
            ("alice", "describe topic foo", false),
            ("alice", "read topic foobar", true),
            ("bob", "describe topic foo", false),
            ("bob", "read topic foo", false),
            ("bob", "write topic foo", false),
            ("bob", "describe topic foobaz", true),
            ("bob", "read topic foobaz", false),
        ],
    ),
    // testTopicAclWithOperationAll
    (
        &["allow * all topic foo", "allow alice all topic bar*", "allow bob all topic baz"],
        &[
            ("alice", "write topic foo", true),
            ("alice", "describe_configs topic bar", true),
            ("alice", "describe topic baz", false),
            ("bob", "write topic foo", true),
            ("bob", "read topic bar", false),
            ("bob", "describe topic baz", true),
            ("malory", "describe topic foo", true),
            ("malory", "write topic bar", false),
            ("malory", "read topic baz", false),
        ],
    ),
    // testHostAddressAclValidation
    (
        &[
            "deny alice@192.168.1.1 read topic foo",
            "allow alice read topic foo",
            "allow bob@192.168.1.2 read topic bar",
            "allow *@10.0.0.1 describe topic bar",
        ],
        &[
            ("alice@10.0.0.1", "read topic foo", true),
            ("alice@10.0.0.1", "read topic bar", false),
            ("alice@10.0.0.1", "describe topic bar", true),
            ("alice@192.168.1.1", "read topic foo", false),
            ("alice@192.168.1.1", "describe topic bar", false),
            ("alice@192.168.1.2", "read topic foo", true),
            ("alice@192.168.1.2", "describe topic bar", false),
            ("bob@10.0.0.1", "read topic foo", false),
            ("bob@10.0.0.1", "describe topic bar", true),
            ("bob@192.168.1.1", "read topic bar", false),
            ("bob@192.168.1.2", "read topic foo", false),
            ("bob@192.168.1.2", "read topic bar", true),
            ("bob@192.168.1.2", "describe topic bar", true),
        ],
    ),
    // testAuthorizationWithManyAcls
    (
        &[
            "allow * read topic green2",
            "allow bob read topic green*",
            "allow bob read topic betamax4",
            "allow bob read topic betamax",
            "allow * read topic beta*",
            "allow * read topic alpha*",
            "deny bob read topic alp*",
            "allow bob write group *",
            "deny * write group wheel",
        ],
        &[
            ("bob", "read topic green1", true),
            ("bob", "write group wheel", false),
            ("bob", "read topic alpha", false),
            ("bob", "write group arbitrary", true),
            ("bob", "read topic ala", true),
        ],
    ),
    // testPrefixAcls
    (
        &["allow alice all topic fooa*", "allow bob all topic foobar", "allow bob all topic f*"],
        &[
            ("bob", "write topic foobarr", true),
            ("bob", "read topic goobar", true),
            ("bob", "read topic fooa", true),
            ("alice", "describe topic fooa", true),
            ("alice", "write topic foobar", false),
        ],
    ),
    // testFindResultPrincipalMatching, testSimpleAuthorizations
    (
        &["allow bob read topic foo_*", "deny * read group bar", "allow * alter_configs group bar"],
        &[
            ("bob", "read topic foo_", true),
            ("alice", "read topic foo_bar", false),
            ("alice", "read group bar", false),
            ("fred", "alter_configs group bar", true),
        ],
    ),
    // testAllowEveryoneIfNoAclFoundConfigEnabled
    (
        &["allow alice read topic topic1"],
        &[("bob", "read topic topic1", false), ("bob", "read topic topic2", true)],
    ),
];

fn with_hosts(acls: &[&str]) -> Authorizer {
    let acls = acls.iter().chain([&ADMINISTRATOR]).map(|text| {
        let mut acl = acl(text);
        if let Some((user, host)) = acl.principal.clone().split_once('@') {
            (acl.principal, acl.host) = (user.into(), host.into());
        }
        acl
    });
    let access = Access { acls: acls.collect(), ..Access::default() };
    Authorizer::new(access.into(), Local { anonymous: false, ..Local::default() }.into())
}

#[test]
fn decisions_match_the_test_cases_of_kafkas_authorizer() {
    for (acls, requests) in CASES {
        let rights = with_hosts(acls);
        for (who, request, answer) in *requests {
            let (user, host) = who.split_once('@').unwrap_or((who, "10.0.0.9"));
            assert_eq!(check(&rights, user, host, request), *answer, "{acls:?} {who}: {request}");
        }
    }
}

/// testFindResultImplication
#[test]
fn a_permission_implies_describe_but_a_denial_does_not_deny_it() {
    for (operation, requested, implied) in [
        ("describe", "describe", true),
        ("read", "describe", true),
        ("write", "describe", true),
        ("delete", "describe", true),
        ("alter", "describe", true),
        ("create", "describe", false),
        ("describe_configs", "describe_configs", true),
        ("alter_configs", "describe_configs", true),
        ("read", "describe_configs", false),
    ] {
        let allowed = alloc::format!("allow bob {operation} topic foo_*");
        let rights_of = |acls: &[&str]| rights(false, acls);
        let request = alloc::format!("{requested} topic foo_bar");
        let may = check(&rights_of(&[ADMINISTRATOR, &allowed]), "bob", "", &request);
        assert_eq!(may, implied, "{allowed}: {request}");
        // A denial implies nothing.
        let (denied, open) = (
            alloc::format!("deny bob {operation} topic foo_*"),
            alloc::format!("allow bob {requested} topic foo_*"),
        );
        let may = check(&rights_of(&[ADMINISTRATOR, &denied, &open]), "bob", "", &request);
        assert_eq!(may, operation != requested, "{denied}: {request}");
    }
}
