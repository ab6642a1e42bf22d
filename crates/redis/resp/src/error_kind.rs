//! Classifies the error replies of another server, so that callers can match on enums instead of
//! text.
//!
//! The first word of an error reply is its code, which [`ErrorKind`] represents. Redis uses the
//! same code for many unrelated errors, so [`ErrorReason`] also recognizes a few of them by their
//! wording.
//!
//! A Lua script can return any error, even after it has written. The classification therefore
//! proves nothing about the effects of a request that may have run a script.

use crate::ErrorReply;

/// The prefix of an `EXEC` error reply that goes on to quote the error that aborted the
/// transaction.
pub const EXEC_ABORT_PREFIX: &str = "EXECABORT Transaction discarded because of: ";

/// The error for a search that has exceeded its timeout. As in Redis, it has no error code.
pub const SEARCH_TIMEOUT: &str = "Timeout limit was reached";

/// The code with which an error reply begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The error has no more specific code.
    Generic,
    /// A long-running script blocks the server.
    Busy,
    /// The change stream no longer has the requested position.
    ChangesLost,
    /// The shard has no leader, or the node belongs to no cluster.
    ClusterDown,
    /// The keys of the request belong to different slots.
    CrossSlot,
    /// The server could not read or write its files.
    Io,
    /// The server is loading its data, or building a search index.
    Loading,
    /// A replica has lost its primary, or a node of a replicated server has no leader.
    MasterDown,
    /// The server cannot persist writes, usually because its disk is full.
    DiskFull,
    /// Another node serves the slot.
    Moved,
    /// The client has to log in first.
    NoAuth,
    /// The user lacks a permission.
    NoPermission,
    /// Too few replicas are connected to accept a write.
    NoReplicas,
    /// The data or an index exceeds its memory limit.
    OutOfMemory,
    /// The server accepts no writes.
    ReadOnly,
    /// The snapshot that the client was reading has been released.
    SnapshotEnded,
    /// The request had no effect and may succeed later.
    TryAgain,
    /// The server does not know whether the write has taken effect.
    OutcomeUnknown,
    /// The user name or the password is wrong.
    WrongPassword,
    /// The key holds a value of a different type.
    WrongType,
    /// The code is missing, or no caller needs to distinguish it.
    Other,
}

impl ErrorKind {
    /// Classifies the text of an error, without the `-` that precedes it in the protocol.
    pub fn from_error_text(text: impl AsRef<[u8]>) -> ErrorKind {
        match text.as_ref().split(|byte| *byte == b' ').next().unwrap_or_default() {
            b"ERR" => ErrorKind::Generic,
            b"BUSY" => ErrorKind::Busy,
            b"CHANGESLOST" => ErrorKind::ChangesLost,
            b"CLUSTERDOWN" => ErrorKind::ClusterDown,
            b"CROSSSLOT" => ErrorKind::CrossSlot,
            b"IOERR" => ErrorKind::Io,
            b"LOADING" => ErrorKind::Loading,
            b"MASTERDOWN" => ErrorKind::MasterDown,
            b"MISCONF" => ErrorKind::DiskFull,
            b"MOVED" => ErrorKind::Moved,
            b"NOAUTH" => ErrorKind::NoAuth,
            b"NOPERM" => ErrorKind::NoPermission,
            b"NOREPLICAS" => ErrorKind::NoReplicas,
            b"OOM" => ErrorKind::OutOfMemory,
            b"READONLY" => ErrorKind::ReadOnly,
            b"SNAPSHOTENDED" => ErrorKind::SnapshotEnded,
            b"TRYAGAIN" => ErrorKind::TryAgain,
            b"UNKNOWN" => ErrorKind::OutcomeUnknown,
            b"WRONGPASS" => ErrorKind::WrongPassword,
            b"WRONGTYPE" => ErrorKind::WrongType,
            _ => ErrorKind::Other,
        }
    }

    /// Classifies an encoded reply. Returns `None` if the reply is not an error.
    pub fn from_reply(reply: &[u8]) -> Option<ErrorKind> {
        reply.strip_prefix(b"-").map(ErrorKind::from_error_text)
    }

    /// Classifies the text of an error. If it reports a discarded transaction, classifies the error
    /// that caused the transaction to be discarded.
    pub fn from_root_cause(text: &str) -> ErrorKind {
        let cause = text.strip_prefix(EXEC_ABORT_PREFIX);
        ErrorKind::from_error_text(cause.unwrap_or(text))
    }
}

