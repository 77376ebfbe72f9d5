//! The token of an invitation, and the messages with which it is redeemed.
//!
//! ```text
//! weir-RELEASE_BASE64     key (16 bytes), the inviter's addresses with commas, CRC-32C (4 bytes)
//! ```
//!
//! The key never crosses the network. Each message starts with a proof of it: HMAC-SHA256 over the
//! sender's role and the binding of the TLS connection. A listener learns nothing, and a proof is
//! worthless on any other connection.

use crate::config::kept::Bundle;
use base64ct::{Base64UrlUnpadded, Encoding};
use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weir_protocol::checksum::crc32c;

const RELEASE: &str = env!("CARGO_PKG_VERSION");
const PROOF_BYTES: usize = 32;

pub type Key = [u8; 16];

pub struct Token {
    pub key: Key,
    /// The inviter's peer listener, in the order in which to try them.
    pub addresses: Vec<String>,
}

/// The request of the gateway that joins.
#[derive(Serialize, Deserialize)]
pub struct Application {
    /// The id of its log. The same gateway may redeem a token again, in case it lost the response.
    pub store: String,
    /// The address at which it has reached the inviter.
    pub reached: String,
    /// Its own peer address, if that is configured. Otherwise the inviter tries `names`.
    pub advertise: Option<String>,
    pub names: Vec<String>,
    pub port: u16,
}

/// Settings for another gateway. They contain secrets.
#[derive(Default, Serialize, Deserialize)]
pub struct Transfer {
    pub settings: Bundle,
    /// The certificate and the key of a generated CA.
    pub ca: Option<(String, String)>,
}

#[derive(Clone, Copy)]
pub enum Sender {
    Joiner,
    Inviter,
}

impl Token {
    pub fn to_text(&self) -> String {
        let mut bytes = [&self.key[..], self.addresses.join(",").as_bytes()].concat();
        bytes.extend(crc32c(&bytes).to_be_bytes());
        format!("weir-{RELEASE}_{}", Base64UrlUnpadded::encode_string(&bytes))
    }

    /// Accepts a token that has been wrapped or quoted on its way.
    pub fn parse(text: &str) -> Result<Token, String> {
        let text: String = text.chars().filter(|c| c.is_ascii_graphic()).collect();
        let parts = text.trim_matches(['"', '\'']).strip_prefix("weir-");
        let Some((release, encoded)) = parts.and_then(|it| it.split_once('_')) else {
            return Err("this is not a token: `weir cluster invite` prints one".into());
        };
        if release != RELEASE {
            return Err(format!(
                "the token is from Weir {release}, and this gateway runs {RELEASE}: install the \
                 same release on both"
            ));
        }
        let bytes = Base64UrlUnpadded::decode_vec(encoded).unwrap_or_default();
        let checked = bytes.split_last_chunk().filter(|it| crc32c(it.0).to_be_bytes() == *it.1);
        let Some((key, addresses)) = checked.and_then(|it| it.0.split_first_chunk()) else {
            return Err("the token is incomplete or mistyped: copy all of it".into());
        };
        let addresses = String::from_utf8_lossy(addresses).split(',').map(String::from).collect();
        Ok(Token { key: *key, addresses })
    }
}

impl Sender {
    pub fn seal(self, key: &Key, binding: &[u8; 32], message: &impl Serialize) -> Vec<u8> {
        let proof = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &self.signed(binding));
        [proof.as_ref(), &serde_json::to_vec(message).expect("it is plain data")].concat()
    }

    /// Returns `None` unless the sender knows the key.
    pub fn open<T: DeserializeOwned>(
        self,
        key: &Key,
        binding: &[u8; 32],
        sealed: &[u8],
    ) -> Option<T> {
        let (proof, json) = sealed.split_at_checked(PROOF_BYTES)?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), &self.signed(binding), proof).ok()?;
        serde_json::from_slice(json).ok()
    }

    fn signed(self, binding: &[u8; 32]) -> Vec<u8> {
        [&b"weir-join"[..], &[self as u8], binding].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_wrapping_but_no_change() {
        let addresses = vec!["gw1.local:9093".to_string(), "[fd00::1]:9093".into()];
        let text = Token { key: [7; 16], addresses: addresses.clone() }.to_text();
        let wrapped = format!("\u{feff} \"{}\r\n  {}\"\n", &text[..30], &text[30..]);
        assert!(
            Token::parse(&wrapped).is_ok_and(|it| (it.key, it.addresses) == ([7; 16], addresses))
        );
        for at in 0..text.len() {
            let typo = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(Token::parse(&[&text[..at], typo, &text[at + 1..]].concat()).is_err(), "{at}");
            assert!(Token::parse(&text[..at]).is_err(), "{at}");
        }
        let other = Token::parse(&text.replace(RELEASE, "9.1.0")).err().unwrap_or_default();
        assert!(other.contains("from Weir 9.1.0"), "{other}");
    }

    #[test]
    fn a_proof_holds_only_for_its_key_its_connection_and_its_sender() {
        let sealed = Sender::Joiner.seal(&[1; 16], &[2; 32], &5);
        assert_eq!(Sender::Joiner.open(&[1; 16], &[2; 32], &sealed), Some(5));
        assert_eq!(Sender::Joiner.open::<u8>(&[3; 16], &[2; 32], &sealed), None);
        assert_eq!(Sender::Joiner.open::<u8>(&[1; 16], &[3; 32], &sealed), None);
        assert_eq!(Sender::Inviter.open::<u8>(&[1; 16], &[2; 32], &sealed), None);
    }
}
