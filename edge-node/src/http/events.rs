//! Keeps a page up to date by one stream for everything that stands on it (`text/event-stream`).
//!
//! The page is made again as for a request, and the parts that have changed are sent: so what is on
//! it has one source, and the script in the browser only puts parts in their place. A stream ends
//! when its user is not let in any more; browsers come back by themselves after a restart.

use super::connection::Connection;
use super::request::Head;
use super::response::text;
use super::{State, console};
use futures_lite::FutureExt;
use smol::Timer;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::time::{Duration, Instant};

/// Of the 64 connections. Tabs that nobody looks at have none.
const WATCHED_MAX: usize = 24;
/// A proxy or a router forgets connections on which nothing is said.
const HEARTBEAT: Duration = Duration::from_secs(15);

const HEAD: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\
    Cache-Control: no-store\r\nX-Accel-Buffering: no\r\nConnection: close\r\n\r\nretry: 2000\n\n";

/// One of the pages that are kept up to date.
struct Watched<'a>(&'a State);

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.0.watched.set(self.0.watched.get() - 1);
    }
}

/// `page`: its path.
pub async fn send(connection: &mut Connection<'_>, page: &str, head: &Head) -> io::Result<()> {
    let state = connection.state;
    if state.watched.get() >= WATCHED_MAX {
        weir_core::limit_reached!(
            "{WATCHED_MAX} console pages are open, which is the limit: further ones do not update \
             by themselves. Close unused tabs"
        );
        let refusal = text(503, "too many pages are open\n");
        return connection.write(&refusal.encode(false, true)).await;
    }
    state.watched.set(state.watched.get() + 1);
    let _watched = Watched(state);
    connection.write(HEAD).await?;
    let (mut sent, mut memory, mut said_at) =
        (Vec::new(), console::Memory::of_stream(), Instant::now());
    while let Ok(access) = connection.admit(head).await {
        let parts = console::parts(state, &access, page, &head.query, &mut memory).await;
        let changed = changed(&parts, &mut sent);
        if !changed.is_empty() {
            let event = serde_json::to_string(&changed).unwrap_or_default();
            connection.write(format!("data: {event}\n\n").as_bytes()).await?;
            said_at = Instant::now();
        } else if said_at.elapsed() >= HEARTBEAT {
            connection.write(b":\n\n").await?;
            said_at = Instant::now();
        }
        let pause = async {
            Timer::after(memory.pause()).await;
            false
        };
        let gone = async {
            connection.gone().await;
            true
        };
        if pause.or(gone).await {
            return Ok(());
        }
    }
    Ok(())
}

/// Of the parts, each with its name, those that differ from what was sent.
fn changed<'a>(parts: &'a [(String, String)], sent: &mut Vec<u64>) -> Vec<&'a (String, String)> {
    let hash = |text: &String| {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        hasher.finish()
    };
    let hashes: Vec<u64> = parts.iter().map(|(_, html)| hash(html)).collect();
    let differs = |at: &usize| sent.get(*at) != Some(&hashes[*at]);
    let found = (0..parts.len()).filter(differs).map(|at| &parts[at]).collect();
    *sent = hashes;
    found
}
