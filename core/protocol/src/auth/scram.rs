//! SCRAM (RFC 5802, RFC 7677): authentication that never reveals the password, and the only form in
//! which passwords are stored. Implements both the client and the server side. Salting the password
//! takes milliseconds, so it is left to the caller.
//!
//! | server | receives | sends | next |
//! |---|---|---|---|
//! | [`Exchange::begin`] | `n,,n=USER,r=NONCE` | `r=NONCE...,s=SALT,i=ITERATIONS` | waits |
//! | [`Exchange::finish`] | `c=biws,r=NONCE...,p=PROOF` | `v=SIGNATURE` | done |
//!
//! As in Kafka, TLS channel binding is not supported.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};

/// Kafka's minimum (`ScramMechanism`), and librdkafka's maximum.
pub const ITERATIONS_MIN: u32 = 4_096;
pub const ITERATIONS_MAX: u32 = 1_000_000;
/// Longer salts would only fill the metadata.
pub const SALT_BYTES_MAX: usize = 128;
/// Maximum size of a client message: enough for a 256-byte name, a nonce and extensions.
const MESSAGE_BYTES_MAX: usize = 2_048;

/// A SCRAM hash function. The codes are defined by KIP-554.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(i8)]
pub enum Mechanism {
    Sha256 = 1,
    Sha512 = 2,
}

/// The stored form of a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub mechanism: Mechanism,
    pub iterations: u32,
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

/// The reason for rejecting a message. It is logged but not revealed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failed {
    Malformed,
    /// The password is wrong, or there is no such user.
    Wrong,
}

impl Mechanism {
    pub const ALL: [Mechanism; 2] = [Mechanism::Sha256, Mechanism::Sha512];

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Sha256 => "SCRAM-SHA-256",
            Mechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn named(name: &str) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|one| one.name() == name)
    }

    pub fn of_code(code: i8) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|one| *one as i8 == code)
    }

    /// The length of hashes and keys.
    pub fn bytes(self) -> usize {
        match self {
            Mechanism::Sha256 => 32,
            Mechanism::Sha512 => 64,
        }
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Mechanism::Sha256 => Sha256::digest(bytes).to_vec(),
            Mechanism::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    fn mac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        const ANY: &str = "HMAC takes a key of any length";
        match self {
            Mechanism::Sha256 => {
                let mac = Hmac::<Sha256>::new_from_slice(key).expect(ANY);
                mac.chain_update(message).finalize().into_bytes().to_vec()
            }
            Mechanism::Sha512 => {
                let mac = Hmac::<Sha512>::new_from_slice(key).expect(ANY);
                mac.chain_update(message).finalize().into_bytes().to_vec()
            }
        }
    }
}

impl core::fmt::Debug for Credential {
    /// Omits the keys, which would let a reader log in.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} of {} iterations", self.mechanism.name(), self.iterations)
    }
}

impl Credential {
    /// Derives a credential from a salted password: the output of PBKDF2 with the mechanism's HMAC,
    /// as long as its hash.
    pub fn new(mechanism: Mechanism, salt: &[u8], iterations: u32, salted: &[u8]) -> Credential {
        let client_key = mechanism.mac(salted, b"Client Key");
        Credential {
            mechanism,
            iterations,
            salt: salt.into(),
            stored_key: mechanism.hash(&client_key),
            server_key: mechanism.mac(salted, b"Server Key"),
        }
    }

    /// Whether the credential was derived from this salted password.
    pub fn is_of(&self, salted: &[u8]) -> bool {
        let other = Credential::new(self.mechanism, &self.salt, self.iterations, salted);
        is_same(&self.stored_key, &other.stored_key)
    }
}

/// Compares secrets by their MACs, so that timing reveals nothing about them.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    let mac = |bytes: &[u8]| {
        let mac = Hmac::<Sha256>::new_from_slice(b"compare").expect("a key of any length");
        mac.chain_update(bytes)
    };
    mac(one).verify_slice(&mac(other).finalize().into_bytes()).is_ok()
}

