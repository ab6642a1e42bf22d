//! Process exit codes. Failures that a script may need to handle differently have distinct codes.

use std::fmt::Write as _;

/// An exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// The key does not exist, a condition of `set` was not met, or `cli` received an error reply.
    NotFound = 1,
    /// The command line is invalid.
    Usage = 2,
    /// Data on disk is corrupt.
    Corrupt = 3,
    /// Another process has the store open.
    Locked = 4,
    /// The disk is full.
    DiskFull = 5,
    /// A file operation failed with an I/O error that has no more specific exit code.
    Io = 6,
    /// The write may or may not have been applied.
    OutcomeUnknown = 7,
    /// There is no store in the directory.
    NoStore = 8,
    /// A key, a value or a line of a file is invalid.
    Input = 9,
    /// The target directory is not empty.
    NotEmpty = 10,
    /// The store was written by a newer release.
    NewerFormat = 11,
    /// Writes are refused after a failed write, or because the server is a replica.
    Fenced = 12,
    /// No server answered, or the connection closed before the whole request was sent.
    Unreachable = 13,
    /// The login failed, the user lacks permission, or the command was refused.
    Refused = 14,
    /// A thread of the server panicked, so the process exited.
    Panicked = 15,
    /// `cluster status` found that some shard replicas are missing.
    AtRisk = 16,
    /// `cluster status` found that some shards are unavailable.
    Down = 17,
    /// The `changes` command found that part of the change stream is missing.
    ChangesLost = 18,
}

impl Exit {
    /// All exit codes in ascending order.
    pub const ALL: [Exit; 19] = [
        Exit::Done,
        Exit::NotFound,
        Exit::Usage,
        Exit::Corrupt,
        Exit::Locked,
        Exit::DiskFull,
        Exit::Io,
        Exit::OutcomeUnknown,
        Exit::NoStore,
        Exit::Input,
        Exit::NotEmpty,
        Exit::NewerFormat,
        Exit::Fenced,
        Exit::Unreachable,
        Exit::Refused,
        Exit::Panicked,
        Exit::AtRisk,
        Exit::Down,
        Exit::ChangesLost,
    ];

    /// Returns the numeric process exit code.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the name used as `kind` in JSON errors: `{"error":{"kind":…}}`.
    pub fn json_error_kind(self) -> &'static str {
        match self {
            Exit::Done => "done",
            Exit::NotFound => "not_found",
            Exit::Usage => "usage",
            Exit::Corrupt => "damage",
            Exit::Locked => "locked",
            Exit::DiskFull => "disk_full",
            Exit::Io => "io",
            Exit::OutcomeUnknown => "outcome_unknown",
            Exit::NoStore => "no_store",
            Exit::Input => "input",
            Exit::NotEmpty => "not_empty",
            Exit::NewerFormat => "newer_format",
            Exit::Fenced => "fenced",
            Exit::Unreachable => "unreachable",
            Exit::Refused => "refused",
            Exit::Panicked => "panicked",
            Exit::AtRisk => "at_risk",
            Exit::Down => "down",
            Exit::ChangesLost => "changes_lost",
        }
    }

    /// Returns the description of this exit code shown in `--help`.
    pub fn description(self) -> &'static str {
        match self {
            Exit::Done => "success (also if the reader of the output closes it early)",
            Exit::NotFound => {
                "key not found, or the condition of `set` not met; `cli`: an error reply"
            }
            Exit::Usage => "invalid command line",
            Exit::Corrupt => "corrupt data on disk",
            Exit::Locked => "another process has the store open",
            Exit::DiskFull => "disk full; the write did not happen",
            Exit::Io => "the operating system reported an error for a file",
            Exit::OutcomeUnknown => "outcome unknown: the write may or may not be applied",
            Exit::NoStore => "no store in the directory",
            Exit::Input => "invalid key, value or line of a file",
            Exit::NotEmpty => "the target directory is not empty",
            Exit::NewerFormat => "the store was written by a newer release",
            Exit::Fenced => "writes refused after a failed write, or by a replica",
            Exit::Unreachable => "no server or leader was available; nothing was changed",
            Exit::Refused => "login failed, permission denied, or the command was refused",
            Exit::Panicked => "`serve`: a thread panicked, which is a bug; restart the server",
            Exit::AtRisk => {
                "`cluster status`: all data is available, but replicas are missing or a disk is full"
            }
            Exit::Down => "`cluster status`: some data is unavailable",
            Exit::ChangesLost => "`changes`: some changes are missing",
        }
    }
}

/// Returns the table of exit codes printed at the end of `--help`.
pub fn help_table() -> String {
    let mut table = "Exit codes (and \"kind\" of errors with --json):\n".to_owned();
    for exit in Exit::ALL {
        let code = exit.code();
        let kind = exit.json_error_kind();
        let meaning = exit.description();
        writeln!(table, "  {code:>2}  {kind:<15}  {meaning}").expect("a String takes all text");
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_count_up_and_kinds_differ() {
        for (index, exit) in Exit::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(exit.code()), index);
            assert!(
                Exit::ALL
                    .iter()
                    .filter(|other| other.json_error_kind() == exit.json_error_kind())
                    .count()
                    == 1
            );
        }
    }
}
