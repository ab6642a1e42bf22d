//! One command: the function that runs it, and what clients, access lists and the server know of
//! it.
//!
//! ```text
//!  Command::new("getdel", getdel)          its name, and the function below the list
//!      .arity(2).flags("write fast")       checked before it runs, shown by COMMAND INFO
//!      .key(1, "RW access delete")         where its keys are: for access lists, and to find the shard
//!      .docs("Returns …", "6.2.0", "O(1)") shown by COMMAND DOCS
//! ```
//!
//! Each family's file begins with its `COMMANDS`, a list of these. [`FAMILIES`](crate::FAMILIES) names all files.
//! Commands of the same shape, such as `LPUSH` and `RPUSH`, begin with a function below that list.

use std::ops::Deref;

use aryavarth_acl::spec::arg::Argument;
use aryavarth_acl::spec::flags::{Categories, Flags, KeyFlags};
use aryavarth_acl::spec::keys::{Begin, FindKey, FindKeys, KeySpec};
use aryavarth_acl::spec::{Channels, KeyFlagsOf, Properties, RunsOn, Spec, Special};
pub(crate) use aryavarth_keyspace::handles::context::Handler;
use aryavarth_resp::Args;

/// A command of a data type.
pub type Command = Definition<Handler>;

/// The commands of one file.
pub struct Family<H: 'static> {
    /// The group of Redis' documentation.
    pub group: &'static str,
    /// The categories of commands that name none, containers excepted.
    pub categories: Categories,
    pub commands: &'static [Definition<H>],
}

pub const fn family<H>(
    group: &'static str,
    categories: &str,
    commands: &'static [Definition<H>],
) -> Family<H> {
    Family { group, categories: Categories::parse(categories), commands }
}

/// A command or subcommand: its specification, and the function that runs it.
#[derive(Clone, Copy, Debug)]
pub struct Definition<H: 'static> {
    pub spec: Spec,
    /// `None` if it only has subcommands.
    pub run: Option<H>,
    /// The categories of the command itself, in place of those of its family.
    pub own_categories: Option<Categories>,
    /// As declared: without numbers and categories.
    pub declared_subcommands: &'static [Self],
}

impl<H> Deref for Definition<H> {
    type Target = Spec;

    #[inline]
    fn deref(&self) -> &Spec {
        &self.spec
    }
}

impl<H: Copy> Definition<H> {
    /// A command without arguments, keys, flags and documentation so far. A subcommand is named
    /// with its container: `config|get`.
    pub const fn new(full_name: &'static str, run: H) -> Self {
        Self {
            spec: Spec::new(full_name),
            run: Some(run),
            own_categories: None,
            declared_subcommands: &[],
        }
    }

    /// A command that only has subcommands.
    pub const fn container(name: &'static str, subcommands: &'static [Self]) -> Self {
        let spec = Spec::new(name);
        Self { spec, run: None, own_categories: None, declared_subcommands: subcommands }.arity(-2)
    }

    /// Adds subcommands to a command that also runs without one.
    pub const fn with_subcommands(mut self, subcommands: &'static [Self]) -> Self {
        self.declared_subcommands = subcommands;
        self
    }

    /// Sets how many arguments there must be, the name included; if negative, at least so many.
    pub const fn arity(mut self, arity: i32) -> Self {
        self.spec.arity = arity;
        self
    }

    /// Adds flags by name, as `COMMAND INFO` writes them. An unknown name does not compile.
    ///
    /// | usual flags | the command |
    /// |---|---|
    /// | `write` | may change data |
    /// | `readonly` | reads data and changes none |
    /// | `denyoom` | may add data, so a full disk or `maxmemory` refuses it |
    /// | `fast` | runs in constant or logarithmic time |
    pub const fn flags(mut self, names: &str) -> Self {
        self.spec.flags = self.spec.flags.with(Flags::parse(names));
        self
    }

    /// Sets the categories of access lists, in place of those of the family. `@read`, `@write`,
    /// `@fast` and others follow from the flags.
    pub const fn categories(mut self, names: &str) -> Self {
        self.own_categories = Some(Categories::parse(names));
        self
    }

    /// Argument `index` is a key. `flags` are those of Redis' key specifications, which decide on
    /// permissions: one of `RO`, `RW`, `OW` (overwrites) and `RM` (removes); then `access` if the reply
    /// shows content, and `update`, `insert` or `delete` for a write.
    pub const fn key(self, index: u8, flags: &str) -> Self {
        self.keys_in(index, 0, 1, flags)
    }

    /// Every `step`-th argument from `first` on is a key. `last` is counted from `first`; if
    /// negative, from the end, where -1 is the last argument.
    pub const fn keys_in(self, first: u8, last: i32, step: u8, flags: &str) -> Self {
        let find = FindKeys::Range { last, step, limit: 0 };
        self.key_spec(Begin::Index(first), find, flags)
    }

    /// Argument `count` says how many keys follow it, as in `EVAL` and `ZUNION`. Every `step`-th
    /// argument is a key.
    pub const fn counted_keys(self, count: u8, step: u8, flags: &str) -> Self {
        let find = FindKeys::Counted { first: 1, step };
        self.flags("movablekeys").key_spec(Begin::Index(count), find, flags)
    }

