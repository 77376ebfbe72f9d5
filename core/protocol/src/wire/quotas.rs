//! Client quotas (KIP-546), and the SCRAM credentials that `kafka-configs --entity-type users`
//! shows with them (KIP-554).

use super::schema::message;
use crate::error::ErrorCode;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

message! {
    pub struct DescribeClientQuotasRequest { components: Vec<ComponentData>, strict: bool }

    pub struct ComponentData {
        entity_type: String,
        /// 0: this name; 1: the default entity; 2: any name.
        match_type: i8,
        match_: Option<String>,
    }

    pub struct DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        entries: Option<Vec<QuotaEntry>>,
    }

    pub struct QuotaEntry { entity: Vec<EntityData>, values: Vec<QuotaValue> }

    /// Without a name: the default entity.
    pub struct EntityData { entity_type: String, entity_name: Option<String> }

    pub struct QuotaValue { key: String, value: f64 }
}

message! {
    pub struct AlterClientQuotasRequest { entries: Vec<AlteredQuotas>, validate_only: bool }

    pub struct AlteredQuotas { entity: Vec<EntityData>, ops: Vec<QuotaOperation> }

    pub struct QuotaOperation { key: String, value: f64, remove: bool }

    pub struct AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<AlteredQuotasResult>,
    }

    pub struct AlteredQuotasResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        entity: Vec<EntityData>,
    }
}

message! {
    pub struct DescribeUserScramCredentialsRequest { users: Option<Vec<UserName>> }

    pub struct UserName { name: String }

    pub struct DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        results: Vec<DescribeUserScramCredentialsResult>,
    }

    pub struct DescribeUserScramCredentialsResult {
        user: String,
        error_code: ErrorCode,
        error_message: Option<String>,
        credential_infos: Vec<CredentialInfo>,
    }

    pub struct CredentialInfo { mechanism: i8, iterations: i32 }
}

message! {
    pub struct AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    pub struct ScramCredentialDeletion { name: String, mechanism: i8 }

    pub struct ScramCredentialUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }

    pub struct AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }

    pub struct AlterUserScramCredentialsResult {
        user: String,
        error_code: ErrorCode,
        error_message: Option<String>,
    }
}
