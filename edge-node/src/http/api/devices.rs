//! MQTT clients and retained messages, as in `weir device`.

use crate::http::State;
use crate::http::dispatch::Call;
use crate::http::login::Access;
use crate::http::request::Query;
use crate::http::response::{Reply, Response, done, error, json};
use base64ct::{Base64, Encoding};
use weir_admin::devices::{
    self, Broker, Error, LIMIT_MAX, NewMessage, RetainedSearch, Search, parse_state,
};

const LIMIT_DEFAULT: usize = 100;

pub async fn list(call: Call) -> Reply {
    let search = search(&call.parameters, limit(&call.parameters)?)?;
    Ok(json(&broker_of(&call)?.list(search).await?))
}

pub async fn show(call: Call) -> Reply {
    Ok(json(&broker_of(&call)?.show(client_id(&call)?).await?))
}

pub async fn disconnect(call: Call) -> Reply {
    broker_of(&call)?.disconnect(client_id(&call)?).await?;
    Ok(done())
}

pub async fn delete(call: Call) -> Reply {
    broker_of(&call)?.delete_session(client_id(&call)?).await?;
    Ok(done())
}

pub async fn publish(call: Call) -> Reply {
    let parameters = &call.parameters;
    // A misspelt name must not publish an empty message, which may clear a retained one.
    let payload = match (parameters.all("payload").next(), parameters.all("payload_base64").next())
    {
        (Some(text), None) => text.into(),
        (None, Some(encoded)) => Base64::decode_vec(encoded.trim())
            .map_err(|_| error(400, "payload_base64 is not valid Base64"))?,
        _ => return Err(error(400, "send either payload or payload_base64")),
    };
    let message = NewMessage {
        topic: parameters.get("topic").unwrap_or_default().into(),
        payload,
        qos: parameters.number("qos")?.unwrap_or(1),
        retain: parameters.flag("retain"),
    };
    let stored = broker_of(&call)?.publish(message).await?;
    let mut response = json(&stored);
    response.notice = Some(devices::published(&stored));
    Ok(response)
}

pub async fn retained(call: Call) -> Reply {
    let text = |name| call.parameters.get(name).map(String::from);
    let search = RetainedSearch {
        filter: text("filter").unwrap_or_default(),
        text: text("search").unwrap_or_default(),
        after: text("after"),
        limit: limit(&call.parameters)?,
    };
    Ok(json(&broker_of(&call)?.retained(search).await?))
}

pub async fn clear_retained(call: Call) -> Reply {
    broker_of(&call)?.clear_retained(call.parameters.get("topic").unwrap_or_default()).await?;
    Ok(done())
}

/// The MQTT broker, with the permissions of a request.
pub(in crate::http) fn broker<'a>(state: &'a State, access: &Access) -> Result<Broker<'a>, Error> {
    Broker::new(state.parts.bridge.with_mqtt(|it| it.devices(access.query_user())), &state.client)
}

/// Reads the parameters `filter`, `state` and `after`.
pub(in crate::http) fn search(query: &Query, limit: usize) -> Result<Search, Error> {
    Ok(Search {
        text: query.get("filter").unwrap_or_default().trim().into(),
        state: query.get("state").map(parse_state).transpose().map_err(Error::Invalid)?,
        after: query.all("after").next().map(String::from),
        limit,
    })
}

fn broker_of(call: &Call) -> Result<Broker<'_>, Error> {
    broker(call.state(), &call.access)
}

/// Browsers and proxies rewrite identifiers such as `..` in a path, so `id` may be used instead.
fn client_id(call: &Call) -> Result<&str, Response> {
    match (call.name.as_str(), call.parameters.all("id").next()) {
        ("", Some(client_id)) => Ok(client_id),
        ("", None) | (_, Some(_)) => Err(error(400, "name one client, in the path or as id")),
        (client_id, None) => Ok(client_id),
    }
}

fn limit(query: &Query) -> Result<usize, Response> {
    match query.number("limit")?.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        _ => Err(error(400, &format!("limit must be between 1 and {LIMIT_MAX}"))),
    }
}

impl From<Error> for Response {
    fn from(cause: Error) -> Response {
        let code = match cause {
            Error::Invalid(_) => 400,
            Error::Denied(_) => 403,
            Error::NotFound(_) => 404,
            Error::Failed(_) => 409,
        };
        error(code, cause.message())
    }
}
