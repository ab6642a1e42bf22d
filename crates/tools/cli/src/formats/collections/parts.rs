//! JSON representations of the building blocks of collections: strings, scores and stream entry
//! ids.

use aryavarth_types::rdb::EntryId;
use aryavarth_types::score;
use aryavarth_types::stream::StreamId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::json_encoding::{from_base64, to_base64};

/// Whole-number scores below this magnitude are written as JSON integers, and larger ones as
/// floats.
const MAX_WHOLE: f64 = (1_u64 << 53) as f64;

/// A byte string that is serialized as a JSON string, or as `{"base64":"/w=="}` if it is not valid
/// UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Value", try_from = "Value")]
pub struct JsonBytes(pub Vec<u8>);

impl From<JsonBytes> for Value {
    fn from(text: JsonBytes) -> Value {
        match String::from_utf8(text.0) {
            Ok(text) => Value::String(text),
            Err(error) => json!({ "base64": to_base64(error.as_bytes()) }),
        }
    }
}

impl TryFrom<Value> for JsonBytes {
    type Error = String;

    fn try_from(json: Value) -> Result<JsonBytes, String> {
        match json {
            Value::String(text) => Ok(JsonBytes(text.into_bytes())),
            json => match json.get("base64").and_then(Value::as_str) {
                Some(text) => from_base64(text).map(JsonBytes),
                None => Err(format!("{json} is not a string: quote it")),
            },
        }
    }
}

/// A sorted set score, serialized as a JSON number or as the string `inf` or `-inf`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "Value", try_from = "Value")]
pub struct Score(pub f64);

impl From<Score> for Value {
    fn from(Score(score): Score) -> Value {
        let is_whole = score.fract() == 0.0 && score.abs() < MAX_WHOLE;
        if score.is_infinite() {
            Value::from(if score > 0.0 { "inf" } else { "-inf" })
        } else if is_whole && !(score == 0.0 && score.is_sign_negative()) {
            Value::from(score as i64)
        } else {
            Value::from(score)
        }
    }
}

impl TryFrom<Value> for Score {
    type Error = String;

    fn try_from(json: Value) -> Result<Score, String> {
        let score = match &json {
            Value::Number(number) => number.as_f64(),
            Value::String(text) => score::parse(text.as_bytes()),
            _ => None,
        };
        score.map(Score).ok_or_else(|| format!("{json} is not a score"))
    }
}

/// A stream entry id, serialized as a string such as `1800000000000-0`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct JsonEntryId(pub EntryId);

impl From<JsonEntryId> for String {
    fn from(JsonEntryId(id): JsonEntryId) -> String {
        format!("{}-{}", id.millis, id.number)
    }
}

impl TryFrom<String> for JsonEntryId {
    type Error = String;

    fn try_from(text: String) -> Result<JsonEntryId, String> {
        let id = StreamId::parse(text.as_bytes(), 0);
        let id = id.map_err(|_| format!("{text:?} is not an id such as 1800000000000-0"))?;
        Ok(JsonEntryId(EntryId::new(id.millis, id.sequence)))
    }
}
