//! Accepts MQTT connections.

use super::Net;
use super::reactor::Transport;
use async_channel::Receiver;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use weir_net::listen::Listener;

/// Binds a socket without listening on it.
pub(crate) fn bind_to(address: SocketAddr) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    // As in the standard library, since connections of the previous run may still be in TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

impl Net {
    /// Accepts connections forever, once the gateway is ready.
    pub async fn accept(
        self: Rc<Net>,
        (transport, sockets): (Transport, Vec<TcpListener>),
        serving: Receiver<()>,
    ) {
        let _ = serving.recv().await;
        let sockets = Vec::from_iter(&sockets);
        let register = |socket: &TcpListener| {
            socket.set_nonblocking(true)?;
            self.reactor.add_listener(socket, transport)
        };
        if let Err(error) = sockets.iter().copied().try_for_each(register) {
            return log::error!("mqtt: cannot listen: {error}");
        }
        let acceptor = self.acceptor.clone().filter(|_| transport.is_encrypted());
        let listener = Listener::new("mqtt", acceptor);
        let readable = async || self.accept[transport as usize].wait().await;
        loop {
            let accepted = listener.accept(&sockets, readable).await;
            if let Err(error) = self.accepted(&listener, accepted, transport) {
                log::debug!("mqtt: a connection closed while it was being accepted: {error}");
            }
        }
    }

    fn accepted(
        &self,
        listener: &Listener,
        (socket, from): (TcpStream, SocketAddr),
        transport: Transport,
    ) -> io::Result<()> {
        let mut hub = self.context.hub_now();
        let auth = hub.auth();
        let admitted =
            listener.admit((&socket, from), auth.requires_login(), auth.access().authority());
        let Some(admitted) = admitted else { return Ok(()) };
        let Some(key) = hub.accepted() else {
            listener.refuse(from, "the number of connections is far above mqtt.connections_max");
            return Ok(());
        };
        hub.arrived(key, from.ip(), admitted);
        if transport.is_websocket()
            && let Some(connection) = hub.connections().get_mut(key)
        {
            connection.socket_mut().expect_upgrade();
        }
        drop(hub);
        self.register(key, socket)
    }
}