/// Generates unpredictable nonces: MACs of a counter under a random key.
#[derive(Clone, Default)]
pub struct Nonces {
    key: [u8; 32],
    count: u64,
}

impl core::fmt::Debug for Nonces {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} nonces", self.count)
    }
}

impl Nonces {
    /// `key` must be random for each run. The key of `Nonces::default` is not secret.
    pub fn new(key: [u8; 32]) -> Nonces {
        Nonces { key, count: 0 }
    }

    pub fn take(&mut self) -> String {
        self.count += 1;
        Base64::encode_string(&Mechanism::Sha256.mac(&self.key, &self.count.to_be_bytes())[..24])
    }
}

/// The server's side, after the client's first message.
#[derive(Clone, Debug)]
pub struct Exchange {
    user: String,
    credential: Credential,
    /// Whether the user exists.
    user_exists: bool,
    /// The messages exchanged so far, which the proof covers (the RFC's `AuthMessage`).
    auth_message: String,
    nonce: String,
}

impl Exchange {
    /// Handles the client's first message and returns the response. `nonce` is the server's part of
    /// the nonce; it must be printable and never reused. An unknown user gets a fake salt derived
    /// from `decoy_key`, so that usernames cannot be probed.
    pub fn begin(
        mechanism: Mechanism,
        message: &[u8],
        nonce: &str,
        decoy_key: &[u8],
        find: impl FnOnce(&str) -> Option<Credential>,
    ) -> Result<(Exchange, Vec<u8>), Failed> {
        let message = text(message)?;
        // `y` means that the client assumes that the server lacks channel binding, which is true.
        let bare = message.strip_prefix("n,").or_else(|| message.strip_prefix("y,"));
        let (authorized, bare) = bare.and_then(|it| it.split_once(',')).ok_or(Failed::Malformed)?;
        let mut parts = bare.split(',');
        let user = parts.next().and_then(|part| part.strip_prefix("n=")).and_then(unescape);
        let client_nonce = parts.next().and_then(|part| part.strip_prefix("r="));
        let (Some(user), Some(client_nonce)) = (user, client_nonce) else {
            return Err(Failed::Malformed);
        };
        // Logging in on behalf of another user is not supported.
        let is_same_user = authorized.is_empty()
            || authorized.strip_prefix("a=").and_then(unescape).is_some_and(|it| it == user);
        if client_nonce.is_empty() || user.is_empty() || !is_same_user {
            return Err(Failed::Malformed);
        }
        let found = find(&user).filter(|found| found.mechanism == mechanism);
        let user_exists = found.is_some();
        let credential = found.unwrap_or_else(|| {
            let salt = mechanism.mac(decoy_key, user.as_bytes());
            Credential::new(mechanism, &salt[..24], ITERATIONS_MIN, &salt)
        });
        let nonce = format!("{client_nonce}{nonce}");
        let salt = Base64::encode_string(&credential.salt);
        let response = format!("r={nonce},s={salt},i={}", credential.iterations);
        let auth_message = format!("{bare},{response}");
        Ok((Exchange { user, credential, user_exists, auth_message, nonce }, response.into_bytes()))
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// Verifies the client's final message. Returns the username and the response, which proves
    /// that the server knows the credential too.
    pub fn finish(self, message: &[u8]) -> Result<(String, Vec<u8>), Failed> {
        let message = text(message)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(Failed::Malformed)?;
        let mut parts = without_proof.split(',');
        let binding = parts.next().and_then(|part| part.strip_prefix("c="));
        let nonce = parts.next().and_then(|part| part.strip_prefix("r="));
        // `biws` is `n,,` in base64. A client that sent an authorization id repeats it here.
        let is_unbound = binding
            .and_then(|text| Base64::decode_vec(text).ok())
            .is_some_and(|header| matches!(header.first(), Some(b'n' | b'y')));
        // librdkafka before 2.6.1 prepends its own nonce a second time, which Kafka also accepts.
        // The proof covers the entire exchange, so this does not allow replays.
        let is_ours = nonce.is_some_and(|nonce| nonce.ends_with(&self.nonce));
        if !is_unbound || !is_ours {
            return Err(Failed::Malformed);
        }
        let proof = Base64::decode_vec(proof).map_err(|_| Failed::Malformed)?;
        let Credential { mechanism, stored_key, server_key, .. } = &self.credential;
        let auth_message = format!("{},{without_proof}", self.auth_message);
        let signature = mechanism.mac(stored_key, auth_message.as_bytes());
        if proof.len() != signature.len() {
            return Err(Failed::Malformed);
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        if !is_same(&mechanism.hash(&client_key), stored_key) || !self.user_exists {
            return Err(Failed::Wrong);
        }
        let response = mechanism.mac(server_key, auth_message.as_bytes());
        Ok((self.user, format!("v={}", Base64::encode_string(&response)).into_bytes()))
    }
}

/// The client's side.
#[derive(Clone, Debug)]
pub struct Login {
    mechanism: Mechanism,
    nonce: String,
    bare: String,
}

impl Login {
    /// Builds the first message. `nonce` must be printable, free of commas and never reused.
    pub fn begin(mechanism: Mechanism, user: &str, nonce: &str) -> (Login, Vec<u8>) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}");
        let message = format!("n,,{bare}").into_bytes();
        (Login { mechanism, nonce: nonce.into(), bare }, message)
    }

