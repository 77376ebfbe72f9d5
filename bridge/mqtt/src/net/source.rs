//! The task that runs a source: decides which gateway connects, opens TCP and TLS, and reconnects.
//!
//! The connection is one of the [`Hub`]'s, opened from this side. An incoming message takes the
//! path of a device's publish and is acknowledged once it is durable. Both brokers keep a
//! persistent session and QoS is 1 at most, so messages arrive at least once and in order.
//!
//! All gateways of a site have the same sources. The serving gateway with the lowest id runs them,
//! as it runs the mirrors, and the next one takes over when it fails.

use super::Net;
use super::context::Context;
use crate::hub::Hub;
use crate::session::sources::{Hello, Record, Source, TOPIC};
use async_channel::{Receiver, Sender};
use futures_lite::future;
use futures_rustls::TlsConnector;
use rustix::net::sockopt;
use smol::{Async, Task};
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Error, Standby, StateTopic};
use weir_net::runtime::within;
use weir_net::tls::client::{ClientConfigCache, advice, server_name};
use weir_net::{Backoff, runtime};

/// The pause between connections doubles up to the maximum, until a connection is stable.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Decides whether this gateway should run the sources.
const STANDBY: Standby = Standby { topics: Some(&[]), interval: Duration::from_secs(5) };

/// Timeout for each of name resolution, connecting to one address, and the TLS handshake.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that a new subscription waits for the other gateways and for the retained messages.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that the listeners wait for the sources' sessions. A gateway that lacks a source in its
/// configuration never creates the session, and must not keep the others from serving.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when each source has dropped its sender: its session then gets all new messages.
pub(crate) async fn wait_for_sessions(started: Receiver<()>) {
    if within(START_TIMEOUT, started.recv()).await.is_none() {
        log::warn!(
            "mqtt: a source has no session yet, so messages published until then will not be \
             forwarded. Check that all gateways have the same [[mqtt.source]]"
        );
    }
}

