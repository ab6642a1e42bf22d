//! The `jsonl` format, which is also the output of `aryavarth log`. It extends the KVS1 log format
//! with features such as binary data and expiry.
//!
//! ```text
//! {"cmd":"Set","key":"k","value":"v"}
//! {"cmd":"Set","key_base64":"/w==","value_base64":"AP8=","expires_at":1800000000000}
//! {"cmd":"Set","key":"h","type":"hash","value":{"name":"john"}}
//! {"cmd":"Set","db":3,"key":"k","value":"v"}
//! {"cmd":"Function","value":"#!lua name=library …"}
//! {"cmd":"Index","key":"books","value":{"aliases":["b"],"arguments":["SCHEMA","title","TEXT"]}}
//! {"cmd":"Dictionary","key":"names","value":["ada","grace"]}
//! {"cmd":"Remove","key":"k"}
//! ```
//!
//! Data that is not valid UTF-8 is encoded in base64, and `expires_at` is a Unix timestamp in
//! milliseconds. A value without a `type` is a string; see [`collections`](super::collections) for
//! the other types. A value of an unknown type is written as its raw stored bytes in
//! `value_base64`. The alternative KVS1 syntaxes are also accepted on input, but they do not
//! support these extensions.

use std::borrow::Cow;
use std::fmt::Display;

use aryavarth::kvs1::{self, Command};
use aryavarth::{UnixMillis, ValueTag};
use aryavarth_types::catalog::{CatalogEntry, DictionaryEntry, IndexEntry};
use aryavarth_types::rdb::catalog_entry_from_library;
use aryavarth_types::types::{self, ValueType};
use aryavarth_types::validity::ValueValidationError;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Operation, ParsedLine, collections};
use crate::json_encoding::{
    JsonValue, format_key_for_message, from_base64, tag_from_name, text_or_base64, to_base64,
    type_name, value_to_json_fields,
};
use crate::store::Record;

/// The fields that `jsonl` adds to the original KVS1 format.
const EXTENSIONS: [&str; 5] = ["db", "key_base64", "type", "value_base64", "expires_at"];

const TEXT_OF_COLLECTION: &str = "\"value\" is a string, but \"type\" is not: write an array or an \
    object, or put stored bytes into \"value_base64\"";

/// One line of `jsonl` output.
#[derive(Serialize)]
pub struct JsonRecord<'a> {
    cmd: &'static str,
    /// The database number, omitted for database 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u64>,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

impl<'a> JsonRecord<'a> {
    pub fn for_set(
        key: &'a [u8],
        (tag, value): (ValueTag, &'a [u8]),
        expires_at: Option<UnixMillis>,
    ) -> JsonRecord<'a> {
        let set = JsonRecord::new_set_record_without_value(key, (tag, value), expires_at);
        let (value, value_base64) = value_to_json_fields(tag, value);
        JsonRecord { value, value_base64, ..set }
    }

    /// Builds a `Set` record with no value, for a large collection whose elements no longer exist.
    pub fn new_set_record_without_value(
        key: &'a [u8],
        (tag, prefix): (ValueTag, &[u8]),
        expires_at: Option<UnixMillis>,
    ) -> JsonRecord<'a> {
        JsonRecord {
            cmd: "Set",
            value_type: type_name(tag, prefix),
            ..JsonRecord::new_deadline_record(key, tag, expires_at)
        }
    }

    /// Builds a `Deadline` record, which changes or clears a key's expiry without changing its
    /// value.
    pub fn new_deadline_record(
        key: &'a [u8],
        tag: ValueTag,
        expires_at: Option<UnixMillis>,
    ) -> JsonRecord<'a> {
        let value_type = type_name(tag, &[]);
        let expires_at = expires_at.map(|at| at.0);
        JsonRecord { cmd: "Deadline", value_type, expires_at, ..JsonRecord::new_remove_record(key) }
    }

    pub fn new_remove_record(key: &'a [u8]) -> JsonRecord<'a> {
        let (key, key_base64) = text_or_base64(key);
        JsonRecord {
            cmd: "Remove",
            db: None,
            key,
            key_base64,
            value_type: None,
            value: None,
            value_base64: None,
            expires_at: None,
        }
    }
}

pub fn write(database: u64, record: &Record, line: &mut Vec<u8>) {
    let json = JsonRecord::for_set(&record.key, (record.tag, &record.value), record.expires_at);
    let json = JsonRecord { db: (database > 0).then_some(database), ..json };
    serde_json::to_writer(line, &json).expect("a record is always JSON");
}

