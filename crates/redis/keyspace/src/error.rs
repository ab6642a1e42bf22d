//! Errors of commands, with the texts of Redis.

use std::borrow::Cow;

use aryavarth_base::containment::Panicked;
use aryavarth_settings::SetError;
use aryavarth_types::glob::TooComplex;
use aryavarth_types::hyperloglog::HyperLogLogError;
use aryavarth_types::integer;
use aryavarth_write_path::BatchError;

/// Why a request must run again from its start. The run so far is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Records that are not in memory. Another thread fetches them.
    Records,
    /// Reads that wait for the disk, because they are too many to repeat after a miss.
    BlockingReads,
    /// The lock that keeps a follower from applying entries, because it reads several records.
    RecordsLock,
    /// A thread that serves no other client, because it takes long or must wait.
    OtherThread,
    /// Another turn, after the other connections of its worker.
    NextTurn,
    /// The libraries of functions. Another thread loads them.
    Catalog,
}

/// Why a command failed. The reply is its text, which begins with the code.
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
    /// The deadline is out of range.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpiry(&'static str),
    /// The key does not exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The key holds a value of a different type than the command needs.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// No leader of the keys' shard was found in time. The command had no effect and may be retried.
    #[error(
        "CLUSTERDOWN No leader of the key's shard is known here: less than a majority of its \
         replicas can be reached"
    )]
    NoLeader,
    /// Contained work has panicked. The command may have made only some of its writes, so its script
    /// or transaction is always rolled back.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    /// A search has exceeded its timeout, on this node or on another one.
    #[error("{0}")]
    SearchTimeout(Cow<'static, str>),
    /// The search indexes exceed their memory limit, on this node or on another one.
    #[error("{0}")]
    SearchMemory(Cow<'static, str>),
    /// The command had no effect. Another attempt may succeed, at the leader of the shard or later.
    #[error("{0}")]
    Retry(Cow<'static, str>),
    /// The server runs the request again, so the client gets no reply yet.
    #[error("TRYAGAIN The request was interrupted; nothing was written")]
    Again(Needs),
    /// The request has met a limit that Redis does not have. Applications do not expect this error.
    #[error("{0}")]
    Limit(Cow<'static, str>),
    /// Another text, with its code.
    #[error("{0}")]
    Text(Cow<'static, str>),
    /// The write was refused, or its outcome is unknown.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The store could not be read.
    #[error("IOERR {0}")]
    Store(#[from] aryavarth::Error),
}

impl From<Needs> for CommandError {
    #[inline]
    fn from(needs: Needs) -> CommandError {
        CommandError::Again(needs)
    }
}

impl From<HyperLogLogError> for CommandError {
    fn from(error: HyperLogLogError) -> CommandError {
        CommandError::new(error.to_string())
    }
}

impl From<TooComplex> for CommandError {
    fn from(error: TooComplex) -> CommandError {
        CommandError::because(error).into_limit()
    }
}

impl From<SetError> for CommandError {
    fn from(error: SetError) -> CommandError {
        CommandError::new(error.to_string())
    }
}

impl CommandError {
    /// A fixed text, with its code: `ERR …`.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError::Text(Cow::Borrowed(text))
    }

    /// A fixed text, with its code, for a command that had no effect and may be sent again.
    pub const fn retry(text: &'static str) -> CommandError {
        CommandError::Retry(Cow::Borrowed(text))
    }

    /// A fixed text, with its code, for a [limit](CommandError::Limit) of this server.
    pub const fn limit(text: &'static str) -> CommandError {
        CommandError::Limit(Cow::Borrowed(text))
    }

    /// The same text as a [limit](CommandError::Limit) of this server.
    #[must_use]
    pub fn into_limit(self) -> CommandError {
        CommandError::Limit(self.to_string().into())
    }

    /// Whether it stops and undoes the whole script or transaction of its command. The errors that
    /// Redis has too undo nothing.
    pub fn undoes_unit(&self) -> bool {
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

    /// Whether the command had no effect and may be sent again. The text does not say so: a script
    /// can return any text after it has written.
    pub fn may_retry(&self) -> bool {
        matches!(
            self,
            CommandError::Retry(_)
                | CommandError::NoLeader
                | CommandError::Batch(BatchError::NotLed)
        )
    }

    /// The text of another error, with the code `ERR`.
    pub fn because(reason: impl std::fmt::Display) -> CommandError {
        CommandError::new(format!("ERR {reason}"))
    }

    /// The error for an unknown subcommand, or for one with invalid options.
    pub fn wrong_subcommand(container: &str, subcommand: &[u8]) -> CommandError {
        CommandError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try {container} HELP.",
            clipped(subcommand)
        ))
    }

    /// A formatted text, with its code.
    pub fn new(text: impl Into<String>) -> CommandError {
        CommandError::Text(Cow::Owned(text.into()))
    }
}

pub const RESERVED: CommandError =
    CommandError::limit("ERR keys that begin with \\0aryavarth\\0 are the server's own");

/// The reply while a node starts, or the data of a Redis is loaded. Client libraries repeat the command.
pub const LOADING: CommandError =
    CommandError::retry("LOADING Redis is loading the dataset in memory");

/// The reply to a command that writes, while the server follows a Redis.
pub const READ_ONLY_REPLICA: CommandError =
    CommandError::text("READONLY You can't write against a read only replica.");

/// The reply of a replica that may serve no stale data, while it lacks its link.
pub const MASTER_DOWN: CommandError = CommandError::text(
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
);

/// The reply to a write while fewer replicas follow than `min-replicas-to-write` asks for.
pub const NO_REPLICAS: CommandError =
    CommandError::text("NOREPLICAS Not enough good replicas to write.");

/// The reply of a command that stores something while the data exceeds `maxmemory`.
pub const OUT_OF_MEMORY: CommandError =
    CommandError::text("OOM command not allowed when used memory > 'maxmemory'.");

/// The same while the index exceeds its room. Clients know the beginning of the text.
pub const INDEX_FULL: CommandError = CommandError::text(
    "OOM command not allowed when used memory > 'index-memory': too many keys and elements. \
     Delete some, lower changes-keep, or give the server more memory.",
);

/// The reply of a command that stores something while the files of the store fill the memory.
pub const FILES_FILL_MEMORY: CommandError = CommandError::text(
    "OOM command not allowed when used memory > the memory of the server: its files are in memory. \
     Delete keys, or give the server more memory or a disk with free space.",
);

/// The reply to a command that would copy too much.
pub const NO_MEMORY: CommandError = CommandError::limit(NO_MEMORY_TEXT);
pub const NO_MEMORY_TEXT: &str =
    "ERR The command needs more memory than is left for clients (maxmemory-clients)";

/// Ends the long work of a client whose connection is closed. No client reads it.
pub const DISCONNECTED: CommandError = CommandError::limit("ERR client disconnected");

/// The reply to another node in place of one that is too long.
pub const LONG_REPLY: CommandError = CommandError::text(
    "ERR The reply is longer than client-output-buffer-limit or the memory of all clients allows",
);

/// The reply in place of one that is too long, if the request has written. A popped element exists only in its reply.
pub const LONG_REPLY_OF_WRITE: CommandError = CommandError::limit(
    "ERR The reply is longer than client-output-buffer-limit or maxmemory-clients allows; nothing \
     was written",
);

/// The reply if the leadership was lost during a command that has written nothing.
pub const LOST: CommandError =
    CommandError::retry("TRYAGAIN Leadership changed; nothing was written");

/// The reply of a script that waited in vain for earlier writes of its shard.
pub const SCRIPT_NOT_RUN: CommandError =
    CommandError::retry("TRYAGAIN Earlier writes are not committed yet; the script has not run");

/// The last reply of a connection whose command has read a malformed value. The reply to the command
/// would be shorter or longer than it states.
pub const WRONG_LENGTH: CommandError =
    CommandError::text("ERR a stored value is malformed; the connection is closed");

pub const IN_TRANSACTION: CommandError =
    CommandError::text("ERR Command not allowed inside a transaction");

/// The reply to the smallest integer, in an argument whose sign selects a mode.
pub const BEYOND_RANGE: CommandError = CommandError::text(
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
);

/// The first 128 bytes of an argument, for the text of an error.
pub fn clipped(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// Parses an integer argument.
///
/// # Errors
/// [`CommandError::NotAnInteger`].
pub fn parse_integer(word: &[u8]) -> Result<i64, CommandError> {
    integer::parse_i64(word).ok_or(CommandError::NotAnInteger)
}

/// The result of a command, which has written its reply if it succeeded.
pub type CommandResult = Result<(), CommandError>;
