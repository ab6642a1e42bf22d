//! Tracks the data that an export cannot preserve.

use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{OutputStyle, pluralize};

/// What to do if an export would lose data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLossPolicy {
    /// Abort the export without writing a file.
    Fail,
    Warn,
}

#[derive(Debug, Default)]
pub struct DataLossReport {
    /// Number of keyspaces that were left out of the export because they do not correspond to a
    /// server database.
    pub keyspaces: u64,
    /// Number of typed keyspaces that lose their type information, meaning the key and value types
    /// that the embedded library has recorded.
    pub typed_keyspaces: u64,
    pub unknown_types: u64,
    /// Number of streams that lose their idempotent producers because the RDB version is too old.
    pub producers: u64,
    /// The reason why the functions or indexes could not be read, if reading them failed.
    pub unread_catalog: Option<String>,
    /// Number of hash field expiry times that are lost. This happens with the `rdb-7.0` format, or
    /// if the server had no expiring fields when the export began but gained some while it ran.
    pub field_deadlines: u64,
    // The remaining counters apply only to the `tsv` and `lines` formats.
    pub other_databases: u64,
    pub collections: u64,
    pub libraries: u64,
    pub indexes: u64,
    pub dictionaries: u64,
    pub names: u64,
    pub deadlines: u64,
}

impl DataLossReport {
    /// Reports any lost data, either as a warning or by failing with [`Exit::Input`], depending on
    /// `on_loss`.
    pub fn warn_or_fail(&self, on_loss: DataLossPolicy, style: OutputStyle) -> Result<()> {
        const JSONL: &str = " (--format jsonl keeps that)";
        let all = [
            (self.keyspaces, "", "other keyspace", " (--keyspace exports one)"),
            (
                self.typed_keyspaces,
                "the recorded types of ",
                "keyspace",
                " (backup --hard-links keeps that)",
            ),
            (
                self.producers,
                "the idempotent producers of ",
                "stream",
                " (--format rdb keeps that)",
            ),
            (self.unknown_types, "", "key", " of unknown types"),
            (
                self.field_deadlines,
                "",
                "deadline",
                " of hash fields (--format rdb or rdb-valkey keeps that)",
            ),
            (self.other_databases, "", "key", &format!(" of other databases{JSONL}")),
            (self.collections, "", "key", &format!(" of other types than string{JSONL}")),
            (self.libraries, "", "function library", JSONL),
            (self.indexes, "", "search index", JSONL),
            (self.dictionaries, "", "dictionary", JSONL),
            (self.names, "the key of ", "record", JSONL),
            (self.deadlines, "the expiry of ", "record", JSONL),
        ];
        let lost = all.into_iter().filter(|(count, ..)| *count > 0);
        let lost =
            lost.map(|(count, of, thing, rest)| format!("{of}{}{rest}", pluralize(count, thing)));
        let unread =
            self.unread_catalog.iter().map(|why| format!("any functions or indexes ({why})"));
        let lost = lost.chain(unread).collect::<Vec<_>>().join(", ");
        match on_loss {
            _ if lost.is_empty() => {}
            DataLossPolicy::Warn => warn(style, Exit::Input, &format!("the export lacks {lost}")),
            DataLossPolicy::Fail => {
                let failure = Failure::new(Exit::Input, format!("the export cannot keep {lost}"));
                return Err(
                    failure.with_hint_if_exit_code(Exit::Input, "--allow-loss exports the rest")
                );
            }
        }
        Ok(())
    }
}
