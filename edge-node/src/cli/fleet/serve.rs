//! `weir fleet serve`: follows the status topic and serves it over HTTP until it is stopped.

use crate::cli::args::fleet::{Centre, ServeArgs};
use crate::cli::connect::block_on;
use crate::cli::output::print;
use crate::cli::{Failure, Outcome};
use crate::config::{self, Address, Style};
use crate::gateway::origin::OriginGuard;
use crate::gateway::{logins, sockets};
use crate::machine::memory;
use crate::{http, tls};
use log::warn;
use weir_net::auth::files::{Files, Settings};
use weir_protocol::auth::Permission;
use weir_protocol::limits::Memory;

const LISTEN: Style =
    Style { schemes: &["http", "https"], port: Some(8090), allows_wildcard: true };

pub fn command(centre: &Centre, args: &ServeArgs) -> Outcome {
    let ServeArgs { listen, host_name, password_file, tls_certificate, tls_key } = args.clone();
    let address = Address::read(&listen, LISTEN)
        .map_err(|why| Failure::Usage(format!("--listen {listen}: {why}")))?;
    let client = centre.client()?;

    // The server's guard and TLS are the console's, so they take a gateway's settings.
    let mut config = config::load(None, std::iter::empty(), &[])?;
    (config.http.listen, config.http.host_names) = (Some(address.clone()), host_name);
    (config.tls.certificate, config.tls.key) = (tls_certificate, tls_key);
    let acceptor = config.tls.certificate.as_ref().map(|_| tls::start(&config)).transpose()?;
    let requires_login = password_file.is_some();
    let files = Files::open(Settings {
        anonymous: !requires_login,
        default: Permission::Allow,
        has_registry: false,
        password_file,
        acl_file: None,
        directory: None,
        memory: Memory::new(memory::available()),
    })?;
    files.watch(drop).map_err(|error| format!("cannot start a thread: {error}"))?;

    let socket = sockets::bind("HTTP", "listen", &address)
        .map_err(|message| message.replace("--set listen=", "--listen "))?;
    let bound = socket.local_addr().map_err(|error| format!("cannot listen: {error}"))?;
    match (bound.ip().is_loopback(), requires_login, &acceptor) {
        (false, false, _) => {
            warn!("fleet: anyone who can reach {bound} can see the fleet: add --password-file");
        }
        (false, true, None) => warn!(
            "fleet: passwords are accepted only over TLS: add --tls-certificate, or use a proxy \
             that sends X-Forwarded-Proto: https"
        ),
        _ => {}
    }
    let scheme = if acceptor.is_some() { "https" } else { "http" };
    let (guard, authority) = (OriginGuard::new(&config), logins::authority(&files)?);
    let settings = http::fleet::Settings { client, guard, authority, requires_login };
    let serving = async {
        print(&format!("fleet: {scheme}://{bound}/\n"))?;
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        http::fleet::serve((socket, acceptor), settings).await;
        Ok(())
    };
    block_on(serving)?.unwrap_or(Ok(()))
}
