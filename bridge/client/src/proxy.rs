//! The settings of an HTTP proxy that tunnels a client's connections.

use std::time::SystemTime;

use super::error::{Error, ErrorKind, Result};
use super::secret::Secret;
use weir_net::http::{self, Url};
use weir_net::runtime::tunnel::Tunnel;

/// An HTTP proxy that supports CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// `host:port`.
    address: String,
    login: Option<(String, Secret)>,
}

impl Proxy {
    /// Parses `http://HOST:PORT`. The error is a message for the operator.
    pub fn new(url: &str, login: Option<(String, Secret)>) -> std::result::Result<Proxy, String> {
        const FORM: &str = "the URL must have the form http://HOST:PORT";
        let url = Url::parse(url).map_err(|_| FORM)?;
        if url.login().is_some() {
            return Err(
                "the URL must not contain a login: use proxy_username and proxy_password_file"
                    .into(),
            );
        }
        let address = url.address(url.port());
        if url.is_https() || url.server() != address {
            return Err(FORM.into());
        }
        if login.as_ref().is_some_and(|(username, _)| username.contains(':')) {
            return Err("proxy_username must not contain a colon".into());
        }
        Ok(Proxy { address, login })
    }

    /// Returns when the password file was last modified.
    pub fn changed(&self) -> Option<SystemTime> {
        self.login.as_ref()?.1.changed()
    }

    /// Reads the password for a new connection.
    pub fn tunnel(&self) -> Result<Tunnel> {
        let login = self.login.as_ref();
        let authorization = login.map(|(user, secret)| Ok(http::basic(user, &secret.read()?)));
        let authorization = authorization.transpose().map_err(|why: String| {
            Error::new(ErrorKind::Login, format!("proxy_password_file {why}"))
        })?;
        Ok(Tunnel { address: self.address.clone(), authorization })
    }
}
