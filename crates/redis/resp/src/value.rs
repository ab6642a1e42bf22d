//! Parsed replies.

use std::fmt;

/// A reply.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// Null: `_`, or in RESP2 a string or an array of length -1.
    #[default]
    Null,
    /// A short text, such as `OK`.
    Simple(String),
    Error(ErrorReply),
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    Array(Vec<Value>),
    /// Pairs of key and value, in the order of the reply.
    Map(Vec<(Value, Value)>),
    /// The elements in the order of the reply.
    Set(Vec<Value>),
    Double(f64),
    Boolean(bool),
    /// The digits of an integer of any length.
    BigNumber(String),
    /// Text for people.
    Verbatim {
        /// `txt` or `mkd`.
        format: String,
        text: String,
    },
    /// A push message, which is not the reply to a command.
    Push {
        /// The kind, such as `message` or `invalidate`.
        kind: String,
        /// The elements after the kind.
        data: Vec<Value>,
    },
    /// A reply with attributes.
    Attribute {
        data: Box<Value>,
        attributes: Vec<(Value, Value)>,
    },
}

impl Value {
    /// Whether this is the reply `OK`.
    pub fn is_ok(&self) -> bool {
        matches!(self, Value::Simple(text) if text == "OK")
    }

    /// The elements of an array. Empty for another value.
    pub fn elements(&self) -> &[Value] {
        if let Value::Array(elements) = self { elements } else { &[] }
    }

    /// The bytes of a bulk string.
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Value::Bulk(bytes) = self { Some(bytes) } else { None }
    }

    /// The text of a bulk string in UTF-8.
    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// The value of `name` in an array of names and values. Null if it is missing.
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

    /// The first word, such as `ERR` or `MOVED`.
    pub fn code(&self) -> &str {
        self.0.split_once(' ').map_or(self.0.as_str(), |(code, _)| code)
    }

    /// The text after the code.
    pub fn details(&self) -> Option<&str> {
        self.0.split_once(' ').map(|(_, details)| details)
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
