//! The owned representation of a parsed reply.

use std::fmt;

/// A parsed RESP reply.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// A null, encoded as `_` in RESP3 and as a string or array of length -1 in RESP2.
    #[default]
    Null,
    /// A simple string, such as `OK`.
    Simple(String),
    Error(ErrorReply),
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    Array(Vec<Value>),
    /// A map's key-value pairs, in the order they were received.
    Map(Vec<(Value, Value)>),
    /// A set's elements, in the order they were received.
    Set(Vec<Value>),
    Double(f64),
    Boolean(bool),
    /// The decimal digits of an arbitrary-precision integer.
    BigNumber(String),
    /// Human-readable text that is meant to be displayed without escaping.
    Verbatim {
        /// The text format: `txt` for plain text or `mkd` for Markdown.
        format: String,
        text: String,
    },
    /// A push message, which is not the reply to a command.
    Push {
        /// The kind of push message, such as `message` or `invalidate`.
        kind: String,
        /// The payload elements that follow the message kind.
        data: Vec<Value>,
    },
    /// A reply with attributes.
    Attribute {
        data: Box<Value>,
        attributes: Vec<(Value, Value)>,
    },
}

impl Value {
    /// Returns whether this is the simple string `OK`.
    pub fn is_ok(&self) -> bool {
        matches!(self, Value::Simple(text) if text == "OK")
    }

    /// Returns the elements of an array, or an empty slice for any other type.
    pub fn elements(&self) -> &[Value] {
        if let Value::Array(elements) = self { elements } else { &[] }
    }

    /// Returns the contents of a bulk string, or `None` for any other type.
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Value::Bulk(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns the contents of a bulk string if they are valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Looks up `name` in an array of alternating names and values. Returns null if it is absent.
    pub fn field(&self, name: &str) -> &Value {
        let pair = self.elements().chunks_exact(2).find(|pair| pair[0].text() == Some(name));
        pair.map_or(&Value::Null, |pair| &pair[1])
    }
}

/// The text of an error reply: a code in capital letters and, in most cases, details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply(String);

impl ErrorReply {
    pub fn new(text: impl Into<String>) -> ErrorReply {
        ErrorReply(text.into())
    }

    /// Returns the error code, such as `ERR` or `MOVED`.
    pub fn code(&self) -> &str {
        self.0.split_once(' ').map_or(self.0.as_str(), |(code, _)| code)
    }

    /// Returns the message that follows the error code, if any.
    pub fn details(&self) -> Option<&str> {
        self.0.split_once(' ').map(|(_, details)| details)
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
