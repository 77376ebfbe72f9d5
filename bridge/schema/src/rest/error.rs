//! Error responses with Confluent's codes. Tools branch on the codes, and some on the messages.

use std::fmt::Display;

use super::Response;

pub fn forbidden(action: impl Display) -> Response {
    Response::error(40301, format!("User is not permitted to {action}"))
}

pub fn subject_not_found(subject: &str) -> Response {
    Response::error(40401, format!("Subject '{subject}' not found."))
}

pub fn version_not_found(version: impl Display) -> Response {
    Response::error(40402, format!("Version {version} not found."))
}

pub fn schema_not_found() -> Response {
    Response::error(40403, "Schema not found")
}

pub fn id_not_found(id: impl Display) -> Response {
    Response::error(40403, format!("Schema {id} not found"))
}

pub fn invalid_schema(reason: impl Display) -> Response {
    Response::error(42201, format!("Invalid schema: {reason}"))
}

pub fn not_permitted(reason: impl Into<String>) -> Response {
    Response::error(42205, reason)
}

pub fn too_large(what: &str, bytes_max: usize) -> Response {
    Response::error(42209, format!("The {what} is too large: the limit is {bytes_max} bytes"))
}
