//! Translates a committed batch into equivalent Redis commands.
//!
//! ```text
//!  operations   root a      element      root b     removal c
//!  notes        covered     covered      -          -
//!  commands     HSET a …    RPUSH x …    SET b …    DEL c        wrapped in MULTI … EXEC
//! ```
//!
//! The batch's operations determine what has changed, and the attached notes only describe some of
//! them more compactly. An operation that no note covers is translated from its record, so even
//! writers that are unaware of replication, such as eviction, are replicated.

use std::borrow::Cow;

use aryavarth::{KeyspaceNumber, KvStore, Operation, WriteBatch, WriteEffect};
use aryavarth_resp::cmd;
use aryavarth_topology::reserved::{FUNCTIONS, is_reserved};
use aryavarth_topology::{ELEMENTS, is_staged};
use aryavarth_types::catalog;
use aryavarth_write_path::{BatchAnnotation, EncodedCommands};

use super::backlog::Backlog;
use super::records;
use crate::databases::Databases;

pub(super) const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub(super) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// A group of commands, with the keyspace they apply to, or `None` if they take no keys.
type Change<'n> = (Option<KeyspaceNumber>, Cow<'n, EncodedCommands>);

/// Translates a batch into commands, in order. Returns `None` if any change cannot be described.
pub fn batch_to_commands<'n>(
    store: &KvStore,
    batch: &WriteBatch,
    notes: &'n [BatchAnnotation],
) -> Option<Vec<Change<'n>>> {
    let mut changes = Vec::new();
    let mut next = 0;
    let mut uncovered_collections = 0;
    let add_records = |changes: &mut Vec<Change<'n>>, numbers: std::ops::Range<usize>| {
        numbers.into_iter().try_for_each(|at| add_record(changes, store, batch.operation(at)))
    };
    for note in notes {
        match note {
            BatchAnnotation::Described { keyspace, commands, operations } => {
                add_records(&mut changes, next..*operations)?;
                next = next.max(*operations);
                changes.push((Some(*keyspace), Cow::Borrowed(commands)));
            }
            BatchAnnotation::Covered { operation } => {
                add_records(&mut changes, next..*operation)?;
                next = operation + 1;
            }
            BatchAnnotation::Changed { keyspace, .. } if is_staged(*keyspace) => {}
            BatchAnnotation::Changed { .. } => uncovered_collections += 1,
            BatchAnnotation::CoveredElements => uncovered_collections -= 1,
            BatchAnnotation::Undescribed => return None,
            BatchAnnotation::Event { .. }
            | BatchAnnotation::Author { .. }
            | BatchAnnotation::Signal { .. } => {}
        }
    }
    add_records(&mut changes, next..batch.len())?;
    (uncovered_collections <= 0_i64).then_some(changes)
}

/// Derives the commands for an operation from the record that it writes.
fn add_record(
    changes: &mut Vec<Change<'_>>,
    store: &KvStore,
    Operation { keyspace, key, effect }: Operation<'_>,
) -> Option<()> {
    // Skip records that clients cannot see directly. Changes to collection elements are reported
    // through the collection's key or a `BatchAnnotation::Changed`, and staged keys are reported when
    // they are moved into their database.
    if keyspace == ELEMENTS.number || is_staged(keyspace) {
        return Some(());
    }
    if key == FUNCTIONS {
        let entries = match effect {
            WriteEffect::Set { value, .. } => catalog::decode(value).ok()?,
            WriteEffect::Remove => Vec::new(),
        };
        changes.push((
            None,
            Cow::Owned(EncodedCommands::from_command(&records::restore_catalog_command(&entries))),
        ));
    } else if !is_reserved(key) {
        let commands = records::overwrite_commands(store, key, effect)?;
        changes.push((Some(keyspace), Cow::Owned(commands)));
    }
    Some(())
}

/// Appends `changes` to the backlog as one unit. `selected` tracks the keyspace of the last
/// `SELECT`. Returns `None` if a keyspace belongs to no database.
pub fn append_to_backlog(
    changes: &[Change<'_>],
    databases: &Databases,
    selected: &mut Option<KeyspaceNumber>,
    backlog: &mut Backlog,
) -> Option<()> {
    // Send changes to functions and indexes first, because a replica rejects `FUNCTION RESTORE`
    // inside a transaction. The persisted replication stream uses the same order.
    for (_, commands) in changes.iter().filter(|(keyspace, _)| keyspace.is_none()) {
        backlog.append(&commands.packed);
    }
    let of_keys = || changes.iter().filter(|(keyspace, _)| keyspace.is_some());
    let are_several = of_keys().map(|(_, commands)| commands.count).sum::<usize>() > 1;
    for (number, (keyspace, commands)) in of_keys().enumerate() {
        if let Some(keyspace) = keyspace.filter(|keyspace| Some(*keyspace) != *selected) {
            let database = databases.database_for_keyspace(keyspace)?;
            backlog.append(&cmd("SELECT").number_arg(database.0.into()).to_resp_bytes());
            *selected = Some(keyspace);
        }
        if are_several && number == 0 {
            backlog.append(MULTI);
        }
        backlog.append(&commands.packed);
    }
    if are_several {
        backlog.append(EXEC);
    }
    Some(())
}
