//! The Kafka requests that describe, create and delete ACLs.

use super::Acls;
use crate::Result;
use crate::error::{check_response, send};
use weir_client::{Broker, Client};
use weir_protocol::auth::{
    ACL_FILE, Acl, CLUSTER, LOCAL_SETTINGS, Operation, PLACEHOLDER, PatternType, Permission,
    ResourceType,
};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::OrderBy;
use weir_protocol::wire::acls::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, DescribeAclsRequest,
};

/// The wildcard in an ACL filter.
const ANY: i8 = 1;
const MQTT: i8 = ResourceType::MqttTopic as i8;

/// Returns all ACLs, sorted by principal. This takes several requests: the wildcard does not match
/// MQTT topics, which Kafka does not know, and placeholders must be requested by their principal.
/// A long ACL file is cut short: see [`Acls::is_partial`].
pub async fn list(client: &Client) -> Result<Acls> {
    let placeholder = Some(PLACEHOLDER);
    describe(client, &[(ANY, None), (ANY, placeholder), (MQTT, None), (MQTT, placeholder)]).await
}

/// Like [`list`], with all lines of the ACL file that apply to one user.
pub async fn list_for(client: &Client, user: &str) -> Result<Acls> {
    let mut acls = list(client).await?;
    if acls.is_partial() {
        let own = super::principal(user);
        let filters = [(MQTT, Some(&*own)), (MQTT, Some("User:*")), (MQTT, Some("User:"))];
        acls.file = describe(client, &filters).await?.file;
    }
    Ok(acls)
}

/// Returns the ACLs that match any of these resource types and principals.
async fn describe(client: &Client, filters: &[(i8, Option<&str>)]) -> Result<Acls> {
    let mut acls = Vec::new();
    for &(resource_type, principal) in filters {
        let request = DescribeAclsRequest {
            principal_filter: principal.map(String::from),
            resource_type_filter: resource_type,
            pattern_type_filter: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let response = send(client, Broker::Any, &request, |response| match response.error_code {
            ErrorCode::SECURITY_DISABLED => Ok(()),
            code => check_response(code, &None, "listing ACLs"),
        });
        let response = response.await?;
        if response.error_code == ErrorCode::SECURITY_DISABLED {
            continue;
        }
        for resource in response.resources {
            let (kind, pattern) = (resource.resource_type, resource.pattern_type);
            acls.extend(resource.acls.into_iter().filter_map(|acl| {
                Some(Acl {
                    // Other Kafka brokers may have resource types that Weir does not.
                    resource: ResourceType::of_code(kind)?,
                    pattern: PatternType::of_code(pattern)?,
                    name: resource.resource_name.clone(),
                    principal: acl.principal,
                    host: acl.host,
                    operation: Operation::of_code(acl.operation)?,
                    permission: Permission::of_code(acl.permission_type)?,
                })
            }));
        }
    }
    acls.order_by(|a, b| (&a.principal, a).cmp(&(&b.principal, b)));
    acls.dedup();
    let (file, site) = acls.into_iter().partition(|acl| acl.host == ACL_FILE);
    Ok(Acls { site, file })
}

/// Returns the gateway's `[auth]` settings for a user; see [`LOCAL_SETTINGS`]. Older releases
/// return none.
pub async fn settings(client: &Client, user: &str) -> Result<Vec<(String, String)>> {
    let request = DescribeAclsRequest {
        resource_type_filter: LOCAL_SETTINGS,
        principal_filter: Some(user.into()),
        ..Default::default()
    };
    let response = send(client, Broker::Any, &request, |_| Ok(())).await?;
    if ![ErrorCode::INVALID_REQUEST, ErrorCode::SECURITY_DISABLED].contains(&response.error_code) {
        check_response(response.error_code, &None, "reading the gateway's [auth] settings")?;
    }
    let pairs = response.resources.into_iter().flat_map(|resource| resource.acls);
    Ok(pairs.map(|pair| (pair.principal, pair.host)).collect())
}

pub async fn create(client: &Client, acls: &[Acl]) -> Result<()> {
    let creation = |acl: &Acl| AclCreation {
        resource_type: acl.resource as i8,
        resource_name: acl.name.clone(),
        resource_pattern_type: acl.pattern as i8,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    };
    let request = CreateAclsRequest { creations: acls.iter().map(creation).collect() };
    let response = send(client, Broker::Controller, &request, |response| {
        let mut results = response.results.iter();
        results.try_for_each(|it| check_response(it.error_code, &it.error_message, "adding an ACL"))
    });
    Ok(response.await.map(drop)?)
}

pub async fn delete(client: &Client, acls: &[Acl]) -> Result<()> {
    let filter = |acl: &Acl| DeleteAclsFilter {
        resource_type_filter: acl.resource as i8,
        resource_name_filter: Some(acl.name.clone()),
        pattern_type_filter: acl.pattern as i8,
        principal_filter: Some(acl.principal.clone()),
        host_filter: Some(acl.host.clone()),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    };
    let request = DeleteAclsRequest { filters: acls.iter().map(filter).collect() };
    let response = send(client, Broker::Controller, &request, |response| {
        let mut results = response.filter_results.iter();
        results.try_for_each(|it| check_response(it.error_code, &it.error_message, "removing ACLs"))
    });
    Ok(response.await.map(drop)?)
}

/// Returns the ACL that makes a principal an administrator.
pub fn administrator(principal: &str) -> Acl {
    Acl {
        resource: ResourceType::Cluster,
        pattern: PatternType::Literal,
        name: CLUSTER.into(),
        principal: principal.into(),
        host: "*".into(),
        operation: Operation::All,
        permission: Permission::Allow,
    }
}
