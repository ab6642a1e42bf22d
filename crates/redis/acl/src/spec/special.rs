//! The commands that the server handles as special cases.

/// Identifies a command whose arguments or meaning some code besides its handler has to interpret.
///
/// A rule that may apply to further commands belongs in [`Properties`](super::Properties) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecialCommand {
    /// A command that needs no special handling.
    None,
    Auth,
    ClientPause,
    ClientUnpause,
    /// `EVAL` and `EVAL_RO`.
    Eval,
    /// `EVALSHA` and `EVALSHA_RO`.
    EvalSha,
    Exec,
    /// `FCALL` and `FCALL_RO`.
    Fcall,
    Hello,
    HimportSet,
    Multi,
    ReadOnly,
    ReadWrite,
    Select,
    Watch,

    // Ordinary requests are compared only with the variants above. The following ones matter to
    // replay, logging and commands on all shards.
    /// `ACL SETUSER` and `ACL CLUSTER-SETUSER`.
    AclSetUser,
    /// `CONFIG SET` and `CONFIG CLUSTER-SET`.
    ConfigSet,
    Copy,
    DbSize,
    Debug,
    /// `DEL` and `UNLINK`.
    Delete,
    /// `FT.DROPINDEX`.
    DropIndex,
    FlushAll,
    FlushDb,
    FunctionLoad,
    /// The `HELP` subcommand of any container.
    Help,
    Info,
    Keys,
    Monitor,
    Move,
    Ping,
    RandomKey,
    Rename,
    /// `REPLICAOF` and `SLAVEOF`.
    ReplicaOf,
    /// `FT._RESTORE`.
    RestoreIndex,
    Scan,
    /// `MSET` and `MSETNX`.
    SetMany,
    Shutdown,
    SwapDb,
    /// `SYNC` and `PSYNC`.
    Sync,
}
