//! The route table: every method and path that the server answers, and the role it requires.
//!
//! To add an operation, write it in `admin`, call it from a handler in `api`, and add a line here.
//! The console's forms reach the same lines (see `forms`), and `tests/tests/api.rs` reads the table
//! to check that each route rejects clients without its role.

use super::api::{
    backup, cluster, connectors, devices, gateway, groups, history, mirror, problems, records,
    replay, schemas, sensors, series, site, site_status, sql, topics, users,
};
use super::dispatch::Call;
use super::request::decode_name;
use super::response::Reply;
use super::{browse, console, events, forms, login};
use matchit::Router;
use std::pin::Pin;
use std::sync::LazyLock;

/// The clients that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Any client, even while the gateway is starting.
    Public,
    /// Any client on the gateway itself; others need the role `User`.
    Local,
    /// Like `User`, but the name and password may be in the body.
    Login,
    /// A client that has logged in, or any client if `auth.anonymous` is set. The handler shows
    /// only what that client may see.
    User,
    /// A user who may read the topic that the path names.
    Reader,
    /// A user who may see the gateway's status.
    Status,
    Administrator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// `GET` and `HEAD`.
    Get,
    Post,
    /// Health checks use various methods: HAProxy's default is `OPTIONS`.
    Any,
}

pub struct Route {
    method: Method,
    path: &'static str,
    pub role: Role,
    pub handler: fn(Call) -> Pin<Box<dyn Future<Output = Reply>>>,
}

impl Route {
    /// Whether the body may be a script in plain text.
    pub fn accepts_sql(&self) -> bool {
        self.path == "/api/v1/sql"
    }
}

macro_rules! routes {
    ($($method:ident $path:literal $role:ident $handler:path;)*) => {
        &[$(Route {
            method: Method::$method,
            path: $path,
            role: Role::$role,
            handler: |call| Box::pin($handler(call)),
        }),*]
    };
}