/// An error that has no code of its own, and can only be recognized by its wording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorReason {
    /// The server does not recognize the command.
    UnknownCommand,
    /// The server recognizes the command, but rejects its syntax or its number of arguments.
    InvalidSyntax,
    /// `EXEC` has discarded the transaction because one of its commands could not be queued.
    QueueingFailed,
    /// A search has exceeded its timeout.
    SearchTimeout,
    /// The command did not run because its shard, or the replicated server, has no leader.
    NoLeader,
    /// The name of a search index is in use by a different index.
    IndexNameTaken,
    /// The library, function or search index exists already.
    AlreadyExists,
    /// An argument is too long, or the request has too many arguments.
    RequestTooLarge,
    /// The search index does not cover all keys yet.
    IndexBuilding,
    /// The server does not run in cluster mode.
    ClusterDisabled,
    /// The server does not recognize one of the request's arguments, such as an ACL category.
    UnknownWord,
    /// Any other error, which callers do not need to tell apart.
    Other,
}

impl ErrorReply {
    /// Classifies the error by its code.
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::from_error_text(self.code())
    }

    /// Classifies the error by its wording. Prefer [`kind`](Self::kind) where the code is enough.
    pub fn reason(&self) -> ErrorReason {
        ErrorReason::from_error_text(&self.to_string())
    }

    /// Returns the nested error if this one reports why a transaction was discarded.
    pub fn abort_cause(&self) -> Option<ErrorReply> {
        self.to_string().strip_prefix(EXEC_ABORT_PREFIX).map(ErrorReply::new)
    }

    /// Returns whether any part of the error reports an unknown command. Unlike
    /// [`ErrorReason::UnknownCommand`], this includes errors to which a proxy has added a prefix.
    pub fn mentions_unknown_command(&self) -> bool {
        self.to_string().contains("unknown command")
    }
}

impl ErrorReason {
    /// Classifies an encoded reply. Returns `None` if the reply is not an error.
    pub fn from_reply(reply: &[u8]) -> Option<ErrorReason> {
        let text = reply.strip_prefix(b"-")?.trim_ascii_end();
        Some(ErrorReason::from_error_text(&String::from_utf8_lossy(text)))
    }

    fn from_error_text(text: &str) -> ErrorReason {
        match text {
            SEARCH_TIMEOUT => ErrorReason::SearchTimeout,
            text if text.starts_with("EXECABORT Transaction discarded because of previous") => {
                ErrorReason::QueueingFailed
            }
            text if text.starts_with("ERR syntax error") => ErrorReason::InvalidSyntax,
            text if text.starts_with("ERR wrong number") => ErrorReason::InvalidSyntax,
            text if text.starts_with("ERR unknown command") => ErrorReason::UnknownCommand,
            text if text.starts_with("CLUSTERDOWN No leader") => ErrorReason::NoLeader,
            text if text.starts_with("MASTERDOWN No leader") => ErrorReason::NoLeader,
            text if text.starts_with("ERR another index has the name") => {
                ErrorReason::IndexNameTaken
            }
            text if text.ends_with("already exists") => ErrorReason::AlreadyExists,
            text if text.ends_with("bulk length") => ErrorReason::RequestTooLarge,
            text if text.contains("is being built") => ErrorReason::IndexBuilding,
            text if text.contains("cluster support disabled") => ErrorReason::ClusterDisabled,
            text if text.contains("unknown") || text.contains("Unknown") => {
                ErrorReason::UnknownWord
            }
            _ => ErrorReason::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_first_word_of_an_error_is_its_code() {
        assert_eq!(ErrorKind::from_error_text("BUSY running a script"), ErrorKind::Busy);
        assert_eq!(ErrorKind::from_error_text("BUSYKEY the key exists"), ErrorKind::Other);
        assert_eq!(ErrorKind::from_reply(b"-OOM no memory\r\n"), Some(ErrorKind::OutOfMemory));
        assert_eq!(ErrorKind::from_reply(b"+OOM no memory\r\n"), None);
    }

    #[test]
    fn the_cause_of_a_discarded_transaction_is_the_nested_error() {
        let text = "EXECABORT Transaction discarded because of: MISCONF the disk is full";
        assert_eq!(ErrorKind::from_error_text(text), ErrorKind::Other);
        assert_eq!(ErrorKind::from_root_cause(text), ErrorKind::DiskFull);
        assert_eq!(ErrorReply::new(text).abort_cause().unwrap().kind(), ErrorKind::DiskFull);
    }

    #[test]
    fn other_unknown_words_are_not_mistaken_for_an_unknown_command() {
        assert!(ErrorReply::new("ERR proxy: unknown command 'x'").mentions_unknown_command());
        assert!(!ErrorReply::new("ERR unknown error").mentions_unknown_command());
    }
}
