//! Command metadata: everything that access control, statistics and request dispatch need to know
//! about a command, apart from its handler.
//!
//! | module | contents |
//! |---|---|
//! | `id` | numeric command ids |
//! | `flags` | command flags and ACL categories |
//! | `properties`, `special` | how the server treats a command, beyond its flags |
//! | `keys` | which arguments are keys |
//! | `arg` | argument documentation |
//! | `list` | the list of all commands, for ACL rules |
//! | `absent` | Redis commands that this server does not implement |

pub mod absent;
pub mod arg;
pub mod flags;
mod id;
pub mod keys;
mod list;
mod properties;
mod special;

pub use self::properties::{CommandProperties, ExecutingNode};
pub use self::special::SpecialCommand;
use aryavarth::SpaceClaim;
use aryavarth_resp::{Args, Arguments};
pub use id::CommandId;
pub use list::CommandList;

use self::arg::Argument;
use self::flags::{Categories, Flags, KeyFlags};
use self::keys::KeySpecs;

/// Computes how a command accesses its key, for commands where that depends on the options.
pub type KeyFlagsFn = fn(&dyn Arguments) -> KeyFlags;

/// The metadata of a command or subcommand, which is everything except its handler.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// The command's id, assigned by the registry.
    pub id: CommandId,
    pub special: SpecialCommand,
    pub properties: CommandProperties,
    pub runs_on: ExecutingNode,
    /// A predicate that identifies potentially slow requests, for commands whose running time
    /// depends on their arguments.
    pub may_take_long_if: Option<fn(Args<'_>) -> bool>,
    /// The command's name in lowercase. For a subcommand, this excludes the container's name.
    pub name: &'static str,
    /// The name used in error messages and ACL rules, such as `get` or `config|get`.
    pub full_name: &'static str,
    /// The required number of arguments, including the command and container names. A negative
    /// value `-n` means at least `n`.
    pub arity: i32,
    /// The command's flags, as reported by `COMMAND INFO`.
    pub flags: Flags,
    /// The command's ACL categories. The registry adds any categories implied by the command's
    /// flags or by the group of commands that it belongs to.
    pub categories: Categories,
    /// Describes which of the command's arguments are keys.
    pub key_specs: KeySpecs,
    /// Command tips, which tell cluster clients how to send the command to several nodes and
    /// combine the replies.
    pub tips: &'static [&'static str],
    /// The documentation returned by `COMMAND DOCS`.
    pub docs: Docs,
    /// Whether the command applies to the whole keyspace without naming any key, as `DBSIZE` does.
    pub is_about_all_keys: bool,
    /// For a command such as `PSYNC` that implicitly accesses every key's value, the kind of access
    /// it needs. `None` for other commands.
    pub all_values: Option<KeyFlags>,
    /// Whether the command has no keys and behaves identically on every node, so that it may be
    /// forwarded.
    pub is_same_everywhere: bool,
    /// Whether the command uses neither keys nor connection state, so that it can run on any
    /// thread.
    pub is_about_server: bool,
    /// Whether the command runs immediately between `MULTI` and `EXEC`, instead of being queued.
    pub runs_in_multi: bool,
    /// Whether the command's reads count as keyspace hits and misses, even though it is a write
    /// command.
    pub counts_hits: bool,
    /// Whether the command usually replaces values without reading them, as `SET` does.
    pub overwrites: bool,
    /// Whether the command only removes keys or parts of their values, as `LPOP` does.
    pub only_removes: bool,
    /// Index of the argument that names a collection element, assuming that the request has no
    /// options.
    pub element: Option<u8>,
    /// Whether the command inspects keys without marking them as used, so that their eviction order
    /// is unaffected.
    pub leaves_keys_unused: bool,
    /// Whether the command subscribes or unsubscribes, confirming each channel with a separate
    /// message.
    pub subscribes: bool,
    /// Which arguments are channels that a user must have permission for.
    pub channels: ChannelArguments,
    pub key_flags: Option<KeyFlagsFn>,
}

/// Specifies which arguments of a command are channels, for permission checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelArguments {
    None,
    /// Only the first argument is a channel.
    First,
    /// All arguments are channels.
    All,
    /// All arguments are channel patterns, each of which must appear literally in an ACL rule.
    Patterns,
}

impl ChannelArguments {
    /// Returns the indexes of the channel arguments in a request with `argument_count` arguments.
    pub fn positions(self, argument_count: usize) -> std::ops::Range<usize> {
        match self {
            ChannelArguments::None => 0..0,
            ChannelArguments::First => 1..argument_count.min(2),
            ChannelArguments::All | ChannelArguments::Patterns => 1..argument_count,
        }
    }
}

/// The documentation of a command.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// The command's group in the Redis documentation, assigned by the registry.
    pub group: &'static str,
    /// A one-line description of the command.
    pub summary: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The command's time complexity.
    pub complexity: &'static str,
    /// The version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// The documentation of the command's arguments.
    pub arguments: &'static [Argument],
}

