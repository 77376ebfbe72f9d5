//! Authenticates HTTP clients.
//!
//! | credentials | used by |
//! |---|---|
//! | a client certificate | devices and tools, over TLS |
//! | `Authorization: Basic` | `curl -u`, Prometheus |
//! | a name and password in a form | the login page |
//! | a cookie with a token | browsers that have logged in |
//!
//! Passwords are accepted only over TLS or from this machine, because anyone on the network could
//! read them otherwise. Bearer tokens are not supported.

use super::dispatch::Call;
use super::proxy::Ends;
use super::request::{Head, Query};
use super::response::{Reply, Response, error, redirect, text};
use super::{State, console};
use base64ct::{Base64, Encoding};
use smol::Timer;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_mqtt::ClientStatus;
use weir_net::auth::Authority;
use weir_net::runtime::unblock;
use weir_protocol::auth::{Authorizer, Client, MqttAction, Operation, Principal, ResourceType};

/// The lifetime of a browser's session.
const SESSION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The session cookie's name without and with TLS. All ports of a host share their cookies, and a
/// cookie that was set over TLS cannot be replaced without it, so each listener has its own.
pub const COOKIES: [&str; 2] = ["weir", "__Host-weir"];

/// The client of a connection.
pub struct ClientInfo {
    pub ends: Ends,
    pub is_encrypted: bool,
    /// The identity in the client's certificate.
    pub principal: Principal,
}

impl ClientInfo {
    /// Whether the request comes from the gateway itself, and not through a proxy there.
    pub fn is_local(&self, head: &Head) -> bool {
        self.ends.is_loopback() && !self.ends.is_proxied(head)
    }

    /// Whether a password in the request is safe from eavesdropping.
    pub fn is_private(&self, head: &Head) -> bool {
        self.is_encrypted || self.is_local(head) || head.is_forwarded_tls
    }

    /// The client's address as ACLs see it: empty behind a proxy, where it is unknown.
    async fn host(&self, head: &Head, rights: &Authorizer, principal: &Principal) -> String {
        let (ends, address) = (self.ends, self.ends.client.ip().to_string());
        let standing = |host| {
            let client = Client { principal, host };
            (rights.admits(&client), rights.is_administrator(&client))
        };
        // Monitoring agents are services, too, and may read the metrics.
        let replaces_login = ends.is_loopback()
            && !rights.has_administrator()
            && standing(&address) != standing("")
            && head.path != "/metrics";
        let is_proxied = ends.is_proxied(head)
            || replaces_login && unblock(move || ends.is_from_service()).await;
        if is_proxied { String::new() } else { address }
    }
}

/// The permissions of a request.
#[derive(Clone)]
pub struct Access {
    rights: Arc<Authorizer>,
    principal: Principal,
    host: String,
    /// Whether a password in the request is safe from eavesdropping.
    pub is_private: bool,
    is_from_login_page: bool,
}

/// The error message for a password that was sent unencrypted.
pub const NOT_PRIVATE: &str = "passwords are accepted only over TLS, or from the gateway itself: \
                               use https:// and the port of http.listen_tls. A proxy that \
                               terminates TLS must send X-Forwarded-Proto: https";

pub const NO_STATUS: &str = "you may not see this gateway's status: an administrator can allow it \
                             with `weir acl add USER describe --cluster`";

impl Access {
    /// The access of a client whose credentials were not checked.
    pub fn unauthenticated(auth: &AuthConfig) -> Access {
        let (rights, principal) = (auth.authority.rights(), Principal::Anonymous);
        Access {
            rights,
            principal,
            host: String::new(),
            is_private: false,
            is_from_login_page: false,
        }
    }

    /// Whether the records of a topic may be shown.
    pub fn may_read(&self, topic: &str) -> bool {
        self.rights.allows(&self.client(), Operation::Read, ResourceType::Topic, topic)
    }

