//! The API routes for the connectors of a Kafka Connect cluster.

use super::State;
use super::login::Access;
use super::request::{Query, decoded};
use super::response::{Response, json, text};
use crate::admin::connectors::{Error, Worker};
use serde_json::{Value, json};

/// `/api/v1/connectors`, and `/api/v1/connectors/NAME/config`, which may contain passwords.
pub async fn get(state: &State, access: &Access, path: &str) -> Option<Response> {
    let rest = path.strip_prefix("/api/v1/connectors")?;
    let found = match rest.strip_prefix('/').and_then(|rest| rest.strip_suffix("/config")) {
        None if rest.is_empty() => list(state).await,
        None => return None,
        Some(_) if access.refusal().is_some() => return access.refusal(),
        Some(name) => config(state, &decoded(name)).await,
    };
    Some(found.map_or_else(|response| response, |value| json(&value)))
}

/// Pauses, resumes or restarts a connector, or changes its configuration.
pub async fn post(state: &State, name: &str, verb: &str, query: &Query) -> Response {
    let done = async {
        let worker = worker(state)?;
        match verb {
            "pause" => worker.pause(name).await,
            "resume" => worker.resume(name).await,
            "restart" => worker.restart(name).await,
            _ => {
                let changes: Vec<String> = query.all("config").map(String::from).collect();
                worker.alter(name, &changes).await
            }
        }
    };
    done.await.map_or_else(Response::from, |()| text(200, "done\n"))
}

pub async fn config(state: &State, name: &str) -> Result<Value, Response> {
    Ok(json!(worker(state)?.config(name).await?))
}

pub async fn list(state: &State) -> Result<Value, Response> {
    Ok(json!(worker(state)?.list().await?))
}

/// Returns the worker that the current configuration names.
pub fn worker(state: &State) -> Result<Worker, Error> {
    Worker::new(state.parts.running.config().connect.as_ref())
}

impl From<Error> for Response {
    fn from(error: Error) -> Response {
        let code = match error {
            Error::NotConfigured => 404,
            Error::Unreachable(_) => 503,
            Error::Rejected(_) => 409,
        };
        text(code, &format!("{error}\n"))
    }
}