/// A search index definition, as it appears in the `value` field of an `Index` line.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct JsonIndex {
    #[serde(default)]
    aliases: Vec<Word>,
    arguments: Vec<Word>,
    /// Pairs of a term and the id of its synonym group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    synonyms: Vec<[Word; 2]>,
}

#[derive(Serialize)]
struct CatalogLine<'a, V> {
    #[serde(flatten)]
    record: JsonRecord<'a>,
    value: V,
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Word {
    Text(String),
    Binary { base64: String },
}

impl Word {
    fn of(bytes: &[u8]) -> Word {
        match str::from_utf8(bytes) {
            Ok(text) => Word::Text(text.to_owned()),
            Err(_) => Word::Binary { base64: to_base64(bytes) },
        }
    }

    fn into_bytes(self) -> Result<Vec<u8>, String> {
        match self {
            Word::Text(text) => Ok(text.into_bytes()),
            Word::Binary { base64 } => {
                from_base64(base64).map_err(|detail| format!("\"base64\" is {detail}"))
            }
        }
    }
}

/// Appends a catalog entry as one newline-terminated line.
pub fn write_catalog_entry(entry: &CatalogEntry, line: &mut Vec<u8>) {
    let written = match entry {
        CatalogEntry::Library(code) => {
            let json = JsonRecord::for_set(b"", (ValueTag::PLAIN, code), None);
            serde_json::to_writer(&mut *line, &JsonRecord { cmd: "Function", key: None, ..json })
        }
        CatalogEntry::Index(index) => {
            let record = JsonRecord { cmd: "Index", ..JsonRecord::new_remove_record(&index.name) };
            let value = JsonIndex {
                aliases: index.aliases.iter().map(|it| Word::of(it)).collect(),
                arguments: index.words.iter().map(|it| Word::of(it)).collect(),
                synonyms: index
                    .synonyms
                    .iter()
                    .map(|[term, group]| [Word::of(term), Word::of(group)])
                    .collect(),
            };
            serde_json::to_writer(&mut *line, &CatalogLine { record, value })
        }
        CatalogEntry::Dictionary(DictionaryEntry { name, terms }) => {
            let record = JsonRecord { cmd: "Dictionary", ..JsonRecord::new_remove_record(name) };
            let value: Vec<Word> = terms.iter().map(|it| Word::of(it)).collect();
            serde_json::to_writer(&mut *line, &CatalogLine { record, value })
        }
    };
    written.expect("a record is always JSON");
    line.push(b'\n');
}

/// The raw fields of one line of `jsonl` input.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    cmd: String,
    db: Option<u64>,
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(rename = "type")]
    value_type: Option<String>,
    value: Option<Value>,
    value_base64: Option<String>,
    expires_at: Option<u64>,
}

/// Parses one `jsonl` line. Returns `None` if it is blank, or an error message if it is invalid.
pub fn parse(line: &[u8]) -> Result<Option<ParsedLine>, String> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    match serde_json::from_slice::<Line>(line) {
        Ok(fields) if !matches!(fields.value, Some(Value::Bool(_) | Value::Number(_))) => {
            fields.item().map(Some)
        }
        // Fall back to the KVS1 parser, which accepts the alternative syntax and gives better error
        // messages.
        _ if !is_extended(line) => match kvs1::parse_line(line) {
            Ok(command) => Ok(Some(ParsedLine::Record(0, command.into()))),
            Err(detail) => Err(detail),
        },
        Ok(fields) => fields.item().map(Some),
        Err(error) => Err(error.to_string()),
    }
}

fn is_extended(line: &[u8]) -> bool {
    serde_json::from_slice::<Map<String, Value>>(line)
        .is_ok_and(|fields| EXTENSIONS.iter().any(|name| fields.contains_key(*name)))
}

impl Line {
    fn item(self) -> Result<ParsedLine, String> {
        if self.cmd.eq_ignore_ascii_case("index") {
            return Ok(ParsedLine::Catalog(CatalogEntry::Index(self.index()?)));
        }
        if self.cmd.eq_ignore_ascii_case("dictionary") {
            return Ok(ParsedLine::Catalog(CatalogEntry::Dictionary(self.dictionary()?)));
        }
        if !self.cmd.eq_ignore_ascii_case("function") {
            return Ok(ParsedLine::Record(self.db.unwrap_or(0), self.operation()?));
        }
        let text = self.value.as_ref().and_then(Value::as_str).map(str::to_owned);
        let code = bytes("value", text, self.value_base64)?;
        let code = code.ok_or("a Function has its code in \"value\"")?;
        Ok(ParsedLine::Catalog(catalog_entry_from_library(code)))
    }

