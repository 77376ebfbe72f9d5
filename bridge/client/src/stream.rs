//! The byte stream of a Kafka connection: TCP, with or without TLS.

use futures_lite::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use rustls::ClientConfig;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use super::error::{Error, ErrorKind, Result};
use weir_net::runtime::socket::Socket;
use weir_net::runtime::tcp::Dialer;
use weir_net::runtime::tunnel::ProxyRejection;
use weir_net::runtime::{Boxed, lock};
use weir_net::tls::client::{advice, server_name};

/// Clones share the connection, so that reading and writing can run concurrently.
#[derive(Clone, Debug)]
pub enum Stream {
    Plain(Socket),
    /// Locked only for a single poll, which never blocks. A session that a panic has interrupted
    /// fails on its own.
    Tls(Arc<Mutex<TlsStream<Socket>>>),
}

impl Stream {
    /// Connects to any address of `host:port`. With TLS, it verifies the server's certificate.
    pub fn connect(
        address: &str,
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
    ) -> Boxed<'_, Result<Stream>> {
        Box::pin(async move {
            let dialer = Dialer::default();
            let secure = |socket| Stream::secure(socket, address, tls.clone(), &dialer, timeout);
            dialer.connect(address, timeout, |error| unreachable(address, error), secure).await
        })
    }

    /// Performs the TLS handshake if `tls` is set.
    pub(super) async fn secure(
        socket: Socket,
        address: &str,
        tls: Option<Arc<ClientConfig>>,
        dialer: &Dialer,
        timeout: Duration,
    ) -> Result<Stream> {
        let Some(config) = tls else { return Ok(Stream::Plain(socket)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = server_name(host).map_err(|why| Error::new(ErrorKind::Login, why))?;
        let stream = dialer.within(timeout, TlsConnector::from(config).connect(name, socket)).await;
        let stream = stream.map_err(|error| unreachable(address, error))?;
        let is_resumed =
            stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed);
        log::debug!(
            "TLS handshake with {address}: {}",
            if is_resumed { "resumed" } else { "full" }
        );
        Ok(Stream::Tls(Arc::new(Mutex::new(stream))))
    }
}

/// Converts a failure to open a connection.
pub(super) fn unreachable(address: &str, error: io::Error) -> Error {
    // A timeout that names a proxy keeps its message.
    if error.kind() == io::ErrorKind::TimedOut && !error.to_string().contains("proxy") {
        return Error::new(ErrorKind::TimedOut, format!("connecting to {address}"));
    }
    rejection(address, &error).unwrap_or_else(|| {
        let is_refusal = ProxyRejection::is_cause_of(&error);
        let kind = if is_refusal { ErrorKind::Login } else { ErrorKind::Network };
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        let why = tls.map_or_else(|| error.to_string(), weir_net::tls::describe);
        Error::new(kind, format!("no connection to {address}: {why}"))
    })
}

/// The server responded to a plaintext request with a TLS alert.
#[derive(Debug)]
pub(super) struct SpeaksTls;

impl std::error::Error for SpeaksTls {}

impl std::fmt::Display for SpeaksTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this port requires TLS: set tls = true")
    }
}

/// Explains a connection failure that an operator must fix, such as a rejected certificate. Returns
/// `None` for a network failure.
pub(super) fn rejection(address: &str, error: &io::Error) -> Option<Error> {
    let error = error.get_ref()?;
    if let Some(error) = error.downcast_ref::<SpeaksTls>() {
        return Some(Error::new(ErrorKind::Login, format!("{address}: {error}")));
    }
    let advice = advice(error.downcast_ref()?)?;
    Some(Error::new(ErrorKind::Login, format!("TLS with {address}: {advice}")))
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, bytes),
            Stream::Tls(stream) => Pin::new(&mut *lock(stream)).poll_read(context, bytes),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(&mut *lock(stream)).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
            Stream::Tls(stream) => {
                Pin::new(&mut *lock(stream)).poll_write_vectored(context, pieces)
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(&mut *lock(stream)).poll_flush(context),
        }
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_close(context),
            Stream::Tls(stream) => Pin::new(&mut *lock(stream)).poll_close(context),
        }
    }
}
