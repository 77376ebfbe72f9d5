//! Responses whose body is read while it arrives, for results that are large or never end.

use bytes::Bytes;
use futures_lite::future::{self, BoxedLocal};
use http::{StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::time::Duration;

use super::error::Error;
use super::{Client, Connection, Request, within};
use crate::runtime::tcp::Dialer;

/// A response whose body has not been read yet. Dropping it closes its connection.
pub struct StreamedResponse {
    status: StatusCode,
    body: Incoming,
    /// Drives the connection, and never resolves.
    connection: BoxedLocal<Error>,
    dialer: Dialer,
    read_timeout: Duration,
}

impl Client {
    /// Sends a request on a connection of its own, and returns once the response head has arrived.
    /// `read_timeout` is the time allowed until then, and between parts of the body.
    pub async fn stream(
        &self,
        request: Request,
        read_timeout: Duration,
    ) -> Result<StreamedResponse, Error> {
        let dialer = Dialer::default();
        let mut message = request.into_message(&self.base)?;
        let Connection { mut sender, driver, host } = self.connect(&dialer).await?;
        message.headers_mut().entry(header::HOST).or_insert(host);
        let response = sender.send_request(message);
        let mut connection: BoxedLocal<Error> = Box::pin(async {
            if let Some(driver) = driver {
                // hyper also reports a failure of the connection through the response.
                driver.await.ok();
            }
            future::pending().await
        });
        let response = async { response.await.map_err(Error::from) };
        let response = future::or(response, async { Err((&mut connection).await) });
        let (head, body) = within(&dialer, read_timeout, "response", response).await?.into_parts();
        if head.status.is_redirection() {
            return Err(Error::redirect(head.status, head.headers.get(header::LOCATION)));
        }
        Ok(StreamedResponse { status: head.status, body, connection, dialer, read_timeout })
    }
}

impl StreamedResponse {
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the next part of the body, or `None` at its end. A truncated body is an error.
    /// Cancelling the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let StreamedResponse { body, connection, dialer, read_timeout, .. } = self;
        let frame = async { body.frame().await.transpose().map_err(Error::in_body) };
        let frame = future::or(frame, async { Err(connection.await) });
        let frame = within(dialer, *read_timeout, "further data", frame).await?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}
