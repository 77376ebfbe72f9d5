//! `weir fleet serve`: follows the status topic and serves it over HTTP until it is stopped.

use crate::cli::args::fleet::{Centre, ServeArgs};
use crate::cli::connect::block_on;
use crate::cli::output::print;
use crate::cli::{Failure, Outcome};
use crate::config::{self, Address, Style};
use crate::gateway::notify::fleet::SilentSites;
use crate::gateway::origin::OriginGuard;
use crate::gateway::{logins, sockets};
use crate::machine::memory;
use crate::{http, tls};
use log::warn;
use std::path::Path;
use std::rc::Rc;
use weir_admin::fleet::Watch;
use weir_net::auth::files::{Files, Settings};
use weir_protocol::auth::Permission;
use weir_protocol::limits::Memory;

const LISTEN: Style =
    Style { schemes: &["http", "https"], port: Some(8090), allows_wildcard: true };

pub fn command(centre: &Centre, args: &ServeArgs) -> Outcome {
    let ServeArgs { listen, host_name, password_file, tls_certificate, tls_key, notify } =
        args.clone();
    let address = Address::read(&listen, LISTEN)
        .map_err(|why| Failure::Usage(format!("--listen {listen}: {why}")))?;
    let client = centre.client()?;
    let silent_sites = notify.as_deref().map(silent_sites).transpose()?;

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
    let watch = Rc::new(Watch::default());
    let notifying = async {
        match &silent_sites {
            Some(sites) => match Box::pin(sites.run(&watch)).await {},
            None => std::future::pending().await,
        }
    };
    let settings =
        http::fleet::Settings { client, watch: watch.clone(), guard, authority, requires_login };
    let serving = async {
        print(&format!("fleet: {scheme}://{bound}/\n"))?;
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        smol::future::or(http::fleet::serve((socket, acceptor), settings), notifying).await;
        Ok(())
    };
    let served = block_on(serving)?;
    if let Some(sites) = &silent_sites {
        smol::block_on(sites.close());
    }
    served.unwrap_or(Ok(()))
}

/// Loads the sinks of `--notify`. Their state goes beside that file, or into systemd's directory.
fn silent_sites(path: &Path) -> Result<SilentSites, Failure> {
    let sinks = config::load(Some(path), std::iter::empty(), &[]).map_err(Failure::Usage)?.sinks;
    if sinks.iter().all(|sink| sink.notify.is_none()) {
        return Err(Failure::Usage(format!(
            "--notify {}: the file needs a [[sink]] with name, notify and url",
            path.display()
        )));
    }
    let beside = path.with_extension("notified.json");
    let directories = std::env::var_os("STATE_DIRECTORY").filter(|it| !it.is_empty());
    let directory = directories.and_then(|all| std::env::split_paths(&all).next());
    let state = directory.zip(beside.file_name()).map(|(directory, name)| directory.join(name));
    Ok(SilentSites::new(&sinks, state.unwrap_or(beside)))
}
