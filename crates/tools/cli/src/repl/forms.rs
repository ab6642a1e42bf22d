//! The formats in which server replies can be printed.
//!
//! ```text
//! formatted: 1) "a"        raw: a        csv: "a",1,NULL        json: ["a",1,null]
//!            2) (integer) 1     1
//!            3) (nil)
//! ```

use std::borrow::Cow;

use aryavarth_resp::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json, json};

use super::render;
use super::words::quote_bytes;
use crate::remote::CliFlavor;

/// The output format for server replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyFormat {
    /// Human-readable output, as shown on a terminal.
    Formatted,
    /// Raw values with configurable delimiters, and no quoting or numbering.
    Raw {
        between_values: Vec<u8>,
        after_reply: Vec<u8>,
    },
    Csv,
    Json,
    /// ASCII-only JSON, in which other bytes are escaped as `\xHH`.
    QuotedJson,
}

impl ReplyFormat {
    pub fn raw() -> ReplyFormat {
        ReplyFormat::Raw { between_values: b"\n".to_vec(), after_reply: b"\n".to_vec() }
    }

    /// Formats `value`, the reply to the command `words`, for printing.
    pub fn format_reply(&self, value: &Value, words: &[Vec<u8>], dialect: CliFlavor) -> Vec<u8> {
        let mut bytes = Vec::new();
        let is_plain = render::has_plain_text_reply(words);
        match (self, dialect) {
            // Plain-text replies such as `INFO` already end with a newline, so none is added.
            (_, CliFlavor::RedisCli) if is_plain => {
                raw(value, b"\n", dialect, &mut bytes);
                return if *self == ReplyFormat::Formatted {
                    render::escape_control_chars(&bytes)
                } else {
                    bytes
                };
            }
            (ReplyFormat::Formatted, _) if is_plain && !matches!(value, Value::Error(_)) => {
                raw(value, b"\n", dialect, &mut bytes);
                while bytes.pop_if(|byte| b"\r\n".contains(byte)).is_some() {}
                bytes = render::escape_control_chars(&bytes);
            }
            (ReplyFormat::Formatted, _) => return render::format_for_terminal(value).into_bytes(),
            (ReplyFormat::Raw { between_values, after_reply }, _) => {
                raw(value, between_values, dialect, &mut bytes);
                bytes.extend_from_slice(after_reply);
                return bytes;
            }
            (ReplyFormat::Csv, _) => csv(value, &mut bytes),
            (ReplyFormat::Json, CliFlavor::Aryavarth) => {
                bytes = to_json(value).to_string().into_bytes()
            }
            (ReplyFormat::Json | ReplyFormat::QuotedJson, _) => json(value, self, &mut bytes),
        }
        bytes.push(b'\n');
        bytes
    }
}

/// Returns the elements of an array, set or push message, or `None` for any other value.
fn elements(value: &Value) -> Option<Vec<Cow<'_, Value>>> {
    match value {
        Value::Array(values) | Value::Set(values) => {
            Some(values.iter().map(Cow::Borrowed).collect())
        }
        Value::Push { kind, data } => {
            let kind = Cow::Owned(Value::Bulk(kind.clone().into_bytes()));
            Some(std::iter::once(kind).chain(data.iter().map(Cow::Borrowed)).collect())
        }
        _ => None,
    }
}

/// Appends each item using `show`, separated by `between`.
fn join<T>(
    items: impl IntoIterator<Item = T>,
    between: &[u8],
    bytes: &mut Vec<u8>,
    show: impl Fn(T, &mut Vec<u8>),
) {
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            bytes.extend_from_slice(between);
        }
        show(item, bytes);
    }
}

