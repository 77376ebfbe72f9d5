//! The APIs that Apache Kafka 4.3.1 advertises and a gateway does not, with the reason for each.
//!
//! Clients check the advertised APIs first and immediately report any that a broker lacks, so an
//! API is listed here if there is no useful response to give.

/// An API that is not advertised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unserved {
    pub key: i16,
    /// Kafka's name of the API.
    pub name: &'static str,
    pub why: &'static str,
}

const TOKENS: &str = "delegation tokens are not supported";
const SHARE_STATE: &str = "group coordinators manage the state of share groups internally";

macro_rules! unserved {
    ($($key:literal $name:ident $why:expr;)*) => {
        &[$(Unserved { key: $key, name: stringify!($name), why: $why },)*]
    };
}

/// Sorted by key.
pub const UNSERVED: &[Unserved] = unserved! {
    38 CreateDelegationToken TOKENS;
    39 RenewDelegationToken TOKENS;
    40 ExpireDelegationToken TOKENS;
    41 DescribeDelegationToken TOKENS;
    83 InitializeShareGroupState SHARE_STATE;
    86 DeleteShareGroupState SHARE_STATE;
    87 ReadShareGroupStateSummary SHARE_STATE;
};

/// Looks up an unserved API. Returns `None` if the API is served or Kafka has no such key.
pub fn unserved(key: i16) -> Option<&'static Unserved> {
    UNSERVED.iter().find(|api| api.key == key)
}
