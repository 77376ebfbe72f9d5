//! Detects whether an MQTT 3.1.1 broker accepts Mosquitto's bridge bit in the protocol level.
//!
//! The bit asks the broker not to echo a bridge's messages, and to keep the retain flag of live
//! ones (`try_private` in mosquitto.conf(5)).
//!
//! Most brokers that do not know it reject the protocol level, but some just close the connection
//! (dotnet/MQTTnet#1413). A bad link looks the same, so the bit is given up only if it fails again
//! after a connection without it has succeeded.

/// | state | closed without a CONNACK | accepted |
/// |---|---|---|
/// | `On` | `Suspected` | `On` |
/// | `Suspected` | `On` | `Retested`; `Off` if there are no subscriptions to echo to |
/// | `Retested` | `Off` | `On` |
///
/// A CONNACK that rejects the protocol level leads to `Off`, which is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BridgeBit {
    On,
    Suspected,
    Retested,
    Off,
}

impl BridgeBit {
    pub fn is_sent(self) -> bool {
        matches!(self, BridgeBit::On | BridgeBit::Retested)
    }

    pub fn after_no_connack(self) -> BridgeBit {
        match self {
            BridgeBit::On => BridgeBit::Suspected,
            BridgeBit::Suspected => BridgeBit::On,
            BridgeBit::Retested | BridgeBit::Off => BridgeBit::Off,
        }
    }

    pub fn after_accepted(self, has_subscriptions: bool) -> BridgeBit {
        match self {
            BridgeBit::On | BridgeBit::Retested => BridgeBit::On,
            BridgeBit::Suspected if has_subscriptions => BridgeBit::Retested,
            BridgeBit::Suspected | BridgeBit::Off => BridgeBit::Off,
        }
    }
}
