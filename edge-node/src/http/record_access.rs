//! Reads the records of a topic for the API and the console, one request at a time.

use super::api::schemas;
use super::login::Access;
use super::request::Query;
use super::response::{Reply, Response, error};
use super::{BUSY, State, UNREAD_BYTES_MAX};
use smol::Timer;
use smol::lock::MutexGuard;
use std::time::{Duration, Instant};
use weir_admin::records::{Decoder, Filter, Reader, Scan, Start};
use weir_admin::text::moment::Moment;
use weir_client::EARLIEST;
use weir_protocol::limit_reached;

/// The longest wait for clients to read their responses.
const UNREAD_WAIT: Duration = Duration::from_secs(5);
/// Stalled exports must leave room for the status and the metrics.
const UNREAD_RECORD_BYTES_MAX: usize = UNREAD_BYTES_MAX / 4 * 3;
/// Responses up to this size are bounded by the number of connections.
const SMALL_RESPONSE_BYTES: usize = 16 << 10;

/// Waits for earlier requests for records, and for their clients to read the responses. Returns
/// `None` if they do not. Requests take turns, because each may hold several times the largest
/// record until its response is sent.
pub async fn take_turn(state: &State) -> Option<MutexGuard<'_, ()>> {
    let guard = state.turn.lock().await;
    let until = Instant::now() + UNREAD_WAIT;
    while state.unread_bytes.get() >= UNREAD_RECORD_BYTES_MAX {
        if Instant::now() >= until {
            limit_reached!(
                "HTTP clients have left {} MiB of responses unread: requests for records are \
                 rejected until they read them or time out",
                UNREAD_RECORD_BYTES_MAX >> 20
            );
            return None;
        }
        Timer::after(Duration::from_millis(10)).await;
    }
    Some(guard)
}

/// Passes on a response, unless it is large and does not fit beside those that clients have yet to
/// read. The caller must not wait before it responds.
pub fn deliver(state: &State, response: Response) -> Reply {
    let (unread, bytes) = (state.unread_bytes.get(), response.body.len());
    if bytes <= SMALL_RESPONSE_BYTES
        || unread < UNREAD_BYTES_MAX / 8
        || unread + bytes <= UNREAD_BYTES_MAX
    {
        return Ok(response);
    }
    limit_reached!(
        "HTTP clients have left {} KiB of responses unread: requests with large responses are \
         rejected until they read them or time out",
        unread >> 10
    );
    Err(error(503, BUSY).with("Retry-After: 1"))
}

/// Builds a scan from the parameters `at`, `since`, `last`, `until`, `partition`, `sensor`,
/// `search` and `where`. Without a start, a filter covers the whole topic.
pub fn scan(
    state: &State,
    topic: &str,
    query: &Query,
    decoder: Decoder,
) -> weir_admin::Result<Scan> {
    let (at, since, last) = (query.get("at"), query.get("since"), query.get("last"));
    let start = Start::parse(at, since, last)?;
    let until =
        query.get("until").map(Moment::parse).transpose().map_err(weir_admin::Error::Invalid)?;
    let filter = Filter {
        since: match start {
            Start::Since(time) if time != EARLIEST => Some(time),
            _ => None,
        },
        until: until.map(|until| until.0),
        sensors: Vec::from_iter(query.all("sensor").next().map(String::from)),
        ..Filter::default()
    };
    let filter =
        filter.with_search(query.get("search"))?.with_condition(topic, query.get("where"))?;
    let is_whole = filter.is_selective() && at.or(since).or(last).is_none();
    Ok(Scan {
        topic: topic.into(),
        partition: query.number("partition")?,
        start: if is_whole { Start::Since(EARLIEST) } else { start },
        reader: Reader::new(filter, decoder).with_index(state.index()),
    })
}

/// Decodes with the schemas that the client may read, unless the parameter `raw` is set.
pub fn decoder(state: &State, access: &Access, query: &Query) -> Decoder {
    if query.flag("raw") { Decoder::default() } else { schemas::decoder(state, access) }
}
