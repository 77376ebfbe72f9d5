//! Verifies the Ed25519 signatures of `ssh-keygen -Y sign` (OpenSSH, PROTOCOL.sshsig).
//!
//! ```text
//! signature   "SSHSIG", version 1, then strings: key, namespace, reserved, hash name, proof
//! signed      "SSHSIG", then strings: namespace, reserved, hash name, the message's hash
//! key, proof  strings: "ssh-ed25519", then 32 or 64 bytes
//! string      its length in 4 bytes, then its bytes
//! ```

use base64ct::{Base64, Base64Unpadded, Encoding};
use ring::digest::{SHA256, SHA512, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// Keeps a signature of a package or a commit from passing for that of an order.
pub const NAMESPACE: &str = "weir-order";
/// An Ed25519 signature has about 300 bytes, and one with a large RSA key 3,000.
pub const BYTES_MAX: usize = 8 << 10;
pub const BEGIN: &str = "-----BEGIN SSH SIGNATURE-----";
const END: &str = "-----END SSH SIGNATURE-----";
pub const KEY_TYPE: &str = "ssh-ed25519";

pub fn is_ed25519(key: &[u8]) -> bool {
    matches!(strings(key), Some([name, bytes]) if name == KEY_TYPE.as_bytes() && bytes.len() == 32)
}

/// As `ssh-keygen -l` prints it.
pub fn fingerprint(key: &[u8]) -> String {
    format!("SHA256:{}", Base64Unpadded::encode_string(digest(&SHA256, key).as_ref()))
}

/// Returns the key that has signed a message, if the signature is valid.
pub fn signer(wanted: &str, message: &[u8], signature: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(signature).ok().filter(|it| it.len() <= BYTES_MAX)?;
    let text = text.trim().strip_prefix(BEGIN)?.strip_suffix(END)?;
    let blob = Base64::decode_vec(&text.split_whitespace().collect::<String>()).ok()?;
    let [key, namespace, reserved, hash, proof] = strings(blob.strip_prefix(b"SSHSIG\0\0\0\x01")?)?;
    let hashed = match hash {
        b"sha512" => digest(&SHA512, message),
        b"sha256" => digest(&SHA256, message),
        _ => return None,
    };
    let signed = joined(b"SSHSIG", &[namespace, reserved, hash, hashed.as_ref()]);
    let bare = |typed| strings(typed).filter(|[name, _]| *name == KEY_TYPE.as_bytes());
    UnparsedPublicKey::new(&ED25519, bare(key)?[1]).verify(&signed, bare(proof)?[1]).ok()?;
    (namespace == wanted.as_bytes()).then(|| key.to_vec())
}

/// Signs an order as `ssh-keygen` does.
pub fn sign(pair: &Ed25519KeyPair, message: &[u8]) -> Vec<u8> {
    let (namespace, hashed) = (NAMESPACE.as_bytes(), digest(&SHA512, message));
    let proof = pair.sign(&joined(b"SSHSIG", &[namespace, b"", b"sha512", hashed.as_ref()]));
    let [key, proof] = [pair.public_key().as_ref(), proof.as_ref()].map(typed);
    let blob = joined(b"SSHSIG\0\0\0\x01", &[&key, namespace, b"", b"sha512", &proof]);
    format!("{BEGIN}\n{}\n{END}\n", Base64::encode_string(&blob)).into()
}

/// The content of a key's `.pub` file.
pub fn public_line(pair: &Ed25519KeyPair) -> String {
    format!("{KEY_TYPE} {}\n", Base64::encode_string(&typed(pair.public_key().as_ref())))
}

fn typed(bytes: &[u8]) -> Vec<u8> {
    joined(b"", &[KEY_TYPE.as_bytes(), bytes])
}

fn joined(start: &[u8], strings: &[&[u8]]) -> Vec<u8> {
    let mut bytes = start.to_vec();
    for string in strings {
        bytes.extend((string.len() as u32).to_be_bytes());
        bytes.extend(*string);
    }
    bytes
}

/// Splits bytes that consist of exactly `N` strings.
fn strings<const N: usize>(mut bytes: &[u8]) -> Option<[&[u8]; N]> {
    let mut all = [&[][..]; N];
    for string in &mut all {
        let (length, rest) = bytes.split_first_chunk()?;
        (*string, bytes) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    }
    bytes.is_empty().then_some(all)
}
