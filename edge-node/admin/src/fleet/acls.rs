//! The ACLs that sites and operators need at the centre.

use crate::error::{check_response, send};
use crate::{Error, Result};
use serde::Serialize;
use weir_client::reserved::{
    FLEET_ANSWERS, FLEET_ORDERS, FLEET_RELEASES, FLEET_REQUESTS, FLEET_RESULTS,
};
use weir_client::{Broker, Client, Sasl};
use weir_mirror::fleet::record::TOPIC;
use weir_mirror::fleet::{Settings, orders, question_rights};
use weir_mirror::{Right, Route, site_rights, site_rights_warning};
use weir_protocol::auth::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlteredQuotas, EntityData, QuotaOperation,
};

/// Kafka's controller accepts 10,000 records per request; this keeps each request short.
const ACLS_PER_REQUEST: usize = 500;

/// The permissions of one principal.
#[derive(Serialize)]
pub struct Grant {
    /// Absent for an operator.
    pub site: Option<String>,
    pub principal: String,
    pub rights: Vec<Right>,
}

/// The role of a person or program that uses `weir fleet`.
#[derive(Clone, Copy)]
pub enum Role {
    /// Runs `list`, `show` and `serve`.
    Viewer,
    /// Also runs `init`, `expect`, `forget`, `apply`, `run` and `results`.
    Operator,
}

/// The ACLs of one site.
pub struct SiteGrants {
    /// One for each user that the site's mirrors log in as.
    pub grants: Vec<Grant>,
    pub warnings: Vec<String>,
}

/// Derives a site's ACLs from its mirrors. They cover `centre` and every other mirror that has a
/// broker in common with it. `fleet` names the mirror that sends the site's status, and
/// `principal` may contain `{site}`.
pub fn for_site(
    mirrors: &[Route],
    fleet: Option<&Settings>,
    centre: &Route,
    principal: Option<&str>,
) -> SiteGrants {
    let site = centre.site.clone().unwrap_or_default();
    let (mut grants, mut warnings) = (Vec::<Grant>::new(), Vec::new());
    for route in mirrors {
        if !route.bootstrap.iter().any(|broker| centre.bootstrap.contains(broker)) {
            let name = &route.name;
            warnings.push(format!(
                "mirror {name} has other brokers: for its ACLs, add --mirror {name}"
            ));
            continue;
        }
        let user = route.sasl.as_ref().and_then(Sasl::username).unwrap_or(&site);
        let principal = crate::acls::principal(&principal.unwrap_or(user).replace("{site}", &site));
        let mut rights = site_rights(route);
        if let Some(fleet) = fleet.filter(|it| it.mirror.as_ref() == Some(&route.name)) {
            rights.push(on_topic(&["Describe", "Write"], "reporting the site's status"));
            if let Some(policy) = &fleet.orders {
                rights.extend(for_orders(&site));
                rights.extend(question_rights(route, &site, policy));
            }
        }
        warnings.extend(site_rights_warning(route));
        match grants.iter_mut().find(|grant| grant.principal == principal) {
            Some(grant) => {
                rights.retain(|right| !grant.rights.contains(right));
                grant.rights.extend(rights);
            }
            None => grants.push(Grant { site: Some(site.clone()), principal, rights }),
        }
    }
    SiteGrants { grants, warnings }
}

fn for_orders(site: &str) -> [Right; 4] {
    let on = |name: &str, operations, why| Right { name: name.into(), ..on_topic(operations, why) };
    let note = on(&orders::group(site), &["Read"], "noting the commands that it has taken");
    [
        on(FLEET_ORDERS, &["Read"], "reading orders"),
        on(FLEET_RELEASES, &["Read"], "downloading releases"),
        on(FLEET_RESULTS, &["Write"], "reporting the results of commands"),
        Right { resource: "group", ..note },
    ]
}

