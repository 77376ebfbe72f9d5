//! The health rule for a broker that has stopped responding, and whose figures are therefore stale.

use super::Findings;
use crate::status::{Kind, Status};
use weir_admin::text::units::format_seconds;

impl Findings {
    pub(super) fn silence(&mut self, status: &Status) {
        let Some(seconds) = status.mqtt_silent_seconds else { return };
        let age = format_seconds(seconds);
        let summary =
            format!("The MQTT broker has not responded for {age}; its figures are stale.");
        let advice = "The journal shows whether it is still starting. If not, restart the gateway.";
        self.about(Kind::Mqtt, "").critical("NOT RESPONDING", summary, advice);
    }
}
