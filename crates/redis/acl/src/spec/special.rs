//! The commands that the server handles as special cases.

/// Identifies a command that the server has to recognize outside of its handler, for example to
/// inspect its arguments.
///
/// Behavior that several commands could share belongs in [`CommandProperties`](super::CommandProperties) instead.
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

    // `ACL SETUSER` and `ACL CLUSTER-SETUSER`.
    //
    // This variant and all later ones are used for replay, for logging and for commands that run on
    // all shards. Normal request processing does not check for them.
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
    /// The `HELP` subcommand of any command, such as `CLIENT HELP`.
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
