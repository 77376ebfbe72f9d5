//! Changes what runs: topics, groups, mirrors, gateways, users. For administrators only; by the
//! same functions as the command line.

use super::login::Access;
use super::request::{Head, Query, decoded};
use super::response::{Response, json, text};
use super::{State, connectors, users};
use crate::cli::Failure;
use crate::cli::cluster::partitions::{elected, reassigned, refused};
use crate::cli::cluster::{self, drain, quorum};
use crate::cli::configs::{self, Of};
use crate::cli::group::{self, To, WHERE, delete_one, new_offsets};
use crate::cli::said::Refusal;
use crate::text::units::config_value;
use serde_json::json;
use smol::Timer;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_bridge::client::{Acks, Client, Error, NewTopic};
use weir_bridge::{mirror, partition_of_key};
use weir_core::batch::Builder;

/// How long an observer may take to catch up before it votes.
const VOTER_PATIENCE: Duration = Duration::from_secs(10);

/// What could not be done, for a person.
pub fn failed(refusal: impl Into<Refusal>) -> Response {
    let refusal = refusal.into();
    let code = if matches!(refusal, Refusal::Own(Failure::Usage(_))) { 400 } else { 409 };
    text(code, &format!("{}\n", refusal.said()))
}

/// Something to do with one thing.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub kind: &'a str,
    pub name: &'a str,
    pub verb: &'a str,
    /// What else belongs to it.
    pub query: &'a Query,
}

/// `/api/v1/KIND/NAME/VERB`, with settings behind the `?` or in a form. `elect` needs no name.
pub async fn post(state: &State, access: &Access, path: &str, query: &Query) -> Response {
    let parts = path.strip_prefix("/api/v1/").and_then(|rest| {
        let (kind, rest) = rest.split_once('/')?;
        let (name, verb) = rest.rsplit_once('/').unwrap_or(("", rest));
        Some((kind, decoded(name), verb))
    });
    match parts {
        Some((kind, name, verb)) => {
            act(state, access, Change { kind, name: &name, verb, query }).await
        }
        None => text(404, ""),
    }
}

/// A form of a page, which says by `do` what it is for, and by `of` with what, if that is not what
/// the page is about. Then another page follows; or a sentence says with its code what came of it.
pub async fn form(state: &State, access: &Access, head: &Head) -> Result<String, (u16, String)> {
    let (page, kind) = match &*head.path {
        "/topics" => ("topics", "topics"),
        "/topic" => ("topic", "topics"),
        "/groups" => ("groups", "groups"),
        "/mirrors" => ("mirrors", "mirror"),
        "/connectors" => ("connectors", "connectors"),
        "/site" => ("site", "gateways"),
        "/users" => ("users", "users"),
        "/settings" => ("settings", "site"),
        _ => return Err((404, "there is no such page".into())),
    };
    let mut query = head.all();
    let kind = query.get("of").unwrap_or(kind).to_string();
    let (verb, name) = (query.get("do").unwrap_or(""), query.get("name").unwrap_or(""));
    let (verb, name) = (verb.to_string(), name.to_string());
    if kind == "site" && verb == "reload" {
        let said = state.parts.running.read_again().await;
        return Err(said.map_or_else(|why| (409, why), |said| (200, said)));
    }
    if verb == "delete" && query.get("confirm") != Some(&name) {
        return Err((409, "type the name to delete it".into()));
    }
    if let (Some(config), "alter") = (query.get("config"), &*verb) {
        let pair = format!("{config}={}", query.get("value").unwrap_or(""));
        query = Query::default();
        query.push("config", &pair);
    }
    if let Some(retention) = query.get("retention").map(|text| format!("retention.ms={text}")) {
        query.push("config", &retention);
    }
    users::name_resource(&mut query);
    let change = Change { kind: &kind, name: &name, verb: &verb, query: &query };
    let done = act(state, access, change).await;
    state.looked.outdate();
    if done.code != 200 {
        return Err((done.code, String::from_utf8_lossy(&done.body).trim().into()));
    }
    let notes = done.body.strip_prefix(users::DONE.as_bytes()).unwrap_or_default();
    if page == "users" && !notes.is_empty() {
        return Err((200, String::from_utf8_lossy(notes).trim().into()));
    }
    let mut next = Query::default();
    match (&*kind, &*verb) {
        ("topics", "create") => next.push("search", &name),
        ("topics" | "groups" | "connectors", "alter" | "produce" | "reset") => {
            next.push("name", &name);
        }
        _ => {}
    }
    next.push("done", &verb);
    let page = if verb == "delete" && page == "topic" { "topics" } else { page };
    Ok(format!("{page}?{}", next.encoded()))
}

