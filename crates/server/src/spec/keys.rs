//! Which arguments of a request are keys, and what the command does with each.
//!
//! ```text
//!  GET key                     begins at 1, one key
//!  EVAL script 2 key key arg   begins at 2, which counts them
//!  XREAD STREAMS key key id id begins after a word, half of what follows
//! ```

use std::fmt;

use super::Spec;
use super::flags::{Flags, KeyFlags};
use crate::resp::{Args, Arguments};
use crate::value::integer;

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
            let (begin, last) = (i64::from(begin), i64::from(last));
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
                let (first, after) = (begin as isize, count as isize);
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
pub(crate) fn any(arguments: &dyn Arguments, from: usize, word: &[u8]) -> bool {
    (from..arguments.count()).any(|index| arguments.argument(index).eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::command::registry::{find, find_full};

    /// The keys of a line, each as index:flags.
    fn keys(line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let spec = find(words[0].as_bytes()).unwrap();
        let spec = match spec.has_subcommands() {
            false => spec,
            true => find_full(format!("{}|{}", words[0], words[1]).as_bytes()).unwrap(),
        };
        show(spec, &words)
    }

    fn show(spec: &Command, words: &[&str]) -> String {
        match key_positions(spec, words) {
            Ok(keys) => {
                let text = keys.iter().map(|key| {
                    format!("{}:{}", key.index, key.flags.names().collect::<Vec<_>>().join("+"))
                });
                text.collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn keys_and_what_is_done_with_them() {
        let expected = [
            ("get k", "1:RO+access"),
            ("set k v", "1:OW+update"),
            ("set k v nx GET", "1:RW+access+update"),
            ("set k v IFEQ x", "1:RW+access+update"),
            ("delex k", "1:RM+delete"),
            ("delex k ifdne x", "1:RW+access+delete"),
            ("mget a b c", "1:RO+access 2:RO+access 3:RO+access"),
            ("mset a 1 b 2", "1:OW+update 3:OW+update"),
            ("copy a b db 1", "1:RO+access 2:OW+update"),
            ("rename a b", "1:RW+access+delete 2:OW+update"),
            ("lcs a b len", "1:RO+access 2:RO+access"),
            ("bitop and d a b", "2:OW+update 3:RO+access 4:RO+access"),
            ("bitfield k get u8 0", "1:RO+access"),
            ("bitfield k", "1:RO+access"),
            ("bitfield k overflow sat incrby u8 0 1", "1:RW+access+update"),
            ("object encoding k", "2:RO"),
            ("memory usage k samples 1", "2:RO"),
            ("msetex 2 a 1 b 2 ex 9", "2:OW+update 4:OW+update"),
            ("georadius k 0 0 1 m count 5 storedist d", "1:RO+access 9:OW+update"),
            ("sort k by w_* get # limit 0 store", "1:RO+access"),
            ("sort k store a desc store b", "1:RO+access 6:OW+update"),
            ("sort k get store store d", "1:RO+access 5:OW+update"),
            ("del a b", "1:RM+delete 2:RM+delete"),
            ("xread count 2 streams a b 0 0", "4:RO+access 5:RO+access"),
            ("xreadgroup group streams b streams a >", "5:RO+access"),
            ("xreadgroup group g streams streams a b > >", "5:RO+access 6:RO+access"),
            ("xread count streams streams a 0", "4:RO+access"),
            ("xread streams streams count 0 0", "2:RO+access 3:RO+access"),
            ("xread block 1 a streams b 0", "Invalid arguments specified for command"),
            ("georadius k 0 0 1 m store a storedist b store c", "1:RO+access 11:OW+update"),
            ("georadius k 0 0 1 m store storedist count 1", "1:RO+access 7:OW+update"),
            ("georadiusbymember k m 1 m storedist a store b", "1:RO+access 8:OW+update"),
            ("sort k by store get limit store a store b", "1:RO+access 9:OW+update"),
            ("xgroup create k g $", "2:RW+insert"),
            ("eval script 1 a b", "3:RW+access+update"),
            ("eval script 0 a b", ""),
        ];
        for (line, wanted) in expected {
            assert_eq!(keys(line), wanted, "{line}");
        }
    }

    #[test]
    fn no_keys_says_why() {
        assert_eq!(keys("ping"), "The command has no key arguments");
        assert_eq!(keys("get"), "Invalid number of arguments specified for command");
        for line in
            ["msetex 0 a 1", "msetex x a 1", "msetex 3 a 1", "msetex -1 a 1", "msetex +1 a 1"]
        {
            assert_eq!(keys(line), "Invalid arguments specified for command", "{line}");
        }
        let huge = format!("msetex {} a 1", usize::MAX);
        assert_eq!(keys(&huge), "Invalid arguments specified for command");
    }

    #[test]
    fn too_few_arguments_yield_what_is_there() {
        let spec = find(b"copy").unwrap();
        assert_eq!(spec.keys(["copy"].as_slice()).count(), 0);
        assert_eq!(spec.keys(["copy", "a"].as_slice()).count(), 1);
        assert_eq!(find(b"bitop").unwrap().keys(["bitop"].as_slice()).count(), 0);
    }

    #[test]
    fn ranges_are_those_of_redis() {
        let range = |name: &str| {
            let range = find_full(name.as_bytes()).unwrap().key_range();
            (range.first, range.last, range.step)
        };
        assert_eq!(range("get"), (1, 1, 1));
        assert_eq!(range("mset"), (1, -1, 2));
        assert_eq!(range("bitop"), (2, -1, 1));
        assert_eq!(range("copy"), (1, 2, 1));
        assert_eq!(range("lcs"), (1, 2, 1));
        assert_eq!(range("object|freq"), (2, 2, 1));
        assert_eq!(range("msetex"), (0, 0, 0));
        assert_eq!(range("sort"), (1, 1, 1));
        assert_eq!(range("georadius"), (1, 1, 1));
        assert_eq!(range("xread"), (0, 0, 0));
        assert_eq!(range("ping"), (0, 0, 0));
    }
}
