//! ACLs as the gateway is asked for them.

use weir_bridge::client::{Broker, Client, Error};
use weir_core::auth::{
    ACL_FILE, Acl, CLUSTER, LOCAL_SETTINGS, Operation, PLACEHOLDER, PatternType, Permission,
    ResourceType,
};
use weir_core::error::ErrorCode;
use weir_core::wire::acls::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, DescribeAclsRequest,
};

/// In a filter: whatever it is.
const ANY: i8 = 1;

/// The site's ACLs and, as if they were some, the rules of the gateway's own `auth.acl_file`.
pub struct Acls {
    pub site: Vec<Acl>,
    pub file: Vec<Acl>,
}

/// All ACLs, in an order for people. MQTT topics are a type of resource that Kafka has not, so
/// "any" does not bring them, and placeholders must be requested by their principal.
pub async fn acls(client: &Client) -> Result<Acls, Error> {
    let mut acls = Vec::new();
    let types = [ANY, ResourceType::MqttTopic as i8].into_iter();
    for (resource_type, principal) in types.flat_map(|it| [(it, None), (it, Some(PLACEHOLDER))]) {
        let request = DescribeAclsRequest {
            principal_filter: principal.map(String::from),
            resource_type_filter: resource_type,
            pattern_type_filter: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let answer = client.retry(Broker::Any, async || {
            let answer = client.request(Broker::Any, &request).await?;
            if answer.error_code == ErrorCode::SECURITY_DISABLED {
                return Ok(Vec::new());
            }
            Error::check(answer.error_code, || "asking for ACLs".into())?;
            Ok(answer.resources)
        });
        for resource in answer.await? {
            let (kind, pattern) = (resource.resource_type, resource.pattern_type);
            acls.extend(resource.acls.into_iter().filter_map(|acl| {
                Some(Acl {
                    // Another Kafka may have types that are none of ours.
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
    acls.sort_by(|a, b| (&a.principal, a).cmp(&(&b.principal, b)));
    acls.dedup();
    let (file, site) = acls.into_iter().partition(|acl| acl.host == ACL_FILE);
    Ok(Acls { site, file })
}

/// The gateway's own settings for a user; none from an older release. See [`LOCAL_SETTINGS`].
pub async fn settings(client: &Client, user: &str) -> Result<Vec<(String, String)>, Error> {
    let request = DescribeAclsRequest {
        resource_type_filter: LOCAL_SETTINGS,
        principal_filter: Some(user.into()),
        ..Default::default()
    };
    let answer = client.retry(Broker::Any, async || client.request(Broker::Any, &request).await);
    let answer = answer.await?;
    if ![ErrorCode::INVALID_REQUEST, ErrorCode::SECURITY_DISABLED].contains(&answer.error_code) {
        Error::check(answer.error_code, || "asking for the gateway's [auth] settings".into())?;
    }
    let pairs = answer.resources.into_iter().flat_map(|resource| resource.acls);
    Ok(pairs.map(|pair| (pair.principal, pair.host)).collect())
}

pub async fn create(client: &Client, acls: &[Acl]) -> Result<(), Error> {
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
    let answer = client.retry(Broker::Controller, async || {
        let answer = client.request(Broker::Controller, &request).await?;
        for result in answer.results {
            let why = result.error_message.unwrap_or_default();
            Error::check(result.error_code, || format!("adding an ACL: {why}"))?;
        }
        Ok(())
    });
    answer.await
}

pub async fn delete(client: &Client, acls: &[Acl]) -> Result<(), Error> {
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
    let answer = client.retry(Broker::Controller, async || {
        let answer = client.request(Broker::Controller, &request).await?;
        for result in answer.filter_results {
            let why = result.error_message.unwrap_or_default();
            Error::check(result.error_code, || format!("removing ACLs: {why}"))?;
        }
        Ok(())
    });
    answer.await
}

/// What makes somebody an administrator.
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
