//! The result of a command, as a site writes it to `weir.fleet.results`.
//!
//! The value is an [`Outcome`] as JSON. The key and the headers are those of a report whose value
//! is `result`, a space, and the SHA-256 of this value in hex.

use crate::Result;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use weir_client::OwnedRecord;
use weir_mirror::fleet::record::{self, Key, SiteKey};
use weir_net::runtime::wall_ms;
use weir_net::text::hex;
use weir_protocol::batch::Builder;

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