    /// Handles the server's first message. `salted` salts the password, given the salt and the
    /// iteration count. Returns the client's final message and the expected server response.
    pub fn answer(
        self,
        message: &[u8],
        salted: impl FnOnce(&[u8], u32) -> Vec<u8>,
    ) -> Result<(Vec<u8>, Vec<u8>), Failed> {
        let message = text(message)?;
        let part = |name: &str| message.split(',').find_map(|part| part.strip_prefix(name));
        let (nonce, salt, iterations) = (part("r="), part("s="), part("i="));
        let salt = salt.and_then(|salt| Base64::decode_vec(salt).ok());
        let iterations = iterations.and_then(|text| text.parse::<u32>().ok());
        let (Some(nonce), Some(salt), Some(iterations)) = (nonce, salt, iterations) else {
            return Err(Failed::Malformed);
        };
        // Too few iterations make a captured exchange cheap to crack; too many tie up the CPU.
        let is_ours = nonce.len() > self.nonce.len() && nonce.starts_with(&self.nonce);
        if !is_ours || !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(Failed::Malformed);
        }
        let salted = salted(&salt, iterations);
        let credential = Credential::new(self.mechanism, &salt, iterations, &salted);
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{},{message},{without_proof}", self.bare);
        let signature = self.mechanism.mac(&credential.stored_key, auth_message.as_bytes());
        let client_key = self.mechanism.mac(&salted, b"Client Key");
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let response = format!("{without_proof},p={}", Base64::encode_string(&proof));
        let expected = self.mechanism.mac(&credential.server_key, auth_message.as_bytes());
        let expected = format!("v={}", Base64::encode_string(&expected));
        Ok((response.into_bytes(), expected.into_bytes()))
    }
}

fn text(message: &[u8]) -> Result<&str, Failed> {
    let message = Some(message).filter(|message| message.len() <= MESSAGE_BYTES_MAX);
    message.and_then(|message| core::str::from_utf8(message).ok()).ok_or(Failed::Malformed)
}

/// Decodes a username, in which `,` is escaped as `=2C` and `=` as `=3D`.
fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut out = parts.next()?.to_string();
    for part in parts {
        let (with, rest) = match part.as_bytes() {
            [b'2', b'C', ..] => (',', &part[2..]),
            [b'3', b'D', ..] => ('=', &part[2..]),
            _ => return None,
        };
        out.push(with);
        out.push_str(rest);
    }
    Some(out)
}
