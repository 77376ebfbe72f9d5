//! Consumer groups, as in `weir group`.

use crate::http::dispatch::Call;
use crate::http::response::{Reply, done, error, json};
use serde_json::json;
use weir_admin::groups::{self, Reset, ResetTo};

/// Returns the new offsets. With `preview`, they are not committed.
pub async fn reset(call: Call) -> Reply {
    let to = call.parameters.get("to").and_then(ResetTo::parse);
    let reset = Reset {
        group: call.name.clone(),
        topics: call.parameters.list("topic"),
        to: to.ok_or_else(|| error(400, &format!("to must be {}", ResetTo::EXAMPLES)))?,
        dry_run: call.parameters.flag("preview"),
    };
    Ok(json(&json!(groups::reset(call.client(), &reset).await?)))
}

pub async fn delete(call: Call) -> Reply {
    groups::delete(call.client(), &call.name).await?;
    Ok(done())
}
