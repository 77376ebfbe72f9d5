//! The byte stream of a Kafka connection: TCP, with or without TLS.

use async_net::TcpStream;
use futures_lite::{AsyncRead, AsyncWrite, FutureExt};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use rustls::ClientConfig;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use super::error::{Error, ErrorKind, Result};
use crate::runtime::tcp;
use crate::tls::client::{advice, server_name};

/// Clones share the connection: one writes, another one reads.
#[derive(Clone, Debug)]
pub enum Stream {
    Plain(TcpStream),
    /// Locked for one step at a time, which never waits.
    Tls(Arc<Mutex<TlsStream<TcpStream>>>),
}

impl Stream {
    /// Connects to any address of `host:port`. With TLS, it verifies the server's certificate.
    pub async fn connect(
        address: &str,
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
    ) -> Result<Stream> {
        let failed = |e: io::Error| {
            Error::new(ErrorKind::Network, format!("no connection to {address}: {e}"))
        };
        let connect = async {
            let addresses = async_net::resolve(address).await.map_err(failed)?;
            let stream = tcp::connect(&addresses).await.map_err(failed)?;
            let Some(config) = tls else { return Ok(Stream::Plain(stream)) };
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let name = server_name(host).map_err(|why| Error::new(ErrorKind::Login, why))?;
            let stream = TlsConnector::from(config).connect(name, stream).await;
            let stream = stream.map_err(|error| refused(address, &error).unwrap_or(failed(error)));
            Ok(Stream::Tls(Arc::new(Mutex::new(stream?))))
        };
        let timeout = async {
            smol::Timer::after(timeout).await;
            Err(Error::new(ErrorKind::TimedOut, format!("connecting to {address}")))
        };
        connect.or(timeout).await
    }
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
pub(super) fn refused(address: &str, error: &io::Error) -> Option<Error> {
    let error = error.get_ref()?;
    if let Some(error) = error.downcast_ref::<SpeaksTls>() {
        return Some(Error::new(ErrorKind::Login, format!("{address}: {error}")));
    }
    let advice = advice(error.downcast_ref()?)?;
    Some(Error::new(ErrorKind::Login, format!("TLS with {address}: {advice}")))
}

fn lock(stream: &Mutex<TlsStream<TcpStream>>) -> MutexGuard<'_, TlsStream<TcpStream>> {
    // A session that was left half way fails by itself.
    stream.lock().unwrap_or_else(PoisonError::into_inner)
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
