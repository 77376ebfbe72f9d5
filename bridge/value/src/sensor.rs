//! Recognizes the MQTT messages that are not readings, and therefore do not count as sensors.
//!
//! A record does not say whether it is a will, so this follows the conventions of common devices:
//!
//! - Zigbee2MQTT, "MQTT Topics and Messages": `bridge/...`, `availability`, `set` and `get`
//! - Home Assistant, "MQTT Discovery": `PREFIX/COMPONENT/[NODE/]OBJECT/config`
//! - Tasmota: `tele/DEVICE/LWT` and `INFO1`, `cmnd/...`, and the responses in `stat/...`
//! - Homie's attributes, which start with `$`, and Sparkplug's births, deaths and commands
//! - ESPHome: `esphome/discover/NODE` and `.../command`; Shelly: `announce` and `online`

/// The topics that Zigbee2MQTT publishes below `BASE/bridge`. A real bridge may have sensors, too.
const OF_BRIDGE: &str = "state info devices groups definitions extensions converters config \
                         health logging log event request response";
const LAST_LEVELS: &str = "LWT lwt availability config set get command INFO1 INFO2 INFO3";
const OF_SPARKPLUG: &str = "NBIRTH NDEATH DBIRTH DDEATH NCMD DCMD STATE";

/// Whether a name is that of a setting, a command or a will. The name may start with a site's.
pub fn is_control_topic(name: &str) -> bool {
    let is_in = |words: &str, level: &str| words.split(' ').any(|word| word == level);
    let is_shelly = |level: &str| level == "shellies" || level.starts_with("shelly");
    let levels: Vec<&str> = name.split('/').collect();
    let last = levels[levels.len() - 1];
    let is_control = |at: usize| match (levels[at], &levels[at + 1..]) {
        ("cmnd", [_, ..]) => true,
        ("stat", [.., last]) => last.starts_with(|c: char| c.is_ascii_uppercase()),
        ("set" | "get", [_]) => at > 1,
        ("tasmota", ["discovery", ..]) | ("esphome", ["discover" | "ping", ..]) => true,
        ("$fw" | "$stats" | "$implementation" | "$broadcast", _) => at > 0,
        (first, [.., "announce" | "online"]) if is_shelly(first) => true,
        ("bridge", [next, ..]) => {
            at > 0 && (levels[at - 1].starts_with("zigbee2mqtt") || is_in(OF_BRIDGE, next))
        }
        ("spBv1.0", rest) => rest.iter().take(2).any(|level| is_in(OF_SPARKPLUG, level)),
        _ => false,
    };
    levels.len() > 1 && (last.starts_with('$') || is_in(LAST_LEVELS, last))
        || (0..levels.len()).any(is_control)
}

/// Whether a payload is neither a will nor a deletion. A name without such a payload is no sensor.
pub fn is_reading(payload: Option<&[u8]>, is_retained: bool) -> bool {
    payload.is_some_and(|it| if it.is_empty() { !is_retained } else { !is_presence(it) })
}

/// Whether a payload is that of a will, or of the message that replaces it after a connect.
fn is_presence(payload: &[u8]) -> bool {
    const WORDS: [&[u8]; 6] =
        [b"online", b"offline", b"connected", b"disconnected", b"lost", b"connection lost"];
    if payload.len() > 32 {
        return false;
    }
    // Without its punctuation, `{"state": "online"}` is `state online`.
    let words = payload.split(|byte| b"{}\":\r\n".contains(byte)).map(<[u8]>::trim_ascii);
    let mut words = words.filter(|word| !word.is_empty());
    let word = match (words.next(), words.next(), words.next()) {
        (Some(word), None, _) | (Some(b"state" | b"status"), Some(word), None) => word,
        _ => return false,
    };
    WORDS.iter().any(|known| known.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_commands_and_wills_are_told_from_readings() {
        let control = "tele/plug/LWT north/tele/plug/INFO2 cmnd/plug/POWER stat/plug/RESULT \
                       homeassistant/sensor/0x1/battery/config zigbee2mqtt/bridge/anything \
                       z2m/bridge/devices zigbee2mqtt/lamp/set/state homie/a/$state \
                       spBv1.0/plant/NDEATH/edge tasmota/discovery/A4CF12/sensors \
                       homie/a/$fw/name esphome/discover/porch porch/light/lamp/command \
                       shellies/announce shellies/trv/online shellyplus1-a8/online";
        let readings = "tele/plug/SENSOR tele/plug/STATE zigbee2mqtt/lamp city/bridge/strain \
                        bridge/state config spBv1.0/plant/DDATA/edge/pump pump/stat/mean / \
                        homeassistant/sensor/hall/state homie/a/tank/level pumps/online \
                        shellies/plug/relay/0/power north/$aws/rules/level";
        control.split(' ').for_each(|name| assert!(is_control_topic(name), "{name}"));
        readings.split(' ').for_each(|name| assert!(!is_control_topic(name), "{name}"));
        assert!(is_presence(b"Offline") && is_presence(br#"{"state": "online"}"#));
        assert!(!is_presence(b"") && !is_presence(br#"{"state":"online","t":21}"#));
    }
}
