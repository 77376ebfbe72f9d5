//! Encrypts a few kilobytes with a passphrase.
//!
//! | bytes | contents |
//! |---|---|
//! | 24 | a random salt |
//! | any | the data, encrypted with ChaCha20-Poly1305 |
//! | 16 | the authentication tag |
//!
//! The key is Argon2id of the passphrase and the salt. Each key encrypts one message, so the nonce
//! is zero. The cost is not stored, so a damaged file cannot claim memory; changing the cost
//! needs a new version of every file format that uses this module.

use super::salt::random_salt;
use argon2::{Algorithm, Argon2, Params, Version};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const SALT_BYTES: usize = 24;
/// Fits beside a running gateway on the smallest board.
const ARGON2_KIB: u32 = 32 << 10;
const ARGON2_PASSES: u32 = 3;

/// Encrypts `data`. `context` is authenticated, but not stored.
pub fn seal(passphrase: &str, context: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>, String> {
    let salt: [u8; SALT_BYTES] = random_salt()?;
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let key = key(passphrase, &salt)?;
    key.seal_in_place_append_tag(nonce, Aad::from(context), &mut data)
        .map_err(|_| "the data is too large to encrypt")?;
    Ok([&salt[..], &data].concat())
}

/// Decrypts the output of [`seal`]. Returns `None` if the passphrase or the context is wrong, or
/// the bytes are damaged.
pub fn open(passphrase: &str, context: &[u8], sealed: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let Some((salt, data)) = sealed.split_at_checked(SALT_BYTES) else { return Ok(None) };
    let (nonce, mut data) = (Nonce::assume_unique_for_key([0; NONCE_LEN]), data.to_vec());
    let opened = key(passphrase, salt)?.open_in_place(nonce, Aad::from(context), &mut data);
    Ok(opened.ok().map(|data| data.to_vec()))
}

fn key(passphrase: &str, salt: &[u8]) -> Result<LessSafeKey, String> {
    let mut key = [0; 32];
    let params = Params::new(ARGON2_KIB, ARGON2_PASSES, 1, Some(key.len()));
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params.expect("the constants are valid"))
        .hash_password_into(passphrase.as_bytes(), salt, &mut key)
        .map_err(|error| format!("cannot derive a key from the passphrase: {error}"))?;
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes")))
}
