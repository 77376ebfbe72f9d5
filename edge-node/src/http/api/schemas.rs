//! The schema registry, as in `weir schema`, and the decoders that use it.

use crate::http::State;
use crate::http::dispatch::Call;
use crate::http::login::Access;
use crate::http::response::{Reply, Response, error, json};
use serde_json::json;
use weir_admin::records::Decoder;
use weir_admin::schemas::{NewSchema, OFF, Reference, Schemas, parse_type};
use weir_schema::rest::Rights;

pub async fn list(call: Call) -> Reply {
    Ok(json(&of(&call)?.list().await?))
}

pub async fn show(call: Call) -> Reply {
    let (version, against) =
        (call.parameters.number("version")?, call.parameters.number("against")?);
    Ok(json(&of(&call)?.show(&call.name, version, against).await?))
}

pub async fn by_id(call: Call) -> Reply {
    let id = call.name.parse().map_err(|_| error(400, "a schema id is a number"))?;
    Ok(json(&of(&call)?.bundle(id).await?))
}

pub async fn check(call: Call) -> Reply {
    let verdict = of(&call)?.check(&call.name, &new_schema(&call)?).await?;
    let mut response = json(&verdict);
    response.notice = Some(match verdict.is_compatible {
        true => "The schema is compatible.".into(),
        false => format!("The schema is not compatible:\n{}", verdict.messages.join("\n")),
    });
    Ok(response)
}

pub async fn add(call: Call) -> Reply {
    Ok(json(&of(&call)?.add(&call.name, &new_schema(&call)?).await?))
}

pub async fn delete(call: Call) -> Reply {
    let (version, is_permanent) =
        (call.parameters.number("version")?, call.parameters.flag("permanent"));
    let deleted = of(&call)?.delete(&call.name, version, is_permanent).await?;
    Ok(json(&json!({ "subject": call.name, "deleted": deleted })))
}

fn new_schema(call: &Call) -> Result<NewSchema, Response> {
    let schema =
        call.parameters.get("schema").ok_or_else(|| error(400, "the schema is missing"))?;
    let references = call.parameters.all("reference").flat_map(str::lines);
    let references = references.filter(|line| !line.trim().is_empty()).map(Reference::parse);
    Ok(NewSchema {
        kind: parse_type(call.parameters.get("type").unwrap_or("avro"))?,
        references: references.collect::<Result<_, _>>()?,
        schema: schema.into(),
    })
}

fn of(call: &Call) -> Result<Schemas<'_>, Response> {
    schemas(call.state(), &call.access).ok_or_else(|| error(404, OFF))
}

/// `None` if the registry is off.
pub fn schemas<'a>(state: &State, rights: &'a dyn Rights) -> Option<Schemas<'a>> {
    Some(Schemas { registry: state.parts.bridge.registry()?, rights })
}

/// Decodes with the schemas that a client may read. Otherwise it could learn any schema by writing
/// a record with that id.
pub fn decoder(state: &State, access: &Access) -> Decoder {
    let Some(registry) = state.parts.bridge.registry() else { return Decoder::default() };
    let access = access.clone();
    Decoder::new(move |id| {
        let (registry, access) = (registry.clone(), access.clone());
        async move { Schemas { registry, rights: &access }.parsed(id).await }
    })
}
