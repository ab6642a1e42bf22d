//! Which arguments of a request are keys, and what the command does with each.
//!
//! ```text
//!  GET key                     begins at 1, one key
//!  EVAL script 2 key key arg   begins at 2, which counts them
//!  XREAD STREAMS key key id id begins after a word, half of what follows
//! ```

use std::fmt;

use aryavarth_resp::{Args, Arguments};
use aryavarth_types::integer;

use super::Spec;
use super::flags::{Flags, KeyFlags};

/// Where some keys of a command are: a key specification of Redis.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Where to begin.
    pub begin: Begin,
    /// How to go on from there.
    pub find: FindKeys,
    /// What the command does with them.
    pub flags: KeyFlags,
}

/// Finds a key among the arguments of a request.
pub type FindKey = fn(&dyn Arguments) -> Option<usize>;

/// The argument at which a key specification begins.
#[derive(Clone, Copy, Debug)]
pub enum Begin {
    /// The one with this number; the name of the command is number 0.
    Index(u8),
    /// The one after an option.
    After {
        /// The name of the option, in upper case.
        word: &'static str,
        /// Where clients begin to look for it.
        from: i8,
        /// The parser of the command. Clients may take the value of another option for the name of
        /// this one.
        find: FindKey,
    },
    /// This function finds it. Clients cannot compute its position.
    Unknown(FindKey),
}

impl Begin {
    /// The number of the argument, which may be past the last. `None` if the option is missing.
    #[inline(always)]
    fn number<A: Arguments + ?Sized>(self, arguments: &A) -> Option<usize> {
        match self {
            Begin::Index(index) => Some(usize::from(index)),
            Begin::After { find, .. } | Begin::Unknown(find) => find(&arguments),
        }
    }
}

/// How to find keys from where a specification begins.
#[derive(Clone, Copy, Debug)]
pub enum FindKeys {
    /// Every `step`-th argument.
    Range {
        /// The last one, counted from where it begins; negative, from the end (-1 is the last).
        last: i32,
        /// From one key to the next.
        step: u8,
        /// If not 0, only the first of so many equal parts of what follows are keys.
        limit: u8,
    },
    /// The argument where it begins says how many keys there are.
    Counted {
        /// The first, counted from where it begins.
        first: u8,
        /// From one key to the next.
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
    /// As many as `GEORADIUS` has.
    const MOST: usize = 3;

    /// Those of a command without keys.
    pub const NONE: KeySpecs = {
        let unused = KeySpec {
            begin: Begin::Index(0),
            find: FindKeys::Range { last: 0, step: 1, limit: 0 },
            flags: KeyFlags::NONE,
        };
        KeySpecs { specs: [unused; KeySpecs::MOST], count: 0 }
    };

    /// These and another one.
    pub const fn with(mut self, spec: KeySpec) -> KeySpecs {
        self.specs[self.count as usize] = spec;
        self.count += 1;
        self
    }

    /// Whether there are none.
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The specifications in order.
    #[inline]
    pub fn as_slice(&self) -> &[KeySpec] {
        &self.specs[..usize::from(self.count)]
    }
}

/// The fields first, last and step of `COMMAND INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key; zero if there is none.
    pub first: i64,
    /// The last one; negative, from the end.
    pub last: i64,
    /// From one key to the next.
    pub step: i64,
}

/// A key among the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPosition {
    /// Which argument it is.
    pub index: usize,
    /// What the command does with it.
    pub flags: KeyFlags,
}

/// Why `COMMAND GETKEYS` has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysError {
    /// The command has no keys.
    NoKeys,
    /// Too few arguments or too many.
    Arity,
    /// The number of keys is none, or more than there are arguments.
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

impl Spec {
    /// The numbers of those `arguments` that are keys or shard channels, without allocating. Of
    /// arguments that the command will refuse it yields the keys that are certain.
    #[inline]
    pub fn keys<'a, A: Arguments + ?Sized>(
        &'a self,
        arguments: &'a A,
    ) -> impl Iterator<Item = usize> {
        self.declared_keys(arguments).map(|key| key.index)
    }

    /// The keys among `arguments`, each with what the command does with it: what access lists ask
    /// for.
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

    /// The [`keys`](Spec::keys) themselves.
    #[inline]
    pub fn key_names<'a, 'r>(&'a self, args: &'a Args<'r>) -> impl Iterator<Item = &'r [u8]> {
        self.keys(args).filter_map(|key| args.get(key))
    }

    /// All keys of a request that may write, and none of other requests.
    pub fn keys_to_write<'r>(&self, args: Args<'r>) -> Vec<&'r [u8]> {
        if self.may_write() { self.key_names(&args).collect() } else { Vec::new() }
    }

    /// Whether it may use keys that are not among its arguments, as `SORT` does with `BY`.
    pub fn may_use_undeclared_keys(&self) -> bool {
        let is_unknown = |spec: &KeySpec| matches!(spec.begin, Begin::Unknown(_));
        self.writes_all_keys() || self.key_specs.as_slice().iter().any(is_unknown)
    }

    #[inline(always)]
    fn declared_keys<'a, A: Arguments + ?Sized>(&'a self, arguments: &'a A) -> Keys<'a, A> {
        let specs = self.key_specs.as_slice();
        Keys { specs, arguments, at: 0, end: 0, step: 1, flags: KeyFlags::NONE }
    }

    /// What `COMMAND INFO` shows of the keys in its fields four to six.
    pub fn key_range(&self) -> KeyRange {
        let mut whole = KeyRange::default();
        for spec in self.key_specs.as_slice() {
            let Begin::Index(begin) = spec.begin else { continue };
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

/// Where the keys are, for `COMMAND GETKEYS` and `COMMAND GETKEYSANDFLAGS`. For a container give
/// the subcommand; `arguments` begin with the container's name all the same.
pub fn key_positions<A: Arguments + ?Sized>(
    command: &Spec,
    arguments: &A,
) -> Result<Vec<KeyPosition>, KeysError> {
    let mut specs = command.key_specs.as_slice().iter();
    if specs.all(|spec| spec.flags.contains(KeyFlags::NOT_KEY)) {
        return Err(KeysError::NoKeys);
    }
    if !command.accepts(arguments.count()) {
        return Err(KeysError::Arity);
    }
    let positions: Vec<_> = command.accessed_keys(arguments).collect();
    if positions.is_empty() && !command.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Err(KeysError::Arguments);
    }
    Ok(positions)
}

/// The keys of a request, as the specifications of its command define them.
struct Keys<'a, A: ?Sized> {
    /// Those not begun.
    specs: &'a [KeySpec],
    arguments: &'a A,
    /// The next key of the one begun, if below the end.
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
                // A count that does not fit leaves the keys unknown.
                self.end = if end <= count { end } else { 0 };
            }
        }
    }
}

fn counted<A: Arguments + ?Sized>(arguments: &A, index: usize) -> usize {
    if index >= arguments.count() {
        return 0;
    }
    // As the commands parse it.
    let count = integer::parse_i64(arguments.argument(index));
    count.and_then(|count| count.try_into().ok()).unwrap_or(0)
}

/// Whether one of the arguments from number `from` on is `word`, in any case.
pub fn any(arguments: &dyn Arguments, from: usize, word: &[u8]) -> bool {
    (from..arguments.count()).any(|index| arguments.argument(index).eq_ignore_ascii_case(word))
}
