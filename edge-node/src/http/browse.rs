//! Looks into topics: records, the newest value of every sensor, configs, the site. By the same
//! functions as the command line.

use super::login::Access;
use super::look::{Found, Look, PATIENCE, Turn};
use super::request::{Query, decoded};
use super::response::{Response, json, text};
use super::{State, connectors, operate, users};
use crate::admin::readings::{Limits, Readings};
use crate::cli::cluster::status::Status;
use crate::cli::configs::{self, Of};
use crate::cli::consume::all_topics;
use crate::text::moment::Moment;
use serde::Serialize;
use serde_json::json;
use smol::lock::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use weir_bridge::client::Error;

/// The console shows the first 200 characters of a value, so it keeps no more.
const LIMITS: Limits = Limits { sensors: 20_000, names_bytes: 4 << 20, value_chars: 200 };
/// What nobody has looked at for so long is forgotten.
const CACHED_FOR: Duration = Duration::from_secs(300);

/// The newest values, which are read on with each look.
#[derive(Default)]
pub struct Cache {
    readings: Mutex<Option<(Readings, Instant)>>,
    turn: Mutex<()>,
}

impl Cache {
    /// See [`Turn`].
    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    pub fn tidy(&self) {
        if let Some(mut cache) = self.readings.try_lock() {
            cache.take_if(|(_, used)| used.elapsed() > CACHED_FOR);
        }
    }
}

/// `None`: there is no such path here.
pub async fn get(state: &State, access: &Access, path: &str, query: &Query) -> Option<Response> {
    if let Some(response) = connectors::get(state, access, path).await {
        return Some(response);
    }
    if let Some(response) = users::get(&state.client, access, path, query).await {
        return Some(response);
    }
    let answer = match path {
        "/api/v1/devices" => Ok(json!(access.devices(state.parts.bridge.mqtt_clients().await))),
        "/api/v1/last" => return Some(last(state, access).await),
        "/api/v1/site" => Status::ask(&state.client).await.map(|status| json!(status)),
        _ => {
            let name = path.strip_prefix("/api/v1/topics/")?;
            let (name, what) = name.rsplit_once('/')?;
            let name = decoded(name);
            if !access.may_read(&name) {
                return Some(text(403, "you may not read this topic\n"));
            }
            match what {
                "configs" => configs::set(&state.client, Of::Topic(&name))
                    .await
                    .map(|configs| json!(configs)),
                "records" => match Look::read(&name, query) {
                    Ok(look) => return Some(records(state, look).await),
                    Err(sentence) => return Some(text(400, &format!("{sentence}\n"))),
                },
                _ => return None,
            }
        }
    };
    Some(answer.map_or_else(operate::failed, |value| json(&value)))
}

async fn records(state: &State, mut look: Look) -> Response {
    let Some(turn) = Turn::wait(state).await else { return text(503, Turn::BUSY) };
    // Serializes one record at a time: a tree of all of them takes several times their size.
    let mut body = br#"{"records":["#.to_vec();
    let start = body.len();
    let found = look.go_on(&turn, |record| {
        if body.len() > start {
            body.push(b',');
        }
        serde_json::to_writer(&mut body, &record.json()).expect("a vector takes any JSON value");
    });
    match found.await {
        Ok(Found { at, is_complete, read }) => {
            let end = format!(r#"],"at":{},"complete":{is_complete},"read":{read}}}"#, json!(at));
            body.extend_from_slice(end.as_bytes());
            Response::new(200, "application/json", body)
        }
        Err(error) => operate::failed(error),
    }
}

/// Reads on what sensors have said since the last look, for a second at most. `show` gets all of
/// them, and whether that is up to date.
pub async fn readings<T>(
    state: &State,
    show: impl FnOnce(&Readings, bool) -> T,
) -> Result<T, Error> {
    const DAY_MS: i64 = 86_400_000;
    let mut cache = state.readings.readings.lock().await;
    let topics = all_topics(&state.client).await?;
    let mut readings = match cache.take() {
        Some((mut readings, _)) => {
            readings.follow(&topics).await?;
            readings
        }
        None => {
            let since = Moment::now().0 - DAY_MS;
            Readings::since(&state.client, &topics, since, Vec::new(), LIMITS).await?
        }
    };
    let is_complete = readings.read(Some(Instant::now() + PATIENCE), |_| ()).await?;
    let shown = show(&readings, is_complete);
    *cache = Some((readings, Instant::now()));
    Ok(shown)
}

/// The response of `/api/v1/last`.
#[derive(Serialize)]
struct Last<'a> {
    /// Name, value, timestamp and Kafka topic.
    sensors: Vec<(&'a str, Option<&'a str>, i64, &'a str)>,
    complete: bool,
    records: u64,
    more: bool,
    now: i64,
}

async fn last(state: &State, access: &Access) -> Response {
    let Some(_turn) = Turn::wait(state).await else { return text(503, Turn::BUSY) };
    let response = readings(state, |readings, complete| {
        let shown = readings.found.iter().filter(|(_, reading)| access.may_read(&reading.topic));
        let sensors =
            shown.map(|(name, it)| (&**name, it.value.as_deref(), it.timestamp, &*it.topic));
        json(&Last {
            sensors: sensors.collect(),
            complete,
            records: readings.records,
            more: readings.is_full,
            now: Moment::now().0,
        })
    });
    response.await.unwrap_or_else(operate::failed)
}
