//! A client's connection: its requests, one after the other.

use super::login::{self, Access, Visitor};
use super::proxy::Ends;
use super::request::{self, Head, Query, Request};
use super::response::{Response, json, redirect, text};
use super::status::Status;
use super::{State, backup, browse, console, events, export, metrics, operate};
use crate::driver::stream::Stream;
use futures_lite::{AsyncWriteExt, FutureExt};
use smol::Timer;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use weir_bridge::auth::pending::{self, Permit};
use weir_bridge::tls::MaybeTls;

const IDLE: Duration = Duration::from_secs(30);
/// Bytes of answers that clients have not read, beyond which others are asked to come back. The
/// metrics of 10,000 partitions are 3 MB.
const UNREAD_BYTES_MAX: usize = 8 << 20;
/// The login form has room for a name and the longest password, with every byte percent-encoded.
const LOGIN_BYTES_MAX: usize = 13 << 10;
const FORM_BYTES_MAX: usize = 256 << 10;

pub struct Connection<'a> {
    pub state: &'a State,
    stream: Stream,
    ends: Ends,
    /// Among those of its address that have not logged in, until something that it has asked for is
    /// served.
    place: Option<Permit>,
    /// What has been read and not been used.
    buffer: Vec<u8>,
}

impl Connection<'_> {
    pub async fn serve(
        state: &State,
        (stream, tls): (TcpStream, MaybeTls),
        peer: SocketAddr,
        place: Option<Permit>,
    ) -> io::Result<()> {
        let ends = Ends { client: peer, gateway: stream.local_addr()? };
        let stream = Stream::new(stream, tls)?;
        let mut connection = Connection { state, stream, ends, place, buffer: Vec::new() };
        loop {
            let patience = connection.patience();
            let read = request::read(&mut connection.stream, &mut connection.buffer);
            let timeout = async {
                Timer::after(patience).await;
                Ok(Request::Gone)
            };
            let is_kept = match read.or(timeout).await? {
                Request::Gone => return Ok(()),
                Request::Bad(code) => {
                    connection.write(&text(code, "").encode(false, true)).await?;
                    false
                }
                Request::Whole(mut head) => connection.answer(&mut head).await?,
            };
            if !is_kept {
                return connection.stream.close().await;
            }
        }
    }

    /// Says whether another request may follow.
    async fn answer(&mut self, head: &mut Head) -> io::Result<bool> {
        if head.path == "/login" && head.body_bytes <= LOGIN_BYTES_MAX {
            self.read_form(head).await?;
        }
        let response = match self.admit(head).await {
            Err(response) => response,
            Ok(_) if head.body_bytes > FORM_BYTES_MAX => text(413, "that is too large\n"),
            Ok(access) => {
                self.read_form(head).await?;
                if head.method == "GET" {
                    if let Some(page) = head.path.strip_prefix("/events") {
                        return events::send(self, page, head).await.map(|()| false);
                    }
                    if let Some(export) = export::Export::read(&access, head) {
                        return export.send(self, head).await.map(|()| false);
                    }
                }
                self.respond(&access, head).await
            }
        };
        // What was not read of a request is no other one.
        let is_kept = head.keep && head.body_bytes == 0;
        let bytes = response.encode(is_kept, head.method != "HEAD");
        drop(response);
        self.write(&bytes).await?;
        Ok(is_kept)
    }

    /// What the client may do, or the answer to one that may not ask.
    pub async fn admit(&mut self, head: &Head) -> Result<Access, Response> {
        let parts = &self.state.parts;
        if let Some((code, sentence)) = parts.guard.refusal(&head.path, &head.sender) {
            return Err(text(code, &sentence));
        }
        let visitor = Visitor {
            ends: self.ends,
            is_encrypted: self.stream.is_encrypted(),
            principal: self.stream.principal(),
        };
        // Whoever watches over gateways has no password for each. Whether one serves is asked by
        // what has started it, from this machine.
        let is_local = visitor.is_local(head);
        match &*head.path {
            "/healthz" => return Err(healthy(self.state).await),
            "/readyz" if is_local => return Err(ready(self.state).await),
            path => {
                if let Some(file) = console::file(path) {
                    return Err(file);
                }
            }
        }
        self.state.starting.check(&parts.node, head, is_local).await?;
        let now = self.state.started.elapsed().as_secs();
        let access = login::check(&parts.door, &visitor, head, now).await?;
        self.place = None;
        match self.state.unread_bytes.get() >= UNREAD_BYTES_MAX {
            true => Err(text(503, "other clients do not read their answers: try again\n")),
            false => Ok(access),
        }
    }

    fn patience(&self) -> Duration {
        if self.place.is_some() { pending::PATIENCE } else { IDLE }
    }

    async fn read_form(&mut self, head: &mut Head) -> io::Result<()> {
        let patience = self.patience();
        while self.buffer.len() < head.body_bytes {
            let missing = head.body_bytes - self.buffer.len();
            let read = request::read_more(&mut self.stream, &mut self.buffer, missing);
            let timeout = async {
                Timer::after(patience).await;
                Err(ErrorKind::TimedOut.into())
            };
            read.or(timeout).await?;
        }
        let body: Vec<u8> = self.buffer.drain(..head.body_bytes).collect();
        head.form = Query::read(&String::from_utf8_lossy(&body));
        head.body_bytes = 0;
        Ok(())
    }

    async fn respond(&self, access: &Access, head: &Head) -> Response {
        let (state, path) = (self.state, &*head.path);
        match (&*head.method, path.strip_prefix("/api/v1/backup")) {
            ("GET", Some(piece)) => match access.refusal() {
                Some(response) => response,
                None => backup::get(state, piece, &head.query).await,
            },
            ("GET" | "HEAD", _) => {
                if let Some(page) = console::page(state, access, path, &head.query).await {
                    return page;
                }
                // These are authorized by topic.
                let has_records = path == "/api/v1/last" || path.starts_with("/api/v1/topics/");
                if !has_records && path != "/readyz" && !access.may_see_status() {
                    return text(403, &format!("{}\n", login::NO_STATUS));
                }
                match browse::get(state, access, path, &head.query).await {
                    Some(response) => response,
                    None => get(state, path).await,
                }
            }
            ("POST", _) => match (access.refusal(), path.starts_with("/api/")) {
                (Some(response), _) => response,
                (None, true) => operate::post(state, access, path, &head.all()).await,
                (None, false) => match operate::form(state, access, head).await {
                    Ok(address) => redirect(&address),
                    Err(refused) => console::refused(state, access, head, &refused).await,
                },
            },
            _ => text(405, "only GET, HEAD and POST are served here\n"),
        }
    }

    /// Waits until the client has closed the connection.
    pub async fn gone(&mut self) {
        while let Ok(1..) = request::read_more(&mut self.stream, &mut Vec::new(), 1).await {}
    }

    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let unread = &self.state.unread_bytes;
        unread.set(unread.get() + bytes.len());
        let stream = &mut self.stream;
        let written = async {
            stream.write_all(bytes).await?;
            stream.flush().await
        };
        let timeout = async {
            Timer::after(IDLE).await;
            Err(ErrorKind::TimedOut.into())
        };
        let written = written.or(timeout).await;
        unread.set(unread.get() - bytes.len());
        written
    }
}

/// The broker's thread has to answer: it is what lives.
async fn healthy(state: &State) -> Response {
    state.parts.node.ask(|_| ()).await;
    text(200, "alive\n")
}

async fn ready(state: &State) -> Response {
    match state.parts.node.ask(|node| node.is_serving()).await {
        true => text(200, "serving\n"),
        false => text(503, "not serving yet, or no more\n"),
    }
}

async fn get(state: &State, path: &str) -> Response {
    match path {
        "/metrics" => Response::new(
            200,
            "text/plain; version=0.0.4; charset=utf-8",
            metrics::render(&Status::ask(state).await).into_bytes(),
        ),
        "/readyz" => ready(state).await,
        "/api/v1/status" => json(&Status::ask(state).await),
        "/api/v1/mirror" => json(&state.parts.bridge.mirror_status()),
        _ => text(404, "there are /, /metrics, /healthz, /readyz and /api/v1/status\n"),
    }
}