    fn index(self) -> Result<IndexEntry, String> {
        let json: JsonIndex = serde_json::from_value(self.value.ok_or("\"value\" is missing")?)
            .map_err(|error| format!("\"value\" is not a valid index: {error}"))?;
        let mut synonyms = Vec::new();
        for [term, group] in json.synonyms {
            synonyms.push([term.into_bytes()?, group.into_bytes()?]);
        }
        Ok(IndexEntry {
            name: bytes("key", self.key, self.key_base64)?.ok_or("\"key\" is missing")?,
            aliases: json.aliases.into_iter().map(Word::into_bytes).collect::<Result<_, _>>()?,
            words: json.arguments.into_iter().map(Word::into_bytes).collect::<Result<_, _>>()?,
            synonyms,
        })
    }

    fn dictionary(self) -> Result<DictionaryEntry, String> {
        let terms: Vec<Word> = serde_json::from_value(self.value.ok_or("\"value\" is missing")?)
            .map_err(|error| format!("\"value\" is not a list of terms: {error}"))?;
        Ok(DictionaryEntry {
            name: bytes("key", self.key, self.key_base64)?.ok_or("\"key\" is missing")?,
            terms: terms.into_iter().map(Word::into_bytes).collect::<Result<_, _>>()?,
        })
    }

    fn operation(self) -> Result<Operation, String> {
        let key = bytes("key", self.key, self.key_base64)?.ok_or("\"key\" is missing")?;
        let has_value = self.value.is_some() || self.value_base64.is_some();
        match self.cmd.to_ascii_lowercase().as_str() {
            "set" => {
                let tag = self.value_type.as_deref().map_or(Ok(ValueTag::PLAIN), tag_from_name)?;
                let named_type =
                    self.value_type.and_then(|name| ValueType::from_name(name.as_bytes()));
                let expires_at = self.expires_at.map(UnixMillis);
                let text = match (self.value, &self.value_base64) {
                    (Some(json @ (Value::Array(_) | Value::Object(_))), None) => {
                        let value = collection(tag, named_type, json).map_err(|detail| {
                            format!("{}: {detail}", format_key_for_message(&key))
                        })?;
                        return Ok(Operation::Set { key, value, tag, expires_at });
                    }
                    (Some(Value::String(text)), _) if tag == ValueTag::PLAIN => Some(text),
                    (Some(Value::String(_)), _) => return Err(TEXT_OF_COLLECTION.to_owned()),
                    (Some(json), _) => return Err(format!("\"value\" is {json}: quote it")),
                    (None, _) => None,
                };
                let value = bytes("value", text, self.value_base64)?;
                let value = value.ok_or("\"value\" is missing")?;
                // The stored form of a collection may embed the key's expiry time.
                let expires_at = types::key_deadline(tag, &value, expires_at);
                let value = stored(tag, named_type, value)
                    .map_err(|detail| format!("{}: {detail}", format_key_for_message(&key)))?;
                Ok(Operation::Set { key, value, tag, expires_at })
            }
            "remove" | "rm"
                if has_value || self.value_type.is_some() || self.expires_at.is_some() =>
            {
                Err("a Remove has only a key".to_owned())
            }
            "remove" | "rm" => Ok(Operation::Remove { key }),
            _ => {
                Err(format!("unknown command {:?}; known: Set, Remove, Function, Index", self.cmd))
            }
        }
    }
}

/// Converts a collection from JSON to its stored encoding.
fn collection(tag: ValueTag, named: Option<ValueType>, json: Value) -> Result<Vec<u8>, String> {
    let is_collection =
        |value_type: &ValueType| value_type.tag() == tag && *value_type != ValueType::String;
    let value_type = named.or(ValueType::from_record(tag, &[])).filter(is_collection);
    let value_type =
        value_type.ok_or("\"value\" is a collection, but \"type\" does not name one")?;
    let object = collections::from_json(value_type, json).map_err(|it| invalid(value_type, it))?;
    types::pack(object).map(|(_, bytes)| bytes).map_err(|defect| invalid(value_type, defect))
}

