//! Converts values of every type to and from JSON.
//!
//! ```text
//!  list, set    ["a","b"]
//!  zset         [["ann",1],["bob",2.5],["eve","inf"]]
//!  hash         {"city":"pune","name":"john"}
//!               [["name","john"],["token","81fe",1800000000000]]   with field expiry times
//!  stream       {"entries":[["1-1",["temperature","21"]]],"last_id":"1-1",…}      see `stream.rs`
//!  module type  {"state":"…","body":{"base64":"AAEA"}}               an empty "body" is omitted
//!  any string   {"base64":"/w=="} if it is not UTF-8
//! ```
//!
//! A hash is also written as an array if any field name is not valid UTF-8. Parsing the JSON yields
//! the original value, apart from the order of hash fields and set members, which is not
//! significant.

mod module;
mod parts;
mod stream;

use aryavarth_types::rdb::{HashField, Object};
use aryavarth_types::types::ValueType;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use self::parts::{JsonBytes, Score};
use self::stream::JsonStream;

/// Converts a value to JSON. Object keys are sorted, so that equal values produce identical text.
pub fn to_json(object: Object) -> Value {
    let mut json = unsorted(object);
    json.sort_all_objects();
    json
}

fn unsorted(object: Object) -> Value {
    let written = match object {
        Object::String(bytes) => return JsonBytes(bytes).into(),
        Object::Hash(fields) => return hash(fields),
        Object::Module(value) => return module::to_json(&value),
        Object::List(items) | Object::Set(items) => {
            serde_json::to_value(items.into_iter().map(JsonBytes).collect::<Vec<_>>())
        }
        Object::SortedSet(members) => {
            let pairs =
                members.into_iter().map(|(member, score)| (JsonBytes(member), Score(score)));
            serde_json::to_value(pairs.collect::<Vec<_>>())
        }
        Object::Stream(stream) => serde_json::to_value(JsonStream::from(stream)),
    };
    written.expect("all keys are strings")
}

/// Parses JSON as a value of the given type, without validating the result. Returns an error
/// message if the JSON has the wrong shape.
pub fn from_json(value_type: ValueType, json: Value) -> Result<Object, String> {
    Ok(match value_type {
        ValueType::String => Object::String(read::<JsonBytes>(json)?.0),
        ValueType::List => Object::List(texts(json)?),
        ValueType::Set => Object::Set(texts(json)?),
        ValueType::SortedSet => {
            let members = read::<Vec<(JsonBytes, Score)>>(json)?.into_iter();
            Object::SortedSet(members.map(|(member, score)| (member.0, score.0)).collect())
        }
        ValueType::Hash => Object::Hash(fields(json)?),
        ValueType::Stream => Object::Stream(read::<JsonStream>(json)?.into_stream()),
        ValueType::Module(module_type) => Object::Module(module::from_json(module_type, json)?),
    })
}

fn read<T: DeserializeOwned>(json: Value) -> Result<T, String> {
    serde_json::from_value(json).map_err(|error| error.to_string())
}

fn texts(json: Value) -> Result<Vec<Vec<u8>>, String> {
    Ok(read::<Vec<JsonBytes>>(json)?.into_iter().map(|text| text.0).collect())
}

fn hash(fields: Vec<HashField>) -> Value {
    let is_plain =
        |field: &HashField| field.expires_at.is_none() && str::from_utf8(&field.name).is_ok();
    if !fields.iter().all(is_plain) {
        return fields.into_iter().map(field).collect();
    }
    let fields = fields.into_iter().map(|HashField { name, value, .. }| {
        (String::from_utf8_lossy(&name).into_owned(), Value::from(JsonBytes(value)))
    });
    Value::Object(fields.collect::<Map<_, _>>())
}

/// Converts a hash field to an array of its name, its value and, if set, its expiry time.
fn field(HashField { name, value, expires_at }: HashField) -> Value {
    let pair = [JsonBytes(name), JsonBytes(value)].map(Value::from);
    Value::Array(pair.into_iter().chain(expires_at.map(Value::from)).collect())
}

fn fields(json: Value) -> Result<Vec<HashField>, String> {
    match json {
        Value::Object(fields) => fields.into_iter().map(named_field).collect(),
        json => read::<Vec<Vec<Value>>>(json)?.into_iter().map(listed_field).collect(),
    }
}

/// Parses a hash field from a member of a JSON object.
fn named_field((name, value): (String, Value)) -> Result<HashField, String> {
    let JsonBytes(value) = JsonBytes::try_from(value)?;
    Ok(HashField { name: name.into_bytes(), value, expires_at: None })
}

/// Parses a hash field from an array of its name, its value and an optional expiry time.
fn listed_field(mut parts: Vec<Value>) -> Result<HashField, String> {
    let expires_at = if parts.len() == 3 { parts.pop() } else { None };
    let expires_at = expires_at.map(read::<u64>).transpose()?;
    let (JsonBytes(name), JsonBytes(value)) = read(Value::Array(parts))?;
    Ok(HashField { name, value, expires_at })
}

#[cfg(test)]
mod tests;