    /// Whether the MQTT ACLs would let this client receive a topic.
    pub fn may_receive(&self, topic: &str) -> bool {
        self.rights.allows_mqtt(&self.client(), "", MqttAction::Receive, topic)
    }

    pub fn may_produce(&self, topic: &str) -> bool {
        self.rights.allows(&self.client(), Operation::Write, ResourceType::Topic, topic)
    }

    /// Whether a topic's name and size may be shown.
    pub fn may_describe(&self, topic: &str) -> bool {
        self.may_see_status()
            || self.rights.allows(&self.client(), Operation::Describe, ResourceType::Topic, topic)
    }

    /// Whether the site's gateways, topics, groups, devices and metrics may be shown.
    pub fn may_see_status(&self) -> bool {
        self.rights.allows_status(&self.client())
    }

    /// Removes the user names from a list of devices, unless this client may list users.
    pub fn devices(&self, mut devices: Vec<ClientStatus>) -> Vec<ClientStatus> {
        if !self.rights.allows_listing(&self.client(), Operation::Describe) {
            let others = devices.iter_mut().filter(|it| it.user.as_deref() != self.user());
            others.for_each(|device| device.user = None);
        }
        devices
    }

    pub fn is_administrator(&self) -> bool {
        self.rights.is_administrator(&self.client())
    }

    /// The name of the user who has logged in.
    pub fn user(&self) -> Option<&str> {
        match &self.principal {
            Principal::User(user) => Some(user),
            _ => None,
        }
    }

    /// The client as the SQL engine sees it.
    pub fn query_user(&self) -> weir_net::auth::User {
        weir_net::auth::User { principal: self.principal.clone(), host: self.host.clone() }
    }

    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }
}

/// The settings for logins.
#[derive(Clone)]
pub struct AuthConfig {
    pub authority: Arc<Authority>,
    /// The port that serves the same pages over TLS.
    pub tls_port: Option<u16>,
}

pub struct Credentials {
    user: String,
    password: Vec<u8>,
}

impl Credentials {
    /// Reads the body of the login page.
    pub fn from_form(form: &Query) -> Option<Credentials> {
        let (user, password) = (form.get("username")?, form.get("password")?);
        Some(Credentials { user: user.into(), password: password.into() })
    }

    /// Reads `Basic BASE64` (RFC 7617).
    pub fn from_header(authorization: &str) -> Option<Credentials> {
        let is_basic = |(scheme, _): &(&str, &str)| scheme.eq_ignore_ascii_case("basic");
        let (_, encoded) = authorization.split_once(' ').filter(is_basic)?;
        let decoded = Base64::decode_vec(encoded.trim()).ok()?;
        let colon = decoded.iter().position(|byte| *byte == b':')?;
        let user = std::str::from_utf8(&decoded[..colon]).ok()?;
        Some(Credentials { user: user.into(), password: decoded[colon + 1..].into() })
    }

    /// Checks the password, after a delay if the client's earlier attempts have failed.
    pub async fn are_right(&self, authority: &Arc<Authority>, client_info: &ClientInfo) -> bool {
        let (user, address) = (&self.user, client_info.ends.client.ip());
        let is_right = authority.check(user, &self.password).await;
        let pause =
            authority.pending().record_attempt(Some(address), user, is_right, Instant::now());
        if !pause.is_zero() {
            Timer::after(pause).await;
        }
        if !is_right {
            log::warn!("http: {address}: login failed: wrong name or password");
        }
        is_right
    }
}

