//! Key specifications, which describe which arguments of a request are keys and how the command
//! accesses them.
//!
//! ```text
//!  GET key                      argument 1 is the only key
//!  EVAL script 2 key key arg    argument 2 gives the number of keys
//!  XREAD STREAMS key key id id  the keys are the first half of the arguments after STREAMS
//! ```

use std::fmt;

use aryavarth_resp::{Args, Arguments};
use aryavarth_types::integer;

use super::CommandSpec;
use super::flags::{Flags, KeyFlags};

/// A Redis key specification, which locates one group of keys among a command's arguments.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// The argument at which the search for keys starts.
    pub begin: BeginSearch,
    /// How to find the keys, relative to the starting argument.
    pub find: FindKeys,
    /// How the command accesses these keys.
    pub flags: KeyFlags,
}

/// A function that returns the index of a key among a request's arguments.
pub type FindKey = fn(&dyn Arguments) -> Option<usize>;

/// The argument at which a key specification begins.
#[derive(Clone, Copy, Debug)]
pub enum BeginSearch {
    /// Starts at a fixed argument index, where the command name is index 0.
    Index(u8),
    /// Starts at the argument that follows a keyword.
    After {
        /// The keyword, in uppercase.
        word: &'static str,
        /// The argument index at which clients start searching for the keyword.
        from: i8,
        /// Finds the position by parsing the command. A plain keyword search, as clients do it, can
        /// mistake another option's value for the keyword.
        find: FindKey,
    },
    /// Starts at a position that this function computes, and that clients cannot determine.
    Unknown(FindKey),
}

impl BeginSearch {
    /// Returns the index of the starting argument, which may be out of range, or `None` if the
    /// keyword is absent.
    #[inline(always)]
    fn number<A: Arguments + ?Sized>(self, arguments: &A) -> Option<usize> {
        match self {
            BeginSearch::Index(index) => Some(usize::from(index)),
            BeginSearch::After { find, .. } | BeginSearch::Unknown(find) => find(&arguments),
        }
    }
}

/// How to find a command's keys, starting from the argument at which the key specification begins.
#[derive(Clone, Copy, Debug)]
pub enum FindKeys {
    /// The keys are every `step`-th argument in a range.
    Range {
        /// Offset of the last key from the starting argument. Negative values count from the end,
        /// so -1 is the last argument.
        last: i32,
        /// Distance between consecutive keys, in arguments.
        step: u8,
        /// If nonzero, only the first `1 / limit` of the remaining arguments are keys.
        limit: u8,
    },
    /// The starting argument gives the number of keys, as `numkeys` does in `EVAL`.
    Counted {
        /// Offset of the first key from the argument that holds the count.
        first: u8,
        /// Distance between consecutive keys, in arguments.
        step: u8,
    },
}

/// The key specifications of a command.
#[derive(Clone, Copy, Debug)]
pub struct KeySpecs {
    specs: [KeySpec; KeySpecs::MOST],
    count: u8,
}

impl KeySpecs {
    /// Maximum number of key specifications per command, which `GEORADIUS` reaches.
    const MOST: usize = 3;

    /// The empty list, for commands without keys.
    pub const NONE: KeySpecs = {
        let unused = KeySpec {
            begin: BeginSearch::Index(0),
            find: FindKeys::Range { last: 0, step: 1, limit: 0 },
            flags: KeyFlags::NONE,
        };
        KeySpecs { specs: [unused; KeySpecs::MOST], count: 0 }
    };

    /// Appends a key specification.
    pub const fn with(mut self, spec: KeySpec) -> KeySpecs {
        self.specs[self.count as usize] = spec;
        self.count += 1;
        self
    }

    /// Returns whether the command has no key specifications.
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the key specifications in declaration order.
    #[inline]
    pub fn as_slice(&self) -> &[KeySpec] {
        &self.specs[..usize::from(self.count)]
    }
}

/// The first key, last key and step fields of a `COMMAND INFO` reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// Argument index of the first key, or zero if there are no keys.
    pub first: i64,
    /// Argument index of the last key. Negative values count from the end.
    pub last: i64,
    /// Distance between consecutive keys, in arguments.
    pub step: i64,
}

/// The position of a key in a request, and how the command accesses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPosition {
    /// The key's argument index.
    pub index: usize,
    /// How the command accesses the key.
    pub flags: KeyFlags,
}

/// An error from `COMMAND GETKEYS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysError {
    /// The command has no keys.
    NoKeys,
    /// The request has the wrong number of arguments.
    Arity,
    /// The key count is zero, invalid, or larger than the number of arguments.
    Arguments,
}

impl fmt::Display for KeysError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeysError::NoKeys => "The command has no key arguments",
            KeysError::Arity => "Invalid number of arguments specified for command",
            KeysError::Arguments => "Invalid arguments specified for command",
        })
    }
}

impl std::error::Error for KeysError {}