/// Routes with the same path must be adjacent.
static ROUTES: &[Route] = routes! {
    Any  "/healthz"                             Public         gateway::health;
    Any  "/readyz"                              Local          gateway::readiness;
    Get  "/metrics"                             Status         gateway::metrics;
    Any  "/api/v1/listeners"                    Public         gateway::listeners;
    Get  "/api/v1/status"                       Status         gateway::status;
    Post "/api/v1/problems/acknowledge"         Administrator  problems::acknowledge;
    Get  "/api/v1/alarms"                       Status         gateway::alarms;
    Get  "/api/v1/history"                      Status         gateway::history;
    Get  "/api/v1/devices"                      Status         gateway::devices;
    Get  "/api/v1/mirror"                       Status         gateway::mirrors;
    Post "/api/v1/mirror/{name}/pause"          Administrator  gateway::pause_mirror;
    Post "/api/v1/mirror/{name}/resume"         Administrator  gateway::resume_mirror;
    Post "/api/v1/mirror/{name}/verify"         Administrator  mirror::verify;
    Post "/api/v1/mirror/{name}/offsets"        Administrator  mirror::move_group;
    Get  "/api/v1/mirror-jobs/{name}"           Administrator  mirror::job;
    Get  "/api/v1/settings"                     Administrator  gateway::settings;
    Get  "/api/v1/ca.pem"                       User           backup::ca;
    Get  "/api/v1/backup"                       Administrator  backup::manifest;
    Get  "/api/v1/backup/keys"                  Administrator  backup::keys;
    Get  "/api/v1/backup/settings"              Administrator  backup::settings;
    Get  "/api/v1/backup/secrets"               Administrator  backup::secrets;
    Get  "/api/v1/backup/{name}"                Administrator  backup::chunk;

    Get  "/api/v1/last"                         User           browse::last;
    Get  "/api/v1/series"                       User           series::read;
    Get  "/api/v1/sensors/silence"              Status         sensors::silence;
    Post "/api/v1/sensors/retire"               Administrator  sensors::retire;
    Get  "/api/v1/holdings"                     Status         topics::holdings;
    Get  "/api/v1/topics/{name}/records"        Reader         records::read;
    Get  "/api/v1/topics/{name}/history"        Reader         history::read;
    Get  "/api/v1/topics/{name}/index"          Reader         series::index;
    Post "/api/v1/topics/{name}/produce"        Administrator  records::produce;
    Post "/api/v1/topics/{name}/replay"         Administrator  replay::run;
    Get  "/api/v1/topics/{name}/configs"        Reader         topics::configs;
    Post "/api/v1/topics/{name}/create"         Administrator  topics::create;
    Post "/api/v1/topics/{name}/alter"          Administrator  topics::alter;
    Post "/api/v1/topics/{name}/delete"         Administrator  topics::delete;
    Post "/api/v1/groups/{name}/reset"          Administrator  groups::reset;
    Post "/api/v1/groups/{name}/delete"         Administrator  groups::delete;

    Post "/api/v1/sql"                          User           sql::run;
    Get  "/api/v1/queries"                      Status         gateway::queries;
    Get  "/api/v1/sinks"                        Status         gateway::sinks;
    Post "/api/v1/sinks/{name}/test"            Administrator  gateway::test_sink;

    Get  "/api/v1/schemas"                      User           schemas::list;
    Get  "/api/v1/schemas/{name}/show"          User           schemas::show;
    Get  "/api/v1/schema-ids/{name}"            User           schemas::by_id;
    Post "/api/v1/schemas/{name}/check"         Administrator  schemas::check;
    Post "/api/v1/schemas/{name}/add"           Administrator  schemas::add;
    Post "/api/v1/schemas/{name}/delete"        Administrator  schemas::delete;

    Get  "/api/v1/site"                         Status         cluster::status;
    Post "/api/v1/site/alter"                   Administrator  topics::alter_defaults;
    Post "/api/v1/site/reload"                  Administrator  gateway::reload;
    Post "/api/v1/site/invite"                  Administrator  site::invite;
    Post "/api/v1/site/join"                    Administrator  site::join;
    Get  "/api/v1/site/differences"             Administrator  site::differences;
    Post "/api/v1/gateways/{name}/sync"         Administrator  site::sync;
    Get  "/api/v1/gateways/{name}/status"       Status         site_status::get;
    Post "/api/v1/gateways/{name}/drain"        Administrator  cluster::drain;
    Post "/api/v1/gateways/{name}/resume"       Administrator  cluster::resume;
    Post "/api/v1/gateways/{name}/remove"       Administrator  cluster::remove;
    Post "/api/v1/gateways/{name}/add-voter"    Administrator  cluster::add_voter;
    Post "/api/v1/gateways/{name}/remove-voter" Administrator  cluster::remove_voter;
    Post "/api/v1/partitions/{name}/elect"      Administrator  cluster::elect;
    Post "/api/v1/partitions/{name}/reassign"   Administrator  cluster::reassign;
    Post "/api/v1/partitions/{name}/cancel"     Administrator  cluster::cancel_reassignment;

    Get  "/api/v1/users"                        Administrator  users::list;
    Post "/api/v1/users/{name}/add"             Administrator  users::add;
    Post "/api/v1/users/{name}/password"        Administrator  users::change_password;
    Post "/api/v1/users/{name}/remove"          Administrator  users::remove;
    Get  "/api/v1/acls"                         Administrator  users::list_acls;
    Get  "/api/v1/acls/{name}/check"            Administrator  users::check_acls;
    Post "/api/v1/acls/{name}/add"              Administrator  users::add_acls;
    Post "/api/v1/acls/{name}/remove"           Administrator  users::remove_acls;

    Get  "/api/v1/devices/list"                 Status         devices::list;
    Get  "/api/v1/devices/show"                 Status         devices::show;
    Get  "/api/v1/devices/{name}/show"          Status         devices::show;
    Post "/api/v1/devices/{name}/disconnect"    Administrator  devices::disconnect;
    Post "/api/v1/devices/{name}/delete"        Administrator  devices::delete;
    Post "/api/v1/mqtt/publish"                 Administrator  devices::publish;
    Get  "/api/v1/retained"                     Status         devices::retained;
    Post "/api/v1/retained/clear"               Administrator  devices::clear_retained;

    Get  "/api/v1/connectors"                   Status         connectors::list;
    Get  "/api/v1/connectors/{name}/config"     Administrator  connectors::config;
    Post "/api/v1/connectors/{name}/pause"      Administrator  connectors::pause;
    Post "/api/v1/connectors/{name}/resume"     Administrator  connectors::resume;
    Post "/api/v1/connectors/{name}/restart"    Administrator  connectors::restart;
    Post "/api/v1/connectors/{name}/alter"      Administrator  connectors::alter;

    Any  "/login"                               Login          login::log_in;
    Any  "/logout"                              User           login::log_out;
    Get  "/console.css"                         Public         forms::file;
    Get  "/console.js"                          Public         forms::file;
    Get  "/chart.js"                            Public         forms::file;
    Get  "/queries.js"                          Public         forms::file;
    Get  "/series.js"                           Public         forms::file;
    Get  "/events/"                             User           events::stream;
    Get  "/events/{name}"                       User           events::stream;
    Get  "/"                                    Status         forms::page;
    Post "/"                                    Administrator  forms::acknowledge;
    Get  "/readings"                            User           forms::page;
    Get  "/sensor"                              User           forms::page;
    Post "/sensor"                              Administrator  forms::retire;
    Get  "/charts"                              User           forms::page;
    Get  "/devices"                             Status         forms::page;
    Post "/devices"                             Administrator  forms::devices;
    Get  "/device"                              Status         forms::page;
    Post "/device"                              Administrator  forms::devices;
    Get  "/retained"                            Status         forms::page;
    Post "/retained"                            Administrator  forms::devices;
    Get  "/topics"                              User           forms::page;
    Post "/topics"                              Administrator  forms::submit;
    Get  "/topic"                               User           forms::page;
    Post "/topic"                               Administrator  forms::submit;
    Get  "/record"                              User           forms::page;
    Get  "/schemas"                             User           forms::page;
    Post "/schemas"                             Administrator  forms::submit;
    Get  "/queries"                             User           forms::page;
    Post "/queries"                             User           console::run_queries_form;
    Get  "/groups"                              Status         forms::page;
    Post "/groups"                              Administrator  forms::submit;
    Get  "/mirrors"                             Status         forms::page;
    Post "/mirrors"                             Administrator  forms::submit;
    Get  "/alarms"                              Status         forms::page;
    Get  "/problems"                            Status         forms::page;
    Get  "/connectors"                          Status         forms::page;
    Post "/connectors"                          Administrator  forms::submit;
    Get  "/site"                                Status         forms::page;
    Post "/site"                                Administrator  forms::submit;
    Get  "/users"                               Status         forms::page;
    Post "/users"                               Administrator  forms::submit;
    Get  "/settings"                            Status         forms::page;
    Post "/settings"                            Administrator  forms::submit;
};

