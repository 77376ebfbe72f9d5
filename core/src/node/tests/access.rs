//! Tests of users and ACLs, using the requests that Kafka's tools send.

use super::*;
use weir_protocol::auth::scram::Mechanism;
use weir_protocol::auth::testing::{acl, salted};
use weir_protocol::auth::{Acl, Client, Local, PLACEHOLDER, Permission};
use weir_protocol::wire::acls::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, DescribeAclsRequest,
};
use weir_protocol::wire::quotas::{
    AlterUserScramCredentialsRequest, DescribeClientQuotasRequest,
    DescribeUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
    UserName,
};

pub(super) const ADMINISTRATOR: &str = "allow root all cluster kafka-cluster";

pub(super) fn creation(acl: &Acl) -> AclCreation {
    AclCreation {
        resource_type: acl.resource as i8,
        resource_name: acl.name.clone(),
        resource_pattern_type: acl.pattern as i8,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    }
}

pub(super) fn upsertion(user: &str, mechanism: Mechanism) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion {
        name: user.into(),
        mechanism: mechanism as i8,
        iterations: 4_096,
        salt: Bytes::from_static(b"salt"),
        salted_password: salted(mechanism, "right", b"salt", 4_096).into(),
    }
}

impl World {
    /// Adds ACLs as `weir acl` prints them; returns the codes.
    pub fn allow(&mut self, acls: &[&str]) -> Vec<ErrorCode> {
        let creations = acls.iter().map(|text| creation(&acl(text))).collect();
        let response = self.call(3, CreateAclsRequest { creations });
        response.results.iter().map(|result| result.error_code).collect()
    }

    /// Creates users whose password is "right".
    pub fn add_users(&mut self, users: &[&str]) -> Vec<ErrorCode> {
        let upsertions = users.iter().map(|user| upsertion(user, Mechanism::Sha256)).collect();
        let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
        self.call(0, request).results.iter().map(|result| result.error_code).collect()
    }

    pub fn remove_user(&mut self, user: &str) -> ErrorCode {
        let mechanism = Mechanism::Sha256 as i8;
        let deletions = vec![ScramCredentialDeletion { name: user.into(), mechanism }];
        let request = AlterUserScramCredentialsRequest { deletions, ..Default::default() };
        self.call(0, request).results[0].error_code
    }

    /// Deletes the ACLs of Kafka's resources, or only those of one principal.
    fn delete_acls(&mut self, principal: Option<&str>) -> ErrorCode {
        let filter = DeleteAclsFilter {
            resource_type_filter: 1,
            pattern_type_filter: 1,
            principal_filter: principal.map(String::from),
            operation: 1,
            permission_type: 1,
            ..Default::default()
        };
        self.call(3, DeleteAclsRequest { filters: vec![filter] }).filter_results[0].error_code
    }

    /// Whether the node's authorizer grants what an ACL would.
    fn grants(&self, text: &str) -> bool {
        let acl = acl(text);
        let principal = Principal::User(acl.principal["User:".len()..].into());
        let client = Client { principal: &principal, host: "10.0.0.9" };
        self.node.rights.allows(&client, acl.operation, acl.resource, &acl.name)
    }

    /// Lists the matching ACLs as type, pattern and name. `filter` has the same three fields, with
    /// `-` for no name.
    fn described(&mut self, filter: &str) -> Vec<String> {
        let words: Vec<&str> = filter.split(' ').collect();
        let request = DescribeAclsRequest {
            resource_type_filter: words[0].parse().unwrap(),
            pattern_type_filter: words[1].parse().unwrap(),
            resource_name_filter: Some(words[2].into()).filter(|name| name != "-"),
            operation: 1,
            permission_type: 1,
            ..Default::default()
        };
        let response = self.call(3, request);
        assert_eq!(response.error_code, ErrorCode::NONE);
        let name = |it: &weir_protocol::wire::acls::DescribeAclsResource| {
            alloc::format!("{} {} {}", it.resource_type, it.pattern_type, it.resource_name)
        };
        response.resources.iter().map(name).collect()
    }
}

