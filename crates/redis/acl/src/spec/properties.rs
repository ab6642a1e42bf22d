//! What the command table declares about a command beyond the flags of Redis.
//!
//! The server treats some commands differently when it admits, routes, runs or logs them. The entry
//! of each command declares this, so that the request path needs no lists of names. Unlike flags,
//! these declarations are not visible to clients.

/// A set of properties of a command. A subcommand also has all properties of its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Properties(u32);

impl Properties {
    pub const NONE: Properties = Properties(0);
    /// The command changes the session of its client, which only that client's node can do.
    pub const CHANGES_SESSION: Properties = Properties(1 << 0);
    /// The command does not use up a preceding `CLIENT CACHING`.
    pub const KEEPS_CACHING_CHOICE: Properties = Properties(1 << 1);
    /// A RESP2 client may send the command while it has subscriptions.
    pub const RUNS_WHILE_SUBSCRIBED: Properties = Properties(1 << 2);
    /// The command publishes a message, which a `MONITOR` client may not do.
    pub const PUBLISHES: Properties = Properties(1 << 3);
    /// Redis logs or replicates the command although it lacks the flag `write`, so a file or a
    /// replication stream may contain it.
    pub const REPLAYABLE: Properties = Properties(1 << 4);
    /// The command succeeds if its change was made already, because a replica may receive it twice.
    pub const IDEMPOTENT: Properties = Properties(1 << 5);
    /// A node may send the command on its own behalf, although it is never forwarded for a client.
    pub const SENT_BY_NODES: Properties = Properties(1 << 6);
    /// The command inspects or changes the cluster. It runs on the node of its connection.
    pub const MANAGES_CLUSTER: Properties = Properties(1 << 7);
    /// The command inspects or changes users. Logs hide its arguments, unless it also has
    /// [`HAS_NO_SECRETS`](Self::HAS_NO_SECRETS).
    pub const MANAGES_USERS: Properties = Properties(1 << 8);
    /// Logs may show the arguments of the command, although it manages users.
    pub const HAS_NO_SECRETS: Properties = Properties(1 << 9);
    /// An administrative transaction that consists of such commands waits for no lock of keys.
    pub const NEEDS_NO_KEY_LOCK: Properties = Properties(1 << 10);
    /// On a replicated server, the command waits until other nodes have accepted its change.
    pub const WAITS_FOR_NODES: Properties = Properties(1 << 11);
    /// The event log records who has run the command. It must also have the flag `admin`.
    pub const AUDITED: Properties = Properties(1 << 12);
    /// The command names no keys, changes nothing and reveals no password, so the console's prompt
    /// may run it.
    pub const REPORTS: Properties = Properties(1 << 13);
    /// The command may take long although its categories do not suggest it.
    pub const MAY_TAKE_LONG: Properties = Properties(1 << 14);
    /// The command blocks only if it has the option `BLOCK`.
    pub const BLOCKS_ONLY_ON_REQUEST: Properties = Properties(1 << 15);
    /// The command may add records to the index, although Redis allows it above `maxmemory`.
    pub const ADDS_RECORDS: Properties = Properties(1 << 16);
    /// The command changes a stream without offering new entries or removing a group, so it wakes
    /// only the consumers that wait for pending entries.
    pub const ADDS_NO_STREAM_ENTRIES: Properties = Properties(1 << 17);
    /// The command counts as a use of its keys even after `CLIENT NO-TOUCH`.
    pub const ALWAYS_TOUCHES: Properties = Properties(1 << 18);
    /// Replicas may receive the command's change as commands of its module type instead of as the
    /// whole value. Their names must contain a dot, by which the server recognizes them in a
    /// replication stream.
    pub const REPLICATES_AS_MODULE: Properties = Properties(1 << 19);

    /// Returns the union of both sets.
    #[must_use]
    pub const fn with(self, other: Properties) -> Properties {
        Properties(self.0 | other.0)
    }

    /// Returns whether this set contains all members of `other`.
    #[inline(always)]
    pub const fn contains(self, other: Properties) -> bool {
        self.0 & other.0 == other.0
    }
}

/// The node of a replicated server that runs a command without keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunsOn {
    /// The leader runs the command, unless it has the flag `admin` and the client has chosen its
    /// node with `READONLY`.
    LeaderByDefault,
    /// The leader runs the command, even after `READONLY`.
    Leader,
    /// The command is routed as if it had keys, so the leader also needs a valid lease.
    LeaderOfKeys,
    /// The node of the connection runs the command, even if there is no leader.
    Node,
    /// The node of the connection runs the command while a script is running there. Otherwise the
    /// default applies.
    NodeWithScript,
}
