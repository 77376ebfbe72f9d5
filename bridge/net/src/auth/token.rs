//! Session tokens of browsers that have logged in to the console.
//!
//! ```text
//! EXPIRES.MAC.USER     in seconds, base64url, base64url
//! ```
//!
//! Tokens are not stored. A token becomes invalid when it expires, the gateway restarts, the
//! password changes or the user is deleted.

use super::Authority;
use super::secret::Secret;
use base64ct::{Base64UrlUnpadded, Encoding};
use ring::hmac;

impl Authority {
    /// Issues a token. `expires` uses the same clock as `now` in [`Authority::user_of`].
    pub fn token(&self, user: &str, expires: u64) -> String {
        let mac = hmac::sign(&self.key, &self.signed(user, expires));
        let encode = Base64UrlUnpadded::encode_string;
        format!("{expires}.{}.{}", encode(mac.as_ref()), encode(user.as_bytes()))
    }

    /// Returns the user of a token, if the token is valid.
    pub fn user_of(&self, token: &str, now: u64) -> Option<String> {
        let mut parts = token.split('.');
        let expires = parts.next()?.parse().ok().filter(|expires| *expires > now)?;
        let mac = Base64UrlUnpadded::decode_vec(parts.next()?).ok()?;
        let user = Base64UrlUnpadded::decode_vec(parts.next()?).ok()?;
        let user = String::from_utf8(user).ok()?;
        hmac::verify(&self.key, &self.signed(&user, expires), &mac).ok()?;
        self.rights().has_user(&user).then_some(user)
    }

    /// Returns the bytes to sign. They include the user's secret, so that a new password
    /// invalidates old tokens. SCRAM credentials would not work, because a user of the password
    /// file gets them only after the first login.
    fn signed(&self, user: &str, expires: u64) -> Vec<u8> {
        let secret = self.secret(user);
        let secret = secret.as_ref().map_or(&[][..], Secret::bytes);
        let name = [b"token", &(user.len() as u64).to_be_bytes()[..], user.as_bytes()].concat();
        [&name[..], &expires.to_be_bytes(), secret].concat()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::salted;
    use super::*;
    use std::sync::Arc;
    use weir_protocol::auth::scram::{Credential, Mechanism};
    use weir_protocol::auth::{Access, Authorizer, Local};

    fn with_password(authority: &Authority, password: &str) {
        let mechanism = Mechanism::Sha256;
        let salted = salted(mechanism, password.as_bytes(), b"salt", 1);
        let credential = Credential::new(mechanism, b"salt", 1, &salted);
        let mut access = Access::default();
        access.set_credential("ann", credential);
        authority
            .set_rights(Arc::new(Authorizer::new(Arc::new(access), Arc::new(Local::default()))));
    }

    #[test]
    fn a_token_is_valid_until_it_expires_or_the_password_changes() {
        let authority = Authority::new(&[7; 32]);
        with_password(&authority, "one");
        let token = authority.token("ann", 100);
        assert_eq!(authority.user_of(&token, 99).as_deref(), Some("ann"));
        assert_eq!(authority.user_of(&token, 100), None);
        assert_eq!(authority.user_of(&token.replacen("100", "999", 1), 99), None);
        assert_eq!(Authority::new(&[8; 32]).user_of(&token, 99), None);
        for (at, _) in token.char_indices() {
            assert_eq!(authority.user_of(&token[..at], 0), None, "{at} bytes of it");
        }
        with_password(&authority, "two");
        assert_eq!(authority.user_of(&token, 99), None);
        authority.set_rights(Arc::default());
        assert_eq!(authority.user_of(&authority.token("ann", 100), 99), None);
    }
}
