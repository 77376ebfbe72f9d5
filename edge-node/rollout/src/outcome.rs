//! The result of a command, as a site writes it to `weir.fleet.results`.
//!
//! The value is an [`Outcome`] as JSON. The key and the headers are those of a report whose value
//! is `result`, a space, and the SHA-256 of this value in hex.

use crate::Result;
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use weir_admin::holdings::{Holdings, Outlet};
use weir_client::OwnedRecord;
use weir_mirror::fleet::record::{self, Key, SiteKey};
use weir_net::runtime::wall_ms;
use weir_net::text::hex;
use weir_protocol::batch::Builder;
use weir_sql::Declaration;

/// Keeps the replies of nine gateways within Kafka's default limit for a record.
const DETAILS_BYTES_MAX: usize = 96 << 10;

/// The JSON keys of this and of [`Reply`] are a published interface.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    pub site: String,
    pub serial: u64,
    pub command: String,
    pub replies: Vec<Reply>,
}

/// A site's own settings and queries. It travels as the details of an outcome that has the serial
/// 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Inventory {
    /// The keys and values of the gateway's own file, without secrets.
    pub own_settings: Vec<(String, String)>,
    /// Whether the gateway runs without the ordered settings that it has kept.
    pub is_suspended: bool,
    pub queries: Vec<Declaration>,
    pub failed: BTreeSet<u64>,
    /// The key that secrets are [sealed](crate::seal) to.
    pub seal_key: String,
    /// A request for the next certificate, in PEM format.
    pub certificate_request: Option<String>,
    /// The fingerprints of the CAs that the site trusts for its centre.
    pub authorities: Vec<String>,
    /// Whether it holds a password that the centre does not use yet.
    pub has_next_password: bool,
    /// These two are empty unless orders may set mirrors or sinks.
    pub holdings: Holdings,
    pub own_outlets: Vec<Outlet>,
}

/// The result on one gateway.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    pub gateway: i32,
    pub ok: bool,
    pub message: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub details: Value,
}

impl Outcome {
    /// Wraps a record that a site sends unasked. It has the serial 0.
    pub(crate) fn wrap(site: &str, kind: &str, details: &impl Serialize) -> Outcome {
        let reply = Reply::new(0, Ok("collected".into())).with_details(serde_json::json!(details));
        Outcome { site: site.into(), serial: 0, command: kind.into(), replies: vec![reply] }
    }

    pub(crate) fn unwrap<T: DeserializeOwned>(&self, kind: &str) -> Option<T> {
        let reply = self.replies.first().filter(|_| self.serial == 0 && self.command == kind)?;
        T::deserialize(&reply.details).ok()
    }

    pub(crate) fn sign(&self, key: &SiteKey) -> Builder {
        let value = serde_json::to_vec(self).expect("an outcome is plain data");
        let signed = key.sign_value(&self.site, signed_text(&value));
        let headers = signed.headers.each_ref().map(|(name, it)| (*name, Some(it.as_bytes())));
        let mut batch = Builder::new();
        batch.push(wall_ms(), Some(signed.key.as_bytes()), Some(&value), &headers);
        batch
    }

    /// Returns the outcome and the fingerprint of the key that has signed it.
    pub(crate) fn verify(record: &OwnedRecord) -> Option<(Outcome, &str)> {
        let (key, value) = (record.key.as_deref()?, record.value.as_deref()?);
        record::verify(key, &signed_text(value), &record.headers).ok()?;
        let (key, outcome) = (Key::parse(key)?, serde_json::from_slice::<Outcome>(value).ok()?);
        (outcome.site == key.site).then_some((outcome, key.fingerprint?))
    }
}

impl Inventory {
    pub fn to_outcome(&self, site: &str) -> Outcome {
        Outcome::wrap(site, "inventory", self)
    }

    pub fn from_outcome(outcome: &Outcome) -> Option<Inventory> {
        outcome.unwrap("inventory")
    }
}

impl Reply {
    pub(crate) fn new(gateway: i32, result: Result<String>) -> Reply {
        let (ok, message) = (result.is_ok(), result.unwrap_or_else(|why| why));
        Reply { gateway, ok, message, details: Value::Null }
    }

    pub(crate) fn with_details(self, details: Value) -> Reply {
        match details.to_string().len() {
            ..=DETAILS_BYTES_MAX => Reply { details, ..self },
            _ => Reply { message: self.message + "; the details are too large to send", ..self },
        }
    }
}

fn signed_text(value: &[u8]) -> Vec<u8> {
    format!("result {}", hex(digest(&SHA256, value).as_ref())).into()
}
