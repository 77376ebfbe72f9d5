//! Runs SQL statements, and streams their events as JSON Lines, or their results as CSV.
//!
//! The response is held back until a result begins or the script ends, so that an error up to that
//! point gets its status code. Either way, the last line is `done` or `error`.

use super::export::attachment;
use crate::http::dispatch::{Call, authenticate};
use crate::http::response::{Reply, Response};
use futures_lite::future::yield_now;
use futures_lite::{FutureExt, stream};
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};
use weir_admin::sql::{Error, Event, Script, Sheet};
use weir_sql::Options;

const CONTENT_TYPE: &str = "application/x-ndjson";
/// The longest time that a response is held back. Proxies give up after a minute.
const HOLD_MAX: Duration = Duration::from_secs(30);
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Rows are sent in chunks of this size, so that a large one is neither copied nor counted as an
/// unread response as a whole.
const CHUNK_BYTES: usize = 64 << 10;
/// The longest time for which a slow client may hold the memory of a page of large rows.
const PAGE_TIME_MAX: Duration = Duration::from_secs(30);

/// The lines of one event that are still to be sent.
#[derive(Default)]
struct Lines {
    lines: VecDeque<Vec<u8>>,
    /// The bytes that follow each line. Appending them could copy a large one.
    ending: &'static [u8],
    /// The bytes of the first line that have been sent.
    sent: usize,
    /// An ordinary page has none, so that a slow link can carry any result.
    deadline: Option<Instant>,
}

/// A CSV file that is being sent.
struct Download {
    session: Session,
    sheet: Sheet,
    lines: Lines,
    /// The error that ends the file after `lines`.
    failure: Option<Error>,
}

pub async fn run(call: Call) -> Reply {
    let parameters = &call.parameters;
    let text = parameters.get("sql").or(parameters.get("ksql")).unwrap_or_default();
    let options = Options {
        follow: parameters.flag("follow"),
        preview: parameters.flag("preview"),
        is_ordered: false,
    };
    let rows_max = parameters.number("limit");
    let rows_max = rows_max.map_err(|cause| Error::new(400, &cause.to_string()))?;
    match parameters.get("format") {
        None | Some("json") => {}
        Some("csv") => return Ok(download(&call, text, rows_max).await?),
        Some(_) => return Err(Error::new(400, "format must be json or csv").into()),
    }
    let mut session = Session::new(&call, text, options, rows_max)?;
    if parameters.flag("chart") {
        session.script.extend_for_charts();
    }
    let (mut code, mut first, since) = (200, Vec::new(), Instant::now());
    while let Some(event) = session.next().await {
        write_line(&mut first, &event);
        match event {
            Event::Error(error) => code = error.status,
            Event::Done { .. } => {}
            Event::Message(_) if since.elapsed() < HOLD_MAX => {}
            _ => return Ok(streamed(first, session)),
        }
    }
    Ok(Response::new(code, CONTENT_TYPE, first))
}

fn streamed(first: Vec<u8>, session: Session) -> Response {
    let start = (session, Lines::default());
    let rest = stream::unfold(start, |(mut session, mut lines)| async move {
        while lines.lines.is_empty() {
            let texts = match session.next().await? {
                Event::Rows(rows) => rows,
                event => vec![line_of(&event)],
            };
            lines = Lines::of(texts.into_iter().map(String::into_bytes).collect(), b"\n");
        }
        Some((lines.next_chunk(), (session, lines)))
    });
    // This header turns off nginx's response buffering.
    Response::new(200, CONTENT_TYPE, first).with("X-Accel-Buffering: no").followed_by(rest)
}

/// Responds with the results of a preview as a CSV file. The response is held back until the first
/// row, so that most errors get their status code. A later one breaks off the download.
pub async fn download(call: &Call, text: &str, rows_max: Option<u64>) -> Result<Response, Error> {
    let options =
        Options { follow: call.parameters.flag("follow"), preview: true, is_ordered: false };
    let session = Session::new(call, text, options, rows_max)?;
    let sheet = Sheet::new(call.parameters.get("bom").is_none() || call.parameters.flag("bom"));
    let mut download = Download { session, sheet, lines: Lines::default(), failure: None };
    let (mut first, since) = (Vec::new(), Instant::now());
    while let Some(event) = download.next_event().await {
        let has_rows = matches!(&event, Event::Rows(rows) if !rows.is_empty());
        let lines = download.encode(event)?;
        if has_rows || since.elapsed() >= HOLD_MAX {
            download.lines = Lines::of(lines, b"");
            break;
        }
        first.append(&mut lines.concat());
    }
    let rest = stream::unfold(download, |mut download| async move {
        Some((download.next_chunk().await?, download))
    });
    let response = Response::new(200, "text/csv; charset=utf-8", first);
    Ok(response.with(&attachment("result.csv")).with("X-Accel-Buffering: no").followed_by(rest))
}

