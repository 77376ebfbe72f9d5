//! DescribeAcls, CreateAcls and DeleteAcls, validated as in Kafka's `AclControlManager`.
//!
//! ACLs for MQTT topics are returned only if the filter names that resource type, because Kafka's
//! tools do not recognize it. Such requests also return the rules in this gateway's
//! `auth.acl_file`.
//!
//! A placeholder ([`Acl::placeholder`]) matches only a filter that names its principal. Kafka's
//! tools therefore see the same behaviour as in Kafka: a resource stays closed after its last ACL
//! is deleted, and repeating a deletion does not open it.

use super::super::Node;
use super::super::changes::{OnApplied, error_fields, result_fields};
use super::super::connections::Caller;
use super::super::identity::Permissions;
use super::super::site::{ACCESS_LEVEL, fits};
use super::too_early;
use crate::metadata::{Image, MetadataError, Record, invalid};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::{
    Access, Acl, AclFile, Acls, CLUSTER, LOCAL_SETTINGS, Local, MORE_LINES, MqttRule, Operation,
    PatternType, Permission, Principal, ResourceType,
};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::{ACL_BYTES_MAX, ACLS_MAX};
use weir_protocol::small::SmallSet;
use weir_protocol::wire::acls::{
    AclCreation, AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};

/// Kafka's code for "any", in every part of a filter.
const ANY: i8 = 1;
/// `PatternType.MATCH`: all patterns that apply to a resource of that name.
const MATCH: i8 = 2;

pub(in crate::node) fn create(
    image: &Image,
    permissions: Permissions<'_>,
    caller: Caller,
    request: CreateAclsRequest,
) -> (Vec<Record>, OnApplied) {
    let access = image.access();
    let mut new: SmallSet<Acl> = SmallSet::new();
    let mut replaced: SmallSet<Acl> = SmallSet::new();
    let mut results = Vec::new();
    for creation in request.creations {
        let planned = acl_of(creation).and_then(|acl| {
            if access.acls.contains(&acl) || new.contains(&acl) {
                return Ok(());
            }
            check_first_administrator(access, permissions, &acl)?;
            let placeholder = is_grant(&acl).then(|| acl.placeholder());
            let placeholder =
                placeholder.filter(|it| access.acls.contains(it) && !replaced.contains(it));
            if placeholder.is_none() && access.acls.len() + new.len() - replaced.len() >= ACLS_MAX {
                weir_protocol::limit_reached!(
                    "a new ACL is rejected: the limit is {ACLS_MAX} ACLs"
                );
                let why =
                    format!("A site can have at most {ACLS_MAX} ACLs, including placeholders.");
                return Err(MetadataError::new(ErrorCode::POLICY_VIOLATION, why));
            }
            if image.level() < ACCESS_LEVEL {
                return Err(too_early());
            }
            replaced.extend(placeholder);
            new.insert(acl);
            Ok(())
        });
        let (error_code, error_message) = error_fields(planned);
        results.push(AclCreationResult { error_code, error_message });
    }
    let mut records = records(new, replaced);
    if !fits(&records) {
        records.clear();
        let error_message = Some("The request contains too many ACLs.".into());
        let result = AclCreationResult { error_code: ErrorCode::INVALID_REQUEST, error_message };
        results.fill(result);
    }
    (records, OnApplied::reply(caller, CreateAclsResponse { results, ..Default::default() }))
}

fn records(
    added: impl IntoIterator<Item = Acl>,
    removed: impl IntoIterator<Item = Acl>,
) -> Vec<Record> {
    let added = added.into_iter().map(|acl| Record::Acl { acl, exists: true });
    added.chain(removed.into_iter().map(|acl| Record::Acl { acl, exists: false })).collect()
}

/// Whether an ACL gives a permission on a resource that it closes to other users.
fn is_grant(acl: &Acl) -> bool {
    acl.permission == Permission::Allow && acl.closes_resource() && !acl.is_placeholder()
}

