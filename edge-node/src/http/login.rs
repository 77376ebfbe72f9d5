//! Who asks, and whether he may.
//!
//! | shown | by |
//! |---|---|
//! | a client certificate | devices and tools, over TLS |
//! | `Authorization: Basic` | `curl -u`, Prometheus |
//! | name and password in a form | the login page, once |
//! | a cookie with a token | browsers that have logged in |
//!
//! Who is let in may look, and only administrators change something. Passwords are taken over TLS,
//! or from this machine: elsewhere everybody on the way could read them. Does not know bearer
//! tokens.

use super::console;
use super::proxy::Ends;
use super::request::Head;
use super::response::{Response, redirect, text};
use base64ct::{Base64, Encoding};
use smol::Timer;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_bridge::auth::Authority;
use weir_bridge::mqtt::ClientStatus;
use weir_core::auth::{Client, Operation, Principal, ResourceType, Rights};

/// How long a browser stays logged in.
const SESSION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Where a request comes from.
pub struct Visitor {
    pub ends: Ends,
    pub is_encrypted: bool,
    /// Who it is by its certificate.
    pub principal: Principal,
}

impl Visitor {
    /// Whether the request comes from the gateway itself, and not through a proxy there.
    pub fn is_local(&self, head: &Head) -> bool {
        self.ends.is_loopback() && !self.ends.is_proxied(head)
    }

    /// The client's address as ACLs see it: empty behind a proxy, where it is unknown.
    async fn host(&self, head: &Head, rights: &Rights, principal: &Principal) -> String {
        let (ends, address) = (self.ends, self.ends.client.ip().to_string());
        let standing = |host| {
            let client = Client { principal, host };
            (rights.lets_in(&client), rights.is_administrator(&client))
        };
        // Monitoring agents are services, too, and may read the metrics.
        let replaces_login = ends.is_loopback()
            && !rights.has_administrator()
            && standing(&address) != standing("")
            && head.path != "/metrics";
        let is_proxied = ends.is_proxied(head)
            || replaces_login && smol::unblock(move || ends.is_from_service()).await;
        if is_proxied { String::new() } else { address }
    }
}

/// What a request may do.
pub struct Access {
    rights: Arc<Rights>,
    principal: Principal,
    host: String,
    /// Nobody on the way can read a password that comes with it.
    pub is_private: bool,
}

/// Where passwords are refused.
pub const NOT_PRIVATE: &str = "passwords are accepted only over TLS, or from the gateway itself: \
                               use https:// and the port of http.listen_tls. A proxy that has \
                               TLS must send X-Forwarded-Proto: https";

pub const NO_STATUS: &str = "you may not see this gateway's status: an administrator can allow it \
                             by `weir acl add USER describe --cluster`";

impl Access {
    /// The answer to those who want to change something and may not.
    pub fn refusal(&self) -> Option<Response> {
        let sentence = "only administrators may do this: log in as one\n";
        (!self.is_administrator()).then(|| text(403, sentence))
    }

    /// Whether the records of a topic may be shown.
    pub fn may_read(&self, topic: &str) -> bool {
        self.rights.allows(&self.client(), Operation::Read, ResourceType::Topic, topic)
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

    /// Who has logged in.
    pub fn user(&self) -> Option<&str> {
        match &self.principal {
            Principal::User(user) => Some(user),
            _ => None,
        }
    }

    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }
}

/// What logins go by.
pub struct Door {
    pub authority: Arc<Authority>,
    /// Where the same pages are served over TLS.
    pub tls_port: Option<u16>,
}

