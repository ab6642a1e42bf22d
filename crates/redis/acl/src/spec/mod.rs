//! What is known of a command without its function: what access lists, statistics and
//! the dispatch of requests need.
//!
//! | module | contents |
//! |---|---|
//! | `id` | the numbers of commands |
//! | `flags` | flags and categories |
//! | `properties`, `special` | how the server treats a command, beyond its flags |
//! | `keys` | which arguments are keys |
//! | `arg` | the documentation of arguments |
//! | `list` | all commands, for access lists |
//! | `absent` | commands of Redis that this server lacks |

pub mod absent;
pub mod arg;
pub mod flags;
mod id;
pub mod keys;
mod list;
mod properties;
mod special;

pub use self::properties::{Properties, RunsOn};
pub use self::special::Special;
use aryavarth::Claim;
use aryavarth_resp::{Args, Arguments};
pub use id::CommandId;
pub use list::CommandList;

use self::arg::Argument;
use self::flags::{Categories, Flags, KeyFlags};
use self::keys::KeySpecs;

/// What a command does with its key, if that depends on its options.
pub type KeyFlagsOf = fn(&dyn Arguments) -> KeyFlags;

/// The specification of a command or subcommand: all but the function that runs it.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Its number. The registry sets it.
    pub id: CommandId,
    pub special: Special,
    pub properties: Properties,
    pub runs_on: RunsOn,
    /// Decides whether a request may take long, if that depends on its arguments.
    pub may_take_long_if: Option<fn(Args<'_>) -> bool>,
    /// Its name in lower case; of a subcommand, without its container.
    pub name: &'static str,
    /// Its name as error messages and access lists write it: `get`, `config|get`.
    pub full_name: &'static str,
    /// How many arguments there must be, the name (and that of the container) included; if
    /// negative, at least so many.
    pub arity: i32,
    /// Its flags, as `COMMAND INFO` lists them.
    pub flags: Flags,
    /// The categories it is in. The registry adds those that follow from its flags and its family.
    pub categories: Categories,
    /// Where its keys are.
    pub key_specs: KeySpecs,
    /// How clients of a cluster send it to several nodes and put the replies together.
    pub tips: &'static [&'static str],
    /// The description in `COMMAND DOCS`.
    pub docs: Docs,
    /// It names no keys and concerns all of them, as `DBSIZE`.
    pub is_about_all_keys: bool,
    /// What it does with the values of all keys, without naming them, as `PSYNC` does.
    pub all_values: Option<KeyFlags>,
    /// It names no keys and does the same on every node, so that nodes may forward it.
    pub is_same_everywhere: bool,
    /// It uses neither keys nor the state of its connection, so it can run on any thread.
    pub is_about_server: bool,
    /// It runs between `MULTI` and `EXEC` instead of being queued.
    pub runs_in_multi: bool,
    /// It writes, and its reads still count as hits and misses.
    pub counts_hits: bool,
    /// Whether it usually replaces the values of its keys without reading them, as `SET` does.
    pub overwrites: bool,
    /// Whether it only removes keys or parts of their values, as `LPOP` does.
    pub only_removes: bool,
    /// The argument that names an element of its collection, if there are no options.
    pub element: Option<u8>,
    /// It asks about keys without using them, so they may be evicted as before.
    pub leaves_keys_unused: bool,
    /// It begins or ends subscriptions, and confirms each by a message of its own.
    pub subscribes: bool,
    /// Which arguments are channels that a user must have permission for.
    pub channels: Channels,
    pub key_flags: Option<KeyFlagsOf>,
}

/// Arguments that are channels, for access lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    None,
    /// The first one.
    First,
    /// All.
    All,
    /// All, and they are patterns. A rule must have the same pattern.
    Patterns,
}

impl Channels {
    /// Their numbers, in a request of `count` arguments.
    pub fn positions(self, count: usize) -> std::ops::Range<usize> {
        match self {
            Channels::None => 0..0,
            Channels::First => 1..count.min(2),
            Channels::All | Channels::Patterns => 1..count,
        }
    }
}

