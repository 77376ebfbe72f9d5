//! Takes a request to its handler. The checks run in this order: `Host` and `Origin`, start-up,
//! login, the route's role. Only then is the body read, except for the login form.

use super::body::{self, Allowance, BODY_BYTES_MAX, Fields};
use super::connection::Connection;
use super::login::{self, Access, Credentials, NO_STATUS};
use super::request::{Head, Query};
use super::response::{Reply, Response, error};
use super::routes::{self, NoRoute, Role, Route};
use super::{BUSY, State, UNREAD_BYTES_MAX, console, starting};
use http::Method;
use http::request::Parts;
use hyper::body::Incoming;
use std::rc::Rc;
use weir_client::Client;

/// An authorized request, as its handler sees it.
#[derive(Clone)]
pub struct Call {
    pub connection: Rc<Connection>,
    pub head: Rc<Head>,
    pub access: Access,
    /// The `{name}` in the route's path.
    pub name: String,
    /// The parameters of the query string and the body together.
    pub parameters: Query,
    pub body: Fields,
}

impl Call {
    pub fn state(&self) -> &State {
        self.connection.state()
    }

    /// The Kafka client that runs `admin` operations. It is not subject to ACLs.
    pub fn client(&self) -> &Client {
        &self.state().client
    }
}

/// `unread` holds the request's body until it has been read to its end.
pub async fn respond(
    connection: &Rc<Connection>,
    parts: Parts,
    unread: &mut Option<Incoming>,
) -> Reply {
    let mut head = Head::new(parts)?;
    let state = connection.state();
    if let Some((code, message)) = state.parts.guard.rejection(&head.path, &head.sender) {
        return Err(super::response::text(code, &message));
    }
    let found = routes::find(&head.method, &head.path);
    let role = match &found {
        Ok((route, _)) => route.role,
        Err(_) if head.method == Method::POST => Role::Administrator,
        Err(_) => Role::Status,
    };
    let mut credentials = None;
    if let (Role::Login, Some(incoming)) = (role, unread.as_mut()) {
        let bytes = body::read_login(incoming, &head, connection.read_timeout()).await?;
        *unread = None;
        credentials = Credentials::from_form(&body::decode(&head, &bytes)?.parameters);
    }
    let client_info = connection.client_info();
    let is_exempt = role == Role::Public || role == Role::Local && client_info.is_local(&head);
    let access = match is_exempt {
        true => Access::unauthenticated(&state.parts.auth),
        false => authenticate(connection, &head, credentials).await?,
    };
    if role != Role::Public {
        head.decode_query();
    }
    let name = found.as_ref().map_or("", |(_, name)| name);
    if let Err(denied) = authorize(&access, role, name) {
        // The console renders its own page for a client that may not see the status.
        let is_page = head.method != Method::POST && role == Role::Status;
        let page = match is_page {
            true => console::page(state, &access, &head.path, &head.query).await,
            false => None,
        };
        return Err(page.filter(|page| page.code == denied.code).unwrap_or(denied));
    }
    let (route, name) = found.map_err(no_route)?;
    let mut body = Fields::default();
    if let (false, Some(incoming)) = (is_exempt, unread.as_mut()) {
        let (timeout, mut memory) = (connection.read_timeout(), Allowance::new(&state.body_bytes));
        let bytes = body::read(incoming, BODY_BYTES_MAX, timeout, &mut memory).await?;
        *unread = None;
        if head.method == Method::POST {
            let decode = if route.accepts_sql() { body::decode_sql } else { body::decode };
            body = decode(&head, &bytes)?.holding(memory)?;
        }
    }
    let parameters = head.query.with_body(&body.parameters);
    let (connection, head) = (connection.clone(), Rc::new(head));
    run(route, Call { connection, head, access, name, parameters, body }).await
}

/// Runs the API route that a console form stands for.
pub async fn forward(path: &str, call: Call) -> Reply {
    let (route, name) = routes::find(&Method::POST, path).map_err(no_route)?;
    authorize(&call.access, route.role, &name)?;
    run(route, Call { name, ..call }).await
}

async fn run(route: &Route, call: Call) -> Reply {
    let connection = call.connection.clone();
    let is_change = route.role == Role::Administrator && call.head.method == Method::POST;
    let is_read = call.head.method == Method::GET && route.role == Role::Status;
    let reply = (route.handler)(call).await;
    // Requests that arrive together all pass the first check, before any has a response.
    if is_read && connection.unread_bytes() >= UNREAD_BYTES_MAX {
        return Err(error(503, BUSY));
    }
    if is_change {
        // The next page must show the change.
        connection.state().snapshots.outdate();
    }
    reply
}

/// Identifies the client. `form` holds the credentials from the login page, if there are any.
pub async fn authenticate(
    connection: &Connection,
    head: &Head,
    form: Option<Credentials>,
) -> Result<Access, Response> {
    let (state, client_info) = (connection.state(), connection.client_info());
    starting::check(state, head, client_info.is_local(head)).await?;
    let access = login::check(state, &client_info, head, form).await?;
    connection.mark_authenticated();
    if state.unread_bytes.get() >= UNREAD_BYTES_MAX {
        return Err(error(503, BUSY));
    }
    Ok(access)
}

/// `name` is the `{name}` in the route's path.
fn authorize(access: &Access, role: Role, name: &str) -> Result<(), Response> {
    let (is_allowed, message) = match role {
        Role::Public | Role::Local | Role::Login | Role::User => return Ok(()),
        Role::Reader => (access.may_read(name), "you may not read this topic"),
        Role::Status => (access.may_see_status(), NO_STATUS),
        Role::Administrator => {
            (access.is_administrator(), "only administrators may do this: log in as one")
        }
    };
    if is_allowed { Ok(()) } else { Err(error(403, message)) }
}

fn no_route(reason: NoRoute) -> Response {
    match reason {
        NoRoute::Path => {
            error(404, "no such path: try /, /metrics, /healthz, /readyz or /api/v1/status")
        }
        NoRoute::Method(allowed) => error(405, &format!("this path accepts only {allowed}"))
            .with(&format!("Allow: {allowed}")),
    }
}
