//! Models a command's syntax as documented by the server, and computes which arguments can still
//! follow a partially typed line.
//!
//! ```text
//! SET key value [NX|XX] [GET] [EX seconds|PX milliseconds|KEEPTTL]
//! SET k v EX ▏seconds [NX|XX] [GET]
//! ```

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArgumentKind {
    /// An arbitrary value supplied by the user, such as a key.
    Value,
    /// A keyword without a value, such as `NX`.
    Token,
    /// A choice of exactly one of the nested arguments.
    OneOf(Vec<Argument>),
    /// A sequence of all the nested arguments, in order.
    Block(Vec<Argument>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    /// The argument's name as shown in the documentation.
    pub name: String,
    /// The keyword that precedes the value, such as `EX`.
    pub token: Option<String>,
    pub kind: ArgumentKind,
    pub is_optional: bool,
    pub is_multiple: bool,
    /// Whether the keyword must be repeated before each value.
    pub repeats_token: bool,
}

impl Argument {
    /// Formats the argument in documentation syntax, with brackets around optional parts.
    pub fn format_syntax(&self) -> String {
        let once = self.once();
        let text = match (self.is_multiple, &self.token) {
            (false, _) => once,
            (true, Some(token)) if !self.repeats_token && self.kind != ArgumentKind::Token => {
                let value = self.value();
                format!("{token} {value} [{value} ...]")
            }
            (true, _) => format!("{once} [{once} ...]"),
        };
        if self.is_optional { format!("[{text}]") } else { text }
    }

    fn once(&self) -> String {
        match (&self.token, &self.kind) {
            (Some(token), ArgumentKind::Token) => token.clone(),
            (Some(token), _) => format!("{token} {}", self.value()),
            (None, _) => self.value(),
        }
    }

    fn value(&self) -> String {
        match &self.kind {
            ArgumentKind::Value | ArgumentKind::Token => self.name.clone(),
            ArgumentKind::Block(parts) => joined(parts, " "),
            ArgumentKind::OneOf(choices) => joined(choices, "|"),
        }
    }

    /// If `word` is one of this argument's keywords, returns the arguments that must follow it.
    fn after_token(&self, word: &str) -> Option<Vec<Argument>> {
        if self.token.as_ref().is_some_and(|token| token.eq_ignore_ascii_case(word)) {
            return Some(match &self.kind {
                ArgumentKind::Token => Vec::new(),
                _ => vec![self.plain()],
            });
        }
        match (&self.token, &self.kind) {
            (None, ArgumentKind::OneOf(choices)) => {
                choices.iter().find_map(|choice| choice.after_token(word))
            }
            (None, ArgumentKind::Block(parts)) => {
                let (first, rest) = parts.split_first()?;
                let mut after = first.after_token(word)?;
                after.extend_from_slice(rest);
                Some(after)
            }
            _ => None,
        }
    }

    /// Returns a copy of this argument that is mandatory and has no keyword.
    fn plain(&self) -> Argument {
        Argument { token: None, is_optional: false, ..self.clone() }
    }

    /// Returns whether the argument can start with an arbitrary value rather than a keyword.
    fn takes_any_word(&self) -> bool {
        match (&self.token, &self.kind) {
            (Some(_), _) | (None, ArgumentKind::Token) => false,
            (None, ArgumentKind::Value) => true,
            (None, ArgumentKind::OneOf(choices)) => choices.iter().any(Argument::takes_any_word),
            (None, ArgumentKind::Block(parts)) => {
                parts.first().is_some_and(Argument::takes_any_word)
            }
        }
    }

    /// Returns what remains of this argument once its first value has been typed.
    fn after_any_word(&self) -> Vec<Argument> {
        let mut left = match &self.kind {
            ArgumentKind::Block(parts) => match parts.split_first() {
                Some((first, rest)) => {
                    let mut left = first.after_any_word();
                    left.extend_from_slice(rest);
                    left
                }
                None => Vec::new(),
            },
            _ => Vec::new(),
        };
        if self.is_multiple {
            left.push(Argument { is_optional: true, ..self.clone() });
        }
        left
    }
}

fn joined(arguments: &[Argument], separator: &str) -> String {
    arguments.iter().map(Argument::format_syntax).collect::<Vec<_>>().join(separator)
}

/// Formats a complete argument list in documentation syntax.
pub fn format_arguments(arguments: &[Argument]) -> String {
    joined(arguments, " ")
}

/// Formats the arguments that can still follow the already typed `words`.
pub fn remaining_arguments_hint<'a>(
    arguments: &[Argument],
    words: impl Iterator<Item = &'a str>,
) -> String {
    let mut left = arguments.to_vec();
    for word in words {
        let token = left
            .iter()
            .enumerate()
            .find_map(|(index, argument)| argument.after_token(word).map(|after| (index, after)));
        // Options may appear in any order, but only after all required positional arguments.
        let must =
            left.iter().position(|argument| !argument.is_optional && argument.token.is_none());
        let any = left.iter().position(Argument::takes_any_word);
        match (token, any) {
            (Some((index, after)), _) if must.is_none_or(|must| index <= must) => {
                let again = left[index].clone();
                left.remove(index);
                if again.is_multiple && again.repeats_token {
                    left.insert(index, Argument { is_optional: true, ..again });
                }
                // A keyword's value must immediately follow the keyword, so put it first in the
                // hint.
                left.splice(0..0, after);
            }
            (_, Some(index)) => {
                let after = left[index].after_any_word();
                left.splice(index..=index, after);
                // The user has skipped the optional arguments before this one.
                left.drain(..index);
            }
            _ => return String::new(),
        }
    }
    left.iter().map(again).collect::<Vec<_>>().join(" ")
}