impl CommandSpec {
    /// Returns the indexes of the arguments that are keys or shard channels, without allocating.
    /// For a malformed request, it yields only the keys that can be identified with certainty.
    #[inline]
    pub fn key_indexes<'a, A: Arguments + ?Sized>(
        &'a self,
        arguments: &'a A,
    ) -> impl Iterator<Item = usize> {
        self.declared_keys(arguments).map(|key| key.index)
    }

    /// Returns the keys in `arguments` together with how each is accessed, for permission checks.
    pub fn accessed_keys<'a, A: Arguments + ?Sized>(
        &'a self,
        arguments: &'a A,
    ) -> impl Iterator<Item = KeyPosition> {
        let actual = self.key_flags.map(|flags| flags(&arguments));
        let keys = self.declared_keys(arguments);
        let keys = keys.filter(|key| !key.flags.contains(KeyFlags::NOT_KEY));
        keys.map(move |KeyPosition { index, flags }| KeyPosition {
            index,
            flags: actual.unwrap_or(flags),
        })
    }

    /// Like [`key_indexes`](CommandSpec::key_indexes), but returns the keys themselves instead of
    /// their indexes.
    #[inline]
    pub fn key_names<'a, 'r>(&'a self, args: &'a Args<'r>) -> impl Iterator<Item = &'r [u8]> {
        self.key_indexes(args).filter_map(|key| args.get(key))
    }

    /// Returns all keys of the request if the command may write, and no keys otherwise.
    pub fn keys_to_write<'r>(&self, args: Args<'r>) -> Vec<&'r [u8]> {
        if self.may_write() { self.key_names(&args).collect() } else { Vec::new() }
    }

    /// Returns whether the command may access keys that are not among its arguments, as `SORT` does
    /// with `BY`.
    pub fn may_use_undeclared_keys(&self) -> bool {
        let is_unknown = |spec: &KeySpec| matches!(spec.begin, BeginSearch::Unknown(_));
        self.writes_all_keys() || self.key_specs.as_slice().iter().any(is_unknown)
    }

    #[inline(always)]
    fn declared_keys<'a, A: Arguments + ?Sized>(&'a self, arguments: &'a A) -> Keys<'a, A> {
        let specs = self.key_specs.as_slice();
        Keys { specs, arguments, at: 0, end: 0, step: 1, flags: KeyFlags::NONE }
    }

    /// Returns the first key, last key and step, which are fields four to six of `COMMAND INFO`.
    pub fn key_range(&self) -> KeyRange {
        let mut whole = KeyRange::default();
        for spec in self.key_specs.as_slice() {
            let BeginSearch::Index(begin) = spec.begin else { continue };
            let FindKeys::Range { last, step, .. } = spec.find else { continue };
            let begin = i64::from(begin);
            let last = i64::from(last);
            if whole.first == 0 {
                whole.first = begin;
            }
            whole.last = if last < 0 { last } else { begin + last };
            whole.step = i64::from(step);
        }
        whole
    }
}

/// Locates the keys of a request for `COMMAND GETKEYS` and `COMMAND GETKEYSANDFLAGS`. For a command
/// with subcommands, `command` must be the spec of the subcommand, while `arguments` still starts
/// with the name of the parent command.
pub fn key_positions<A: Arguments + ?Sized>(
    command: &CommandSpec,
    arguments: &A,
) -> Result<Vec<KeyPosition>, KeysError> {
    let mut specs = command.key_specs.as_slice().iter();
    if specs.all(|spec| spec.flags.contains(KeyFlags::NOT_KEY)) {
        return Err(KeysError::NoKeys);
    }
    if !command.accepts_arg_count(arguments.count()) {
        return Err(KeysError::Arity);
    }
    let positions: Vec<_> = command.accessed_keys(arguments).collect();
    if positions.is_empty() && !command.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Err(KeysError::Arguments);
    }
    Ok(positions)
}

/// An iterator over the keys of a request, driven by the command's key specifications.
struct Keys<'a, A: ?Sized> {
    /// The key specifications that remain to be processed.
    specs: &'a [KeySpec],
    arguments: &'a A,
    /// Index of the next key of the current specification, which is exhausted once this reaches
    /// `end`.
    at: usize,
    end: usize,
    step: usize,
    flags: KeyFlags,
}

impl<A: Arguments + ?Sized> Iterator for Keys<'_, A> {
    type Item = KeyPosition;

    #[inline]
    fn next(&mut self) -> Option<KeyPosition> {
        while self.at >= self.end {
            let (spec, rest) = self.specs.split_first()?;
            self.specs = rest;
            self.begin(spec);
        }
        let index = self.at;
        self.at += self.step;
        Some(KeyPosition { index, flags: self.flags })
    }
}

impl<A: Arguments + ?Sized> Keys<'_, A> {
    #[inline]
    fn begin(&mut self, spec: &KeySpec) {
        (self.at, self.end) = (0, 0);
        let Some(begin) = spec.begin.number(self.arguments) else { return };
        let count = self.arguments.count();
        self.flags = spec.flags;
        match spec.find {
            FindKeys::Range { last, step, limit } => {
                let first = begin as isize;
                let after = count as isize;
                let last = match (last as isize, limit) {
                    (last @ 0.., _) => first + last,
                    (last, 0) => after + last,
                    (last, limit) => first + (after - first) / isize::from(limit) + last,
                };
                (self.at, self.step) = (begin, usize::from(step));
                self.end = count.min(usize::try_from(last + 1).unwrap_or(0));
            }
            FindKeys::Counted { first, step } => {
                let keys = counted(self.arguments, begin);
                (self.at, self.step) = (begin + usize::from(first), usize::from(step));
                let end = keys.saturating_mul(self.step).saturating_add(self.at);
                // Yield no keys if the count exceeds the available arguments.
                self.end = if end <= count { end } else { 0 };
            }
        }
    }
}

fn counted<A: Arguments + ?Sized>(arguments: &A, index: usize) -> usize {
    if index >= arguments.count() {
        return 0;
    }
    // Parse the count exactly as the commands themselves do.
    let count = integer::parse_i64(arguments.argument(index));
    count.and_then(|count| count.try_into().ok()).unwrap_or(0)
}

/// Returns whether any argument from index `start_index` onwards equals `word`, ignoring case.
pub fn contains_keyword(arguments: &dyn Arguments, start_index: usize, word: &[u8]) -> bool {
    (start_index..arguments.count())
        .any(|index| arguments.argument(index).eq_ignore_ascii_case(word))
}
