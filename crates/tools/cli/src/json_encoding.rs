//! Encodes keys and values for JSON output: as text if they are valid UTF-8, and otherwise as
//! base64. Collections become nested JSON.
//!
//! ```text
//! b"john"  ─▶  "value":"john"
//! b"\xff"  ─▶  "value_base64":"/w=="
//! a hash   ─▶  "value":{"name":"john"}
//! ```

use std::borrow::Cow;

use aryavarth::ValueTag;
use aryavarth_types::types::{self, ValueType};
pub use aryavarth_types::validity::format_key_for_message;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;

use crate::formats::collection_to_json;
use crate::store::Record;

/// Returns `bytes` as text if it is valid UTF-8, and otherwise as base64. Exactly one element of
/// the pair is `Some`.
pub fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(to_base64(bytes))),
    }
}

/// The content of a record's `value` field: either a string or a collection.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum JsonValue<'a> {
    Text(&'a str),
    Collection(Value),
}

/// Encodes a value for JSON output. The returned pair holds the `value` and `value_base64` fields,
/// exactly one of which is set. If a collection is malformed or of an unknown type, its stored
/// bytes are returned in base64.
pub fn value_to_json_fields(
    tag: ValueTag,
    bytes: &[u8],
) -> (Option<JsonValue<'_>>, Option<String>) {
    if tag == ValueTag::PLAIN {
        let (text, base64) = text_or_base64(bytes);
        return (text.map(JsonValue::Text), base64);
    }
    match types::unpack(tag, bytes) {
        Some(object) => (Some(JsonValue::Collection(collection_to_json(object))), None),
        None => (None, Some(to_base64(bytes))),
    }
}

/// Encodes bytes as standard base64 with padding.
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes standard base64 with padding.
pub fn from_base64(text: impl AsRef<[u8]>) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|error| format!("not base64: {error}"))
}

/// Returns the name of a value's type, or `None` for a string. Returns the numeric tag instead if
/// the type comes from a newer release, or if the value is a large collection whose elements have
/// not been loaded.
pub fn type_name(tag: ValueTag, value: &[u8]) -> Option<Cow<'static, str>> {
    match ValueType::from_record(tag, value).filter(|value_type| value_type.tag() == tag) {
        Some(ValueType::String) => None,
        Some(value_type) => Some(value_type.name().into()),
        None => Some(tag.number().to_string().into()),
    }
}

/// Returns the tag of the type with the given name or number.
pub fn tag_from_name(name: &str) -> Result<ValueTag, String> {
    if let Some(value_type) = ValueType::from_name(name.as_bytes()) {
        return Ok(value_type.tag());
    }
    let number = name.parse().ok().filter(|number| *number <= ValueTag::MAX);
    number.map(ValueTag::new).ok_or_else(|| {
        let mut known = Vec::from_iter(ValueType::all());
        known.sort_by_key(|it| it.number());
        let known = Vec::from_iter(known.into_iter().map(ValueType::name)).join(", ");
        format!("unknown type {name:?}; known: {known}")
    })
}

/// Whether a record is printed with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueVisibility {
    Shown,
    Hidden,
}

/// A record in the output of `get --json` and `list --json`.
#[derive(Serialize)]
pub struct JsonEntry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// The name of the value's type, omitted for strings.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    value_type: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The record's version, or null if it is unknown.
    version: Option<u64>,
    /// Expiry as a Unix timestamp in milliseconds, or null if the key does not expire.
    expires_at: Option<u64>,
}

impl<'a> JsonEntry<'a> {
    pub fn new(record: &'a Record, values: ValueVisibility) -> JsonEntry<'a> {
        let (key, key_base64) = text_or_base64(&record.key);
        let (value, value_base64) = match values {
            ValueVisibility::Shown => value_to_json_fields(record.tag, &record.value),
            ValueVisibility::Hidden => (None, None),
        };
        JsonEntry {
            key,
            key_base64,
            value_type: type_name(record.tag, &record.value),
            value,
            value_base64,
            version: record.version,
            expires_at: record.expires_at.map(|at| at.0),
        }
    }
}