pub fn for_user(user: &str, role: Role) -> Grant {
    let topic = match role {
        Role::Viewer => on_topic(&["Describe", "DescribeConfigs", "Read"], "reading the reports"),
        Role::Operator => on_topic(
            &["AlterConfigs", "Create", "Describe", "DescribeConfigs", "Read", "Write"],
            "reading the reports, creating the topic, and listing expected sites",
        ),
    };
    let cluster = Right {
        resource: "cluster",
        name: CLUSTER.into(),
        is_prefix: false,
        operations: &["Describe"],
        why: "reading the centre's clock",
    };
    let operations = topic.operations;
    let mut rights = vec![topic, cluster];
    if let Role::Operator = role {
        let on = |name: &str| Right { name: name.into(), ..on_topic(operations, "giving orders") };
        rights.extend(
            [FLEET_ORDERS, FLEET_RELEASES, FLEET_RESULTS, FLEET_REQUESTS, FLEET_ANSWERS].map(on),
        );
    }
    Grant { site: None, principal: crate::acls::principal(user), rights }
}

/// A user who reads the topics of sites, which include their answers.
pub fn for_reader(user: &str, sites: &[String]) -> Grant {
    let on = |site| Right {
        name: format!("{site}."),
        is_prefix: true,
        ..on_topic(&["Describe", "Read"], "reading a site's records and answers")
    };
    let rights = sites.iter().map(on).collect();
    Grant { site: None, principal: crate::acls::principal(user), rights }
}

/// The login in an image, with which a card asks to join.
pub fn for_enrolment(user: &str) -> Grant {
    let on = |name: &str, operations, why| Right { name: name.into(), ..on_topic(operations, why) };
    let rights = vec![
        on(FLEET_REQUESTS, &["Write"], "asking to join"),
        on(FLEET_ANSWERS, &["Read"], "reading the answers"),
    ];
    Grant { site: None, principal: crate::acls::principal(user), rights }
}

/// Limits what the enrolment login may write to each broker: about eight requests a second.
pub async fn limit_enrolment(client: &Client, user: &str) -> Result<()> {
    let entity = vec![EntityData { entity_type: "user".into(), entity_name: Some(user.into()) }];
    let ops =
        vec![QuotaOperation { key: "producer_byte_rate".into(), value: 8_192.0, remove: false }];
    let request = AlterClientQuotasRequest {
        entries: vec![AlteredQuotas { entity, ops }],
        validate_only: false,
    };
    let check = |response: &AlterClientQuotasResponse| {
        let mut results = response.entries.iter();
        results
            .try_for_each(|it| check_response(it.error_code, &it.error_message, "setting a quota"))
    };
    Ok(send(client, Broker::Controller, &request, check).await.map(drop)?)
}

/// Like [`apply`], but a centre without an authorizer needs no ACLs.
pub async fn apply_if_enforced(client: &Client, grants: &[Grant]) -> Result<()> {
    match apply(client, grants).await {
        Err(Error::Kafka(error)) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(()),
        result => result.map(drop),
    }
}

fn on_topic(operations: &'static [&'static str], why: &'static str) -> Right {
    Right { resource: "topic", name: TOPIC.into(), is_prefix: false, operations, why }
}

/// Creates the ACLs and returns their number. Existing ones stay as they are.
pub async fn apply(client: &Client, grants: &[Grant]) -> Result<usize> {
    let mut acls = Vec::new();
    for Grant { principal, rights, .. } in grants {
        for right in rights {
            for operation in right.operations {
                acls.push(acl(principal, right, operation).ok_or_else(|| {
                    Error::Failed(format!("cannot grant {operation} on a {}", right.resource))
                })?);
            }
        }
    }
    for chunk in acls.chunks(ACLS_PER_REQUEST) {
        crate::acls::create(client, chunk).await?;
    }
    Ok(acls.len())
}

fn acl(principal: &str, right: &Right, operation: &str) -> Option<Acl> {
    Some(Acl {
        resource: ResourceType::named(right.resource)?,
        pattern: if right.is_prefix { PatternType::Prefixed } else { PatternType::Literal },
        name: right.name.clone(),
        principal: principal.into(),
        host: "*".into(),
        operation: Operation::named(&operation.replace("Configs", "-configs"))?,
        permission: Permission::Allow,
    })
}
