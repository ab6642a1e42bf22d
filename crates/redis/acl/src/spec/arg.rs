//! Describes a command's arguments as a tree, in the form that `COMMAND DOCS` returns.
//!
//! ```text
//!  arg::KEY, arg::one_of("condition", &[arg::token("nx", "NX"), …]).optional()
//! ```

use std::fmt;

// Arguments shared by the commands of several data types.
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

/// The documentation of one command argument.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// The argument's name.
    pub name: &'static str,
    /// The argument's type.
    pub kind: ArgumentKind,
    /// The keyword that precedes the value, or the keyword itself for a pure token.
    pub token: Option<&'static str>,
    /// Whether the argument is optional, and whether it may be repeated.
    pub flags: ArgumentFlags,
    /// The Redis version that introduced the argument, if it is newer than the command.
    pub since: Option<&'static str>,
}

/// The type of an argument, as reported by `COMMAND DOCS`.
#[derive(Clone, Copy, Debug)]
pub enum ArgumentKind {
    /// A key, with the index of its key specification.
    Key(usize),
    /// An arbitrary byte string.
    String,
    /// An integer.
    Integer,
    /// A floating-point number.
    Double,
    /// A glob pattern that matches keys or names.
    Pattern,
    /// A pattern for keys that the command reads, with the index of their key specification.
    KeyPattern(usize),
    /// A Unix timestamp.
    UnixTime,
    /// A keyword that takes no value, such as `NX`.
    PureToken,
    /// Exactly one of the nested arguments.
    OneOf(&'static [Argument]),
    /// All of the nested arguments, in order.
    Block(&'static [Argument]),
}

impl ArgumentKind {
    /// Returns the name of this type in `COMMAND DOCS` replies.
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

    /// Returns the nested arguments of a `OneOf` or `Block`, or an empty slice for other types.
    pub const fn nested_arguments(self) -> &'static [Argument] {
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
    /// Returns the names of the flags that are set, as `COMMAND DOCS` reports them.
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

    /// Sets the keyword that precedes the argument.
    pub const fn token(mut self, token: &'static str) -> Argument {
        self.token = Some(token);
        self
    }

    /// Marks the argument as optional.
    pub const fn optional(mut self) -> Argument {
        self.flags.optional = true;
        self
    }

    /// Marks the argument as repeatable.
    pub const fn multiple(mut self) -> Argument {
        self.flags.multiple = true;
        self
    }

    /// Specifies that the keyword is repeated with each occurrence of the argument.
    pub const fn repeat_token(mut self) -> Argument {
        self.flags.multiple_token = true;
        self
    }

    /// Sets the Redis version that introduced the argument.
    pub const fn since(mut self, version: &'static str) -> Argument {
        self.since = Some(version);
        self
    }
}

/// Formats the argument's syntax, for example `[LIMIT <offset> <count>]`.
impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArgumentFlags { optional, multiple, multiple_token } = self.flags;
        let parts: Vec<String> =
            self.kind.nested_arguments().iter().map(Argument::to_string).collect();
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

/// Declares a key argument. `spec` is the zero-based index of its key specification in the command.
pub const fn key(name: &'static str, spec: usize) -> Argument {
    Argument::new(name, ArgumentKind::Key(spec))
}

/// Declares an argument that takes an arbitrary byte string.
pub const fn string(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::String)
}

/// Declares an integer argument.
pub const fn integer(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Integer)
}

/// Declares a floating-point argument.
pub const fn double(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Double)
}

/// Declares an argument that is a glob pattern for keys or names.
pub const fn pattern(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Pattern)
}

/// Declares a pattern for keys that the command reads. `spec` has the same meaning as in [`key`].
pub const fn key_pattern(name: &'static str, spec: usize) -> Argument {
    Argument::new(name, ArgumentKind::KeyPattern(spec))
}

/// Declares a Unix timestamp argument.
pub const fn unix_time(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::UnixTime)
}

/// Declares a keyword that takes no value, such as `NX`.
pub const fn token(name: &'static str, token: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::PureToken).token(token)
}

/// Declares a choice of exactly one of `parts`.
pub const fn one_of(name: &'static str, parts: &'static [Argument]) -> Argument {
    Argument::new(name, ArgumentKind::OneOf(parts))
}

/// Declares a group of arguments that appear together, in order.
pub const fn block(name: &'static str, parts: &'static [Argument]) -> Argument {
    Argument::new(name, ArgumentKind::Block(parts))
}