    /// The keys follow the option `word`, which clients look for from argument `from` on. `find`
    /// returns the number of the first one; the command must use the same function. Only the first
    /// of `limit` equal parts of what follows are keys: `XREAD STREAMS key key id id` has a `limit`
    /// of 2.
    pub const fn keys_after(
        self,
        (word, from): (&'static str, i8),
        find: FindKey,
        limit: u8,
        flags: &str,
    ) -> Self {
        let range = FindKeys::Range { last: -1, step: 1, limit };
        self.flags("movablekeys").key_spec(Begin::After { word, from, find }, range, flags)
    }

    /// As [`keys_after`](Self::keys_after), for a single key.
    pub const fn key_after(
        self,
        (word, from): (&'static str, i8),
        find: FindKey,
        flags: &str,
    ) -> Self {
        let range = FindKeys::Range { last: 0, step: 1, limit: 0 };
        self.flags("movablekeys").key_spec(Begin::After { word, from, find }, range, flags)
    }

    /// A key that clients cannot find by a rule. `find` returns the number of its argument; the
    /// command must use the same function.
    pub const fn key_found_by(self, find: FindKey, flags: &str) -> Self {
        let range = FindKeys::Range { last: 0, step: 1, limit: 0 };
        self.flags("movablekeys").key_spec(Begin::Unknown(find), range, flags)
    }

    const fn key_spec(mut self, begin: Begin, find: FindKeys, flags: &str) -> Self {
        let flags = KeyFlags::parse(flags);
        self.spec.key_specs = self.spec.key_specs.with(KeySpec { begin, find, flags });
        self
    }

    /// Options decide what it does with its key. The flags given with the key are those of the
    /// options that do most.
    pub const fn key_flags_by(mut self, flags: KeyFlagsOf) -> Self {
        self.spec.key_flags = Some(flags);
        self
    }

    /// Sets how clients of a cluster, and nodes that forward, deal with keys on several nodes. See
    /// <https://redis.io/docs/latest/develop/reference/command-tips/>.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.spec.tips = tips;
        self
    }

    /// Sets the summary, the version of Redis that introduced it, and how its time grows.
    pub const fn docs(
        mut self,
        summary: &'static str,
        since: &'static str,
        complexity: &'static str,
    ) -> Self {
        self.spec.docs.summary = summary;
        self.spec.docs.since = since;
        self.spec.docs.complexity = complexity;
        self
    }

    /// Documents the arguments.
    pub const fn arguments(mut self, arguments: &'static [Argument]) -> Self {
        self.spec.docs.arguments = arguments;
        self
    }

    /// Documents the version that deprecated it, and what replaces it.
    pub const fn deprecated(mut self, since: &'static str, instead: &'static str) -> Self {
        self.spec.docs.deprecated = Some((since, instead));
        self
    }

    /// Adds a property. The subcommands of a container inherit its properties.
    pub const fn property(mut self, property: Properties) -> Self {
        self.spec.properties = self.spec.properties.with(property);
        self
    }

    /// Identifies the command for code besides its handler that has to interpret it.
    pub const fn special(mut self, special: Special) -> Self {
        self.spec.special = special;
        self
    }

    /// Sets which node of a replicated server runs the command, which must have no keys.
    pub const fn runs_on(mut self, node: RunsOn) -> Self {
        self.spec.runs_on = node;
        self
    }

    /// Declares that requests with certain arguments may take too long for a worker.
    pub const fn may_take_long_if(mut self, is_long: fn(Args<'_>) -> bool) -> Self {
        self.spec.may_take_long_if = Some(is_long);
        self
    }

    /// It names no keys and concerns all of them.
    pub const fn about_all_keys(mut self) -> Self {
        self.spec.is_about_all_keys = true;
        self
    }

    /// It shows values of keys that it does not name, so its user needs permission to read all keys.
    pub const fn reads_all_values(mut self) -> Self {
        self.spec.all_values = Some(KeyFlags::ACCESS);
        self
    }

    /// It can give any key a value, so its user needs permission to write all keys.
    pub const fn writes_all_values(mut self) -> Self {
        self.spec.all_values = Some(KeyFlags::UPDATE);
        self
    }

    /// It names no keys and does the same on every node.
    pub const fn same_everywhere(mut self) -> Self {
        self.spec.is_same_everywhere = true;
        self
    }

    /// It uses neither keys nor the state of its connection. With many arguments, it runs on another
    /// thread.
    pub const fn about_server(mut self) -> Self {
        self.spec.is_about_server = true;
        self
    }

    /// `MULTI` does not queue it.
    pub const fn in_multi(mut self) -> Self {
        self.spec.runs_in_multi = true;
        self
    }

    /// It writes, and its reads count as hits and misses.
    pub const fn hits(mut self) -> Self {
        self.spec.counts_hits = true;
        self
    }

    /// See [`Spec::overwrites`].
    pub const fn overwrites(mut self) -> Self {
        self.spec.overwrites = true;
        self
    }

    /// It only removes keys or parts of their values, so it works on a full disk even after other
    /// commands without `denyoom` have used up their share of the reserve.
    pub const fn only_removes(mut self) -> Self {
        self.spec.only_removes = true;
        self
    }

    /// This argument names a field or a member, which a pipeline can prefetch.
    pub const fn element(mut self, argument: u8) -> Self {
        self.spec.element = Some(argument);
        self
    }

    /// It asks about keys without using them.
    pub const fn unused(mut self) -> Self {
        self.spec.leaves_keys_unused = true;
        self
    }

    /// It begins or ends subscriptions.
    pub const fn subscribes(mut self) -> Self {
        self.spec.subscribes = true;
        self
    }

    /// Sets which arguments are channels.
    pub const fn channels(mut self, channels: Channels) -> Self {
        self.spec.channels = channels;
        self
    }

    /// Whether there are subcommands.
    #[inline]
    pub const fn has_subcommands(&self) -> bool {
        !self.declared_subcommands.is_empty()
    }
}
