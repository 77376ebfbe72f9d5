//! Kafka's wire protocol. A single field list per message generates its struct, decoder and
//! encoder.
//!
//! Each API family has one file, which contains only `message!` lists. [`schema`] defines their
//! encoding, [`versions`] the supported versions, and this file the frames and headers. Fields and
//! structs are named as in Kafka's message schemas, so Kafka's documentation applies to them.
//!
//! ```text
//! request frame     i32 size; i16 API key, i16 version, i32 correlation id, client id; message
//! response frame    i32 size; i32 correlation id; message
//! ```
//!
//! In flexible versions (KIP-482), both headers end with tagged fields; the client id keeps its old
//! two-byte length. An ApiVersions response never has tagged fields in its header (KIP-511).

pub mod acls;
pub mod api_versions;
pub mod cluster;
pub mod configs;
pub mod consumer_group;
pub mod consumer_offsets;
pub mod consumer_protocol;
pub mod features;
pub mod fetch;
pub mod group;
pub mod list_offsets;
pub mod log_dirs;
pub mod metadata;
pub mod offsets;
pub mod produce;
pub mod producers;
pub mod quorum;
pub mod quotas;
mod records;
pub mod replicas;
pub mod sasl;
pub mod schema;
pub mod share_fetch;
pub mod share_group;
pub mod share_state;
pub mod streams_group;
#[cfg(test)]
mod tests;
pub mod topics;
pub mod transaction_state;
pub mod txn;
pub mod unserved;
pub mod versions;
mod writer;

pub use records::Records;
pub use schema::Message;
pub use versions::{AnyRequest, AnyResponse, ApiKey, CLIENT, SUPPORTED};
pub use writer::Writer;

use crate::bytes::{Reader, Result};
use crate::error::ErrorCode;
use crate::haste::{self, Haste};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use schema::{Field, Version};

/// An encoded request or response: chunks to write to a socket in order, starting with the
/// four-byte size. Record batches share the buffers that were read from flash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame(pub Vec<Bytes>);

impl Frame {
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A request message, linked to its response type.
pub trait Request: Message {
    const API_KEY: ApiKey;
    type Response: Message + 'static;
}

/// The header of a request. The API key and version are not validated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<String>,
    pub haste: Option<Haste>,
}

impl RequestHeader {
    /// The API, if the broker serves it in this version.
    ///
    /// Otherwise ApiVersions gets UNSUPPORTED_VERSION ([`encode_unsupported_api_versions`]). Any
    /// other API closes the connection, as in Kafka, because the response format of that version is
    /// unknown.
    pub fn served_api(&self) -> Option<ApiKey> {
        ApiKey::from_code(self.api_key).filter(|key| key.serves(self.api_version))
    }
}

/// Decodes the header of a request frame without its size prefix. The returned reader is positioned
/// at the message.
pub fn decode_request_header(frame: &Bytes) -> Result<(RequestHeader, Reader)> {
    let mut reader = Reader::new(frame.clone());
    let api_key = reader.i16()?;
    let api_version = reader.i16()?;
    let correlation_id = reader.i32()?;
    let client_id = Field::read(&mut reader, Version { number: 1, flexible: false })?;
    let mut haste = None;
    if ApiKey::from_code(api_key).is_some_and(|key| key.is_flexible(api_version)) {
        schema::read_tagged(&mut reader, &mut |tag, field| {
            if tag == haste::TAG {
                haste = Haste::read(field).ok();
            }
            Ok(())
        })?;
    }
    Ok((RequestHeader { api_key, api_version, correlation_id, client_id, haste }, reader))
}

pub fn encode_request<R: Request>(
    request: &R,
    api_version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Frame {
    let mut writer = Writer::frame();
    writer.put(&(R::API_KEY as i16).to_be_bytes());
    writer.put(&api_version.to_be_bytes());
    writer.put(&correlation_id.to_be_bytes());
    let client_id = client_id.map(String::from);
    client_id.write(&mut writer, Version { number: 1, flexible: false });
    if R::API_KEY.is_flexible(api_version) {
        writer.uvarint(0);
    }
    request.encode(&mut writer, api_version);
    writer.into_frame()
}

pub fn encode_response<M: Message>(
    response: &M,
    api_key: ApiKey,
    api_version: i16,
    correlation_id: i32,
) -> Frame {
    let mut writer = Writer::frame();
    writer.put(&correlation_id.to_be_bytes());
    if api_key.has_flexible_response_header(api_version) {
        writer.uvarint(0);
    }
    response.encode(&mut writer, api_version);
    writer.into_frame()
}

/// Encodes the response to an unsupported ApiVersions version: version 0 with the supported range,
/// from which the client picks a version to retry with (KIP-511). franz-go starts with a version
/// that does not exist yet.
pub fn encode_unsupported_api_versions(correlation_id: i32) -> Frame {
    let response = api_versions::supported(ErrorCode::UNSUPPORTED_VERSION);
    encode_response(&response, ApiKey::ApiVersions, 0, correlation_id)
}

/// Decodes a response frame without its size prefix into the correlation id and the message.
pub fn decode_response<R: Request>(frame: &Bytes, api_version: i16) -> Result<(i32, R::Response)> {
    let mut reader = Reader::new(frame.clone());
    let correlation_id = reader.i32()?;
    if R::API_KEY.has_flexible_response_header(api_version) {
        schema::skip_tagged(&mut reader)?;
    }
    let mut version = api_version;
    if R::API_KEY == ApiKey::ApiVersions
        && reader.clone().i16()? == ErrorCode::UNSUPPORTED_VERSION.0
    {
        version = 0;
    }
    let response = R::Response::decode(&mut reader, version)?;
    reader.finish()?;
    Ok((correlation_id, response))
}
