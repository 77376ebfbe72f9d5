//! Accepts MQTT connections.

use super::Net;
use super::listeners::Bound;
use super::reactor::Transport;
use async_channel::Receiver;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use weir_net::listen::Listener;

impl Net {
    /// Accepts connections forever, once the gateway is ready.
    pub async fn accept(self: Rc<Net>, bound: Arc<Bound>, serving: Receiver<()>) {
        let _ = serving.recv().await;
        let transport = bound.transport;
        let sockets = Vec::from_iter(&bound.sockets);
        let register = |socket: &TcpListener| {
            socket.set_nonblocking(true)?;
            self.reactor.add_listener(socket, transport)
        };
        if let Err(error) = sockets.iter().copied().try_for_each(register) {
            return log::error!("mqtt: cannot listen: {error}");
        }
        let acceptor = self.acceptor.clone().filter(|_| transport.is_encrypted());
        let listener = Listener::new("mqtt", acceptor);
        let readable = async || {
            let signal = &self.accept[transport as usize];
            signal.wait().await;
            while !bound.is_listening() {
                signal.wait().await;
            }
        };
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
