//! Command definitions, which pair a handler with the metadata that clients, ACLs and the server
//! need.
//!
//! ```text
//!  Command::new("getdel", getdel)          the command's name and handler
//!      .arity(2).flags("write fast")       checked before it runs, shown by COMMAND INFO
//!      .key(1, "RW access delete")         key positions, used for ACL checks and shard routing
//!      .docs("Returns …", "6.2.0", "O(1)") shown by COMMAND DOCS
//! ```
//!
//! Each command file begins with a list of definitions named `COMMANDS`, and
//! [`FAMILIES`](crate::FAMILIES) collects all these lists. Similar commands, such as `LPUSH` and
//! `RPUSH`, share a constructor that is defined below the list.

use std::ops::Deref;

use aryavarth_acl::spec::arg::Argument;
use aryavarth_acl::spec::flags::{Categories, Flags, KeyFlags};
use aryavarth_acl::spec::keys::{BeginSearch, FindKey, FindKeys, KeySpec};
use aryavarth_acl::spec::{
    ChannelArguments, CommandProperties, CommandSpec, ExecutingNode, KeyFlagsFn, SpecialCommand,
};
pub(crate) use aryavarth_keyspace::handles::context::Handler;
use aryavarth_resp::Args;

/// The definition of a command that operates on a data type.
pub type Command = Definition<Handler>;

/// A group of related commands that are defined in one file.
pub struct CommandGroup<H: 'static> {
    /// The name of the command group in the Redis documentation.
    pub group: &'static str,
    /// The default ACL categories for commands that declare none. Container commands do not inherit
    /// them.
    pub categories: Categories,
    pub commands: &'static [Definition<H>],
}

pub const fn family<H>(
    group: &'static str,
    categories: &str,
    commands: &'static [Definition<H>],
) -> CommandGroup<H> {
    CommandGroup { group, categories: Categories::parse(categories), commands }
}

/// A command or subcommand: its specification, and the function that runs it.
#[derive(Clone, Copy, Debug)]
pub struct Definition<H: 'static> {
    pub spec: CommandSpec,
    /// The command's handler, or `None` if it only has subcommands.
    pub run: Option<H>,
    /// The command's own ACL categories. If set, they override the categories that it would inherit
    /// from its group of related commands.
    pub own_categories: Option<Categories>,
    /// The subcommands as they were declared, before numbers and ACL categories are assigned.
    pub declared_subcommands: &'static [Self],
}

impl<H> Deref for Definition<H> {
    type Target = CommandSpec;

    #[inline]
    fn deref(&self) -> &CommandSpec {
        &self.spec
    }
}

impl<H: Copy> Definition<H> {
    /// Starts a definition with no arguments, keys, flags or documentation. A subcommand's name
    /// includes its container, as in `config|get`.
    pub const fn new(full_name: &'static str, run: H) -> Self {
        Self {
            spec: CommandSpec::new(full_name),
            run: Some(run),
            own_categories: None,
            declared_subcommands: &[],
        }
    }

    /// Defines a container command, which has subcommands but no handler of its own.
    pub const fn container(name: &'static str, subcommands: &'static [Self]) -> Self {
        let spec = CommandSpec::new(name);
        Self { spec, run: None, own_categories: None, declared_subcommands: subcommands }.arity(-2)
    }

    /// Adds subcommands to a command that can also be called without a subcommand.
    pub const fn with_subcommands(mut self, subcommands: &'static [Self]) -> Self {
        self.declared_subcommands = subcommands;
        self
    }

    /// Sets the required number of arguments, including the command name. A negative value `-n`
    /// means at least `n`.
    pub const fn arity(mut self, arity: i32) -> Self {
        self.spec.arity = arity;
        self
    }

    /// Adds flags, using the names that `COMMAND INFO` reports. An unknown name is a compile error.
    ///
    /// | common flag | meaning |
    /// |---|---|
    /// | `write` | may change data |
    /// | `readonly` | reads data without changing it |
    /// | `denyoom` | may add data, so it is rejected on a full disk or above `maxmemory` |
    /// | `fast` | runs in constant or logarithmic time |
    pub const fn flags(mut self, names: &str) -> Self {
        self.spec.flags = self.spec.flags.with(Flags::parse(names));
        self
    }

