//! Accepts Kafka clients.

use super::socket::Socket;
use super::{Route, Shared};
use crate::stream::Stream;
use log::debug;
use smol::LocalExecutor;
use std::rc::Rc;
use std::sync::Arc;
use weir_net::listen::{Endpoint, Listener};
use weir_net::tls::Acceptor;
use weir_protocol::auth::{Client, Principal};

/// Accepts until dropped. `connections_max` does not count the bridge's in-memory connections.
pub async fn accept(
    (socket, acceptor): (Endpoint, Option<Arc<Acceptor>>),
    connections_max: usize,
    executor: Rc<LocalExecutor<'static>>,
    shared: Rc<Shared>,
) {
    let listener = Listener::new("kafka", acceptor);
    loop {
        let (stream, peer) = listener.next(&socket).await;
        if shared.sockets.get() >= connections_max {
            let why = format!(
                "the limit of {connections_max} connections (kafka.connections_max) has been \
                 reached"
            );
            listener.refuse(peer, &why);
            continue;
        }
        let host = peer.ip().to_string();
        let client = Client { principal: &Principal::Anonymous, host: &host };
        let has_to_log_in = !shared.authority.rights().admits(&client);
        let admitted = listener.admit((&stream, peer), has_to_log_in, &shared.authority);
        let Some(admitted) = admitted else { continue };
        let stream = match Stream::new(stream, admitted.tls) {
            Ok(stream) => stream,
            Err(error) => {
                debug!("{peer}: {error}");
                continue;
            }
        };
        let (id, now) = (shared.next_conn(), shared.seconds.get());
        let socket = Socket::new(id, peer, stream, admitted.place, now);
        debug!("{peer}: connected");
        shared.sockets.set(shared.sockets.get() + 1);
        shared.routes.borrow_mut().insert(socket.id, Route::Socket(socket.clone()));
        // Not `spawn_local`: its box would cost memory for each connection.
        executor.spawn(socket.run(shared.clone())).detach();
    }
}
