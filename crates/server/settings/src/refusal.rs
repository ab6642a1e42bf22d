//! Errors for invalid setting values, worded like Redis for clients and in more detail for
//! operators.

use std::borrow::Cow;

/// The reason why a setting's value was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidValue {
    /// The value is not an integer.
    NotInteger,
    /// The value is not a valid size.
    NotMemory,
    /// The value is neither `yes` nor `no`.
    NotYesOrNo,
    /// The value is not one of the listed keywords.
    NotOneOf(&'static [&'static str]),
    /// The value is out of range. The bounds are already formatted for display.
    OutOfBounds { least: String, most: String },
    /// The value has the wrong TOML type. Holds a description of the type that was found.
    Type(&'static str),
    /// Any other problem, described by the message.
    Other(Cow<'static, str>),
}

impl InvalidValue {
    pub fn other(reason: impl Into<Cow<'static, str>>) -> InvalidValue {
        InvalidValue::Other(reason.into())
    }

    /// Returns the reason as Redis 7.2 words it at the end of a `CONFIG SET` error.
    pub fn client_message(&self) -> String {
        match self {
            InvalidValue::NotInteger => "argument couldn't be parsed into an integer".to_owned(),
            InvalidValue::NotMemory => "argument must be a memory value".to_owned(),
            InvalidValue::NotYesOrNo => "argument must be 'yes' or 'no'".to_owned(),
            InvalidValue::NotOneOf(words) => {
                format!("argument(s) must be one of the following: {}", words.join(", "))
            }
            InvalidValue::OutOfBounds { least, most } => {
                format!("argument must be between {least} and {most} inclusive")
            }
            InvalidValue::Type(found) => format!("argument is {found}"),
            InvalidValue::Other(what) => what.clone().into_owned(),
        }
    }

    /// Returns the reason as worded for operators. The caller appends the allowed values.
    pub fn operator_message(&self) -> String {
        match self {
            InvalidValue::NotInteger => "not a whole number".to_owned(),
            InvalidValue::NotMemory => "not a size".to_owned(),
            InvalidValue::NotYesOrNo => "neither yes nor no".to_owned(),
            InvalidValue::NotOneOf(_) => "not an allowed value".to_owned(),
            InvalidValue::OutOfBounds { .. } => "out of bounds".to_owned(),
            InvalidValue::Type(found) => format!("{found} is not allowed here"),
            InvalidValue::Other(what) => what.clone().into_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_errors_of_redis() {
        let bounds = InvalidValue::OutOfBounds { least: "1".to_owned(), most: "9".to_owned() };
        for (refusal, text) in [
            (InvalidValue::NotInteger, "argument couldn't be parsed into an integer"),
            (InvalidValue::NotMemory, "argument must be a memory value"),
            (InvalidValue::NotYesOrNo, "argument must be 'yes' or 'no'"),
            (InvalidValue::NotOneOf(&["a", "b"]), "argument(s) must be one of the following: a, b"),
            (bounds, "argument must be between 1 and 9 inclusive"),
        ] {
            assert_eq!(refusal.client_message(), text);
        }
    }
}
