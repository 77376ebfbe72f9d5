//! Weir's HTTP client: HTTP/1.1 from hyper, over TCP or Weir's TLS.
//!
//! A [`Client`] belongs to one base [`Url`]. Each request has its own [`Limits`] and opens its own
//! connection; TLS sessions are resumed for as long as the client lives. `KeepAlive` wraps a client
//! to reuse one connection.
//!
//! The client does not follow redirects, because requests carry credentials. It does not retry
//! or decompress either, and ignores proxy settings in the environment.

mod error;
mod pool;
mod stream;
#[cfg(test)]
mod tests;
mod transport;
mod url;

pub use error::{Error, ErrorKind};
pub use http::{HeaderMap, Method, StatusCode, header};
pub use pool::KeepAlive;
pub use stream::StreamedResponse;
pub use url::{Url, escaped};

use base64ct::{Base64, Encoding};
use bytes::Bytes;
use futures_lite::future;
use http::{HeaderName, HeaderValue};
use http_body_util::Full;
use hyper::client::conn::http1;
use smol_hyper::rt::FuturesIo;
use std::time::Duration;

use crate::runtime::Boxed;
use crate::runtime::tcp::Dialer;
use crate::tls::client::{ClientConfigCache, ClientTls};

/// The content type of an HTML form.
pub const FORM: &str = "application/x-www-form-urlencoded";
pub const JSON: &str = "application/json";

/// The time allowed for name resolution, the TCP connection and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest response head. Identity providers and load balancers set large cookies.
const HEAD_BYTES_MAX: usize = 128 << 10;

/// Sends requests to one server.
#[derive(Debug)]
pub struct Client {
    base: Url,
    trust: ClientConfigCache,
}

/// An open connection.
struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// Does the I/O while it is polled. `None` once the connection has ended.
    driver: Option<Driver>,
    /// The value of the `Host` header.
    host: HeaderValue,
}

type Driver = http1::Connection<FuturesIo<Box<dyn transport::Stream>>, Full<Bytes>>;

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time allowed for the whole request, from connecting to the end of the response.
    pub timeout: Duration,
    /// The time allowed until the response head arrives, and then between parts of the body.
    pub read_timeout: Duration,
    /// The largest response body.
    pub body_bytes_max: usize,
}

/// A request, relative to the base URL of a [`Client`].
pub struct Request {
    method: Method,
    path: String,
    headers: Vec<(HeaderName, String)>,
    body: Bytes,
}

/// A complete response with any status except a redirect.
#[derive(Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Request {
    /// Creates a request. `path` is appended to the path of the base URL and may have a query; use
    /// [`escaped`] for its variable parts. An empty path requests the base URL itself.
    pub fn new(method: Method, path: &str) -> Request {
        Request { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Sets a header, replacing any earlier value. An invalid value fails [`Client::send`].
    pub fn header(mut self, name: HeaderName, value: &str) -> Request {
        self.headers.push((name, value.into()));
        self
    }

    /// Adds HTTP Basic credentials (RFC 7617). They take precedence over a login in the URL.
    pub fn basic_auth(self, user: &str, password: &str) -> Request {
        self.header(header::AUTHORIZATION, &basic(user, password))
    }

    pub fn body(mut self, content_type: &str, body: impl Into<Bytes>) -> Request {
        self.body = body.into();
        self.header(header::CONTENT_TYPE, content_type)
    }

    /// Builds the message for hyper, without the `Host` header.
    fn into_message(self, base: &Url) -> Result<http::Request<Full<Bytes>>, Error> {
        let invalid = |what: &str| {
            Error::new(ErrorKind::Invalid, format!("{what} contains an invalid character"))
        };
        let agent = concat!("weir/", env!("CARGO_PKG_VERSION"));
        let mut headers = vec![(header::USER_AGENT, agent.to_string())];
        headers.push((header::CONNECTION, "close".into()));
        if let Some((user, password)) = base.login() {
            headers.push((header::AUTHORIZATION, basic(user, password)));
        }
        // hyper omits a length of 0, but servers may insist on it (RFC 9110, section 8.6).
        if [Method::POST, Method::PUT, Method::PATCH].contains(&self.method) {
            headers.push((header::CONTENT_LENGTH, self.body.len().to_string()));
        }
        let mut message = http::Request::new(Full::new(self.body));
        *message.method_mut() = self.method;
        *message.uri_mut() = base.target(&self.path).parse().map_err(|_| invalid("the path"))?;
        for (name, value) in headers.into_iter().chain(self.headers) {
            let value = HeaderValue::try_from(value);
            let value = value.map_err(|_| invalid(&format!("the header {name}")))?;
            message.headers_mut().insert(name, value);
        }
        Ok(message)
    }
}

impl Client {
    /// Creates a client. `tls` is used only if the URL starts with `https://`.
    pub fn new(base: Url, tls: ClientTls) -> Client {
        Client { base, trust: ClientConfigCache::new(tls) }
    }

    pub fn url(&self) -> &Url {
        &self.base
    }

    /// Sends a request and reads the whole response. A status of 4xx or 5xx is not an error.
    pub async fn send(&self, request: Request, limits: Limits) -> Result<Response, Error> {
        self.send_with(&Dialer::default(), request, limits).await
    }

    /// Sends a request with the meter and proxy of `dialer`.
    pub fn send_with<'a>(
        &'a self,
        dialer: &'a Dialer,
        request: Request,
        limits: Limits,
    ) -> Boxed<'a, Result<Response, Error>> {
        let exchange = async move {
            let response = self.start(dialer, request, limits.read_timeout).await?;
            response.read_all(limits.body_bytes_max).await
        };
        Box::pin(within(dialer, limits.timeout, "complete response", exchange))
    }

    fn connect<'a>(&'a self, dialer: &'a Dialer) -> Boxed<'a, Result<Connection, Error>> {
        Box::pin(async move {
            let connect = transport::connect(&self.base, &self.trust, dialer);
            let (stream, port) = within(dialer, CONNECT_TIMEOUT, "connection", connect).await?;
            let host = HeaderValue::try_from(self.base.host_header(port));
            let host = host.map_err(|_| Error::new(ErrorKind::Invalid, "invalid host name"))?;
            // Small servers expect `Content-Length` in this spelling, and the request in one piece.
            // Without vectored writes, hyper copies each body into a buffer that never shrinks.
            let mut builder = http1::Builder::new();
            builder.title_case_headers(true).writev(true).max_buf_size(HEAD_BYTES_MAX);
            let (sender, driver) = builder.handshake(FuturesIo::new(stream)).await?;
            Ok(Connection { sender, driver: Some(driver), host })
        })
    }
}

/// Fails with "no `awaited` within `limit`" if `work` takes longer than that.
async fn within<T>(
    dialer: &Dialer,
    limit: Duration,
    awaited: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let timeout = async {
        dialer.sleep(limit).await;
        let seconds = limit.as_secs_f64();
        Err(Error::new(ErrorKind::TimedOut, format!("no {awaited} within {seconds} s")))
    };
    future::or(work, timeout).await
}

/// Returns the value of an authorization header for HTTP Basic (RFC 7617).
pub fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", Base64::encode_string(format!("{user}:{password}").as_bytes()))
}