/// Formats an argument for a hint, shortening an optional repeatable value to `[key ...]`.
fn again(argument: &Argument) -> String {
    if argument.is_multiple && argument.is_optional && argument.token.is_none() {
        return format!("[{} ...]", argument.once());
    }
    argument.format_syntax()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(name: &str) -> Argument {
        Argument {
            name: name.to_owned(),
            token: None,
            kind: ArgumentKind::Value,
            is_optional: false,
            is_multiple: false,
            repeats_token: false,
        }
    }

    fn token(name: &str) -> Argument {
        Argument { token: Some(name.to_owned()), kind: ArgumentKind::Token, ..value(name) }
    }

    fn with(token: &str, name: &str) -> Argument {
        Argument { token: Some(token.to_owned()), ..value(name) }
    }

    fn optional(argument: Argument) -> Argument {
        Argument { is_optional: true, ..argument }
    }

    fn set() -> Vec<Argument> {
        let condition = ArgumentKind::OneOf(vec![token("NX"), token("XX")]);
        let expiry = ArgumentKind::OneOf(vec![with("EX", "seconds"), token("KEEPTTL")]);
        vec![
            value("key"),
            value("value"),
            optional(Argument { kind: condition, ..value("condition") }),
            optional(token("GET")),
            optional(Argument { kind: expiry, ..value("expiration") }),
        ]
    }

    fn hint(arguments: &[Argument], line: &str) -> String {
        remaining_arguments_hint(arguments, line.split_whitespace())
    }

    #[test]
    fn the_syntax_is_as_documented() {
        assert_eq!(format_arguments(&set()), "key value [NX|XX] [GET] [EX seconds|KEEPTTL]");
        let many = Argument { is_multiple: true, ..value("key") };
        assert_eq!(many.format_syntax(), "key [key ...]");
        let pair = ArgumentKind::Block(vec![value("key"), value("value")]);
        let pairs = Argument { kind: pair, is_multiple: true, ..value("data") };
        assert_eq!(pairs.format_syntax(), "key value [key value ...]");
        let get = Argument { is_multiple: true, repeats_token: true, ..with("GET", "pattern") };
        assert_eq!(optional(get.clone()).format_syntax(), "[GET pattern [GET pattern ...]]");
        let keys = Argument { repeats_token: false, ..get };
        assert_eq!(keys.format_syntax(), "GET pattern [pattern ...]");
    }

    #[test]
    fn what_is_typed_is_not_hinted_again() {
        let set = set();
        assert_eq!(hint(&set, "k"), "value [NX|XX] [GET] [EX seconds|KEEPTTL]");
        assert_eq!(hint(&set, "k v"), "[NX|XX] [GET] [EX seconds|KEEPTTL]");
        assert_eq!(hint(&set, "k v nx"), "[GET] [EX seconds|KEEPTTL]");
        assert_eq!(hint(&set, "k v ex"), "seconds [NX|XX] [GET]");
        assert_eq!(hint(&set, "k v EX 10 GET"), "[NX|XX]");
        assert_eq!(hint(&set, "k nx"), "[NX|XX] [GET] [EX seconds|KEEPTTL]");
        assert_eq!(hint(&set, "k v what"), "");
    }

    #[test]
    fn repeatable_arguments_stay_in_the_hint() {
        let many = [Argument { is_multiple: true, ..value("key") }];
        assert_eq!(hint(&many, ""), "key [key ...]");
        assert_eq!(hint(&many, "a"), "[key ...]");
        assert_eq!(hint(&many, "a b"), "[key ...]");
        let pair = ArgumentKind::Block(vec![value("key"), value("value")]);
        let pairs = [Argument { kind: pair, is_multiple: true, ..value("data") }];
        assert_eq!(hint(&pairs, "a"), "value [key value ...]");
        assert_eq!(hint(&pairs, "a 1"), "[key value ...]");
        assert_eq!(hint(&pairs, "a 1 b"), "value [key value ...]");
    }
}
