//! Parses the JSON commands in a KVS1 log, one per line.

use serde_json::{Map, Value};

use crate::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};

/// A command in a KVS1 log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the value of a key.
    Set {
        /// The key to set.
        key: String,
        /// The new value of the key.
        value: String,
    },
    /// Removes a key.
    Remove {
        /// The key to remove.
        key: String,
    },
}

/// Parses one line of a KVS1 log, excluding its newline.
///
/// # Errors
/// Returns a description of the problem if the line is not a valid command.
///
/// ```
/// use aryavarth::kvs1::{Command, parse_line};
/// let remove = Command::Remove { key: "a".to_owned() };
/// assert_eq!(parse_line(br#"{"cmd":"Remove","key":"a"}"#), Ok(remove.clone()));
/// assert_eq!(parse_line(br#"{"rm":{"key":"a"}}"#), Ok(remove));
/// assert!(parse_line(br#"{"cmd":"Set","key":"a","value":1}"#).is_err());
/// ```
pub fn parse_line(line: &[u8]) -> std::result::Result<Command, String> {
    parse(line).map_err(|malformed| match malformed {
        MalformedLine::NotJson(detail) | MalformedLine::NotACommand(detail) => detail,
    })
}

/// Why a line is not a command.
pub(super) enum MalformedLine {
    /// The line is not valid JSON, for example because of a torn write.
    NotJson(String),
    /// The line is valid JSON but not a valid command.
    NotACommand(String),
}

/// Parses a line without its newline.
pub(super) fn parse(line: &[u8]) -> std::result::Result<Command, MalformedLine> {
    let value = serde_json::from_slice(line).map_err(|e| MalformedLine::NotJson(not_json(&e)))?;
    command(value).map_err(MalformedLine::NotACommand)
}

/// Formats a JSON parse error without its "at line 1" suffix, which would be misleading.
fn not_json(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let complaint = text.rsplit_once(" at line ").map_or(text.as_str(), |(complaint, _)| complaint);
    format!("not valid JSON at column {}: {complaint}", error.column())
}

fn command(value: Value) -> std::result::Result<Command, String> {
    let Value::Object(fields) = value else {
        return Err(format!("{} where an object was expected", kind(&value)));
    };
    let (name, mut fields) = split_name(fields)?;
    let command = match name.to_ascii_lowercase().as_str() {
        "set" => Command::Set { key: take_key(&mut fields)?, value: take_value(&mut fields)? },
        "remove" | "rm" => {
            let key = take_key(&mut fields)?;
            // Some KVS1 stores wrote a null `value` field even for removals.
            if fields.get("value") == Some(&Value::Null) {
                fields.remove("value");
            }
            Command::Remove { key }
        }
        _ => return Err(format!("unknown command {name:?}; known: Set, Remove")),
    };
    match fields.keys().next() {
        None => Ok(command),
        Some(field) => Err(format!("unknown field {field:?} in a {name}")),
    }
}

/// Splits a command, in either of its two JSON forms, into its name and its fields.
fn split_name(
    mut fields: Map<String, Value>,
) -> std::result::Result<(String, Map<String, Value>), String> {
    if let Some(name) = fields.remove("cmd") {
        return match name {
            Value::String(name) => Ok((name, fields)),
            other => Err(format!("\"cmd\" is {}, not a string", kind(&other))),
        };
    }
    if fields.len() == 1
        && let Some((name, Value::Object(inner))) = fields.into_iter().next()
    {
        return Ok((name, inner));
    }
    Err("neither {\"cmd\":\"Set\",…} nor {\"Set\":{…}}".to_owned())
}

/// Removes the `key` field and validates its length.
fn take_key(fields: &mut Map<String, Value>) -> std::result::Result<String, String> {
    let key = take_string(fields, "key")?;
    match key.len() {
        0..=MAX_KEY_LENGTH => Ok(key),
        length => Err(format!("the key has {length} bytes; at most {MAX_KEY_LENGTH} are allowed")),
    }
}

/// Removes the `value` field and validates its length.
fn take_value(fields: &mut Map<String, Value>) -> std::result::Result<String, String> {
    let value = take_string(fields, "value")?;
    match value.len() {
        0..=MAX_VALUE_LENGTH => Ok(value),
        length => {
            Err(format!("the value has {length} bytes; at most {MAX_VALUE_LENGTH} are allowed"))
        }
    }
}

fn take_string(fields: &mut Map<String, Value>, name: &str) -> std::result::Result<String, String> {
    match fields.remove(name) {
        Some(Value::String(text)) => Ok(text),
        Some(other) => {
            Err(format!("{name:?} is {}; only strings are stored: quote it", kind(&other)))
        }
        None => Err(format!("{name:?} is missing")),
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(key: &str, value: &str) -> Command {
        Command::Set { key: key.to_owned(), value: value.to_owned() }
    }

    fn remove(key: &str) -> Command {
        Command::Remove { key: key.to_owned() }
    }

    #[test]
    fn every_spelling_is_understood() {
        for name in ["Set", "set", "SET", "sEt"] {
            let tagged = format!(r#"{{"cmd":"{name}","key":"k","value":"v"}}"#);
            let wrapped = format!(r#"{{"{name}":{{"key":"k","value":"v"}}}}"#);
            assert_eq!(parse_line(tagged.as_bytes()), Ok(set("k", "v")));
            assert_eq!(parse_line(wrapped.as_bytes()), Ok(set("k", "v")));
        }
        for name in ["Remove", "remove", "REMOVE", "rm", "Rm", "RM"] {
            let tagged = format!(r#"{{"key":"k","cmd":"{name}"}}"#);
            let wrapped = format!(r#" {{ "{name}" : {{"key":"k"}} }} "#);
            assert_eq!(parse_line(tagged.as_bytes()), Ok(remove("k")));
            assert_eq!(parse_line(wrapped.as_bytes()), Ok(remove("k")));
        }
        assert_eq!(parse_line(br#"{"cmd":"Remove","key":"k","value":null}"#), Ok(remove("k")));
        assert_eq!(
            parse_line(br#"{"cmd":"Set","key":"k","value":"\n\u00e9"}"#),
            Ok(set("k", "\né"))
        );
    }

    #[test]
    fn errors_describe_the_problem() {
        let complaints = [
            (r#"{"cmd":"Set","key":"k","value":7}"#, "\"value\" is a number"),
            (r#"{"cmd":"Set","key":["k"],"value":""}"#, "\"key\" is an array"),
            (r#"{"cmd":"Set","key":"k"}"#, "\"value\" is missing"),
            (r#"{"cmd":"Remove","key":"k","value":"v"}"#, "unknown field \"value\""),
            (r#"{"cmd":"Set","key":"k","value":"v","ttl":1}"#, "unknown field \"ttl\""),
            (r#"{"cmd":"Get","key":"k"}"#, "unknown command \"Get\""),
            (r#"{"cmd":1,"key":"k"}"#, "\"cmd\" is a number"),
            (r#"{"Set":{"key":"k","value":"v"},"x":1}"#, "neither"),
            ("[]", "an array where an object"),
            (r#"{"cmd":"Set","#, "not valid JSON at column 13"),
            ("", "not valid JSON"),
        ];
        for (line, complaint) in complaints {
            let detail = parse_line(line.as_bytes()).unwrap_err();
            assert!(detail.contains(complaint), "{line}: {detail}");
        }
        assert!(parse_line(b"{\"cmd\":\"Set\",\"key\":\"\xff\",\"value\":\"\"}").is_err());
    }
}