/// Validates a value given in its stored encoding. A value of an unknown type is accepted
/// unchanged.
fn stored(tag: ValueTag, named: Option<ValueType>, value: Vec<u8>) -> Result<Vec<u8>, String> {
    match (named, ValueType::from_record(tag, &value)) {
        (Some(named), found) if found != Some(named) => {
            Err(invalid(named, ValueValidationError::Malformed))
        }
        (_, Some(found)) => {
            types::validate_stored_value(tag, value).map_err(|defect| invalid(found, defect))
        }
        (_, None) => Ok(value),
    }
}

fn invalid(value_type: ValueType, reason: impl Display) -> String {
    format!("\"value\" is not a valid {}: {reason}", value_type.name())
}

fn bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("both {name:?} and \"{name}_base64\"")),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(base64)) => {
            from_base64(base64).map(Some).map_err(|detail| format!("\"{name}_base64\" is {detail}"))
        }
        (None, None) => Ok(None),
    }
}

impl From<Command> for Operation {
    fn from(command: Command) -> Operation {
        match command {
            Command::Set { key, value } => Operation::set(key.into_bytes(), value.into_bytes()),
            Command::Remove { key } => Operation::Remove { key: key.into_bytes() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a line that is expected to contain an operation on database 0.
    fn parse(line: &[u8]) -> Result<Option<Operation>, String> {
        Ok(super::parse(line)?.map(|item| match item {
            ParsedLine::Record(0, operation) => operation,
            other => panic!("{other:?}"),
        }))
    }

    #[test]
    fn every_spelling_is_read() {
        let set = Operation::set(b"k".to_vec(), b"v".to_vec());
        for line in [
            r#"{"cmd":"Set","key":"k","value":"v"}"#,
            r#" {"value":"v","cmd":"SET","key":"k"} "#,
            r#"{"set":{"key":"k","value":"v"}}"#,
            r#"{"cmd":"Set","key_base64":"aw==","value_base64":"dg=="}"#,
        ] {
            assert_eq!(parse(line.as_bytes()), Ok(Some(set.clone())), "{line}");
        }
        let remove = Operation::Remove { key: b"k".to_vec() };
        for line in [r#"{"cmd":"rm","key":"k"}"#, r#"{"Remove":{"key":"k"}}"#] {
            assert_eq!(parse(line.as_bytes()), Ok(Some(remove.clone())), "{line}");
        }
        assert_eq!(parse(b" \t"), Ok(None));
    }

    #[test]
    fn errors_describe_the_problem() {
        for (line, complaint) in [
            (r#"{"cmd":"Set","key":"k","value":["a"]}"#, "\"type\" does not name one"),
            (
                r#"{"cmd":"Set","key":"k","type":"list","value":[]}"#,
                "not a valid list: it is empty",
            ),
            (r#"{"cmd":"Set","key":"k","type":"set","value":["a","a"]}"#, "names repeat"),
            (r#"{"cmd":"Set","key":"k","type":"list","value":"x"}"#, "write an array"),
            (r#"{"cmd":"Set","key":"k","type":"list","value":1}"#, "quote it"),
            (r#"{"cmd":"Set","key":"k","value":["a"],"value_base64":"aw=="}"#, "quote it"),
            (r#"{"cmd":"Set","key":"k","value":1}"#, "quote it"),
            (r#"{"cmd":"Set","key":"k"}"#, "\"value\" is missing"),
            (r#"{"cmd":"Set","value":"v"}"#, "\"key\" is missing"),
            (r#"{"cmd":"Set","key":"k","key_base64":"aw==","value":"v"}"#, "both \"key\""),
            (r#"{"cmd":"Set","key":"k","value_base64":"?"}"#, "\"value_base64\" is not base64"),
            (r#"{"cmd":"Set","key":"k","value":"v","expires_at":-1}"#, "-1"),
            (r#"{"Set":{"key":"k","value":"v","expires_at":1}}"#, "unknown field \"expires_at\""),
            (r#"{"cmd":"Remove","key":"k","expires_at":1}"#, "only a key"),
            (r#"{"cmd":"Set","key":"k","type":"tree","value":"v"}"#, "unknown type \"tree\""),
            (r#"{"cmd":"Get","key":"k"}"#, "unknown command \"Get\""),
            (r#"{"cmd":"Set""#, "not valid JSON"),
            ("k\tv", "not valid JSON"),
        ] {
            let detail = parse(line.as_bytes()).unwrap_err();
            assert!(detail.contains(complaint), "{line}: {detail}");
        }
    }
}
