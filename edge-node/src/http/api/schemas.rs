//! The schema registry, as in `weir schema`, and the decoders that use it.

use crate::http::State;
use crate::http::dispatch::Call;
use crate::http::login::Access;
use crate::http::record_access::deliver;
use crate::http::response::{Reply, Response, error, json};
use serde::Serialize;
use serde_json::json;
use weir_admin::records::Decoder;
use weir_admin::schemas::{NewSchema, OFF, Reference, Schemas, parse_type};
use weir_net::budget::Reservation;
use weir_schema::Registry;
use weir_schema::rest::Rights;

pub async fn list(call: Call) -> Reply {
    read(&call, async |schemas| schemas.list().await).await
}

pub async fn show(call: Call) -> Reply {
    let (subject, version, against) =
        (call.name.clone(), call.parameters.number("version")?, call.parameters.number("against")?);
    read(&call, async move |schemas| schemas.show(&subject, version, against).await).await
}

pub async fn by_id(call: Call) -> Reply {
    let id = call.name.parse().map_err(|_| error(400, "a schema id is a number"))?;
    read(&call, async move |schemas| schemas.bundle(id).await).await
}

pub async fn check(call: Call) -> Reply {
    let (registry, subject, schema) = (of(&call)?, call.name.clone(), new_schema(&call)?);
    let check = async move |schemas: &Schemas<'_>| schemas.check(&subject, &schema).await;
    let (verdict, _) = run(&registry, &call.access, check).await?;
    let mut response = json(&verdict);
    response.notice = Some(match verdict.is_compatible {
        true => "The schema is compatible.".into(),
        false => format!("The schema is not compatible:\n{}", verdict.messages.join("\n")),
    });
    Ok(response)
}

pub async fn add(call: Call) -> Reply {
    let (registry, subject, schema) = (of(&call)?, call.name.clone(), new_schema(&call)?);
    let add = async move |schemas: &Schemas<'_>| schemas.add(&subject, &schema).await;
    Ok(json(&run(&registry, &call.access, add).await?.0))
}

pub async fn delete(call: Call) -> Reply {
    let (subject, version, is_permanent) =
        (call.name.clone(), call.parameters.number("version")?, call.parameters.flag("permanent"));
    let delete =
        async move |schemas: &Schemas<'_>| schemas.delete(&subject, version, is_permanent).await;
    let (deleted, _) = run(&of(&call)?, &call.access, delete).await?;
    let is_used = of(&call)?.is_used_by_rule(&call.name);
    Ok(json(&json!({ "subject": call.name, "deleted": deleted, "used_by_rule": is_used })))
}

/// Runs an operation on the registry's thread, so that this one keeps responding. Keep the
/// reservation until the result is rendered.
pub async fn run<T: Send + 'static>(
    registry: &Registry,
    access: &Access,
    operation: impl AsyncFnOnce(&Schemas<'_>) -> weir_admin::Result<T> + Send + 'static,
) -> weir_admin::Result<(T, Reservation)> {
    let access = access.clone();
    let work = async move |registry| {
        let schemas = Schemas::new(registry, &access);
        Ok((operation(&schemas).await?, schemas.finish()))
    };
    registry.aside(|registry| Box::pin(work(registry))).await
}

async fn read<T: Serialize + Send + 'static>(
    call: &Call,
    operation: impl AsyncFnOnce(&Schemas<'_>) -> weir_admin::Result<T> + Send + 'static,
) -> Reply {
    let (found, _memory) = run(&of(call)?, &call.access, operation).await?;
    deliver(call.state(), json(&found))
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

fn of(call: &Call) -> Result<Registry, Response> {
    call.state().parts.bridge.registry().ok_or_else(|| error(404, OFF))
}

/// `None` if the registry is off.
pub fn schemas<'a>(state: &State, rights: &'a dyn Rights) -> Option<Schemas<'a>> {
    Some(Schemas::new(state.parts.bridge.registry()?, rights))
}

/// Decodes with the schemas that a client may read. Otherwise it could learn any schema by writing
/// a record with that id.
pub fn decoder(state: &State, rights: &(impl Rights + Clone + 'static)) -> Decoder {
    state.parts.bridge.decoder(state.client.budget(), rights)
}