/// Validates a requested ACL and converts it from the wire format.
fn acl_of(new: AclCreation) -> Result<Acl, MetadataError> {
    let unknown = |what: &str, code: i8| {
        let name = match code {
            ANY => "ANY",
            MATCH if what == "patternType" => "MATCH",
            _ => "UNKNOWN",
        };
        MetadataError::new(ErrorCode::INVALID_REQUEST, format!("Invalid {what} {name}"))
    };
    let (resource, pattern) = (new.resource_type, new.resource_pattern_type);
    let (operation, permission) = (new.operation, new.permission_type);
    let acl = Acl {
        resource: ResourceType::of_code(resource)
            .ok_or_else(|| unknown("resourceType", resource))?,
        pattern: PatternType::of_code(pattern).ok_or_else(|| unknown("patternType", pattern))?,
        name: new.resource_name,
        principal: new.principal,
        host: new.host,
        operation: Operation::of_code(operation).ok_or_else(|| unknown("operation", operation))?,
        permission: Permission::of_code(permission)
            .ok_or_else(|| unknown("permissionType", permission))?,
    };
    if acl.name.is_empty() {
        return invalid("Invalid empty resource name");
    }
    if acl.resource == ResourceType::Cluster && acl.name != CLUSTER {
        return invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER}"));
    }
    if !acl.principal.contains(':') {
        return invalid(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal \
             type from the principal name)",
            acl.principal
        ));
    }
    if acl.name.len() + acl.principal.len() + acl.host.len() > ACL_BYTES_MAX {
        return invalid(format!(
            "The resource name, principal and host of an ACL must not exceed {ACL_BYTES_MAX} bytes \
             in total."
        ));
    }
    Ok(acl)
}

/// Checks that the first administrator is an existing user, because adding one restricts the site
/// for all other clients.
fn check_first_administrator(
    access: &Access,
    permissions: Permissions<'_>,
    acl: &Acl,
) -> Result<(), MetadataError> {
    let user = acl.principal.strip_prefix("User:").unwrap_or_default();
    let is_first = acl.makes_administrator() && access.acls.administrators_count() == 0;
    if !is_first || access.users.contains_key(user) || permissions.knows(user) {
        return Ok(());
    }
    invalid(format!(
        "User '{user}' does not exist. Making it the first administrator would lock out all other \
         users. Add the user first."
    ))
}

pub(in crate::node) fn delete(
    image: &Image,
    local: &Local,
    caller: Caller,
    request: &DeleteAclsRequest,
) -> (Vec<Record>, OnApplied) {
    let access = image.access();
    let mut deleting: SmallSet<&Acl> = SmallSet::new();
    let mut filter_results = Vec::new();
    for filter in &request.filters {
        let found = Filter::new(filter).and_then(|filter| {
            let found = filter.find(&access.acls);
            if found.iter().any(|acl| acl.makes_administrator()) {
                let all = deleting.iter().chain(&found).copied();
                check_last_administrator(access, local, &all.collect())?;
            }
            deleting.extend(found.iter().copied());
            Ok(found)
        });
        let (found, error_code, error_message) = result_fields(found);
        let matching_acls = found.into_iter().map(deleted).collect();
        filter_results.push(DeleteAclsFilterResult { error_code, error_message, matching_acls });
    }
    // Other gateways of the site may have another default.
    let is_closed_anyway = local.default == Permission::Deny && image.brokers().count() <= 1;
    let placeholders = match is_closed_anyway {
        true => SmallSet::new(),
        false => placeholders(&access.acls, &deleting),
    };
    deleting.retain(|acl| !placeholders.contains(*acl));
    let mut records = records(placeholders, deleting.into_iter().cloned());
    if !fits(&records) {
        records.clear();
        let result = DeleteAclsFilterResult {
            error_code: ErrorCode::INVALID_REQUEST,
            error_message: Some("The request affects too many ACLs.".into()),
            matching_acls: Vec::new(),
        };
        filter_results.fill(result);
    }
    (records, OnApplied::reply(caller, DeleteAclsResponse { filter_results, ..Default::default() }))
}

/// Returns placeholders for the resources that lose their last grant.
fn placeholders(acls: &Acls, deleting: &SmallSet<&Acl>) -> SmallSet<Acl> {
    let grants = deleting.iter().filter(|acl| is_grant(acl));
    let mut placeholders: SmallSet<Acl> = grants.map(|acl| acl.placeholder()).collect();
    placeholders.retain(|it| {
        let mut all = acls.of_pattern(it.resource, it.pattern, &it.name);
        !all.any(|acl| is_grant(acl) && !deleting.contains(acl))
    });
    placeholders
}