async fn act(state: &State, access: &Access, change: Change<'_>) -> Response {
    let Change { kind, name, verb, query } = change;
    match (kind, verb) {
        ("mirror", "pause" | "resume") => {
            match state.parts.bridge.pause_mirror(name, verb == "pause") {
                true => mirror_follows(state, name, verb == "pause").await,
                false => text(
                    404,
                    &format!("there is no mirror {name}: `weir mirror status` shows all\n"),
                ),
            }
        }
        ("connectors", "pause" | "resume" | "restart" | "alter") => {
            connectors::post(state, name, verb, query).await
        }
        ("groups", "reset") => reset(&state.client, name, query).await,
        ("users" | "acls", _) => users::post(&state.client, access, change).await,
        _ => match changed(&state.client, change).await {
            Ok(true) => text(200, "done\n"),
            Ok(false) => text(404, "there is nothing of that name to do\n"),
            Err(refusal) => failed(refusal),
        },
    }
}

/// False where there is no such thing to do.
async fn changed(client: &Client, change: Change<'_>) -> Result<bool, Refusal> {
    let Change { kind, name, verb, query } = change;
    match (kind, verb) {
        ("topics", "create") => create(client, name, query).await?,
        ("topics", "delete") => client.delete_topic(name).await?,
        ("topics", "alter") => alter(client, name, query).await?,
        ("topics", "produce") => produce(client, name, query).await?,
        ("groups", "delete") => delete_one(client, name).await?,
        ("site", "alter") => {
            configs::alter(client, Of::Site, "altering defaults", settings(query)).await?;
        }
        ("gateways", _) => return change_gateway(client, name, verb).await,
        ("partitions", _) => return change_partitions(client, name, verb, query).await,
        _ => return Ok(false),
    }
    Ok(true)
}

async fn change_gateway(client: &Client, name: &str, verb: &str) -> Result<bool, Refusal> {
    let wrong = |_| Failure::Usage(format!("{name:?} is no node id of a gateway"));
    let node = name.parse().map_err(wrong)?;
    match verb {
        "drain" | "resume" => drain::set(client, node, verb == "drain").await?,
        "remove" => cluster::remove(client, node).await?,
        "add-voter" => drop(quorum::add(client, node, VOTER_PATIENCE).await?),
        "remove-voter" => drop(quorum::remove(client, node).await?),
        _ => return Ok(false),
    }
    Ok(true)
}

/// `name`: topics, or one partition as TOPIC:PARTITION, with commas or spaces between them.
async fn change_partitions(
    client: &Client,
    name: &str,
    verb: &str,
    query: &Query,
) -> Result<bool, Refusal> {
    let words = |text: &str| -> Vec<String> {
        text.split([',', ' ']).filter(|word| !word.is_empty()).map(String::from).collect()
    };
    let (names, unclean) = (words(name), query.get("unclean").is_some());
    if names.is_empty() && (unclean || verb != "elect") {
        return Err(Failure::Usage("name topics, or a partition as sensors:0".into()).into());
    }
    let answers = match verb {
        "elect" => elected(client, &names, unclean).await?,
        "cancel" => reassigned(client, &names, &[]).await?,
        "reassign" => {
            let to = words(query.get("to").unwrap_or(""));
            let to = to.iter().map(|node| node.parse()).collect::<Result<Vec<i32>, _>>();
            let to = to.map_err(|_| no_replicas())?;
            if to.is_empty() {
                return Err(no_replicas().into());
            }
            reassigned(client, &names, &to).await?
        }
        _ => return Ok(false),
    };
    let refused = refused(&answers);
    if refused.is_empty() { Ok(true) } else { Err(refused.trim_end().to_string().into()) }
}

