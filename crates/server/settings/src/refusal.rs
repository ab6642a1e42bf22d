//! Why a value is refused, in the words of Redis for clients, and in detail for operators.

use std::borrow::Cow;

/// Why a value is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Not an integer.
    NotInteger,
    /// Not a size.
    NotMemory,
    /// Neither yes nor no.
    NotYesOrNo,
    /// None of these words.
    NotOneOf(&'static [&'static str]),
    /// Out of bounds. Both bounds are formatted.
    OutOfBounds { least: String, most: String },
    /// The value in the file has this type, which is wrong.
    Type(&'static str),
    /// Another reason.
    Other(Cow<'static, str>),
}

impl Refusal {
    pub fn other(what: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal::Other(what.into())
    }

    /// The end of the error of `CONFIG SET`, as in Redis 7.2.
    pub fn for_client(&self) -> String {
        match self {
            Refusal::NotInteger => "argument couldn't be parsed into an integer".to_owned(),
            Refusal::NotMemory => "argument must be a memory value".to_owned(),
            Refusal::NotYesOrNo => "argument must be 'yes' or 'no'".to_owned(),
            Refusal::NotOneOf(words) => {
                format!("argument(s) must be one of the following: {}", words.join(", "))
            }
            Refusal::OutOfBounds { least, most } => {
                format!("argument must be between {least} and {most} inclusive")
            }
            Refusal::Type(found) => format!("argument is {found}"),
            Refusal::Other(what) => what.clone().into_owned(),
        }
    }

    /// The error for operators, which is followed by the allowed values.
    pub fn for_operator(&self) -> String {
        match self {
            Refusal::NotInteger => "not a whole number".to_owned(),
            Refusal::NotMemory => "not a size".to_owned(),
            Refusal::NotYesOrNo => "neither yes nor no".to_owned(),
            Refusal::NotOneOf(_) => "not an allowed value".to_owned(),
            Refusal::OutOfBounds { .. } => "out of bounds".to_owned(),
            Refusal::Type(found) => format!("{found} is not allowed here"),
            Refusal::Other(what) => what.clone().into_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_errors_of_redis() {
        let bounds = Refusal::OutOfBounds { least: "1".to_owned(), most: "9".to_owned() };
        for (refusal, text) in [
            (Refusal::NotInteger, "argument couldn't be parsed into an integer"),
            (Refusal::NotMemory, "argument must be a memory value"),
            (Refusal::NotYesOrNo, "argument must be 'yes' or 'no'"),
            (Refusal::NotOneOf(&["a", "b"]), "argument(s) must be one of the following: a, b"),
            (bounds, "argument must be between 1 and 9 inclusive"),
        ] {
            assert_eq!(refusal.for_client(), text);
        }
    }
}
