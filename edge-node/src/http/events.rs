//! Keeps an open console page up to date with server-sent events (`text/event-stream`).
//!
//! The page is rendered again as for a request, and the parts that changed are sent. Its content
//! therefore has one source, and the browser's script only swaps parts. A stream ends when its user
//! is no longer allowed in. Browsers reconnect by themselves after a restart.

use super::connection::Connection;
use super::console;
use super::dispatch::{Call, authenticate};
use super::response::{Reply, Response, error};
use super::tally::Share;
use futures_lite::stream;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Leaves most of the 64 connections to other clients. Hidden tabs close their streams.
pub const STREAMS_MAX: usize = 24;
/// Proxies and routers drop connections that stay silent.
const HEARTBEAT: Duration = Duration::from_secs(15);

/// Streams the changes of the page that the path names.
pub async fn stream(call: Call) -> Reply {
    let count = &call.state().event_streams;
    if count.get() >= STREAMS_MAX {
        weir_protocol::limit_reached!(
            "{STREAMS_MAX} console pages are open, which is the limit: further ones do not update \
             by themselves. Close unused tabs"
        );
        return Err(error(503, "too many pages are open"));
    }
    let (connection, share) = (call.connection.clone(), count.add(1));
    let (path, mut memory) = (format!("/{}", call.name), console::Memory::of_stream());
    Ok(follow(connection, share, async move || {
        let access = authenticate(&call.connection, &call.head, None).await.ok()?;
        let parts = console::parts(call.state(), &access, &path, &call.head.query, &mut memory);
        Some((parts.await, memory.pause()))
    }))
}

/// The parts of a page as pairs of id and HTML, and the pause before the next update.
type Update = (Vec<(String, String)>, Duration);

/// Streams the changes of a page until `render` returns `None`. `share` counts the stream.
pub fn follow(
    connection: Rc<Connection>,
    share: Share,
    render: impl AsyncFnMut() -> Option<Update> + 'static,
) -> Response {
    let page = Page { connection, render, pause: None, sent_hashes: Vec::new(), _share: share };
    let events = stream::unfold(page, |mut page| async move {
        Some((Ok(page.next_event().await?.into_bytes()), page))
    });
    let response = Response::new(200, "text/event-stream", "retry: 2000\n\n".into());
    // This header turns off nginx's response buffering.
    response.with("X-Accel-Buffering: no").followed_by(events)
}

/// A page that is being kept up to date.
struct Page<R> {
    connection: Rc<Connection>,
    render: R,
    /// `None` before the first update.
    pause: Option<Duration>,
    sent_hashes: Vec<u64>,
    _share: Share,
}

impl<R: AsyncFnMut() -> Option<Update>> Page<R> {
    /// Waits for a change or a heartbeat. Returns `None` when the stream must end.
    async fn next_event(&mut self) -> Option<String> {
        let since = Instant::now();
        while since.elapsed() < HEARTBEAT {
            if let Some(pause) = self.pause {
                self.connection.pause(pause).await?;
            }
            let (parts, pause) = (self.render)().await?;
            self.pause = Some(pause);
            if let Some(event) = changes(&parts, &mut self.sent_hashes) {
                return Some(event);
            }
        }
        // Unlike a comment, an empty list of changes tells the script that the page is current.
        Some("data: []\n\n".into())
    }
}

/// Returns the event for the parts that differ from those last sent.
fn changes(parts: &[(String, String)], sent: &mut Vec<u64>) -> Option<String> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let hashes: Vec<u64> = parts.iter().map(|(_, html)| hasher.hash_one(html)).collect();
    let differs = |at: &usize| sent.get(*at) != Some(&hashes[*at]);
    let changed: Vec<_> = (0..parts.len()).filter(differs).map(|at| &parts[at]).collect();
    *sent = hashes;
    let json = serde_json::to_string(&changed).ok().filter(|_| !changed.is_empty())?;
    Some(format!("data: {json}\n\n"))
}