/// Without an administrator no ACL is enforced for Kafka and HTTP, so the last one can only be
/// removed when nothing else is left.
pub(super) fn check_last_administrator(
    access: &Access,
    local: &Local,
    deleting: &SmallSet<&Acl>,
) -> Result<(), MetadataError> {
    let removed: Vec<&&Acl> = deleting.iter().filter(|acl| acl.makes_administrator()).collect();
    if removed.is_empty() || removed.len() < access.acls.administrators_count() {
        return Ok(());
    }
    let is_other = |user: &String| {
        removed.iter().all(|acl| acl.principal.strip_prefix("User:") != Some(user.as_str()))
    };
    let why = if access.users.keys().chain(&local.names).any(is_other) {
        "other users still exist"
    } else if access.acls.len() > removed.len() {
        "the remaining ACLs would no longer be enforced"
    } else if local.mqtt.is_some() {
        "Kafka and HTTP clients would gain access to data that auth.acl_file restricts"
    } else {
        return Ok(());
    };
    let why = format!("The last administrator cannot be removed: {why}.");
    Err(MetadataError::new(ErrorCode::POLICY_VIOLATION, why))
}

fn deleted(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource as i8,
        resource_name: acl.name.clone(),
        pattern_type: acl.pattern as i8,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
        ..DeleteAclsMatchingAcl::default()
    }
}

/// Kafka's `AclBindingFilter`. `None` matches anything.
struct Filter<'a> {
    resource: Option<ResourceType>,
    pattern: i8,
    name: Option<&'a str>,
    principal: Option<&'a str>,
    host: Option<&'a str>,
    operation: Option<Operation>,
    permission: Option<Permission>,
}

/// Decodes one field of a filter. Returns `None` for "any".
fn part<T>(code: i8, of_code: fn(i8) -> Option<T>, what: &str) -> Result<Option<T>, MetadataError> {
    match of_code(code) {
        None if code != ANY => invalid(format!("Unknown {what}.")),
        known => Ok(known),
    }
}

impl<'a> Filter<'a> {
    fn new(requested: &'a DeleteAclsFilter) -> Result<Filter<'a>, MetadataError> {
        let filter = Filter {
            resource: part(requested.resource_type_filter, ResourceType::of_code, "patternFilter")?,
            pattern: requested.pattern_type_filter,
            name: requested.resource_name_filter.as_deref(),
            principal: requested.principal_filter.as_deref(),
            host: requested.host_filter.as_deref(),
            operation: part(requested.operation, Operation::of_code, "entryFilter")?,
            permission: part(requested.permission_type, Permission::of_code, "entryFilter")?,
        };
        match filter.pattern {
            ANY..=4 => Ok(filter),
            _ => invalid("Unknown patternFilter."),
        }
    }

    /// Returns the matching ACLs. A filter for one resource pattern does not scan the others.
    fn find<'b>(&self, acls: &'b Acls) -> Vec<&'b Acl> {
        let candidates: Box<dyn Iterator<Item = &'b Acl>> =
            match (self.resource, PatternType::of_code(self.pattern), self.name) {
                (Some(resource), Some(pattern), Some(name)) => {
                    Box::new(acls.of_pattern(resource, pattern, name))
                }
                (Some(resource), ..) => Box::new(acls.of_type(resource)),
                _ => Box::new(acls.iter()),
            };
        candidates.filter(|acl| self.matches(acl)).collect()
    }

    /// The matching lines of an ACL file. Those of one principal are always complete.
    fn find_in_file(&self, file: &AclFile) -> Vec<Acl> {
        let (mut acls, is_complete) = match self.principal {
            _ if self.resource != Some(ResourceType::MqttTopic) => return Vec::new(),
            Some(principal) => (file.acls_of(principal.strip_prefix("User:").unwrap_or("")), true),
            None => file.acls(),
        };
        acls.push(no_rule());
        acls.extend((!is_complete).then(|| Acl { name: MORE_LINES.into(), ..no_rule() }));
        acls.retain(|acl| self.matches(acl));
        acls
    }

    fn matches(&self, acl: &Acl) -> bool {
        let is_of_type = match self.resource {
            Some(resource) => resource == acl.resource,
            None => acl.resource != ResourceType::MqttTopic,
        };
        is_of_type
            && (matches!(self.pattern, ANY | MATCH) || self.pattern == acl.pattern as i8)
            && self.name.is_none_or(|name| self.names(name, acl))
            && self.principal.map_or(!acl.is_placeholder(), |it| it == acl.principal)
            && self.host.is_none_or(|host| host == acl.host)
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }

    fn names(&self, name: &str, acl: &Acl) -> bool {
        match acl.pattern {
            _ if self.pattern != MATCH => name == acl.name,
            PatternType::Literal => name == acl.name || acl.name == "*",
            PatternType::Prefixed => name.starts_with(&acl.name),
        }
    }
}

