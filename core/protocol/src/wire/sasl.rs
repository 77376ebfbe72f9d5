//! SASL authentication: mechanism selection (KIP-43) and the message exchange (KIP-152).

use super::schema::message;
use crate::error::ErrorCode;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

message! {
    pub struct SaslHandshakeRequest { mechanism: String }

    pub struct SaslHandshakeResponse { error_code: ErrorCode, mechanisms: Vec<String> }
}

message! {
    pub struct SaslAuthenticateRequest { auth_bytes: Bytes }

    pub struct SaslAuthenticateResponse {
        error_code: ErrorCode,
        error_message: Option<String>,
        auth_bytes: Bytes,
        /// 0 means that the session lasts as long as the connection.
        session_lifetime_ms: i64 [1..],
    }
}