/// Runs a source forever. It drops `starting` when clients may publish.
pub(crate) async fn run(net: Rc<Net>, number: usize, is_upgraded: bool, starting: Sender<()>) {
    let context = &net.context;
    let source = context.peek().sources().get(number).clone();
    let (name, publishes) = (&source.settings.name, !source.outgoing.is_empty());
    let mut starting = publishes.then_some(starting);
    let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
    loop {
        if context.peek().cut().is_some() {
            starting = None;
            context.until(&|hub| hub.cut().is_none()).await;
        }
        let Ok(first) = site_if_first(context).await else {
            runtime::sleep(PAUSE).await;
            continue;
        };
        context.peek().counters().source(number, |status| status.standby = first.is_none());
        let Some(site) = first else {
            let exists = |hub: &mut Hub| hub.has_source_session(number);
            if starting.is_none() || within(PAUSE, context.until(&exists)).await.is_some() {
                starting = None;
                STANDBY.wait().await;
            }
            continue;
        };
        if publishes && within(START_TIMEOUT, prepare_session(context, number)).await.is_none() {
            continue;
        }
        if let Some(_starting) = starting.take() {
            let is_done = |hub: &mut Hub| hub.is_source_session_durable(number) || hub.has_outage();
            within(SYNC_TIMEOUT, context.until(&is_done)).await;
        }
        let begun = runtime::now();
        let result = match read_record(context, name).await {
            Ok(record) => {
                let record = record.unwrap_or_else(|| Record::new(name, &site, is_upgraded));
                serve(&net, (number, &source), record, &site).await
            }
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        let error = result.err().map(|error| error.to_string());
        let error = context.peek().sources().on_ended(number, error, runtime::now());
        if runtime::elapsed(begun) > STABLE_AFTER {
            backoff.reset();
        }
        let pause = backoff.next_delay();
        log::warn!("mqtt: source \"{name}\": {error}; connecting again in {} s", pause.as_secs());
        // Up to a quarter more, so that gateways that lost the same broker do not return together.
        let jitter = context.peek().random() % (pause.as_millis() as u64 / 4 + 1);
        runtime::sleep(pause + Duration::from_millis(jitter)).await;
    }
}

/// Moves the outgoing session here or creates it, with the configured filters.
async fn prepare_session(context: &Context, number: usize) {
    claim_session(context, number).await;
    if context.hub().announce_source_filters(number) {
        // Other gateways serve once they see the session, so they must log its messages by then.
        within(SYNC_TIMEOUT, context.sync()).await;
        claim_session(context, number).await;
    }
    context.hub().subscribe_source(number, runtime::now());
}

async fn claim_session(context: &Context, number: usize) {
    while !context.hub().claim_source_session(number) {
        runtime::sleep(Duration::from_millis(20)).await;
    }
}

async fn read_record(context: &Context, name: &str) -> Result<Option<Record>, Error> {
    let value = StateTopic::new(TOPIC, 0).latest(context.client(), name.as_bytes()).await?;
    Ok(value.as_deref().and_then(Record::decode))
}

/// Returns the cluster id if this gateway is the one that runs the sources.
async fn site_if_first(context: &Context) -> Result<Option<String>, Error> {
    let role = STANDBY.check(context.client()).await?;
    Ok(role.is_first.then(|| role.cluster.cluster_id.unwrap_or_default()))
}

/// Runs one connection until it ends.
async fn serve(
    net: &Net,
    (number, source): (usize, &Source),
    record: Record,
    site: &str,
) -> io::Result<()> {
    let password = source.read_password()?;
    let socket = connect(source).await?;
    let (socket, tls) = match &source.tls {
        Some(trust) => step(tunnel(&source.host, trust, socket)).await?,
        None => (socket.into_inner()?, runtime::spawn(async { Ok(()) })),
    };
    let hello = Hello { record, site, password: &password };
    let (key, closed) = net.context.hub().source_connected(number, hello, runtime::now());
    net.register(key, socket)?;
    let hand_over = async {
        while !matches!(site_if_first(&net.context).await, Ok(None)) {
            STANDBY.wait().await;
        }
        net.context.hub().source_leaves(key, runtime::now());
        future::pending().await
    };
    future::or(async { _ = closed.recv().await }, hand_over).await;
    // With TLS 1.3, a client certificate is rejected only after the handshake.
    tls.cancel().await.unwrap_or(Ok(()))
}

/// Tries the addresses of the broker in turn.
async fn connect(source: &Source) -> io::Result<Async<TcpStream>> {
    #[cfg(test)]
    if let Some(socket) = runtime::simulated::connect().await {
        return Async::new(socket);
    }
    let mut failure =
        io::Error::new(io::ErrorKind::NotFound, "its host name does not resolve to an address");
    for address in step(async_net::resolve((&*source.host, source.port))).await? {
        match step(Async::<TcpStream>::connect(address)).await {
            Ok(socket) => {
                // The keep-alive waits for large messages, so TCP must detect a link that makes no
                // progress (TCP_USER_TIMEOUT in tcp(7)).
                let timeout_ms = u32::from(source.settings.keep_alive) * 1_500;
                sockopt::set_tcp_user_timeout(&socket, timeout_ms).ok();
                runtime::limit_unsent(socket.as_fd());
                return Ok(socket);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn step<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || Err(io::Error::new(io::ErrorKind::TimedOut, "the broker does not respond"));
    within(STEP_TIMEOUT, step).await.unwrap_or_else(late)
}

/// Runs TLS behind a socket pair, so that the hub sees a plain socket.
async fn tunnel(
    host: &str,
    trust: &ClientConfigCache,
    socket: Async<TcpStream>,
) -> io::Result<(TcpStream, Task<io::Result<()>>)> {
    let config = trust.config().map_err(io::Error::other)?;
    let name = server_name(host).map_err(io::Error::other)?;
    let explained = |error: io::Error| {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        inner.and_then(advice).map_or(error, |why| io::Error::other(format!("TLS: {why}")))
    };
    let stream = TlsConnector::from(config).connect(name, socket).await.map_err(explained)?;
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    let far = Async::new(far)?;
    let task = runtime::spawn(async move {
        let (reader, writer) = futures_lite::io::split(stream);
        let down = async {
            let copied = futures_lite::io::copy(reader, &far).await;
            // The hub can still read what has arrived.
            far.get_ref().shutdown(Shutdown::Both).ok();
            copied
        };
        future::or(down, futures_lite::io::copy(&far, writer)).await.map(|_| ()).map_err(explained)
    });
    Ok((TcpStream::from(OwnedFd::from(near)), task))
}
