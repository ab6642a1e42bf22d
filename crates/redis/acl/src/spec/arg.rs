//! The arguments of a command as `COMMAND DOCS` shows them: a tree.
//!
//! ```text
//!  arg::KEY, arg::one_of("condition", &[arg::token("nx", "NX"), …]).optional()
//! ```

use std::fmt;

// Arguments that commands of several types have.
pub const KEY: Argument = key("key", 0);
pub const KEYS: Argument = KEY.multiple();
pub const NUMKEYS: Argument = integer("numkeys");
pub const SOURCE: Argument = key("source", 0);
pub const DESTINATION: Argument = key("destination", 1);
pub const TIMEOUT: Argument = double("timeout");
pub const COUNT: Argument = integer("count").token("COUNT").optional();
pub const MATCH: Argument = pattern("pattern").token("MATCH").optional();
pub const LIMIT: Argument =
    block("offset_count", &[integer("offset"), integer("count")]).token("LIMIT").optional();
pub const ORDER: Argument =
    one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional();
pub const NX_OR_XX: Argument =
    one_of("condition", &[token("nx", "NX"), token("xx", "XX")]).optional();
pub const FIELDS_AND_VALUES: Argument =
    block("field_value", &[string("field"), string("value")]).multiple();
pub const EX: Argument = integer("seconds").token("EX");
pub const PX: Argument = integer("milliseconds").token("PX");
pub const EXAT: Argument = unix_time("unix-time-seconds").token("EXAT");
pub const PXAT: Argument = unix_time("unix-time-milliseconds").token("PXAT");
pub const EXPIRY_OR_PERSIST: Argument =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("persist", "PERSIST")]).optional();
pub const EXPIRY_OR_KEEPTTL: Argument =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("keepttl", "KEEPTTL")]).optional();
pub const EXPIRY_CONDITION: Argument = one_of(
    "condition",
    &[token("nx", "NX"), token("xx", "XX"), token("gt", "GT"), token("lt", "LT")],
)
.optional();

/// An argument of a command.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: ArgumentKind,
    /// The word before it, or the word that it is.
    pub token: Option<&'static str>,
    /// Whether it may be left out, and whether it may be repeated.
    pub flags: ArgumentFlags,
    /// The version of Redis that introduced it, if later than the command.
    pub since: Option<&'static str>,
}

/// The type of an argument, in the words of `COMMAND DOCS`.
#[derive(Clone, Copy, Debug)]
pub enum ArgumentKind {
    /// A key; the number of its key specification.
    Key(usize),
    /// Any bytes.
    String,
    /// A whole number.
    Integer,
    /// A number.
    Double,
    /// A pattern of keys or names.
    Pattern,
    /// A pattern of keys that the command reads; the number of their key specification.
    KeyPattern(usize),
    /// A time stamp.
    UnixTime,
    /// The token alone.
    PureToken,
    /// One of these.
    OneOf(&'static [Argument]),
    /// All of these, in this order.
    Block(&'static [Argument]),
}

impl ArgumentKind {
    /// Its name in the reply.
    pub const fn name(self) -> &'static str {
        match self {
            ArgumentKind::Key(_) => "key",
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::Double => "double",
            ArgumentKind::Pattern | ArgumentKind::KeyPattern(_) => "pattern",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::PureToken => "pure-token",
            ArgumentKind::OneOf(_) => "oneof",
            ArgumentKind::Block(_) => "block",
        }
    }

    /// The arguments it consists of.
    pub const fn parts(self) -> &'static [Argument] {
        match self {
            ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts) => parts,
            _ => &[],
        }
    }
}

/// How often an argument may occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArgumentFlags {
    optional: bool,
    multiple: bool,
    multiple_token: bool,
}

impl ArgumentFlags {
    /// Their names in the reply.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        [
            (self.optional, "optional"),
            (self.multiple, "multiple"),
            (self.multiple_token, "multiple_token"),
        ]
        .into_iter()
        .filter_map(|(set, name)| set.then_some(name))
    }
}

impl Argument {
    const fn new(name: &'static str, kind: ArgumentKind) -> Argument {
        let flags = ArgumentFlags { optional: false, multiple: false, multiple_token: false };
        Argument { name, kind, token: None, flags, since: None }
    }

    /// It follows this word.
    pub const fn token(mut self, token: &'static str) -> Argument {
        self.token = Some(token);
        self
    }

    /// It may be left out.
    pub const fn optional(mut self) -> Argument {
        self.flags.optional = true;
        self
    }

    /// It may be repeated.
    pub const fn multiple(mut self) -> Argument {
        self.flags.multiple = true;
        self
    }

    /// If it is repeated, so is its token.
    pub const fn repeat_token(mut self) -> Argument {
        self.flags.multiple_token = true;
        self
    }

    /// This version of Redis introduced it.
    pub const fn since(mut self, version: &'static str) -> Argument {
        self.since = Some(version);
        self
    }
}

/// The syntax, as in `[LIMIT <offset> <count>]`.
impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArgumentFlags { optional, multiple, multiple_token } = self.flags;
        let parts: Vec<String> = self.kind.parts().iter().map(Argument::to_string).collect();
        let is_alone_in_brackets = optional && !multiple && self.token.is_none();
        let value = match self.kind {
            ArgumentKind::PureToken => String::new(),
            ArgumentKind::OneOf(_) if is_alone_in_brackets => parts.join(" | "),
            ArgumentKind::OneOf(_) => format!("({})", parts.join(" | ")),
            ArgumentKind::Block(_) => parts.join(" "),
            _ => format!("<{}>", self.name),
        };
        let token = self.token.unwrap_or_default();
        let text = match (multiple, multiple_token) {
            (false, _) => format!("{token} {value}"),
            (true, false) => format!("{token} {value} ..."),
            (true, true) => format!("{token} {value} [{token} ...]"),
        };
        if optional { write!(f, "[{}]", text.trim()) } else { f.write_str(text.trim()) }
    }
}

/// A key; `spec` is the number of its key specification: 0 for the first that the command declares.
pub const fn key(name: &'static str, spec: usize) -> Argument {
    Argument::new(name, ArgumentKind::Key(spec))
}

/// Any bytes.
pub const fn string(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::String)
}

/// A whole number.
pub const fn integer(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Integer)
}

/// A number.
pub const fn double(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Double)
}

/// A pattern of keys or names.
pub const fn pattern(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Pattern)
}

/// A pattern of keys that the command reads; `spec` as for [`key`].
pub const fn key_pattern(name: &'static str, spec: usize) -> Argument {
    Argument::new(name, ArgumentKind::KeyPattern(spec))
}

/// A time stamp.
pub const fn unix_time(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::UnixTime)
}

/// A word by itself.
pub const fn token(name: &'static str, token: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::PureToken).token(token)
}

/// One of several.
pub const fn one_of(name: &'static str, parts: &'static [Argument]) -> Argument {
    Argument::new(name, ArgumentKind::OneOf(parts))
}

/// Several in this order.
pub const fn block(name: &'static str, parts: &'static [Argument]) -> Argument {
    Argument::new(name, ArgumentKind::Block(parts))
}
