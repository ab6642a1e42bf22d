//! Reads the records of a snapshot ahead of the sender.
//!
//! ```text
//!  scan of the log ─▶ chunk ─▶ queue ─▶ the sender
//!        ▲                     a full queue blocks the scan
//!        └── pauses, see `throttle.rs`
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::Result;
use aryavarth_base::heap::BulkJob;
use aryavarth_topology::group_name;
use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::entry_log::ShardId;
use crate::network::wire;
use crate::raft::replica::Replica;
use crate::snapshot::throttle::{SnapshotUrgency, Throttle};

/// Maximum number of chunks that are read ahead of the sender.
const CHUNKS: usize = 4;

pub(super) enum SnapshotItem {
    /// An encoded chunk of records.
    Chunk(Bytes),
    /// The snapshot is complete. If the queue closes without this marker, the snapshot is
    /// incomplete.
    End,
}

/// Starts reading the shard's records, which reflect all entries applied so far. `split_off` lists
/// the shards that had been split off as of the snapshot's base. Reading stops when the returned
/// queue is dropped.
pub(super) fn start(
    replica: &Arc<Replica>,
    split_off: BTreeSet<ShardId>,
) -> Result<mpsc::Receiver<SnapshotItem>> {
    let store = Arc::clone(&replica.store);
    let shard = replica.shard;
    let chunks = store.export(shard)?.zip(0..).map(move |(records, number)| {
        Ok(SnapshotItem::Chunk(wire::encode_chunk(number, &records?).encode_to_vec().into()))
    });
    let reads =
        chunks.chain([Ok(SnapshotItem::End)]).map_while(move |read: Result<SnapshotItem>| {
            // Abort if the shard has been split since the snapshot started, because keys that
            // belong in the snapshot may now be missing.
            let whole =
                read.and_then(|read| Ok((store.split_off(shard)? == split_off).then_some(read)));
            whole.inspect_err(|error| log_read_error(shard, error)).ok()?
        });
    let (queue, queued) = mpsc::channel(CHUNKS);
    #[cfg(feature = "simulation")]
    if crate::simulation::Host::current().is_some() {
        crate::runtime::spawn(async move {
            for read in reads {
                if queue.send(read).await.is_err() {
                    break;
                }
            }
        });
        return Ok(queued);
    }
    // Use a weak reference, because the replica owns its suspended snapshots and would otherwise
    // never be dropped.
    let replica = Arc::downgrade(replica);
    tokio::task::spawn_blocking(move || {
        let mut step = BulkJob::RaftSnapshotSend.begin_step();
        let mut throttle = Throttle::begin();
        for read in reads {
            step.advance();
            let Some(urgency) = replica.upgrade().map(|it| SnapshotUrgency::for_leader(&it)) else {
                break;
            };
            // Throttle before enqueueing, so that time spent waiting for the receiver does not
            // count as work.
            throttle.pause(urgency);
            if queue.blocking_send(read).is_err() {
                break;
            }
            throttle = Throttle::begin();
        }
    });
    Ok(queued)
}

pub(super) fn log_read_error(shard: ShardId, error: &aryavarth::Error) {
    tracing::error!("{}: failed to read the records for a snapshot: {error}", group_name(shard));
}
