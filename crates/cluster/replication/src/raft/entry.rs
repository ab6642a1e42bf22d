//! The log entries of a shard. An entry contains a batch of *effects*, which are the writes that
//! commands produced. The commands themselves are never logged.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_raft::Payload;

use crate::entry_log::{LoggedEntry, LoggedPayload};
use crate::raft::membership::{self, MalformedMembership};

pub(crate) type Entry = aryavarth_raft::RaftLogEntry<Arc<WriteBatch>>;
pub(crate) type Outgoing = aryavarth_raft::OutgoingRequest<Arc<WriteBatch>>;
pub(crate) type Raft = aryavarth_raft::Raft<Arc<WriteBatch>>;
pub(crate) type Request = aryavarth_raft::Request<Arc<WriteBatch>>;
pub(crate) type Write = aryavarth_raft::Write<Arc<WriteBatch>>;

/// Number of key and value bytes that take about as long to write or verify as one write operation
/// takes to apply.
const BYTES_PER_EFFECT: u64 = 4 << 10;

/// Estimates the cost of writing or applying an entry, in units of one write operation.
pub(crate) fn entry_cost(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Data(batch) => batch.len() + (batch.bytes() / BYTES_PER_EFFECT) as usize,
        Payload::NoOp | Payload::Members(_) => 0,
    }
}

/// Returns the approximate size of an entry in a network message, in bytes.
pub(crate) fn approximate_size(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Data(batch) => 64 + batch.bytes(),
        Payload::NoOp => 64,
        Payload::Members(_) => 1024,
    }
}

pub(crate) fn decode_logged_entry(logged: LoggedEntry) -> Result<Entry, MalformedMembership> {
    let payload = match logged.payload {
        LoggedPayload::NoOp => Payload::NoOp,
        LoggedPayload::Effects(batch) => Payload::Data(Arc::new(batch)),
        LoggedPayload::Config(bytes) => Payload::Members(Arc::new(membership::decode(&bytes)?)),
    };
    Ok(Entry { id: logged.id, payload })
}
