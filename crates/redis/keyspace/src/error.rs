//! Command errors, whose messages match those of Redis.

use std::borrow::Cow;

use aryavarth_base::containment::Panicked;
use aryavarth_settings::SetError;
use aryavarth_types::glob::PatternTooComplex;
use aryavarth_types::hyperloglog::HyperLogLogError;
use aryavarth_types::integer;
use aryavarth_write_path::BatchError;

/// The reason why a request must be rolled back and run again from the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartReason {
    /// The request needs records that are not in memory. Another thread will read them from disk.
    Records,
    /// The request must use blocking disk reads. It reads so many records that restarting it after
    /// each cache miss is not practical.
    BlockingReads,
    /// The request reads several records on a follower, so it needs the lock that prevents log
    /// entries from being applied between those reads.
    RecordsLock,
    /// The request is slow or must block, so it needs a thread that serves no other client.
    OtherThread,
    /// The request must yield until its worker has served the other connections.
    NextTurn,
    /// The request needs the function libraries, which another thread will load.
    Catalog,
}

/// The reason why a command failed. Its message starts with the error code and is sent as the
/// reply.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CommandError {
    /// An option is unknown, or contradicts another.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or a value is not an integer, or too large.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a value is not a number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// There are too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArguments(&'static str),
    /// The expiration time is out of range.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpiry(&'static str),
    /// The key does not exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The key holds a value of a different type than the command needs.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// No leader of the keys' shard was found in time. The command had no effect and may be
    /// retried.
    #[error(
        "CLUSTERDOWN No leader of the key's shard is known here: less than a majority of its \
         replicas can be reached"
    )]
    NoLeader,
    /// A panic was caught while the command was running. The command may have made only some of its
    /// writes, so the enclosing script or transaction is always rolled back.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    /// A search has exceeded its timeout, on this node or on another one.
    #[error("{0}")]
    SearchTimeout(Cow<'static, str>),
    /// The search indexes exceed their memory limit, on this node or on another one.
    #[error("{0}")]
    SearchMemory(Cow<'static, str>),
    /// The command had no effect, and may succeed if it is retried later or on the shard's leader.
    #[error("{0}")]
    Retry(Cow<'static, str>),
    /// The server will run the request again, so the client gets no reply yet.
    #[error("TRYAGAIN The request was interrupted; nothing was written")]
    Again(RestartReason),
    /// The request hit a limit that Redis does not have, so applications do not expect this error.
    #[error("{0}")]
    Limit(Cow<'static, str>),
    /// Any other error message, including its error code.
    #[error("{0}")]
    Text(Cow<'static, str>),
    /// The write was refused, or its outcome is unknown.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The store could not be read.
    #[error("IOERR {0}")]
    Store(#[from] aryavarth::Error),
}

impl From<RestartReason> for CommandError {
    #[inline]
    fn from(needs: RestartReason) -> CommandError {
        CommandError::Again(needs)
    }
}

impl From<HyperLogLogError> for CommandError {
    fn from(error: HyperLogLogError) -> CommandError {
        CommandError::new(error.to_string())
    }
}

impl From<PatternTooComplex> for CommandError {
    fn from(error: PatternTooComplex) -> CommandError {
        CommandError::from_reason(error).into_limit_error()
    }
}

impl From<SetError> for CommandError {
    fn from(error: SetError) -> CommandError {
        CommandError::new(error.to_string())
    }
}

impl CommandError {
    /// Creates an error from a static message that starts with an error code, such as `ERR`.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError::Text(Cow::Borrowed(text))
    }

    /// Creates an error for a command that had no effect and is safe to retry. `text` must start
    /// with the error code.
    pub const fn retry(text: &'static str) -> CommandError {
        CommandError::Retry(Cow::Borrowed(text))
    }

    /// Creates an error for a [limit](CommandError::Limit) specific to this server. `text` must
    /// start with the error code.
    pub const fn limit(text: &'static str) -> CommandError {
        CommandError::Limit(Cow::Borrowed(text))
    }

    /// Converts this error into a [limit](CommandError::Limit) error with the same message.
    #[must_use]
    pub fn into_limit_error(self) -> CommandError {
        CommandError::Limit(self.to_string().into())
    }

    /// Returns whether this error aborts and rolls back the enclosing script or transaction. Errors
    /// that also exist in Redis roll back nothing.
    pub fn rolls_back_request(&self) -> bool {
        matches!(
            self,
            CommandError::Again(_)
                | CommandError::Limit(_)
                | CommandError::Retry(_)
                | CommandError::NoLeader
                | CommandError::Panicked(_)
                | CommandError::SearchTimeout(_)
                | CommandError::SearchMemory(_)
                | CommandError::Batch(_)
                | CommandError::Store(_)
        )
    }

    /// Returns whether the command had no effect and is safe to retry. This cannot be inferred from
    /// the message, because a script can return any error text after it has written.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            CommandError::Retry(_)
                | CommandError::NoLeader
                | CommandError::Batch(BatchError::NotLed)
        )
    }

    /// Creates an error whose message is the code `ERR` followed by `reason`.
    pub fn from_reason(reason: impl std::fmt::Display) -> CommandError {
        CommandError::new(format!("ERR {reason}"))
    }

    /// Creates the error for an unknown subcommand, or for one with invalid options.
    pub fn wrong_subcommand(container: &str, subcommand: &[u8]) -> CommandError {
        CommandError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try {container} HELP.",
            truncate_for_error(subcommand)
        ))
    }

    /// Creates an error from a formatted message, which must start with the error code.
    pub fn new(text: impl Into<String>) -> CommandError {
        CommandError::Text(Cow::Owned(text.into()))
    }
}

