//! The credentials and the CA that commands use, for Kafka, HTTP and MQTT alike.

use super::Failure;
use super::args::Login;
use super::password::prompt_for;
use crate::config::Address;
use std::env::{var, var_os};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use weir_client::{Sasl, Secret};
use weir_net::tls::client::ClientTls;
use weir_protocol::auth::scram::Mechanism;

impl Login {
    /// No user and no CA, regardless of the environment.
    pub fn none() -> Login {
        Login { gateway: None, user: Some(String::new()), ca: Some(PathBuf::new()) }
    }

    pub fn user(&self) -> Option<String> {
        let user = self.user.clone().or_else(|| var("WEIR_USER").ok());
        user.filter(|user| !user.is_empty())
    }

    /// Enables TLS if a CA is given or the address requires it. The default is the system's CAs.
    pub fn tls(&self, is_wanted: bool) -> Option<ClientTls> {
        let ca = self.ca.clone().or_else(|| var_os("WEIR_CA").map(PathBuf::from));
        let ca = ca.filter(|path| !path.as_os_str().is_empty());
        (is_wanted || ca.is_some()).then(|| ClientTls { ca, ..ClientTls::default() })
    }

    /// Returns the password file, or prompts for the password, at most once per command.
    pub fn secret(&self, user: &str) -> Result<Secret, Failure> {
        static TYPED: OnceLock<Arc<str>> = OnceLock::new();
        if let Some(path) = var_os("WEIR_PASSWORD_FILE").filter(|path| !path.is_empty()) {
            return Ok(Secret::File(path.into()));
        }
        if let Some(typed) = TYPED.get() {
            return Ok(Secret::Text(typed.clone()));
        }
        let typed: Arc<str> = prompt_for(&format!("Password for {user}: "))?.into();
        Ok(Secret::Text(TYPED.get_or_init(|| typed).clone()))
    }

    /// Returns the name and password for a protocol that sends them as they are. Without TLS, this
    /// is allowed only over loopback. `listener` is the key of the TLS listener to suggest.
    pub fn plain_credentials(
        &self,
        address: &Address,
        is_secure: bool,
        listener: &str,
    ) -> Result<Option<(String, String)>, Failure> {
        let Some(user) = self.user() else { return Ok(None) };
        let host = address.host.parse::<IpAddr>();
        let is_here = address.host == "localhost" || host.is_ok_and(|host| host.is_loopback());
        if !is_secure && !is_here {
            return Err(Failure::Failed(format!(
                "the password would be sent to {address} unencrypted: connect with TLS, using \
                 --ca FILE and the port of {listener}"
            )));
        }
        let password = self.secret(&user)?.read();
        let password = password.map_err(|why| format!("WEIR_PASSWORD_FILE {why}"))?;
        Ok(Some((user, password)))
    }

    /// Uses PLAIN over TLS and SCRAM otherwise. The gateway can check PLAIN against every hash
    /// format of a password file, but SCRAM only against some.
    pub fn sasl(&self, is_encrypted: bool) -> Result<Option<Sasl>, Failure> {
        let Some(username) = self.user() else { return Ok(None) };
        let password = self.secret(&username)?;
        Ok(Some(match is_encrypted {
            true => Sasl::Plain { username, password },
            false => Sasl::Scram { mechanism: Mechanism::Sha512, username, password },
        }))
    }
}