impl Node {
    pub(in crate::node) fn on_describe_acls(
        &mut self,
        caller: Caller,
        request: &DescribeAclsRequest,
    ) {
        let mut response = DescribeAclsResponse::default();
        // Both requests have the same filter fields.
        let requested = DeleteAclsFilter {
            resource_type_filter: request.resource_type_filter,
            resource_name_filter: request.resource_name_filter.clone(),
            pattern_type_filter: request.pattern_type_filter,
            principal_filter: request.principal_filter.clone(),
            host_filter: request.host_filter.clone(),
            operation: request.operation,
            permission_type: request.permission_type,
        };
        match Filter::new(&requested) {
            _ if request.resource_type_filter == LOCAL_SETTINGS => {
                let user = request.principal_filter.as_deref().unwrap_or_default();
                response.resources.push(describe_settings(self.rights.local(), user));
            }
            // `kafka-acls --add` lists the ACLs of a name before it creates the first one.
            Ok(filter) if filter.name.is_none() && self.has_no_access_control() => {
                response.error_code = ErrorCode::SECURITY_DISABLED;
                response.error_message = Some("No Authorizer is configured.".into());
            }
            Ok(filter) => {
                let acls = filter.find(&self.image.access().acls);
                acls.into_iter().for_each(|acl| describe(&mut response.resources, acl));
                let file = self.rights.local().mqtt.as_ref();
                let lines = file.map(|file| filter.find_in_file(file)).unwrap_or_default();
                lines.into_iter().for_each(|acl| describe(&mut response.resources, &acl));
            }
            Err(rejection) => {
                (response.error_code, response.error_message) = error_fields(Err(rejection))
            }
        }
        self.counts.error(caller.api, response.error_code);
        self.reply(caller, response);
    }

    /// Whether no users or ACLs have been set up. The gateway then behaves like Kafka without an
    /// authorizer, so that MirrorMaker 2 stops requesting ACLs.
    fn has_no_access_control(&self) -> bool {
        let (access, local) = (self.image.access(), self.rights.local());
        let site_has_none = access.users.is_empty() && access.acls.is_empty();
        let is_open = local.anonymous && local.default == Permission::Allow;
        site_has_none && is_open && local.names.is_empty() && local.mqtt.is_none()
    }
}

/// See [`LOCAL_SETTINGS`].
fn describe_settings(local: &Local, user: &str) -> DescribeAclsResource {
    let pairs = local.settings(user).into_iter();
    let acls = pairs.map(|(principal, host)| AclDescription {
        principal: principal.into(),
        host,
        ..Default::default()
    });
    let acls = acls.collect();
    DescribeAclsResource { resource_type: LOCAL_SETTINGS, acls, ..Default::default() }
}

/// Returns a rule that signals the presence of an ACL file. Even an empty file matters, because it
/// forbids everything that it does not allow. The rule matches no user, since user names cannot be
/// empty.
fn no_rule() -> Acl {
    let principal = Some(Principal::User("".into()));
    let (publish, receive, permission) = (true, true, Permission::Allow);
    MqttRule { principal, filter: "#".into(), publish, receive, permission }.to_acl()
}

/// Adds an ACL to its resource's entry in the response. The ACLs of a resource must be added
/// consecutively.
fn describe(resources: &mut Vec<DescribeAclsResource>, acl: &Acl) {
    let (resource_type, pattern_type) = (acl.resource as i8, acl.pattern as i8);
    let described = AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    };
    let same = |last: &&mut DescribeAclsResource| {
        (last.resource_type, last.pattern_type) == (resource_type, pattern_type)
            && last.resource_name == acl.name
    };
    match resources.last_mut().filter(same) {
        Some(last) => last.acls.push(described),
        None => resources.push(DescribeAclsResource {
            resource_type,
            resource_name: acl.name.clone(),
            pattern_type,
            acls: Vec::from([described]),
        }),
    }
}