/// The documentation of a command.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// The group that Redis' documentation lists it in. The registry sets it.
    pub group: &'static str,
    /// One line on what it does.
    pub summary: &'static str,
    /// The version of Redis that introduced it.
    pub since: &'static str,
    /// How its time grows.
    pub complexity: &'static str,
    /// The version that deprecated it, and what replaces it.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Its arguments.
    pub arguments: &'static [Argument],
}

impl Spec {
    /// A command without arguments, keys, flags and documentation so far. A subcommand is named
    /// with its container: `config|get`.
    pub const fn new(full_name: &'static str) -> Spec {
        Spec {
            id: CommandId::UNKNOWN,
            special: Special::None,
            properties: Properties::NONE,
            runs_on: RunsOn::LeaderByDefault,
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
            channels: Channels::None,
            key_flags: None,
        }
    }

    /// Whether a request of `count` arguments, names included, fits the arity.
    pub const fn accepts(&self, count: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= wanted } else { count == wanted }
    }

    /// Returns whether the command or its container declares this property.
    #[inline(always)]
    pub const fn has(&self, property: Properties) -> bool {
        self.properties.contains(property)
    }

    /// Whether this is a subcommand.
    pub const fn is_subcommand(&self) -> bool {
        self.name.len() < self.full_name.len()
    }

    /// Whether it runs a script that may write.
    pub const fn runs_script(&self) -> bool {
        self.is_script() && !self.flags.contains(Flags::READONLY)
    }

    /// Whether it is `EVAL`, `FCALL`, or one of their variants.
    pub const fn is_script(&self) -> bool {
        self.categories.contains(Categories::SCRIPTING) && !self.key_specs.is_empty()
    }

    /// Whether it may change data.
    pub const fn may_write(&self) -> bool {
        self.flags.contains(Flags::WRITE) || self.runs_script()
    }

    /// Returns how much of the reserve its writes may use on a full disk. Whatever Redis allows above
    /// `maxmemory` may use some.
    #[inline]
    pub const fn claim(&self) -> Claim {
        if self.flags.contains(Flags::DENYOOM) {
            Claim::Growth
        } else if self.only_removes {
            Claim::Remove
        } else {
            Claim::Update
        }
    }

    /// Whether it writes without naming keys, as `FLUSHALL` does.
    pub const fn writes_all_keys(&self) -> bool {
        self.flags.contains(Flags::WRITE) && self.key_specs.is_empty()
    }

    /// Whether it may wait until one of its keys is written.
    pub const fn waits_for_keys(&self) -> bool {
        self.flags.contains(Flags::BLOCKING) && !self.key_specs.is_empty()
    }

    /// Whether it must lock its queue: it may write, or it watches keys or waits for them.
    pub fn needs_lock(&self) -> bool {
        self.may_write()
            || self.waits_for_keys()
            || matches!(self.special, Special::Exec | Special::Watch)
    }

    /// Whether it changes the session of its client, which only the node of that client can do.
    pub fn changes_session(&self) -> bool {
        self.has(Properties::CHANGES_SESSION)
    }

    /// Whether a node may forward the command to another node: it is about keys, belongs to a
    /// transaction, or does the same on every node.
    pub fn is_forwardable(&self) -> bool {
        let about_data = Categories::KEYSPACE.with(Categories::TRANSACTION);
        !self.key_specs.is_empty()
            || self.categories.intersects(about_data)
            || self.is_same_everywhere
    }

    /// Refuses a command that a file, a backup or the source of a replica may not run, such as
    /// `ACL SETUSER`. The error is the reply.
    pub fn check_replayable(&self) -> Result<(), String> {
        let name = self.full_name;
        let changes_data =
            self.flags.contains(Flags::WRITE) && !self.has(Properties::MANAGES_CLUSTER);
        if changes_data || self.has(Properties::REPLAYABLE) {
            return Ok(());
        }
        Err(format!("NOPERM '{name}' changes no data, so a file or a source may not run it"))
    }
}

/// What follows `|`, or all.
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