impl CommandSpec {
    /// Creates a spec with no arguments, keys, flags or documentation. A subcommand's name must
    /// include its container, as in `config|get`.
    pub const fn new(full_name: &'static str) -> CommandSpec {
        CommandSpec {
            id: CommandId::UNKNOWN,
            special: SpecialCommand::None,
            properties: CommandProperties::NONE,
            runs_on: ExecutingNode::LeaderByDefault,
            may_take_long_if: None,
            name: last_word(full_name),
            full_name,
            arity: 0,
            flags: Flags::NONE,
            categories: Categories::NONE,
            key_specs: KeySpecs::NONE,
            tips: &[],
            docs: Docs {
                group: "",
                summary: "",
                since: "",
                complexity: "",
                deprecated: None,
                arguments: &[],
            },
            is_about_all_keys: false,
            is_same_everywhere: false,
            all_values: None,
            is_about_server: false,
            runs_in_multi: false,
            counts_hits: false,
            overwrites: false,
            only_removes: false,
            element: None,
            leaves_keys_unused: false,
            subscribes: false,
            channels: ChannelArguments::None,
            key_flags: None,
        }
    }

    /// Returns whether `count` arguments, including the command name, satisfy the arity.
    pub const fn accepts_arg_count(&self, count: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= wanted } else { count == wanted }
    }

    /// Returns whether the command has `property`, either directly or inherited from its parent
    /// command.
    #[inline(always)]
    pub const fn has_property(&self, property: CommandProperties) -> bool {
        self.properties.contains(property)
    }

    /// Returns whether the command reads or changes search indexes or their definitions.
    pub fn uses_search_indexes(&self) -> bool {
        self.categories.contains(Categories::SEARCH)
            && !self.has_property(CommandProperties::USES_NO_SEARCH_INDEX)
    }

    /// Returns whether this is a subcommand, such as `config|get`.
    pub const fn is_subcommand(&self) -> bool {
        self.name.len() < self.full_name.len()
    }

    /// Returns whether the command runs a script that may write.
    pub const fn runs_writing_script(&self) -> bool {
        self.is_script() && !self.flags.contains(Flags::READONLY)
    }

    /// Returns whether the command is `EVAL`, `FCALL` or one of their variants.
    pub const fn is_script(&self) -> bool {
        self.categories.contains(Categories::SCRIPTING) && !self.key_specs.is_empty()
    }

    /// Returns whether the command may modify data.
    pub const fn may_write(&self) -> bool {
        self.flags.contains(Flags::WRITE) || self.runs_writing_script()
    }

    /// Returns how much of the reserved disk space the command may use when the disk is full. Any
    /// command that Redis still accepts when `maxmemory` is exceeded may use some of it.
    #[inline]
    pub const fn disk_reserve_claim(&self) -> SpaceClaim {
        if self.flags.contains(Flags::DENYOOM) {
            SpaceClaim::Growth
        } else if self.only_removes {
            SpaceClaim::Remove
        } else {
            SpaceClaim::Update
        }
    }

    /// Returns whether the command writes without naming keys, as `FLUSHALL` does.
    pub const fn writes_all_keys(&self) -> bool {
        self.flags.contains(Flags::WRITE) && self.key_specs.is_empty()
    }

    /// Returns whether the command may block until one of its keys is written.
    pub const fn waits_for_keys(&self) -> bool {
        self.flags.contains(Flags::BLOCKING) && !self.key_specs.is_empty()
    }

    /// Returns whether the command must lock its write queue, because it may write, watch keys or
    /// block on them.
    pub fn needs_lock(&self) -> bool {
        self.may_write()
            || self.waits_for_keys()
            || matches!(self.special, SpecialCommand::Exec | SpecialCommand::Watch)
    }

    /// Returns whether the command changes the client's session, and must therefore run on the node
    /// that the client is connected to.
    pub fn changes_session(&self) -> bool {
        self.has_property(CommandProperties::CHANGES_SESSION)
    }

    /// Returns whether the command may be forwarded to another node. That is the case if it
    /// operates on keys, controls a transaction, or behaves identically on every node.
    pub fn is_forwardable(&self) -> bool {
        let about_data = Categories::KEYSPACE.with(Categories::TRANSACTION);
        !self.key_specs.is_empty()
            || self.categories.intersects(about_data)
            || self.is_same_everywhere
    }

    /// Checks that the command may be replayed from a file, a backup or a replication stream. If it
    /// may not, as is the case for `ACL SETUSER`, returns the error reply to send.
    pub fn check_replayable(&self) -> Result<(), String> {
        let name = self.full_name;
        let changes_data = self.flags.contains(Flags::WRITE)
            && !self.has_property(CommandProperties::MANAGES_CLUSTER);
        if changes_data || self.has_property(CommandProperties::REPLAYABLE) {
            return Ok(());
        }
        Err(format!("NOPERM '{name}' changes no data, so a file or a source may not run it"))
    }
}

/// Returns the part of `full_name` after `|`, or the whole name if it has none.
const fn last_word(full_name: &'static str) -> &'static str {
    let bytes = full_name.as_bytes();
    let mut index = 0;
    while index < bytes.len() {
        if bytes[index] == b'|' {
            return full_name.split_at(index + 1).1;
        }
        index += 1;
    }
    full_name
}
