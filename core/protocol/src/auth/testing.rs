//! Builds credentials and ACLs for the tests of this crate and of the node.

#![allow(clippy::unwrap_used)]

use super::scram::{Credential, Mechanism};
use super::{Acl, Operation, PatternType, Permission, ResourceType};
use alloc::vec::Vec;

/// Single-block PBKDF2 (RFC 8018, 5.2). Slow, and for tests only.
pub fn salted(mechanism: Mechanism, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
    use hmac::{Hmac, KeyInit, Mac};
    let mac = |message: &[u8]| match mechanism {
        Mechanism::Sha256 => {
            let mac = Hmac::<sha2::Sha256>::new_from_slice(password.as_bytes()).unwrap();
            mac.chain_update(message).finalize().into_bytes().to_vec()
        }
        Mechanism::Sha512 => {
            let mac = Hmac::<sha2::Sha512>::new_from_slice(password.as_bytes()).unwrap();
            mac.chain_update(message).finalize().into_bytes().to_vec()
        }
    };
    let mut last = mac(&[salt, &1u32.to_be_bytes()].concat());
    let mut sum = last.clone();
    for _ in 1..iterations {
        last = mac(&last);
        sum.iter_mut().zip(&last).for_each(|(sum, byte)| *sum ^= byte);
    }
    sum
}

pub fn credential(mechanism: Mechanism, password: &str) -> Credential {
    let salted = salted(mechanism, password, b"salt", 4_096);
    Credential::new(mechanism, b"salt", 4_096, &salted)
}

/// Parses an ACL as `weir acl` prints it: permission, user, operation, resource.
pub fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, user, operation, resource, name] = words[..] else { panic!("{text}") };
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Acl {
        resource: ResourceType::named(resource).unwrap(),
        pattern: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
        name: prefix.unwrap_or(name).into(),
        principal: alloc::format!("User:{user}"),
        host: "*".into(),
        operation: Operation::named(operation).unwrap(),
        permission: Permission::named(permission).unwrap(),
    }
}
