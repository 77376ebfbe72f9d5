//! Accepts connections and limits them until they have authenticated. Kafka, MQTT and HTTP clients
//! all pass through here, whichever thread serves them.
//!
//! | step | limit |
//! |---|---|
//! | [`Listener::accept`] | the protocol's maximum number of connections |
//! | [`Listener::admit`] | [`PENDING_LOGINS_MAX`] connections per address |
//! | TLS, which may identify the client ([`MaybeTls::principal`]) | 10 s ([`LOGIN_TIMEOUT`]) |
//! | the protocol's own login | the same 10 s and 16 KiB ([`BEFORE_LOGIN_BYTES_MAX`]) |
//! | the response | a delay after each failure ([`LoginThrottle`]) |
//!
//! Other gateways are also accepted here, and authenticate with their own handshake.
//!
//! [`PENDING_LOGINS_MAX`]: weir_protocol::limits::PENDING_LOGINS_MAX
//! [`BEFORE_LOGIN_BYTES_MAX`]: weir_protocol::limits::BEFORE_LOGIN_BYTES_MAX
//! [`LOGIN_TIMEOUT`]: crate::auth::pending::LOGIN_TIMEOUT
//! [`LoginThrottle`]: weir_protocol::auth::LoginThrottle

use crate::auth::Authority;
use crate::auth::pending::Permit;
use crate::tls::{Acceptor, MaybeTls, RsaWaitQueue};
use rustix::io::Errno;
use smol::{Async, Timer};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use weir_protocol::small::OrderBy;

/// A flood of clients must not become a flood of log lines.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// The interval at which held connections are checked.
const HELD_EVERY: Duration = Duration::from_millis(10);

/// Accepts the clients of one protocol.
#[derive(Debug)]
pub struct Listener {
    /// The protocol's name, for log messages.
    name: &'static str,
    /// Set if the listener uses TLS.
    acceptor: Option<Arc<Acceptor>>,
    held: RefCell<RsaWaitQueue>,
    warned_at: Cell<Option<Instant>>,
}

/// A connection that may proceed to authenticate.
#[derive(Debug)]
pub struct Admitted {
    pub tls: MaybeTls,
    /// The permit of a connection that must still log in.
    pub place: Option<Permit>,
}

/// The listening sockets of one configured address. There is at least one.
#[derive(Debug)]
pub struct Endpoint(Vec<Async<TcpListener>>);

impl Endpoint {
    /// Listens on every address of a name: see [`bind_each`].
    pub fn bind(name: impl ToSocketAddrs) -> io::Result<Endpoint> {
        let sockets = bind_each(name, TcpListener::bind)?.into_iter().map(Async::new);
        sockets.collect::<io::Result<_>>().map(Endpoint)
    }