fn raw(value: &Value, between: &[u8], dialect: CliFlavor, bytes: &mut Vec<u8>) {
    if let Some(values) = elements(value) {
        return join(values, between, bytes, |value, bytes| raw(&value, between, dialect, bytes));
    }
    match value {
        Value::Map(pairs) => join(pairs, between, bytes, |(key, value), bytes| {
            raw(key, between, dialect, bytes);
            bytes.push(b' ');
            raw(value, between, dialect, bytes);
        }),
        Value::Attribute { data, .. } => raw(data, between, dialect, bytes),
        Value::Error(error) if dialect == CliFlavor::RedisCli => {
            bytes.extend_from_slice(format!("{error}\n").as_bytes())
        }
        Value::Boolean(truth) => bytes.extend_from_slice(format!("({truth})").as_bytes()),
        Value::Null => {}
        scalar => bytes.extend_from_slice(&text(scalar)),
    }
}

fn csv(value: &Value, bytes: &mut Vec<u8>) {
    if let Some(values) = elements(value) {
        return join(values, b",", bytes, |value, bytes| csv(&value, bytes));
    }
    match value {
        Value::Map(pairs) => {
            join(pairs.iter().flat_map(|(key, value)| [key, value]), b",", bytes, csv);
        }
        Value::Attribute { data, .. } => csv(data, bytes),
        Value::Error(error) => {
            bytes.extend_from_slice(b"ERROR,");
            bytes.extend_from_slice(quote_bytes(error.to_string().as_bytes()).as_bytes());
        }
        Value::Null => bytes.extend_from_slice(b"NULL"),
        Value::Integer(_) | Value::Double(_) | Value::Boolean(_) | Value::BigNumber(_) => {
            bytes.extend_from_slice(&text(value));
        }
        string => bytes.extend_from_slice(quote_bytes(&text(string)).as_bytes()),
    }
}

/// Appends `value` as JSON the way `redis-cli` does. The output is not valid JSON if the reply is
/// an error or is not UTF-8.
fn json(value: &Value, form: &ReplyFormat, bytes: &mut Vec<u8>) {
    if let Some(values) = elements(value) {
        bytes.push(b'[');
        join(values, b",", bytes, |value, bytes| json(&value, form, bytes));
        return bytes.push(b']');
    }
    match value {
        Value::Map(pairs) => {
            bytes.push(b'{');
            join(pairs, b",", bytes, |(key, value), bytes| {
                // Convert every map key to text, because JSON object keys must be strings.
                json_string(&text(key), form, bytes);
                bytes.push(b':');
                json(value, form, bytes);
            });
            bytes.push(b'}');
        }
        Value::Attribute { data, .. } => json(data, form, bytes),
        Value::Error(error) => {
            bytes.extend_from_slice(b"error:");
            bytes.extend_from_slice(quote_bytes(error.to_string().as_bytes()).as_bytes());
        }
        Value::Null => bytes.extend_from_slice(b"null"),
        Value::Integer(_) | Value::Double(_) | Value::Boolean(_) => {
            bytes.extend_from_slice(&text(value));
        }
        string => json_string(&text(string), form, bytes),
    }
}

/// Appends a JSON string. Invalid UTF-8 is passed through unchanged, except in the quoted JSON
/// format.
fn json_string(string: &[u8], form: &ReplyFormat, bytes: &mut Vec<u8>) {
    let escaped;
    let string = if *form == ReplyFormat::QuotedJson {
        escaped = quote_bytes(string);
        &escaped.as_bytes()[1..escaped.len() - 1]
    } else {
        string
    };
    bytes.push(b'"');
    for byte in string {
        match byte {
            b'"' | b'\\' => bytes.extend_from_slice(&[b'\\', *byte]),
            b'\n' => bytes.extend_from_slice(b"\\n"),
            b'\r' => bytes.extend_from_slice(b"\\r"),
            b'\t' => bytes.extend_from_slice(b"\\t"),
            0x08 => bytes.extend_from_slice(b"\\b"),
            0x0c => bytes.extend_from_slice(b"\\f"),
            0..0x20 => bytes.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            other => bytes.push(*other),
        }
    }
    bytes.push(b'"');
}