    /// Sets the command's ACL categories, overriding those that it would inherit from its group of
    /// related commands. Categories such as `@read`, `@write` and `@fast` are derived from the
    /// flags.
    pub const fn categories(mut self, names: &str) -> Self {
        self.own_categories = Some(Categories::parse(names));
        self
    }

    /// Declares that the argument at `index` is a key.
    ///
    /// `flags` are Redis key specification flags, which determine the required permissions. Give
    /// one of `RO`, `RW`, `OW` (overwrite) or `RM` (remove), then `access` if the reply reveals the
    /// value, and `update`, `insert` or `delete` for a write.
    pub const fn key(self, index: u8, flags: &str) -> Self {
        self.keys_in_range(index, 0, 1, flags)
    }

    /// Declares that every `step`-th argument starting at `first` is a key. `last` is relative to
    /// `first`, or to the end if it is negative, with -1 meaning the last argument.
    pub const fn keys_in_range(self, first: u8, last: i32, step: u8, flags: &str) -> Self {
        let find = FindKeys::Range { last, step, limit: 0 };
        self.key_spec(BeginSearch::Index(first), find, flags)
    }

    /// Declares keys that are preceded by their count, as in `EVAL` and `ZUNION`. `count` is the
    /// index of the argument that holds the number of keys, and `step` is the distance between
    /// consecutive keys.
    pub const fn counted_keys(self, count: u8, step: u8, flags: &str) -> Self {
        let find = FindKeys::Counted { first: 1, step };
        self.flags("movablekeys").key_spec(BeginSearch::Index(count), find, flags)
    }