/// Authenticates a request, or returns the response that rejects it.
pub async fn check(
    state: &State,
    client_info: &ClientInfo,
    head: &Head,
    form: Option<Credentials>,
) -> Result<Access, Response> {
    let (auth, now) = (&state.parts.auth, state.started.elapsed().as_secs());
    let authority = &auth.authority;
    let rights = authority.rights();
    let is_private = client_info.is_private(head);
    let session = cookie(head, client_info).and_then(|token| authority.user_of(token, now));
    // A proxy with its own login forwards its `Authorization` header, which is not meant for us.
    // It must not lock a browser out of its session, or any client out of an open gateway.
    let has_proxied_session = session.is_some() && client_info.ends.is_proxied(head);
    let is_open = rights.local().anonymous && !rights.has_administrator();
    let basic = Credentials::from_header(&head.authorization)
        .filter(|basic| !has_proxied_session && (!is_open || rights.has_user(&basic.user)));
    let mut principal = match session {
        Some(user) => Principal::User(user.into()),
        None => client_info.principal.clone(),
    };
    let is_from_login_page = form.is_some();
    if let Some(credentials) = form.or(basic) {
        if !is_private {
            return Err(error(403, NOT_PRIVATE));
        }
        if !credentials.are_right(authority, client_info).await {
            return Err(auth.challenge(head, is_private, "The name or the password is wrong."));
        }
        principal = Principal::User(credentials.user.into());
    }
    let host = client_info.host(head, &rights, &principal).await;
    if !rights.admits(&Client { principal: &principal, host: &host }) {
        return Err(auth.challenge(head, is_private, ""));
    }
    Ok(Access { rights, principal, host, is_private, is_from_login_page })
}

/// Starts a session for an authenticated user, and shows the login page to other clients.
pub async fn log_in(call: Call) -> Reply {
    let (state, auth) = (call.state(), &call.state().parts.auth);
    let Some(user) = call.access.user() else {
        return Ok(console::page_response(200, auth.page(&call.head, call.access.is_private, "")));
    };
    let token = auth.authority.token(user, (state.started.elapsed() + SESSION).as_secs());
    let response =
        if call.access.is_from_login_page { redirect("./") } else { text(200, "logged in\n") };
    Ok(response.with(&set_cookie(&call, &token, SESSION)))
}

pub async fn log_out(call: Call) -> Reply {
    let auth = &call.state().parts.auth;
    let page = auth.page(&call.head, call.access.is_private, "You are logged out.");
    Ok(console::page_response(200, page).with(&set_cookie(&call, "", Duration::ZERO)))
}

impl AuthConfig {
    /// Asks for a login: browsers get the login page, and tools a Basic challenge.
    fn challenge(&self, head: &Head, is_private: bool, message: &str) -> Response {
        match head.is_browser {
            true => console::page_response(401, self.page(head, is_private, message)),
            false => basic_challenge(),
        }
    }

    /// The login page, or a link to the TLS port if a password would be sent unencrypted.
    fn page(&self, head: &Head, is_private: bool, message: &str) -> String {
        match is_private {
            true => console::login(message),
            false => console::login_elsewhere(&head.sender.host, self.tls_port),
        }
    }
}

/// Asks for a login with HTTP Basic.
pub fn basic_challenge() -> Response {
    error(401, "log in with a name and a password, for example with curl -u NAME")
        .with("WWW-Authenticate: Basic realm=\"weir\", charset=\"UTF-8\"")
}

fn set_cookie(call: &Call, token: &str, lifetime: Duration) -> String {
    let client_info = call.connection.client_info();
    let secure =
        if client_info.is_encrypted || call.head.is_forwarded_tls { "; Secure" } else { "" };
    let (name, seconds) = (cookie_name(&client_info), lifetime.as_secs());
    format!(
        "Set-Cookie: {name}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"
    )
}

fn cookie_name(client_info: &ClientInfo) -> &'static str {
    COOKIES[usize::from(client_info.is_encrypted)]
}

fn cookie<'a>(head: &'a Head, client_info: &ClientInfo) -> Option<&'a str> {
    let mut cookies = head.cookie.split(';').filter_map(|cookie| cookie.split_once('='));
    cookies.find(|(name, _)| *name == cookie_name(client_info)).map(|(_, token)| token)
}
