//! Looks into topics: records, the newest value of every sensor, configs, the site. By the same
//! functions as the command line.

use super::login::Access;
use super::look::{Look, PATIENCE};
use super::request::{Query, decoded};
use super::response::{Response, json, text};
use super::{State, connectors, operate, users};
use crate::cli::cluster::status::Status;
use crate::cli::configs::{self, Of};
use crate::cli::consume::all_topics;
use crate::moment::Moment;
use crate::readings::Readings;
use serde_json::{Value, json};
use smol::lock::Mutex;
use std::time::{Duration, Instant};
use weir_bridge::client::{Client, Error};

const SENSORS_MAX: usize = 20_000;
/// What nobody has looked at for so long is forgotten.
const CACHED_FOR: Duration = Duration::from_secs(300);

/// The newest values, which are read on with each look.
#[derive(Default)]
pub struct Cache(Mutex<Option<(Readings, Instant)>>);

impl Cache {
    pub fn tidy(&self) {
        if let Some(mut cache) = self.0.try_lock() {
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
        "/api/v1/last" => last(state, access).await,
        "/api/v1/devices" => Ok(json!(access.devices(state.parts.bridge.mqtt_clients().await))),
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
                    Ok(look) => records(&state.client, look).await,
                    Err(sentence) => return Some(text(400, &format!("{sentence}\n"))),
                },
                _ => return None,
            }
        }
    };
    Some(answer.map_or_else(operate::failed, |value| json(&value)))
}

async fn records(client: &Client, mut look: Look) -> Result<Value, Error> {
    let mut records = Vec::new();
    let found = look.go_on(client, |record| records.push(record.json())).await?;
    Ok(json!({
        "records": records,
        "at": found.at,
        "complete": found.is_complete,
        "read": found.read,
    }))
}

/// Reads on what sensors have said since the last look, for a second at most. `show` gets all of
/// them, and whether that is up to date.
pub async fn readings<T>(
    state: &State,
    show: impl FnOnce(&Readings, bool) -> T,
) -> Result<T, Error> {
    const DAY_MS: i64 = 86_400_000;
    let mut cache = state.readings.0.lock().await;
    let topics = all_topics(&state.client).await?;
    let mut readings = match cache.take() {
        Some((mut readings, _)) => {
            readings.follow(&topics).await?;
            readings
        }
        None => {
            let since = Moment::now().0 - DAY_MS;
            Readings::since(&state.client, &topics, since, Vec::new(), SENSORS_MAX).await?
        }
    };
    let is_complete = readings.read(Some(Instant::now() + PATIENCE), |_| ()).await?;
    let shown = show(&readings, is_complete);
    *cache = Some((readings, Instant::now()));
    Ok(shown)
}

async fn last(state: &State, access: &Access) -> Result<Value, Error> {
    readings(state, |readings, is_complete| {
        let shown = readings.found.iter().filter(|(_, reading)| access.may_read(&reading.topic));
        let shown: Vec<Value> = shown
            .map(|(name, reading)| json!([name, reading.short(), reading.timestamp, reading.topic]))
            .collect();
        json!({
            "sensors": shown,
            "complete": is_complete,
            "records": readings.records,
            "more": readings.is_full,
            "now": Moment::now().0,
        })
    })
    .await
}