    /// Declares keys that follow the keyword `word`. Clients are told to search for that keyword
    /// starting at argument `from`. The server calls `find` to get the index of the first key, and
    /// the command's handler must use the same function.
    ///
    /// Only the first `1 / limit` of the remaining arguments are keys. For example,
    /// `XREAD STREAMS key key id id` has a `limit` of 2.
    pub const fn keys_after(
        self,
        (word, from): (&'static str, i8),
        find: FindKey,
        limit: u8,
        flags: &str,
    ) -> Self {
        let range = FindKeys::Range { last: -1, step: 1, limit };
        self.flags("movablekeys").key_spec(BeginSearch::After { word, from, find }, range, flags)
    }

    /// Like [`keys_after`](Self::keys_after), but declares a single key.
    pub const fn key_after(
        self,
        (word, from): (&'static str, i8),
        find: FindKey,
        flags: &str,
    ) -> Self {
        let range = FindKeys::Range { last: 0, step: 1, limit: 0 };
        self.flags("movablekeys").key_spec(BeginSearch::After { word, from, find }, range, flags)
    }

    /// Declares a key whose position cannot be described to clients by a rule. `find` returns its
    /// argument index, and the handler must use the same function.
    pub const fn key_found_by(self, find: FindKey, flags: &str) -> Self {
        let range = FindKeys::Range { last: 0, step: 1, limit: 0 };
        self.flags("movablekeys").key_spec(BeginSearch::Unknown(find), range, flags)
    }

    const fn key_spec(mut self, begin: BeginSearch, find: FindKeys, flags: &str) -> Self {
        let flags = KeyFlags::parse(flags);
        self.spec.key_specs = self.spec.key_specs.with(KeySpec { begin, find, flags });
        self
    }

    /// Sets a function that computes the key flags from the command's options. The key's statically
    /// declared flags must include all the access that any option can require.
    pub const fn dynamic_key_flags(mut self, flags: KeyFlagsFn) -> Self {
        self.spec.key_flags = Some(flags);
        self
    }

    /// Sets the command tips, which tell cluster clients and forwarding nodes how to handle keys on
    /// several nodes. See <https://redis.io/docs/latest/develop/reference/command-tips/>.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.spec.tips = tips;
        self
    }

    /// Sets the command's summary, the Redis version that introduced it, and its time complexity.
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

    /// Describes the command's arguments for `COMMAND DOCS`.
    pub const fn arguments(mut self, arguments: &'static [Argument]) -> Self {
        self.spec.docs.arguments = arguments;
        self
    }

    /// Documents the Redis version that deprecated the command, and its replacement.
    pub const fn deprecated(mut self, since: &'static str, instead: &'static str) -> Self {
        self.spec.docs.deprecated = Some((since, instead));
        self
    }

    /// Adds a property. The subcommands of a container inherit its properties.
    pub const fn property(mut self, property: CommandProperties) -> Self {
        self.spec.properties = self.spec.properties.with(property);
        self
    }

    /// Tags the command so that code outside its handler can recognize it.
    pub const fn special_case(mut self, special: SpecialCommand) -> Self {
        self.spec.special = special;
        self
    }

    /// Sets which node of a replicated server runs the command. Use this only for commands that
    /// take no keys.
    pub const fn runs_on(mut self, node: ExecutingNode) -> Self {
        self.spec.runs_on = node;
        self
    }

    /// Sets a predicate that identifies requests that may be too slow to run on a worker thread.
    pub const fn may_take_long_if(mut self, is_long: fn(Args<'_>) -> bool) -> Self {
        self.spec.may_take_long_if = Some(is_long);
        self
    }

    /// Marks a command that takes no key arguments and operates on the whole keyspace.
    pub const fn keyspace_wide(mut self) -> Self {
        self.spec.is_about_all_keys = true;
        self
    }

    /// Marks a command that reveals the values of keys it does not name, so its user needs read
    /// permission for all keys.
    pub const fn reads_all_values(mut self) -> Self {
        self.spec.all_values = Some(KeyFlags::ACCESS);
        self
    }

    /// Marks a command that can write to any key. A user needs write permission for all keys to run
    /// it.
    pub const fn writes_all_values(mut self) -> Self {
        self.spec.all_values = Some(KeyFlags::UPDATE);
        self
    }

    /// Marks a command that takes no keys and behaves identically on every node.
    pub const fn node_independent(mut self) -> Self {
        self.spec.is_same_everywhere = true;
        self
    }

    /// Marks a command that uses neither keys nor connection state, so that it can run on another
    /// thread when it has many arguments.
    pub const fn server_scoped(mut self) -> Self {
        self.spec.is_about_server = true;
        self
    }

    /// Marks a command that runs immediately inside `MULTI` instead of being queued.
    pub const fn runs_in_multi(mut self) -> Self {
        self.spec.runs_in_multi = true;
        self
    }

    /// Marks a write command whose reads count as keyspace hits and misses.
    pub const fn counts_hits(mut self) -> Self {
        self.spec.counts_hits = true;
        self
    }

    /// Marks a command that overwrites its keys. See [`CommandSpec::overwrites`].
    pub const fn overwrites(mut self) -> Self {
        self.spec.overwrites = true;
        self
    }

    /// Marks a command that only removes keys or parts of values. It keeps working on a full disk,
    /// even after other commands without `denyoom` have exhausted their share of the reserved
    /// space.
    pub const fn only_removes(mut self) -> Self {
        self.spec.only_removes = true;
        self
    }

    /// Declares which argument names a field or member, so that it can be prefetched in a pipeline.
    pub const fn element_argument(mut self, argument: u8) -> Self {
        self.spec.element = Some(argument);
        self
    }

    /// Marks a command that inspects keys without counting as an access for eviction.
    pub const fn no_touch(mut self) -> Self {
        self.spec.leaves_keys_unused = true;
        self
    }

    /// Marks a command that subscribes to or unsubscribes from channels.
    pub const fn subscribes(mut self) -> Self {
        self.spec.subscribes = true;
        self
    }

    /// Sets which arguments are channels.
    pub const fn channels(mut self, channels: ChannelArguments) -> Self {
        self.spec.channels = channels;
        self
    }

    /// Returns whether the command has subcommands.
    #[inline]
    pub const fn has_subcommands(&self) -> bool {
        !self.declared_subcommands.is_empty()
    }
}
