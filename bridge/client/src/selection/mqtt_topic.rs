//! Recognizes an MQTT topic that was given in place of a Kafka topic, to say what was meant.

/// An MQTT topic or filter. No Kafka topic has a `/` or a `#` in its name.
#[derive(Clone, Copy, Debug)]
pub struct MqttTopic<'a>(&'a str);

impl<'a> MqttTopic<'a> {
    /// Completes "NAME is".
    pub const EXPLANATION: &'static str = "an MQTT topic, not a Kafka topic. MQTT messages are \
        stored in the Kafka topic sensors, or in that of a rule, with their MQTT topic as the key";

    pub fn recognize(name: &'a str) -> Option<MqttTopic<'a>> {
        name.contains(['/', '#']).then_some(MqttTopic(name))
    }

    /// Like [`MqttTopic::recognize`], for a regular expression such as `plant-[^/]*`.
    pub fn recognize_pattern(pattern: &'a str) -> Option<MqttTopic<'a>> {
        Self::recognize(pattern).filter(|_| !pattern.contains(['[', '(']))
    }

    /// The SQL condition that selects its messages.
    pub fn condition(self) -> String {
        let text = self.0.replace('\'', "''");
        match text.contains(['+', '#']) {
            true => format!("key LIKE '{}'", text.replace(['+', '#'], "%")),
            false => format!("key = '{text}'"),
        }
    }
}