/// The routes of each path.
static ROUTER: LazyLock<Router<&[Route]>> = LazyLock::new(|| {
    let mut router = Router::new();
    for routes in ROUTES.chunk_by(|a, b| a.path == b.path) {
        router.insert(routes[0].path, routes).expect("equal paths are adjacent, and none conflict");
    }
    router
});

pub const API_PREFIX: &str = "/api/v1/";

/// The reason why a request has no route.
#[derive(Debug, PartialEq, Eq)]
pub enum NoRoute {
    Path,
    /// The path exists with other methods, listed as in an `Allow` header.
    Method(String),
}

/// Finds a request's route and decodes the `{name}` in its path, which is empty if there is none.
pub fn find(method: &http::Method, path: &str) -> Result<(&'static Route, String), NoRoute> {
    let (routes, name) = match ROUTER.at(path) {
        Ok(found) => (*found.value, found.params.get("name").unwrap_or_default()),
        Err(_) => find_by_ends(path).ok_or(NoRoute::Path)?,
    };
    let accepts = |route: &&Route| match route.method {
        Method::Get => matches!(*method, http::Method::GET | http::Method::HEAD),
        Method::Post => method == http::Method::POST,
        Method::Any => true,
    };
    match routes.iter().find(accepts) {
        Some(route) => Ok((route, decode_name(name))),
        None => {
            let names = |it: &Route| if it.method == Method::Post { "POST" } else { "GET, HEAD" };
            Err(NoRoute::Method(routes.iter().map(names).collect::<Vec<_>>().join(", ")))
        }
    }
}

/// Matches `/api/v1/KIND/NAME/VERB` when the name is not exactly one segment. A user or group name
/// may contain slashes, which nginx decodes, and `/api/v1/partitions/elect` has no name.
fn find_by_ends(path: &str) -> Option<(&'static [Route], &str)> {
    let (kind, rest) = path.strip_prefix(API_PREFIX)?.split_once('/')?;
    let (name, verb) = rest.rsplit_once('/').unwrap_or(("", rest));
    let routes = *ROUTER.at(&format!("{API_PREFIX}{kind}/-/{verb}")).ok()?.value;
    let is_change = routes.iter().all(|route| route.method == Method::Post);
    (is_change || !name.is_empty()).then_some((routes, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_reachable_and_every_change_requires_an_administrator() {
        for route in ROUTES {
            let is_post = route.method == Method::Post;
            let method = if is_post { http::Method::POST } else { http::Method::GET };
            let found = find(&method, &route.path.replace("{name}", "x"));
            assert!(found.is_ok_and(|(found, _)| std::ptr::eq(found, route)), "{}", route.path);
            // The SQL engine checks the permissions for each statement.
            let is_change = is_post && !route.accepts_sql() && route.path != "/queries";
            assert!(!is_change || route.role == Role::Administrator, "{}", route.path);
        }
    }

    #[test]
    fn a_name_may_be_encoded_contain_slashes_or_be_absent() {
        let name = |path| find(&http::Method::POST, path).map(|(_, name)| name);
        assert_eq!(name("/api/v1/users/hall%2F7/add"), Ok("hall/7".into()));
        assert_eq!(name("/api/v1/users/hall/7/add"), Ok("hall/7".into()));
        assert_eq!(name("/api/v1/partitions/elect"), Ok(String::new()));
        assert_eq!(name("/api/v1/users/ann/rename"), Err(NoRoute::Path));
        assert_eq!(name("/api/v1/users"), Err(NoRoute::Method("GET, HEAD".into())));
    }
}