/// Whether a request is served, or what is answered instead. `now`: seconds since the start.
pub async fn check(
    door: &Door,
    visitor: &Visitor,
    head: &Head,
    now: u64,
) -> Result<Access, Response> {
    let authority = &door.authority;
    let rights = authority.rights();
    let address = visitor.ends.client.ip();
    let is_private = visitor.is_encrypted || visitor.is_local(head) || head.is_forwarded_tls;
    let mut principal = visitor.principal.clone();
    if let Some(user) = cookie(head, visitor).and_then(|token| authority.user_of(token, now)) {
        principal = Principal::User(user.into());
    }
    if let Some((user, password)) = form(head).or_else(|| basic(&head.authorization)) {
        if !is_private {
            return Err(text(403, &format!("{NOT_PRIVATE}\n")));
        }
        let is_right = authority.check(&user, &password).await;
        let pending = authority.pending();
        let pause = pending.judged(Some(address), &user, is_right, Instant::now());
        if !pause.is_zero() {
            Timer::after(pause).await;
        }
        if !is_right {
            log::warn!("http: {address}: wrong name or password");
            return Err(door.question(head, is_private, "The name or the password is wrong."));
        }
        principal = Principal::User(user.into());
    }
    let host = visitor.host(head, &rights, &principal).await;
    let client = Client { principal: &principal, host: &host };
    if !rights.lets_in(&client) {
        return Err(door.question(head, is_private, ""));
    }
    match (&*head.path, &principal) {
        ("/login", Principal::User(user)) => Err(begun(authority, visitor, head, user, now)),
        ("/login", _) => Err(console::answer(200, door.page(head, is_private, ""))),
        ("/logout", _) => {
            let page = console::answer(200, door.page(head, is_private, "You are logged out."));
            Err(page.with(&set_cookie(visitor, head, "", 0)))
        }
        _ => Ok(Access { rights, principal, host, is_private }),
    }
}

impl Door {
    /// Browsers get a page to log in with, tools the question that they know.
    fn question(&self, head: &Head, is_private: bool, said: &str) -> Response {
        match head.is_browser {
            true => console::answer(401, self.page(head, is_private, said)),
            false => text(401, "log in with a name and a password, as by curl -u NAME\n")
                .with("WWW-Authenticate: Basic realm=\"weir\", charset=\"UTF-8\""),
        }
    }

    /// Where a password could be read on its way, the page says where to log in instead.
    fn page(&self, head: &Head, is_private: bool, said: &str) -> String {
        match is_private {
            true => console::login(said),
            false => console::login_elsewhere(&head.sender.host, self.tls_port),
        }
    }
}

/// The answer to a browser that has logged in.
fn begun(authority: &Authority, visitor: &Visitor, head: &Head, user: &str, now: u64) -> Response {
    let seconds = SESSION.as_secs();
    let token = authority.token(user, now + seconds);
    let answer = match form(head) {
        Some(_) => redirect("./"),
        None => text(200, "logged in\n"),
    };
    answer.with(&set_cookie(visitor, head, &token, seconds))
}

fn set_cookie(visitor: &Visitor, head: &Head, token: &str, seconds: u64) -> String {
    let secure = if visitor.is_encrypted || head.is_forwarded_tls { "; Secure" } else { "" };
    format!(
        "Set-Cookie: {}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}",
        cookie_name(visitor)
    )
}

/// Cookies are the same for all ports of a host. One that was set over TLS cannot be replaced
/// without, so there each has its own.
fn cookie_name(visitor: &Visitor) -> &'static str {
    if visitor.is_encrypted { "__Host-weir" } else { "weir" }
}

fn cookie<'a>(head: &'a Head, visitor: &Visitor) -> Option<&'a str> {
    let mut cookies = head.cookie.split(';').filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(name, _)| *name == cookie_name(visitor)).map(|(_, token)| token)
}

/// Name and password of the login page. They never stand in an address.
fn form(head: &Head) -> Option<(String, Vec<u8>)> {
    let of = |name| head.form.get(name).filter(|_| head.path == "/login");
    Some((of("username")?.into(), of("password")?.into()))
}

/// Name and password of `Basic BASE64` (RFC 7617).
fn basic(authorization: &str) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = authorization.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = Base64::decode_vec(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let user = std::str::from_utf8(&decoded[..colon]).ok()?;
    Some((user.into(), decoded[colon + 1..].into()))
}