fn no_replicas() -> Failure {
    Failure::Usage("name the gateways of the new replicas, as in 1,2,3".into())
}

/// Waits a moment until the mirror is as it was told to be, so that whoever looks next sees that.
async fn mirror_follows(state: &State, name: &str, pause: bool) -> Response {
    let is_done = || {
        let status = state.parts.bridge.mirror_status();
        let route = status.routes.iter().find(|route| route.name == name);
        route.is_none_or(|route| match route.state {
            mirror::State::Standby => true,
            mirror::State::Paused => pause,
            _ => !pause,
        })
    };
    for _ in 0..60 {
        if is_done() {
            return text(200, "done\n");
        }
        Timer::after(Duration::from_millis(50)).await;
    }
    text(200, "done; the mirror completes its transaction first\n")
}

/// `config=NAME=VALUE`; without a value the default comes back.
fn settings(query: &Query) -> Vec<(String, Option<String>)> {
    let pair = |text: &str| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let value = Some(value.trim()).filter(|value| !value.is_empty());
        let value = value.map(|value| config_value(name.trim(), value));
        (name.trim().to_string(), value)
    };
    query.all("config").map(pair).collect()
}

async fn create(client: &Client, name: &str, query: &Query) -> Result<(), Error> {
    let number = |name| query.get(name).and_then(|text| text.parse::<i32>().ok()).unwrap_or(-1);
    let set = settings(query).into_iter().filter_map(|(name, value)| Some((name, value?)));
    let topic = NewTopic {
        name: name.into(),
        partitions: number("partitions"),
        replication_factor: number("replicas") as i16,
        configs: set.collect(),
    };
    client.create_topic(&topic).await
}

async fn alter(client: &Client, name: &str, query: &Query) -> Result<(), Error> {
    let doing = format!("altering topic {name}");
    configs::alter(client, Of::Topic(name), &doing, settings(query)).await?;
    match query.get("partitions").and_then(|text| text.parse().ok()) {
        Some(partitions) => client.create_partitions(name, partitions).await,
        None => Ok(()),
    }
}

/// One record, as somebody tries something out.
async fn produce(client: &Client, topic: &str, query: &Query) -> Result<(), Error> {
    let partitions = client.topic(topic).await?.partitions.len() as u32;
    let key = query.get("key");
    let partition = key.map_or(0, |key| partition_of_key(key.as_bytes(), partitions.max(1)));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let value = query.get("value").unwrap_or_default();
    let mut batch = Builder::new();
    batch.push(now.as_millis() as i64, key.map(str::as_bytes), Some(value.as_bytes()), &[]);
    client.produce(topic, partition as i32, batch.build(None).into(), Acks::All).await.map(drop)
}

/// With `preview` nothing is committed.
async fn reset(client: &Client, group: &str, query: &Query) -> Response {
    let Some(to) = query.get("to").and_then(To::parse) else {
        return text(400, &format!("to: write {WHERE}\n"));
    };
    let topics = query.all("topic").filter(|name| !name.is_empty());
    let topics: Vec<String> = topics.map(String::from).collect();
    let changed = match new_offsets(client, group, &topics, to).await {
        Ok(changed) => changed,
        Err(error) => return failed(error),
    };
    if query.get("preview").is_none()
        && let Err(error) = group::set(client, group, &changed).await
    {
        return failed(error);
    }
    let rows = changed.iter().map(|offset| {
        json!({ "topic": offset.topic, "partition": offset.partition, "offset": offset.offset })
    });
    json(&rows.collect::<Vec<_>>())
}