/// Converts a reply to the JSON that `aryavarth cli` prints. Every reply yields valid JSON.
fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Simple(text) | Value::Verbatim { text, .. } | Value::BigNumber(text) => json!(text),
        Value::Bulk(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
        },
        Value::Integer(number) => json!(number),
        // JSON cannot represent non-finite numbers, so write them as strings.
        Value::Double(number) if !number.is_finite() => json!(number.to_string()),
        Value::Double(number) => json!(number),
        Value::Boolean(truth) => json!(truth),
        Value::Error(error) => json!({ "error": error.to_string() }),
        Value::Array(values) | Value::Set(values) => values.iter().map(to_json).collect(),
        Value::Map(pairs) => object(pairs),
        Value::Attribute { data, .. } => to_json(data),
        Value::Push { kind, data } => {
            std::iter::once(json!(kind)).chain(data.iter().map(to_json)).collect()
        }
    }
}

fn object(pairs: &[(Value, Value)]) -> Json {
    let fields = pairs.iter().map(|(key, value)| {
        let name = match to_json(key) {
            Json::String(name) => name,
            other => other.to_string(),
        };
        (name, to_json(value))
    });
    Json::Object(fields.collect::<Map<_, _>>())
}

/// Returns the unquoted text of a scalar value.
fn text(value: &Value) -> Vec<u8> {
    match value {
        Value::Bulk(bytes) => bytes.clone(),
        Value::Simple(text) | Value::Verbatim { text, .. } | Value::BigNumber(text) => {
            text.clone().into_bytes()
        }
        Value::Integer(number) => number.to_string().into_bytes(),
        Value::Double(number) => number.to_string().into_bytes(),
        Value::Boolean(truth) => truth.to_string().into_bytes(),
        Value::Error(error) => error.to_string().into_bytes(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::ReplyDecoder;

    use super::*;

    /// The expected strings are what `redis-cli` 7.0 prints for the same replies.
    #[test]
    fn replies_look_as_in_redis_cli() {
        let nested =
            "*6\r\n:1\r\n*2\r\n$1\r\na\r\n*0\r\n-ERR bad\r\n+fine\r\n$-1\r\n$3\r\nb\"\n\r\n";
        let map = "%2\r\n$1\r\nf\r\n,1.5\r\n:0\r\n#f\r\n";
        for (form, protocol, text) in [
            (ReplyFormat::raw(), nested, "1\na\n\nERR bad\n\nfine\n\nb\"\n\n"),
            (ReplyFormat::Csv, nested, "1,\"a\",,ERROR,\"ERR bad\",\"fine\",NULL,\"b\\\"\\n\"\n"),
            (
                ReplyFormat::Json,
                nested,
                "[1,[\"a\",[]],error:\"ERR bad\",\"fine\",null,\"b\\\"\\n\"]\n",
            ),
            (ReplyFormat::raw(), map, "f 1.5\n0 (false)\n"),
            (ReplyFormat::Csv, map, "\"f\",1.5,0,false\n"),
            (ReplyFormat::Json, map, "{\"f\":1.5,\"0\":false}\n"),
            (ReplyFormat::Formatted, map, "1# \"f\" => (double) 1.5\n2# (integer) 0 => (false)\n"),
            (ReplyFormat::raw(), "-ERR bad\r\n", "ERR bad\n\n"),
            (ReplyFormat::raw(), "$-1\r\n", "\n"),
        ] {
            let value = ReplyDecoder::default().decode(&mut protocol.as_bytes()).unwrap().unwrap();
            let shown =
                String::from_utf8(form.format_reply(&value, &[b"x".to_vec()], CliFlavor::RedisCli))
                    .unwrap();
            assert_eq!(shown, text, "{form:?} of {protocol:?}");
        }
    }

    #[test]
    fn quoted_json_is_ascii() {
        let value = Value::Bulk("é\n".into());
        assert_eq!(
            ReplyFormat::QuotedJson.format_reply(&value, &[], CliFlavor::RedisCli),
            b"\"\\\\xc3\\\\xa9\\\\n\"\n"
        );
    }
}
