//! Internal command properties that supplement the standard Redis command flags.
//!
//! Some commands need special treatment when the server admits, routes, runs or logs them. Each
//! command declares such needs in its definition, so that request handling does not have to match
//! on command names. Unlike flags, properties are not visible to clients.

/// A set of internal command properties. A subcommand inherits the properties of its parent
/// command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandProperties(u32);

impl CommandProperties {
    pub const NONE: CommandProperties = CommandProperties(0);
    /// The command modifies the client's session state, so it must run on the node that the client
    /// is connected to.
    pub const CHANGES_SESSION: CommandProperties = CommandProperties(1 << 0);
    /// The command does not reset the flag set by `CLIENT CACHING`, which normally applies only to
    /// the next command.
    pub const KEEPS_CACHING_CHOICE: CommandProperties = CommandProperties(1 << 1);
    /// A RESP2 client may send the command while it has subscriptions.
    pub const RUNS_WHILE_SUBSCRIBED: CommandProperties = CommandProperties(1 << 2);
    /// The command publishes a message, which a `MONITOR` client may not do.
    pub const PUBLISHES: CommandProperties = CommandProperties(1 << 3);
    /// The command may appear in a Redis append-only file or replication stream even though it
    /// lacks the `write` flag.
    pub const REPLAYABLE: CommandProperties = CommandProperties(1 << 4);
    /// The command succeeds even if its change has already been applied. This is needed because a
    /// replica may receive the command twice.
    pub const IDEMPOTENT: CommandProperties = CommandProperties(1 << 5);
    /// Cluster nodes may send this command to each other, although it is never forwarded on behalf
    /// of a client.
    pub const SENT_BY_NODES: CommandProperties = CommandProperties(1 << 6);
    /// The command inspects or changes the cluster. It runs on the node that the client is
    /// connected to.
    pub const MANAGES_CLUSTER: CommandProperties = CommandProperties(1 << 7);
    /// The command inspects or changes users. Logs hide its arguments, unless it also has
    /// [`HAS_NO_SECRETS`](Self::HAS_NO_SECRETS).
    pub const MANAGES_USERS: CommandProperties = CommandProperties(1 << 8);
    /// The command's arguments are safe to log, even though it is a user management command.
    pub const HAS_NO_SECRETS: CommandProperties = CommandProperties(1 << 9);
    /// The command needs no key locks, so an administrative transaction made up only of such
    /// commands does not wait for any.
    pub const NEEDS_NO_KEY_LOCK: CommandProperties = CommandProperties(1 << 10);
    /// On a replicated server, the command waits until other nodes have accepted its change.
    pub const WAITS_FOR_NODES: CommandProperties = CommandProperties(1 << 11);
    /// Each use of the command is recorded in the event log, along with who ran it. The command
    /// must also have the `admin` flag.
    pub const AUDITED: CommandProperties = CommandProperties(1 << 12);
    /// The command only reports information: it takes no keys, changes nothing and reveals no
    /// passwords. It may therefore be run from the web console.
    pub const ALLOWED_IN_CONSOLE: CommandProperties = CommandProperties(1 << 13);
    /// The command can be slow, even though its ACL categories do not indicate this.
    pub const MAY_TAKE_LONG: CommandProperties = CommandProperties(1 << 14);
    /// The command blocks only if it has the option `BLOCK`.
    pub const BLOCKS_ONLY_ON_REQUEST: CommandProperties = CommandProperties(1 << 15);
    /// The command may add records to the index, even though Redis still allows the command when
    /// memory usage exceeds `maxmemory`.
    pub const ADDS_RECORDS: CommandProperties = CommandProperties(1 << 16);
    /// The command modifies a stream without making new entries available or removing a group. Of
    /// the blocked consumers, only those waiting for pending entries need to be woken.
    pub const ADDS_NO_STREAM_ENTRIES: CommandProperties = CommandProperties(1 << 17);
    /// The command counts as a use of its keys even after `CLIENT NO-TOUCH`.
    pub const ALWAYS_TOUCHES: CommandProperties = CommandProperties(1 << 18);
    /// The command's effect may be replicated as Redis module commands, which avoids sending the
    /// whole value. The names of those commands must contain a dot, because that is how the server
    /// recognizes them in a replication stream.
    pub const REPLICATES_AS_MODULE: CommandProperties = CommandProperties(1 << 19);
    /// The command is in the `@search` category, but operates on an ordinary key.
    pub const USES_NO_SEARCH_INDEX: CommandProperties = CommandProperties(1 << 20);

    /// Returns the union of both sets.
    #[must_use]
    pub const fn with(self, other: CommandProperties) -> CommandProperties {
        CommandProperties(self.0 | other.0)
    }

    /// Returns whether this set contains all members of `other`.
    #[inline(always)]
    pub const fn contains(self, other: CommandProperties) -> bool {
        self.0 & other.0 == other.0
    }
}

/// Specifies which node of a replicated cluster executes a command that takes no keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutingNode {
    /// The leader runs the command. As an exception, `admin` commands run locally if the client has
    /// sent `READONLY`.
    LeaderByDefault,
    /// The leader runs the command, even after `READONLY`.
    Leader,
    /// The leader runs the command, and must hold a valid lease, just as for a command that has
    /// keys.
    LeaderOfKeys,
    /// The command runs on the node that the client is connected to, even if there is no leader.
    Node,
    /// The command runs on the client's own node if a script is running there. Otherwise, it is
    /// routed in the same way as `LeaderByDefault`.
    NodeWithScript,
}
