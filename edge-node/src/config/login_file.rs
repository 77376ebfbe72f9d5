//! Reads a file that holds only the connection keys of a mirror, for commands that log in to a
//! central cluster.

use super::section::{Errors, Section};
use std::path::Path;
use weir_mirror::Route;

/// Returns a route that has only its brokers, TLS, login and proxy. The error lists every problem.
pub fn load_login(path: &Path) -> Result<Route, String> {
    let errors = Errors::default();
    let mut section = Section::root(super::parse_file(path)?, errors.clone());
    let mut route = Route::default();
    super::mirror::connection(&mut section, &mut route);
    section.finish();
    // The top level has no name to put in front of a message.
    let errors = errors.take().join("\n").replace(": : ", ": ");
    match errors.strip_prefix(": ") {
        Some(message) => Err(format!("{}: {message}", path.display())),
        None if errors.is_empty() => Ok(route),
        None => Err(errors),
    }
}
