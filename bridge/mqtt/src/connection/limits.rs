//! The limits that a connection negotiates in CONNECT and CONNACK.

use std::time::Duration;
use weir_packet::Connect;

/// Maximum number of outgoing topic aliases per client. Each keeps a topic name in memory.
const OUTGOING_ALIASES_MAX: u16 = 32;

/// Milliseconds of silence allowed per second of keep-alive (MQTT-3.1.2-24).
const SILENCE_MS_PER_SECOND: u32 = 1_500;

/// The limits on what is sent to a client, and on how long it may stay silent.
#[derive(Debug)]
pub(crate) struct Limits {
    receive_maximum: u16,
    packet_bytes_max: u32,
    outgoing_aliases_max: u16,
    /// 0 if there is no timeout.
    silence_ms_max: u32,
}

/// The limits on what a client may send. MQTT 5 announces them in the CONNACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    pub receive_maximum: u16,
    pub topic_alias_maximum: u16,
    pub packet_bytes_max: u32,
}

impl Allowance {
    /// The higher value of each limit.
    pub fn max(self, other: Allowance) -> Allowance {
        Allowance {
            receive_maximum: self.receive_maximum.max(other.receive_maximum),
            topic_alias_maximum: self.topic_alias_maximum.max(other.topic_alias_maximum),
            packet_bytes_max: self.packet_bytes_max.max(other.packet_bytes_max),
        }
    }

    pub fn covers(self, other: Allowance) -> bool {
        self.max(other) == self
    }
}

impl Limits {
    /// The limits before CONNECT.
    pub(super) const INITIAL: Limits = Limits {
        receive_maximum: u16::MAX,
        packet_bytes_max: u32::MAX,
        outgoing_aliases_max: 0,
        silence_ms_max: 0,
    };

    /// Takes the limits from a CONNECT. `server_keep_alive` overrides the client's keep-alive.
    pub fn negotiate(connect: &Connect, server_keep_alive: Option<u16>) -> Limits {
        let keep_alive = server_keep_alive.unwrap_or(connect.keep_alive);
        Limits {
            receive_maximum: connect.receive_maximum,
            packet_bytes_max: connect.packet_bytes_max,
            outgoing_aliases_max: connect.topic_alias_maximum.min(OUTGOING_ALIASES_MAX),
            silence_ms_max: u32::from(keep_alive) * SILENCE_MS_PER_SECOND,
        }
    }

    #[cfg(test)]
    pub(super) fn with_aliases(outgoing_aliases_max: u16) -> Limits {
        Limits { outgoing_aliases_max, ..Limits::INITIAL }
    }

    /// Returns the number of unacknowledged messages that the client accepts.
    pub fn receive_maximum(&self) -> u16 {
        self.receive_maximum
    }

    /// Returns the size of the largest packet that the client accepts.
    pub fn packet_bytes_max(&self) -> u32 {
        self.packet_bytes_max
    }

    pub fn outgoing_aliases_max(&self) -> u16 {
        self.outgoing_aliases_max
    }

    pub fn keep_alive_seconds(&self) -> u32 {
        self.silence_ms_max / SILENCE_MS_PER_SECOND
    }

    /// Returns the time for which the peer may stay silent, or `None` if there is no limit.
    pub(super) fn silence_max(&self) -> Option<Duration> {
        (self.silence_ms_max > 0).then(|| Duration::from_millis(self.silence_ms_max.into()))
    }

    /// Changes the time for which the peer may stay silent. Zero means no limit.
    pub(super) fn allow_silence(&mut self, silence: Duration) {
        self.silence_ms_max = silence.as_millis() as u32;
    }
}
