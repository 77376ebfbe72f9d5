//! Opens the TCP or TLS connection for a request.

use futures_lite::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use rustls::ClientConfig;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::CONNECT_TIMEOUT;
use super::error::{Error, ErrorKind};
use super::url::Url;
use crate::runtime::socket::Socket;
use crate::runtime::tcp::{self, Dialer};
use crate::tls::client::{ClientConfigCache, server_name};

/// The head start of a URL's preferred port. It outlasts one lost SYN, which is resent after 1 s.
const PORT_DELAY: Duration = Duration::from_secs(2);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl Stream for Socket {}
impl Stream for Tls {}

/// Returns the connection and the port that accepted it.
pub(super) async fn connect(
    url: &Url,
    trust: &ClientConfigCache,
    dialer: &Dialer,
) -> Result<(Box<dyn Stream>, u16), Error> {
    let config = url.is_https().then(|| trust.config()).transpose().map_err(unusable)?;
    let mut attempts = Vec::new();
    for port in url.ports() {
        let address = url.address(port);
        let handshake = |socket| secure(socket, url, config.clone());
        attempts.push(async move {
            Ok((dialer.connect(&address, CONNECT_TIMEOUT, Error::from, handshake).await?, port))
        });
    }
    tcp::race(attempts, || dialer.sleep(PORT_DELAY)).await.map_err(|errors| {
        // A port that accepted the connection says more than one that refused it.
        let rank = |error: &Error| match error.kind() {
            ErrorKind::Network | ErrorKind::TimedOut => 2,
            ErrorKind::Refused => 1,
            _ => 0,
        };
        let best = errors.into_iter().min_by_key(rank);
        best.unwrap_or_else(|| Error::new(ErrorKind::Invalid, "the URL has no port"))
    })
}

async fn secure(
    socket: Socket,
    url: &Url,
    config: Option<Arc<ClientConfig>>,
) -> Result<Box<dyn Stream>, Error> {
    let Some(config) = config else { return Ok(Box::new(socket)) };
    let name = server_name(url.host_without_zone()).map_err(unusable)?;
    let stream = TlsConnector::from(config).connect(name, socket).await;
    Ok(Box::new(Tls(stream.map_err(Error::in_handshake)?)))
}

fn unusable(why: String) -> Error {
    Error::new(ErrorKind::Tls, why)
}

/// A TLS stream that may end without a `close_notify` alert, which many servers omit. hyper still
/// detects a truncated body if the response has a length or is chunked.
struct Tls(TlsStream<Socket>);

impl AsyncRead for Tls {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_read(context, bytes).map(|result| match result {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            other => other,
        })
    }
}

impl AsyncWrite for Tls {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, chunks)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(context)
    }
}
