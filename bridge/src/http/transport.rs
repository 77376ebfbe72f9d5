//! Opens the TCP or TLS connection for a request.

use async_net::TcpStream;
use futures_lite::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::error::{Error, ErrorKind};
use super::url::Url;
use crate::runtime::tcp;
use crate::tls::client::{Trust, server_name};

/// The head start of a URL's preferred port. It outlasts one lost SYN, which is resent after 1 s.
const PORT_DELAY: Duration = Duration::from_secs(2);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl Stream for TcpStream {}
impl Stream for Tls {}

/// Returns the connection and the port that accepted it.
pub(super) async fn connect(url: &Url, trust: &Trust) -> Result<(Box<dyn Stream>, u16), Error> {
    let unusable = |why: String| Error::new(ErrorKind::Tls, why);
    let config = url.is_https().then(|| trust.config()).transpose().map_err(unusable)?;
    let addresses = async_net::resolve((url.host(), 0)).await?;
    let attempts = url.ports().into_iter().map(|port| connect_port(addresses.clone(), port));
    let (stream, port) = tcp::first_success(attempts.collect(), PORT_DELAY).await?;
    let Some(config) = config else { return Ok((Box::new(stream), port)) };
    let name = server_name(url.host_without_zone()).map_err(unusable)?;
    let stream = TlsConnector::from(config).connect(name, stream).await;
    Ok((Box::new(Tls(stream.map_err(Error::in_handshake)?)), port))
}

async fn connect_port(mut addresses: Vec<SocketAddr>, port: u16) -> io::Result<(TcpStream, u16)> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok((tcp::connect(&addresses).await?, port))
}

/// A TLS stream that may end without a `close_notify` alert, which many servers omit. hyper still
/// detects a truncated body if the response has a length or is chunked.
struct Tls(TlsStream<TcpStream>);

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

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(context)
    }
}
