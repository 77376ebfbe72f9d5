//! Binds the configured listeners, and replaces those whose address has changed.

use super::reactor::Transport;
use crate::rules::settings;
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use weir_net::listen::bind_each;

/// Length of the kernel's accept queue. When it is full, a device resends its SYN a second later.
/// Linux caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 16_384;

#[derive(Debug, Default)]
pub(crate) struct Listeners {
    all: Vec<Arc<Bound>>,
    /// Until then the sockets are only bound, so clients are refused.
    is_listening: bool,
}

/// The sockets of one configured address.
#[derive(Debug)]
pub(crate) struct Bound {
    pub transport: Transport,
    pub sockets: Vec<TcpListener>,
    /// The address as it is configured.
    name: String,
    is_listening: AtomicBool,
}

/// A listener in the settings, with its key.
struct Configured<'a> {
    transport: Transport,
    name: &'a str,
    key: &'static str,
}

impl Listeners {
    /// Binds the listeners that are new or changed, and stops those that they replace. After an
    /// error, which is a message for the operator, the previous ones remain.
    pub fn set(&mut self, settings: &settings::Mqtt, has_tls: bool) -> Result<(), String> {
        let mut wanted = configured(settings);
        let (mut all, retired): (Vec<_>, Vec<_>) = self.all.iter().cloned().partition(|bound| {
            wanted.iter().any(|it| it.transport == bound.transport && it.name == bound.name)
        });
        wanted.retain(|it| all.iter().all(|kept| kept.transport != it.transport));
        // A listener that moves from 127.0.0.1 to 0.0.0.0 would be in its own way.
        let is_in_the_way = |bound: &&Arc<Bound>| {
            let port = bound.address().map(|address| format!(":{}", address.port()));
            port.is_some_and(|port| wanted.iter().any(|it| it.name.ends_with(&port)))
        };
        let paused: Vec<_> = retired.iter().filter(is_in_the_way).collect();
        paused.iter().for_each(|bound| bound.stop());
        let added: Result<Vec<_>, _> = wanted.iter().map(|it| self.bind(it, has_tls)).collect();
        if added.is_err() && self.is_listening {
            let failures = paused.iter().filter_map(|bound| bound.listen().err());
            failures.for_each(|error| log::error!("mqtt: cannot listen again: {error}"));
        }
        all.extend(added?);
        retired.iter().for_each(|bound| bound.stop());
        self.all = all;
        Ok(())
    }

    /// Lets clients connect, also to the listeners that are set later.
    pub fn listen(&mut self) -> Result<(), String> {
        self.is_listening = true;
        self.all.iter().try_for_each(|bound| {
            bound.listen().map_err(|error| format!("cannot listen on {}: {error}", bound.name))
        })
    }

    pub fn all(&self) -> Vec<Arc<Bound>> {
        self.all.clone()
    }

    pub fn address(&self, transport: Transport) -> Option<SocketAddr> {
        self.all.iter().find(|bound| bound.transport == transport)?.address()
    }

    fn bind(&self, wanted: &Configured, has_tls: bool) -> Result<Arc<Bound>, String> {
        let Configured { transport, name, key } = *wanted;
        if transport.is_encrypted() && !has_tls {
            return Err(format!("{key}: no TLS certificate is configured"));
        }
        let cannot = |error: io::Error| {
            let hint = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "another program is using this port, perhaps Mosquitto: stop it (sudo \
                     systemctl stop mosquitto), or choose another port"
                }
                io::ErrorKind::PermissionDenied => "choose a port of 1024 or higher",
                _ => "choose another address",
            };
            let what = format!("cannot listen for MQTT on {name}: {error}: {hint}");
            match self.is_listening {
                true => format!("{what} for {key}"),
                false => format!("{what} with --set {key}=HOST:PORT"),
            }
        };
        let sockets = bind_each(name, bind_to).map_err(cannot)?;
        let bound = Bound { transport, sockets, name: name.into(), is_listening: false.into() };
        if self.is_listening {
            bound.listen().map_err(cannot)?;
        }
        Ok(Arc::new(bound))
    }
}

impl Bound {
    pub fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::SeqCst)
    }

    fn address(&self) -> Option<SocketAddr> {
        self.sockets.first()?.local_addr().ok()
    }

    fn listen(&self) -> io::Result<()> {
        self.is_listening.store(true, Ordering::SeqCst);
        Ok(self.sockets.iter().try_for_each(|socket| rustix::net::listen(socket, BACKLOG))?)
    }

    /// Frees the port for other sockets. Accepted connections stay, and Linux lets the sockets
    /// listen again.
    fn stop(&self) {
        if self.is_listening.swap(false, Ordering::SeqCst) {
            for socket in &self.sockets {
                // It fails only for a socket that does not listen.
                let _ = rustix::net::shutdown(socket, Shutdown::Read);
            }
        }
    }
}

fn configured(settings: &settings::Mqtt) -> Vec<Configured<'_>> {
    let all = [
        (Transport::Tcp, &settings.listen, "mqtt.listen"),
        (Transport::WebSocket, &settings.websocket, "mqtt.websocket"),
        (Transport::Tls, &settings.listen_tls, "mqtt.listen_tls"),
        (Transport::WebSocketTls, &settings.websocket_tls, "mqtt.websocket_tls"),
    ];
    let all = all.into_iter().map(|(transport, name, key)| Configured { transport, name, key });
    all.filter(|it| !it.name.is_empty()).collect()
}

/// Binds a socket without listening on it.
fn bind_to(address: SocketAddr) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    // As in the standard library, since connections of the previous run may still be in TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}
