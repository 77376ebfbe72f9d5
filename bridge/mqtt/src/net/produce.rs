//! Sends the ingest's Produce requests to partition leaders and returns the responses: in memory to
//! the local node, and through it to the site's other gateways.
//!
//! A standalone gateway is the only broker, so it needs only one such task.

use super::Net;
use crate::ingest::Ingest;
use futures_lite::future;
use std::rc::Rc;
use std::time::Duration;
use weir_client::MemoryConnection;
use weir_net::runtime;
use weir_protocol::types::NodeId;

/// Delay before reconnecting.
const PAUSE: Duration = Duration::from_millis(100);

/// Interval at which the connection to another gateway is checked.
const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Net {
    /// Produces to the node in this process, reconnecting whenever the connection closes.
    async fn local_broker(self: Rc<Net>, broker: usize) {
        loop {
            let connection = self.context.store().0.connect();
            self.exchange(broker, &connection).await;
            self.disconnected(broker);
            runtime::sleep(PAUSE).await;
        }
    }

    /// Spawns a task for each gateway that has none in this era.
    pub fn connect_brokers(self: &Rc<Net>) {
        if self.era.replace(self.context.era()) != self.context.era() {
            self.brokers.take();
        }
        let mut hub = self.context.peek();
        let ingest = hub.ingest();
        let begun = self.brokers.borrow().len();
        for (broker, node) in ingest.brokers().enumerate().skip(begun) {
            self.brokers.borrow_mut().push(Rc::default());
            match node == ingest.node() {
                true => self.context.spawn_in_era(self.clone().local_broker(broker)),
                false => self.context.spawn_in_era(self.clone().broker(broker, node)),
            }
        }
    }

    /// Produces to another gateway. Connects when there is a request to send, and then stays
    /// connected until the connection closes.
    async fn broker(self: Rc<Net>, broker: usize, node: NodeId) {
        let signal = self.brokers.borrow()[broker].clone();
        loop {
            while !self.context.peek().ingest().has_request(broker) {
                signal.wait().await;
            }
            let serve = async {
                match self.context.client().frames(node).await {
                    Ok(connection) => self.exchange(broker, &connection).await,
                    Err(error) => log::debug!("mqtt: {error}"),
                }
            };
            future::or(serve, self.should_disconnect(broker)).await;
            self.disconnected(broker);
            runtime::sleep(PAUSE).await;
        }
    }

    /// Sends requests and handles responses until either direction closes.
    async fn exchange(&self, broker: usize, connection: &MemoryConnection) {
        let send = self.send_requests(broker, connection);
        future::or(send, self.handle_responses(broker, connection)).await;
    }

    fn disconnected(&self, broker: usize) {
        self.context.peek().ingest().disconnected(broker, runtime::now());
        // Publishers that were waiting for this broker's next response will not get it.
        self.context.peek().unblock();
        self.flush();
    }

    async fn send_requests(&self, broker: usize, connection: &MemoryConnection) {
        let signal = self.brokers.borrow()[broker].clone();
        loop {
            let (request, deadline) = {
                let mut hub = self.context.hub_now();
                let now = runtime::now();
                hub.flush_records();
                hub.ingest().resume(now);
                for (other, signal) in self.brokers.borrow().iter().enumerate() {
                    if other != broker && self.sends_now(hub.ingest(), other) {
                        signal.notify();
                    }
                }
                let sends = self.sends_now(hub.ingest(), broker);
                let request = if sends { hub.ingest().request(broker, now) } else { None };
                (request, hub.ingest().deadline())
            };
            match request {
                Some(request) => {
                    if connection.requests.send(request).await.is_err() {
                        return;
                    }
                }
                None => signal.wait_until(deadline).await,
            }
        }
    }

    /// Whether a request to a broker is due. If it is waiting for more records, sets a timer for
    /// the end of the wait.
    pub(super) fn sends_now(&self, ingest: &Ingest, broker: usize) -> bool {
        if !ingest.has_request(broker) {
            return false;
        }
        let later = ingest.sends_at(broker).filter(|at| *at > runtime::now());
        later.into_iter().for_each(|at| self.reactor.wake_at(at));
        later.is_none()
    }

    async fn handle_responses(&self, broker: usize, connection: &MemoryConnection) {
        while let Ok(first) = connection.replies.recv().await {
            let mut hub = self.context.hub_now();
            let mut next = Some(first);
            while let Some(frame) = next {
                if hub.reply(broker, frame).is_err() {
                    log::error!("mqtt: unexpected response to a produce request");
                    return;
                }
                next = connection.replies.try_recv().ok();
            }
            drop(hub);
            self.flush();
        }
    }

    /// Returns when the connection to a broker should be closed.
    async fn should_disconnect(&self, broker: usize) {
        loop {
            runtime::tick(CHECK_EVERY).await;
            let given_up = self.context.peek().ingest().should_disconnect(broker, runtime::now());
            self.flush();
            if given_up {
                return;
            }
        }
    }
}