pub const RESERVED_KEY_ERROR: CommandError =
    CommandError::limit("ERR keys that begin with \\0aryavarth\\0 are the server's own");

/// The error returned while a node is starting or loading a Redis dataset. Client libraries retry
/// the command.
pub const LOADING: CommandError =
    CommandError::retry("LOADING Redis is loading the dataset in memory");

/// The error returned for writes while the server is a replica of a Redis primary.
pub const READ_ONLY_REPLICA: CommandError =
    CommandError::text("READONLY You can't write against a read only replica.");

/// The error returned by a replica that is disconnected from its primary and may not serve stale
/// data.
pub const MASTER_DOWN: CommandError = CommandError::text(
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
);

/// The error returned for writes while there are fewer replicas than `min-replicas-to-write`
/// requires.
pub const NO_REPLICAS: CommandError =
    CommandError::text("NOREPLICAS Not enough good replicas to write.");

/// The error returned for commands that add data while the dataset exceeds `maxmemory`.
pub const OUT_OF_MEMORY: CommandError =
    CommandError::text("OOM command not allowed when used memory > 'maxmemory'.");

/// The error returned for commands that add data while the index exceeds its limit. It starts like
/// the Redis `OOM` error, so that clients recognize it.
pub const INDEX_FULL: CommandError = CommandError::text(
    "OOM command not allowed when used memory > 'index-memory': too many keys and elements. \
     Delete some, lower changes-keep, or give the server more memory.",
);

/// The error returned for commands that add data when the store's in-memory files have filled the
/// available memory.
pub const IN_MEMORY_STORAGE_FULL: CommandError = CommandError::text(
    "OOM command not allowed when used memory > the memory of the server: its files are in memory. \
     Delete keys, or give the server more memory or a disk with free space.",
);

/// The error returned for a command that would exceed the client memory budget.
pub const NO_MEMORY: CommandError = CommandError::limit(NO_MEMORY_TEXT);
pub const NO_MEMORY_TEXT: &str =
    "ERR The command needs more memory than is left for clients (maxmemory-clients)";

/// The error that cancels long-running work after its client has disconnected. No client ever
/// receives it.
pub const DISCONNECTED: CommandError = CommandError::limit("ERR client disconnected");

/// The error sent to another node in place of a reply that is too long.
pub const REPLY_TOO_LONG: CommandError = CommandError::text(
    "ERR The reply is longer than client-output-buffer-limit or the memory of all clients allows",
);

/// The error that replaces an oversized reply to a write. The write is rolled back, because a
/// popped element would otherwise be lost with the reply.
pub const WRITE_REPLY_TOO_LONG: CommandError = CommandError::limit(
    "ERR The reply is longer than client-output-buffer-limit or maxmemory-clients allows; nothing \
     was written",
);

/// The error returned when leadership is lost during a command that has written nothing.
pub const LEADERSHIP_LOST: CommandError =
    CommandError::retry("TRYAGAIN Leadership changed; nothing was written");

/// The error returned when a script times out waiting for earlier writes in its shard to commit.
pub const SCRIPT_NOT_RUN: CommandError =
    CommandError::retry("TRYAGAIN Earlier writes are not committed yet; the script has not run");

/// The error sent when a malformed stored value makes a reply differ from the length already
/// declared in its header. The connection is then closed.
pub const WRONG_LENGTH: CommandError =
    CommandError::text("ERR a stored value is malformed; the connection is closed");

pub const IN_TRANSACTION: CommandError =
    CommandError::text("ERR Command not allowed inside a transaction");

/// The error for passing `i64::MIN` as an argument whose sign selects the command's mode. That
/// value cannot be negated.
pub const BEYOND_RANGE: CommandError = CommandError::text(
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
);

/// Returns the first 128 bytes of an argument, for quoting in an error message.
pub fn truncate_for_error(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// Parses an integer argument.
///
/// # Errors
/// Returns [`CommandError::NotAnInteger`] if the argument is not a valid `i64`.
pub fn parse_integer(word: &[u8]) -> Result<i64, CommandError> {
    integer::parse_i64(word).ok_or(CommandError::NotAnInteger)
}

/// The result of a command. On success, the command has already written its reply.
pub type CommandResult = Result<(), CommandError>;