    /// The address of the first socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0[0].get_ref().local_addr()
    }

    async fn readable(&self) {
        std::future::poll_fn(|cx| {
            let is_ready = self.0.iter().any(|socket| socket.poll_readable(cx).is_ready());
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Binds every address of a name to the same port, and fails only if none can be bound.
/// `localhost`, for one, resolves to `::1` even on a machine without IPv6.
///
/// Loopback addresses come last, so the first socket shows whether the network can reach any.
pub fn bind_each(
    name: impl ToSocketAddrs,
    bind: fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<Vec<TcpListener>> {
    let mut addresses: Vec<_> = name.to_socket_addrs()?.collect();
    addresses.order_by_key(|address| (address.ip().is_loopback(), *address));
    addresses.dedup();
    let (mut sockets, mut failures) = (Vec::<TcpListener>::new(), Vec::new());
    let mut absent = io::ErrorKind::AddrNotAvailable.into();
    for mut address in addresses {
        if let Some(first) = sockets.first() {
            address.set_port(first.local_addr()?.port());
        }
        match bind(address) {
            Ok(socket) => sockets.push(socket),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => absent = error,
                _ => failures.push((address, error)),
            },
        }
    }
    if sockets.is_empty() {
        return Err(failures.pop().map_or(absent, |(_, error)| error));
    }
    for (address, error) in failures {
        log::warn!(
            "cannot listen on {address}: {error}. Clients must use the name's other addresses"
        );
    }
    Ok(sockets)
}

impl Listener {
    pub fn new(name: &'static str, acceptor: Option<Arc<Acceptor>>) -> Listener {
        Listener { name, acceptor, held: RefCell::default(), warned_at: Cell::new(None) }
    }

    /// Accepts the next connection. `readable` waits until one of the sockets may have one.
    pub async fn accept(
        &self,
        sockets: &[&TcpListener],
        readable: impl AsyncFn(),
    ) -> (TcpStream, SocketAddr) {
        loop {
            let acceptor = self.acceptor.as_deref();
            if let Some(accepted) = acceptor.and_then(|it| self.held.borrow_mut().pop(it)) {
                return accepted;
            }
            let is_holding = !self.held.borrow().is_empty();
            let is_idle = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
            let mut results = sockets.iter().map(|socket| socket.accept());
            match results.find(|result| !result.as_ref().is_err_and(is_idle)) {
                Some(Ok(accepted)) if acceptor.is_none() => return accepted,
                Some(Ok(accepted)) => self.held.borrow_mut().push(accepted),
                None if is_holding => {
                    Timer::after(HELD_EVERY).await;
                }
                None => readable().await,
                Some(Err(error)) => {
                    // Out of file descriptors or memory, or the client has disconnected. All are
                    // transient.
                    log::warn!("{}: cannot accept a connection: {error}", self.name);
                    Timer::after(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Like [`Listener::accept`], for a smol executor.
    pub async fn next(&self, endpoint: &Endpoint) -> (TcpStream, SocketAddr) {
        let sockets: Vec<_> = endpoint.0.iter().map(Async::get_ref).collect();
        self.accept(&sockets, async || endpoint.readable().await).await
    }

    /// Prepares a connection to be served, or rejects it. `awaits_login` is true if the client must
    /// authenticate.
    pub fn admit(
        &self,
        (socket, from): (&TcpStream, SocketAddr),
        awaits_login: bool,
        authority: &Authority,
    ) -> Option<Admitted> {
        let place = awaits_login.then(|| authority.pending().enter(from.ip()));
        if let Some(None) = place {
            self.refuse(from, "too many connections from this address have not logged in yet");
            return None;
        }
        let ready = || {
            socket.set_nonblocking(true)?;
            socket.set_nodelay(true)?;
            crate::runtime::limit_unsent(socket.as_fd());
            let acceptor = self.acceptor.as_ref();
            acceptor.map(|one| one.session()).transpose().map_err(io::Error::other)
        };
        let session = ready().inspect_err(|error| log::debug!("{}: {from}: {error}", self.name));
        Some(Admitted { tls: MaybeTls::new(session.ok()?), place: place.flatten() })
    }

    /// Logs why a connection is rejected, with a rate limit.
    pub fn refuse(&self, from: SocketAddr, why: &str) {
        if self.warned_at.get().is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned_at.set(Some(Instant::now()));
            log::warn!("{}: {from} refused: {why}", self.name);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_accepted_at_every_address_of_a_name() {
        let name = [1, 2, 1].map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        let (endpoint, listener) =
            (Endpoint::bind(&name[..]).unwrap(), Listener::new("test", None));
        let name = name.map(|it| SocketAddr::new(it.ip(), endpoint.local_addr().unwrap().port()));
        for address in name {
            let connect = async { TcpStream::connect(address).unwrap() };
            let (accepted, _) =
                smol::block_on(smol::future::zip(listener.next(&endpoint), connect));
            assert_eq!(accepted.0.local_addr().unwrap(), address);
        }
        assert_eq!(Endpoint::bind(&name[..]).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
