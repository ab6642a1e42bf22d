//! Counts what an export cannot keep.

use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{Style, counted};

/// What to do if the file would lack something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLoss {
    /// Fail, and write no file.
    Fail,
    Warn,
}

#[derive(Debug, Default)]
pub struct Losses {
    /// Keyspaces that no server shows as a database.
    pub keyspaces: u64,
    /// Keyspaces for which the library has recorded the types of keys and values.
    pub typed_keyspaces: u64,
    pub unknown_types: u64,
    /// Streams with idempotent producers, in an RDB file for an older release.
    pub producers: u64,
    /// Why the functions or the indexes cannot be read.
    pub unread_catalog: Option<String>,
    /// In `rdb-7.0`, or if the first ones were set during the export of a server.
    pub field_deadlines: u64,
    // What only `tsv` and `lines` lose.
    pub other_databases: u64,
    pub collections: u64,
    pub libraries: u64,
    pub indexes: u64,
    pub names: u64,
    pub deadlines: u64,
}

impl Losses {
    /// Fails with [`Exit::Input`], or prints a warning, if something is lost.
    pub fn judge(&self, on_loss: OnLoss, style: Style) -> Result<()> {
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
            (self.names, "the key of ", "record", JSONL),
            (self.deadlines, "the expiry of ", "record", JSONL),
        ];
        let lost = all.into_iter().filter(|(count, ..)| *count > 0);
        let lost =
            lost.map(|(count, of, thing, rest)| format!("{of}{}{rest}", counted(count, thing)));
        let unread =
            self.unread_catalog.iter().map(|why| format!("any functions or indexes ({why})"));
        let lost = lost.chain(unread).collect::<Vec<_>>().join(", ");
        match on_loss {
            _ if lost.is_empty() => {}
            OnLoss::Warn => warn(style, Exit::Input, &format!("the export lacks {lost}")),
            OnLoss::Fail => {
                let failure = Failure::new(Exit::Input, format!("the export cannot keep {lost}"));
                return Err(failure.hinted(Exit::Input, "--allow-loss exports the rest"));
            }
        }
        Ok(())
    }
}
