//! Connections to existing brokers: which gateway of the site connects, TCP and TLS, and
//! reconnecting.
//!
//! The connection is one of the [`Hub`](crate::mqtt::hub::Hub)'s, opened from this side: a message
//! goes the way of a device's publish, and is acknowledged once it is durable. What it is
//! subscribed to stands in [`crate::mqtt::hub::source`].
//!
//! The other broker keeps the session, so what is published while the gateway or the link is down
//! is sent later, as far as that broker keeps it: Mosquitto 1,000 messages (`max_queued_messages`),
//! and over its own restart only with `persistence true`. At least once, in order, is what that
//! gives: subscriptions are made with QoS 1 at most.
//!
//! All gateways of a site have the same sources, and the first of those that serve reads them, as
//! it runs the mirror's routes. When it dies, the next one takes up the session.

use super::Net;
use crate::client::{Error, OwnedRecord};
use crate::mqtt::connection::source::Source;
use crate::mqtt::hub::source::{Record, TOPIC};
use crate::tls::client::{Trust, advice, server_name};
use futures_lite::future;
use futures_rustls::TlsConnector;
use smol::{Async, Task, Timer};
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// A connection that lasted so long was a good one: the next pause is short.
const GOOD: Duration = Duration::from_secs(10);

/// How often a gateway looks whether it is the first of its site.
const LOOK: Duration = Duration::from_secs(5);

const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// Takes messages over from a source for ever.
pub(crate) async fn run(net: Rc<Net>, number: usize, upgraded: bool) {
    let mut pause = PAUSE;
    loop {
        let first = first_of(&net).await;
        let standby = matches!(first, Ok(None));
        net.hub.borrow_mut().counters().source(number, |status| status.standby = standby);
        let Ok(Some(site)) = first else {
            Timer::after(LOOK).await;
            continue;
        };
        let begun = Instant::now();
        let result = match read(&net, number).await {
            Ok(record) => follow(&net, number, record, &site, upgraded).await,
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        let error = net.hub.borrow_mut().source_ended(number, result, Instant::now());
        if begun.elapsed() > GOOD {
            pause = PAUSE;
        }
        let name = net.hub.borrow_mut().source(number).source.settings.name.clone();
        log::warn!("mqtt: source \"{name}\": {error}; connecting again in {} s", pause.as_secs());
        // A quarter at random, so that gateways that lost the same broker do not return together.
        let jitter = net.hub.borrow_mut().random() % (pause.as_millis() as u64 / 4 + 1);
        Timer::after(pause + Duration::from_millis(jitter)).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// What the site remembers of a source.
pub(crate) async fn read(net: &Net, number: usize) -> Result<Option<Record>, Error> {
    let name = net.hub.borrow_mut().source(number).source.settings.name.clone();
    let mut found = None;
    let each = |record: OwnedRecord| {
        if record.key.as_deref() == Some(name.as_bytes()) {
            found = record.value.as_deref().and_then(Record::decode);
        }
    };
    net.context.client().read_to_end(TOPIC, 0, None, each).await?;
    Ok(found)
}

/// The site's name, if this gateway is the first of those that serve it.
async fn first_of(net: &Net) -> Result<Option<String>, Error> {
    let cluster = net.context.client().cluster(Some(&[])).await?;
    let first = cluster.is_first(&net.context.client().settings().bootstrap);
    Ok(first.then(|| cluster.cluster_id.unwrap_or_default()))
}

/// One connection, until it ends.
async fn follow(
    net: &Rc<Net>,
    number: usize,
    record: Option<Record>,
    site: &str,
    upgraded: bool,
) -> io::Result<()> {
    let source = net.hub.borrow_mut().source(number).source.clone();
    let password = source.read_password()?;
    net.hub.borrow_mut().source(number).source.password = password;
    let connect = connect(&source);
    let late = async {
        Timer::after(CONNECT_WITHIN).await;
        Err(io::Error::new(io::ErrorKind::TimedOut, "the broker does not answer"))
    };
    let (socket, encrypted) = future::or(connect, late).await?;
    let record = record.unwrap_or_else(|| Record::new(&source, site, upgraded));
    let key = net.hub.borrow_mut().source_connected(number, record, site, Instant::now());
    let (is_served, over) = async_channel::bounded(1);
    net.hub.borrow_mut().source(number).is_served = Some(is_served);
    net.register(key, socket)?;
    net.settle();
    let look_after = async {
        let keep_alive = Duration::from_secs(source.settings.keep_alive.into());
        let (mut pinged, mut first) = (Instant::now(), true);
        while first {
            Timer::after(LOOK.min(keep_alive / 2).max(PAUSE)).await;
            if !keep_alive.is_zero() && pinged.elapsed() >= keep_alive / 2 {
                pinged = Instant::now();
                net.hub.borrow_mut().source_pings(key);
            }
            first = !matches!(first_of(net).await, Ok(None));
            net.hub.borrow_mut().republish(key, Instant::now());
            net.settle();
        }
        net.hub.borrow_mut().source_leaves(key, Instant::now());
        net.settle();
        future::pending::<()>().await;
    };
    let over = async {
        let _ = over.recv().await;
    };
    future::or(over, look_after).await;
    // Why TLS has ended, if it has: a certificate may be refused after the handshake.
    encrypted.cancel().await.unwrap_or(Ok(()))
}

/// A connection, and what stands between it and the broker.
async fn connect(source: &Source) -> io::Result<(TcpStream, Task<io::Result<()>>)> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "its name has no address");
    for address in async_net::resolve((&*source.host, source.port)).await? {
        match Async::<TcpStream>::connect(address).await {
            Ok(socket) => match &source.tls {
                Some(trust) => return tunnel(&source.host, trust, socket).await,
                None => return Ok((socket.into_inner()?, smol::spawn(async { Ok(()) }))),
            },
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// TLS to the broker behind a pair of sockets, so that the hub has a socket like any other.
async fn tunnel(
    host: &str,
    trust: &Trust,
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
    let task = smol::spawn(async move {
        let (reader, writer) = futures_lite::io::split(stream);
        let down = async {
            let copied = futures_lite::io::copy(reader, &far).await;
            // What has come is read to its end.
            far.get_ref().shutdown(Shutdown::Both).ok();
            copied
        };
        future::or(down, futures_lite::io::copy(&far, writer)).await.map(|_| ()).map_err(explained)
    });
    Ok((TcpStream::from(OwnedFd::from(near)), task))
}
