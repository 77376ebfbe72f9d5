//! Counts the times at which an exception to one of Weir's promises has applied, for the status.
//!
//! Why one table for the process: these events are rare, and arise deep in code that has no
//! counters. Losses that are part of daily life have counters of their own.

use crate::runtime::lock;
use crate::text::first_chars;
use serde::{Deserialize, Serialize};
use std::sync::Mutex;

const MESSAGE_CHARS_MAX: usize = 300;

static ALL: Mutex<Incidents> = Mutex::new(Incidents::NONE);

/// Writes a log line with the given macro, and counts it in a field of [`Incidents`]:
/// `incident!(repeats, log::warn!("..."))`.
#[macro_export]
macro_rules! incident {
    ($field:ident, $($log:ident)::+ !($($message:tt)+)) => {{
        let message = format!($($message)+);
        $($log)::+!("{message}");
        $crate::incidents::count(|all| &mut all.$field, &message);
    }};
}

/// The incidents since the process started. The JSON keys are a published interface.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Incidents {
    /// An MQTT message may have been stored or delivered twice, or after a newer one.
    pub repeats: Incident,
    /// A command may not have arrived, or its outcome was not recorded.
    pub commands: Incident,
    /// A mirror may have sent records twice.
    pub resends: Incident,
    /// An alarm did not run during a cut, or ran without its state.
    pub alarms: Incident,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Incident {
    pub count: u64,
    /// The message of the latest one. It may quote names that came from outside.
    pub last: String,
}

impl Incidents {
    const NONE: Incidents = {
        const NONE: Incident = Incident { count: 0, last: String::new() };
        Incidents { repeats: NONE, commands: NONE, resends: NONE, alarms: NONE }
    };

    pub fn so_far() -> Incidents {
        lock(&ALL).clone()
    }
}

/// Counts an incident that is logged elsewhere.
pub fn count(field: fn(&mut Incidents) -> &mut Incident, message: &str) {
    let mut all = lock(&ALL);
    let incident = field(&mut all);
    incident.count += 1;
    incident.last = first_chars(message, MESSAGE_CHARS_MAX).into();
}