#[test]
fn acl_filters_match_as_in_kafka() {
    let mut world = World::new();
    let acls = [
        "allow ann read topic plant",
        "allow ann write topic plant",
        "allow ann read topic pl*",
        "allow ann read topic *",
        "allow ann read group plant",
        "allow ann read mqtt_topic plant/#",
    ];
    assert_eq!(world.allow(&acls), [ErrorCode::NONE; 6]);
    assert_eq!(world.allow(&acls[..1]), [ErrorCode::NONE], "again");
    for (filter, found) in [
        // Any pattern: names are compared.
        ("2 1 plant", vec!["2 3 plant"]),
        ("2 1 pl", vec!["2 4 pl"]),
        // All patterns that apply to the topic.
        ("2 2 plant", vec!["2 3 *", "2 3 plant", "2 4 pl"]),
        ("2 2 other", vec!["2 3 *"]),
        ("2 3 plant", vec!["2 3 plant"]),
        ("2 4 plant", vec![]),
        ("2 1 -", vec!["2 3 *", "2 3 plant", "2 4 pl"]),
        ("1 1 -", vec!["2 3 *", "2 3 plant", "2 4 pl", "3 3 plant"]),
        ("100 1 -", vec!["100 3 plant/#"]),
        ("4 1 -", vec![]),
    ] {
        assert_eq!(world.described(filter), found, "{filter}");
    }
    let unknown = DescribeAclsRequest { resource_type_filter: 99, ..Default::default() };
    assert_eq!(world.call(3, unknown).error_code, ErrorCode::INVALID_REQUEST);
    // An ACL that matches two filters is listed by both, and deleted once.
    let filter = |name: Option<&str>| DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: name.map(String::from),
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let request = DeleteAclsRequest { filters: vec![filter(Some("plant")), filter(None)] };
    let results = world.call(3, request).filter_results;
    assert_eq!((results[0].matching_acls.len(), results[1].matching_acls.len()), (2, 4));
    assert_eq!(world.described("1 1 -"), ["3 3 plant"]);
}

#[test]
fn invalid_acls_are_rejected_with_kafkas_messages() {
    let mut world = World::new();
    let good = creation(&acl("allow ann read topic plant"));
    let cluster = AclCreation { resource_type: 4, ..good.clone() };
    let bad = [
        (AclCreation { resource_type: 1, ..good.clone() }, "Invalid resourceType ANY"),
        (AclCreation { resource_pattern_type: 2, ..good.clone() }, "Invalid patternType MATCH"),
        (AclCreation { operation: 0, ..good.clone() }, "Invalid operation UNKNOWN"),
        (AclCreation { permission_type: 1, ..good.clone() }, "Invalid permissionType ANY"),
        (AclCreation { resource_name: "".into(), ..good.clone() }, "Invalid empty resource name"),
        (cluster, "The only valid name for the CLUSTER resource is kafka-cluster"),
        (
            AclCreation { principal: "ann".into(), ..good.clone() },
            "Could not parse principal from `ann` (no colon is present separating the principal \
             type from the principal name)",
        ),
    ];
    let creations = bad.iter().map(|(creation, _)| creation.clone()).chain([good]).collect();
    let results = world.call(3, CreateAclsRequest { creations }).results;
    for ((_, why), result) in bad.iter().zip(&results) {
        assert_eq!(result.error_code, ErrorCode::INVALID_REQUEST);
        assert_eq!(result.error_message.as_deref(), Some(*why));
    }
    assert_eq!(results[bad.len()].error_code, ErrorCode::NONE);
}

