//! Converts terms and log indexes to and from their raft-rs representation. raft-rs reserves 0 to
//! mean "none", so its values are one higher than this crate's.

use aryavarth::{EntryId, EntryIndex, Term};

/// Upper bound for terms and indexes, which no real group reaches. Larger values are rejected so
/// that additions cannot overflow.
pub(crate) const MAX_TERM_OR_INDEX: u64 = 1 << 62;

pub(super) fn to_raft_rs_term(term: Term) -> u64 {
    term.0 + 1
}

pub(super) fn from_raft_rs_term(term: u64) -> Term {
    Term(term - 1)
}

pub(super) fn raft_rs_entry_index(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index.0 + 1)
}

pub(super) fn raft_rs_entry_term(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| to_raft_rs_term(id.term))
}

pub(super) fn from_raft_rs_index(index: u64) -> Option<EntryIndex> {
    index.checked_sub(1).map(EntryIndex)
}

pub(super) fn entry_id_from_raft_rs(term: u64, index: u64) -> Option<EntryId> {
    Some(EntryId::new(term.checked_sub(1)?, index.checked_sub(1)?))
}