impl Download {
    /// A file has no progress lines, whose failure would show that the client has disconnected. A
    /// preview changes nothing, so it may be cancelled at any point.
    async fn next_event(&mut self) -> Option<Event> {
        let connection = self.session.call.connection.clone();
        let closed = async {
            let _: Option<()> = connection.closed().await;
            Some(Event::Error(Error::new(400, "the client has closed the connection")))
        };
        closed.or(self.session.next()).await
    }

    fn encode(&mut self, event: Event) -> Result<Vec<Vec<u8>>, Error> {
        Ok(match event {
            Event::Header { follows: true, .. } => {
                let message = "a result that follows new records has no end, so it cannot be \
                               saved: remove EMIT CHANGES";
                return Err(Error::new(400, message));
            }
            Event::Header { columns, .. } => vec![self.sheet.header(columns)],
            Event::Rows(rows) => rows.into_iter().map(|row| self.sheet.row(&row)).collect(),
            Event::Note(note) => vec![self.sheet.note(&note)],
            Event::Error(error) => return Err(error),
            _ => Vec::new(),
        })
    }

    async fn next_chunk(&mut self) -> Option<io::Result<Vec<u8>>> {
        while self.lines.lines.is_empty() {
            if let Some(error) = self.failure.take() {
                // The server writes the last line while this waits.
                yield_now().await;
                return Some(Err(io::Error::other(error.message)));
            }
            let event = self.next_event().await?;
            let lines = self.encode(event).unwrap_or_else(|error| {
                vec![self.sheet.cut_off(&self.failure.insert(error).message)]
            });
            self.lines = Lines::of(lines, b"");
        }
        Some(self.lines.next_chunk())
    }
}

fn line_of(event: &Event) -> String {
    serde_json::to_string(event).expect("only rows are not serializable")
}

/// Appends an event other than rows, which come only after a header.
fn write_line(out: &mut Vec<u8>, event: &Event) {
    out.extend_from_slice(line_of(event).as_bytes());
    out.push(b'\n');
}

impl Lines {
    fn of(lines: Vec<Vec<u8>>, ending: &'static [u8]) -> Lines {
        let is_large = lines.iter().map(Vec::len).sum::<usize>() > 2 * CHUNK_BYTES;
        let deadline = is_large.then(|| Instant::now() + PAGE_TIME_MAX);
        Lines { lines: lines.into(), ending, sent: 0, deadline }
    }

    fn next_chunk(&mut self) -> io::Result<Vec<u8>> {
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut chunk = Vec::new();
        while let Some(line) = self.lines.front().filter(|_| chunk.len() < CHUNK_BYTES) {
            let end = line.len().min(self.sent + CHUNK_BYTES);
            chunk.extend_from_slice(&line[self.sent..end]);
            self.sent = end;
            if end == line.len() {
                chunk.extend_from_slice(self.ending);
                self.lines.pop_front();
                self.sent = 0;
            }
        }
        Ok(chunk)
    }
}

/// A script that runs for as long as its client stays connected and logged in.
pub struct Session {
    call: Call,
    script: Script,
    login_checked_at: Instant,
}

impl Session {
    pub fn new(
        call: &Call,
        text: &str,
        options: Options,
        rows_max: Option<u64>,
    ) -> Result<Session, Error> {
        if call.state().parts.observer.has_started_alone() {
            let why = "this gateway has started without its site, and runs no statements until a \
                       majority of the voters is back. Its alarms keep running";
            return Err(Error::new(503, why));
        }
        let queries = call.state().parts.bridge.queries();
        let script = Script::new(queries, text, call.access.query_user(), options, rows_max)?;
        Ok(Session { call: call.clone(), script, login_checked_at: Instant::now() })
    }

    pub fn script(&mut self) -> &mut Script {
        &mut self.script
    }

    /// Returns `None` after the last event, or when the client of a follower has disconnected.
    /// Other results notice that when their progress cannot be written.
    pub async fn next(&mut self) -> Option<Event> {
        // A long script must not hold up the other requests of this thread.
        yield_now().await;
        self.check_login().await;
        let connection = &self.call.connection;
        let event = match self.script.is_following() {
            true => self.script.next().or(connection.closed()).await,
            false => self.script.next().await,
        };
        if matches!(event, Some(Event::Message(_))) {
            // The next page must show the change.
            connection.state().snapshots.outdate();
        }
        event
    }

    async fn check_login(&mut self) {
        if self.login_checked_at.elapsed() < LOGIN_CHECK_INTERVAL {
            return;
        }
        let is_valid = match authenticate(&self.call.connection, &self.call.head, None).await {
            // If anonymous clients are allowed, an expired session becomes anonymous.
            Ok(access) => access.query_user().principal == self.script.user().principal,
            // A busy gateway has not rejected the login.
            Err(response) => response.code == 503,
        };
        self.login_checked_at = Instant::now();
        if !is_valid {
            self.script.fail(Error::new(401, "the login is no longer valid: log in again"));
        }
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Response {
        let (code, mut body) = (error.status, Vec::new());
        write_line(&mut body, &Event::Error(error));
        Response::new(code, CONTENT_TYPE, body)
    }
}
