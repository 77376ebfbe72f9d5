//! Generates an RSA key, which ring cannot do.
//!
//! The `rsa` crate is used for nothing else. All signatures are made by ring, so timing attacks on
//! that crate's signing and decryption (Marvin, RUSTSEC-2023-0071) have nothing to measure.

use rsa::PrivateKey;
use rsa::pkcs8::{EncodePrivateKey, LineEnding};

/// The size that Tasmota supports on every chip.
const BITS: usize = 2048;

/// Returns a new key as PKCS#8 in PEM format.
pub fn generate() -> Result<String, String> {
    let fail = |error: &dyn std::error::Error| format!("cannot generate an RSA key: {error}");
    let key = PrivateKey::new(&mut getrandom::SysRng, BITS).map_err(|error| fail(&error))?;
    Ok(key.to_pkcs8_pem(LineEnding::LF).map_err(|error| fail(&error))?.to_string())
}
