//! Loads the state that a Raft group needs at startup: its vote, the terms of its entries, and its
//! configurations.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{Log, PersistedState, Vote};

use crate::entry_log::{EntryId, EntryIndex, EntryLog, LoggedPayload};
use crate::error::{Error, Result};
use crate::raft::backlog::BacklogMeter;
use crate::raft::{membership, vote};
use crate::runtime::BootInstant;

/// Approximate number of bytes of entries to read in one batch.
const READ_BATCH_BYTES: u64 = 4 << 20;

/// Reads a group's persisted Raft state, along with the backlog of entries that have not been
/// applied yet.
///
/// # Errors
/// Returns [`Error::Fenced`] if the log cannot be read or decoded.
pub(crate) fn read_persisted_state(
    entries: &dyn EntryLog,
) -> Result<(PersistedState, BacklogMeter)> {
    let state = entries.state();
    let (vote, leader_lease) = match state.vote {
        None => (Vote::default(), Duration::ZERO),
        Some(bytes) => vote::decode_with_lease(&bytes)
            .ok_or_else(|| unusable("the vote in the log has an unknown format"))?,
    };
    let decode = |bytes: &[u8]| membership::decode(bytes).map(Arc::new).map_err(unusable);
    let config = match state.config {
        Some((id, bytes)) => Some((id, decode(&bytes)?)),
        None => None,
    };
    let mut log = Log::new(state.purged, config);
    let end = after(state.last);
    while after(log.last()) < end {
        log.extend_to(last_of_term(entries, after(log.last()), end)?);
    }
    // Scan the unapplied entries for configurations, because the store only tracks those that have
    // been applied.
    let mut backlog = BacklogMeter::default();
    let mut next = after(state.applied);
    while next < end {
        let read = entries.read(next..end, READ_BATCH_BYTES).map_err(unusable)?;
        next = after(Some(read.last().ok_or_else(|| missing(next))?.id));
        for entry in read {
            match entry.payload {
                LoggedPayload::Config(bytes) => log.add_config(entry.id, decode(&bytes)?),
                LoggedPayload::Effects(batch) => {
                    backlog.push_entry(entry.id.index, batch.len() as u64, BootInstant::now());
                }
                LoggedPayload::NoOp => {}
            }
        }
    }
    let stored = PersistedState {
        vote,
        leader_lease,
        log,
        committed: state.committed,
        applied: state.applied,
    };
    Ok((stored, backlog))
}

fn after(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index.0 + 1)
}

/// Uses binary search to find the last entry before `end` that has the same term as the entry at
/// `start`.
fn last_of_term(entries: &dyn EntryLog, start: u64, mut end: u64) -> Result<EntryId> {
    let id_at = |index| entries.id_at(EntryIndex(index)).ok_or_else(|| missing(index));
    let mut last = id_at(start)?;
    while last.index.0 + 1 < end {
        match id_at(last.index.0.midpoint(end))? {
            middle if middle.term == last.term => last = middle,
            middle => end = middle.index.0,
        }
    }
    Ok(last)
}

fn missing(index: u64) -> Error {
    unusable(format!("entry {index} is missing in the log"))
}

fn unusable(cause: impl Display) -> Error {
    Error::Fenced { cause: cause.to_string() }
}