#[test]
fn a_site_with_users_keeps_an_administrator() {
    let mut world = World::new();
    let refused = [ErrorCode::INVALID_REQUEST];
    assert_eq!(world.allow(&[ADMINISTRATOR]), refused, "there is no such user");
    assert_eq!(world.add_users(&["root", "ann"]), [ErrorCode::NONE; 2]);
    assert_eq!(world.allow(&[ADMINISTRATOR]), [ErrorCode::NONE]);
    assert_eq!(world.remove_user("root"), ErrorCode::POLICY_VIOLATION);
    let all = DeleteAclsFilter {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let results = world.call(3, DeleteAclsRequest { filters: vec![all] }).filter_results;
    assert_eq!(results[0].error_code, ErrorCode::POLICY_VIOLATION);
    // Deleting the last user deletes that user's administrator ACL, and the site is open again.
    assert_eq!(world.remove_user("ann"), ErrorCode::NONE);
    assert_eq!(world.remove_user("root"), ErrorCode::NONE);
    assert!(!world.node.rights.has_administrator());
    assert_eq!(world.remove_user("root"), ErrorCode::RESOURCE_NOT_FOUND);
}

#[test]
fn users_are_altered_and_described_as_kafka_does() {
    let mut world = World::new();
    let good = upsertion("ann", Mechanism::Sha512);
    let named = |name: &str| ScramCredentialUpsertion { name: name.into(), ..good.clone() };
    let upsertions = vec![
        upsertion("ann", Mechanism::Sha256),
        good.clone(),
        named(""),
        named("ANONYMOUS"),
        ScramCredentialUpsertion { iterations: 4_095, ..named("few") },
        ScramCredentialUpsertion { iterations: 16_385, ..named("many") },
        ScramCredentialUpsertion { mechanism: 3, ..named("other") },
        named("twice"),
        named("twice"),
    ];
    let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
    let response = world.call(0, request);
    let codes: Vec<(&str, ErrorCode)> =
        response.results.iter().map(|it| (it.user.as_str(), it.error_code)).collect();
    assert_eq!(
        codes,
        [
            ("", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("ANONYMOUS", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("ann", ErrorCode::NONE),
            ("few", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("many", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("other", ErrorCode::UNSUPPORTED_SASL_MECHANISM),
            ("twice", ErrorCode::DUPLICATE_RESOURCE),
        ]
    );
    let all = world.call(0, DescribeUserScramCredentialsRequest::default()).results;
    let infos: Vec<(i8, i32)> =
        all[0].credential_infos.iter().map(|it| (it.mechanism, it.iterations)).collect();
    assert_eq!((all.len(), infos), (1, vec![(1, 4_096), (2, 4_096)]));
    let users = ["ann", "bob", "ann"].map(|name| UserName { name: name.into() }).into();
    let request = DescribeUserScramCredentialsRequest { users: Some(users) };
    let codes: Vec<ErrorCode> =
        world.call(0, request).results.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [ErrorCode::DUPLICATE_RESOURCE, ErrorCode::RESOURCE_NOT_FOUND]);
}

#[test]
fn only_administrators_change_users_and_acls() {
    let local = Local { anonymous: false, ..Local::default() };
    let mut world = World::with(|settings| settings.local_access = local.into());
    assert_eq!(world.add_users(&["root", "ann"]), [ErrorCode::NONE; 2]);
    assert_eq!(world.allow(&[ADMINISTRATOR]), [ErrorCode::NONE]);
    for (conn, user, expected) in [
        (ConnId(7), "root", ErrorCode::NONE),
        (ConnId(8), "ann", ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
    ] {
        world.open(conn, "10.0.0.9", false);
        world.log_in(conn, Mechanism::Sha256, user, "right");
        let creations = vec![creation(&acl("allow ann read topic plant"))];
        world.send(conn, 3, &CreateAclsRequest { creations });
        let results = world.response::<CreateAclsRequest>(conn, 3).results;
        assert_eq!(results[0].error_code, expected, "{user}");
        let upsertions = vec![upsertion("carl", Mechanism::Sha256)];
        let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
        world.send(conn, 0, &request);
        let results = world.response::<AlterUserScramCredentialsRequest>(conn, 0).results;
        assert_eq!(results[0].error_code, expected, "{user}");
    }
}

fn with_users(default: Permission) -> World {
    let local = Local { anonymous: false, default, ..Local::default() };
    let mut world = World::with(|settings| settings.local_access = local.into());
    assert_eq!(world.add_users(&["root", "ann", "bob"]), [ErrorCode::NONE; 3]);
    assert_eq!(world.allow(&[ADMINISTRATOR]), [ErrorCode::NONE]);
    world
}

#[test]
fn a_resource_stays_closed_when_its_last_permission_is_deleted() {
    for (granted, question) in [
        ("allow ann read topic payroll", "allow bob read topic payroll"),
        ("allow ann read topic pay*", "allow bob write topic payroll"),
        ("allow ann read topic *", "allow bob read topic payroll"),
        ("allow ann read group g", "allow bob delete group g"),
        ("allow ann write transactional_id t", "allow bob write transactional_id t"),
        ("allow ann alter cluster kafka-cluster", "allow bob describe cluster kafka-cluster"),
    ] {
        let mut world = with_users(Permission::Allow);
        assert!(world.grants(question));
        world.allow(&[granted]);
        // A client may repeat a request.
        for _ in 0..2 {
            assert_eq!(world.delete_acls(Some("User:ann")), ErrorCode::NONE);
            assert!(!world.grants(question), "{granted}");
        }
        assert_eq!(world.described("1 1 -"), ["4 3 kafka-cluster"], "what Kafka's tools see");
        world.allow(&[granted]);
        assert_eq!(world.node.rights.access().acls.len(), 2, "a grant replaces the placeholder");
        world.delete_acls(Some("User:ann"));
        assert_eq!(world.delete_acls(Some(PLACEHOLDER)), ErrorCode::NONE);
        assert!(world.grants(question), "{granted}");
    }
}

#[test]
fn a_standalone_gateway_that_denies_by_default_needs_no_placeholder() {
    let mut world = with_users(Permission::Deny);
    world.allow(&["allow ann read topic payroll"]);
    world.delete_acls(Some("User:ann"));
    assert!(!world.grants("allow bob read topic payroll"));
    assert_eq!(world.node.rights.access().acls.len(), 1);
}

#[test]
fn the_last_administrator_stays_while_an_acl_restricts_a_resource() {
    let mut world = World::new();
    world.add_users(&["root"]);
    world.allow(&[ADMINISTRATOR, "allow certified read topic payroll"]);
    for principal in ["User:certified", PLACEHOLDER] {
        assert_eq!(world.remove_user("root"), ErrorCode::POLICY_VIOLATION);
        assert_eq!(world.delete_acls(Some("User:root")), ErrorCode::POLICY_VIOLATION);
        assert_eq!(world.delete_acls(None), ErrorCode::POLICY_VIOLATION);
        assert_eq!(world.delete_acls(Some(principal)), ErrorCode::NONE);
    }
    assert_eq!(world.remove_user("root"), ErrorCode::NONE);
}

#[test]
fn listing_users_acls_and_quotas_needs_an_acl() {
    let mut world = with_users(Permission::Allow);
    let conn = ConnId(7);
    world.open(conn, "10.0.0.9", false);
    world.log_in(conn, Mechanism::Sha256, "ann", "right");
    for expected in [ErrorCode::CLUSTER_AUTHORIZATION_FAILED, ErrorCode::NONE] {
        let (resource_type_filter, operation, permission_type) = (1, 1, 1);
        let request = DescribeAclsRequest {
            resource_type_filter,
            operation,
            permission_type,
            ..Default::default()
        };
        world.send(conn, 3, &request);
        assert_eq!(world.response::<DescribeAclsRequest>(conn, 3).error_code, expected);
        world.send(conn, 0, &DescribeUserScramCredentialsRequest::default());
        let users = world.response::<DescribeUserScramCredentialsRequest>(conn, 0);
        assert_eq!(users.error_code, expected);
        world.send(conn, 1, &DescribeClientQuotasRequest::default());
        assert_eq!(world.response::<DescribeClientQuotasRequest>(conn, 1).error_code, expected);
        world.allow(&[
            "allow ann describe cluster kafka-cluster",
            "allow ann describe_configs cluster kafka-cluster",
        ]);
    }
}
