//! How a leader sends a snapshot: it reads the records in chunks and sends them as a stream.
//!
//! ```text
//!  scan of the log ─▶ chunk ─▶ queue of 4 parts ─▶ the peer writes them
//!        ▲                        a full queue blocks the scan
//!        └── pauses, see `throttle.rs`
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{Answer, Ticket};
use aryavarth_topology::ClusterVersion;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::entry_log::{EntryId, ShardId};
use crate::network::peers::{Peer, describe};
use crate::network::wire;
use crate::proto::{self, snapshot_part};
use crate::raft::replica::Replica;
#[cfg(feature = "simulation")]
use crate::runtime;
use crate::snapshot::progress::SentBytes;
use crate::snapshot::throttle::Throttle;
use crate::store::NodeStore;

/// Capacity of the queue.
const PARTS: usize = 4;

/// Sends a snapshot to a follower, and passes its answer to Raft. Ends early if this node no longer
/// leads, or the follower has left.
pub(crate) async fn send_snapshot(replica: Arc<Replica>, peer: Arc<Peer>, ticket: Ticket) {
    let unneeded = replica.wait(|raft| (!raft.awaits_snapshot(ticket)).then_some(()));
    tokio::select! {
        biased;
        _ = unneeded => {}
        answer = send(&replica, &peer, ticket) => {
            let _ = replica.step(|state| state.raft.answered(ticket, answer));
        }
    }
}

async fn send(replica: &Replica, peer: &Peer, ticket: Ticket) -> Answer {
    let shard = replica.shard;
    let unreadable = |error: &dyn std::fmt::Display| {
        tracing::error!("shard {shard}: snapshot not sent, records cannot be read: {error}");
    };
    let snapshot = match Snapshot::of(replica).await {
        Ok(snapshot) => snapshot,
        Err(error) => {
            unreadable(&error);
            return Answer::Refused;
        }
    };
    let head = proto::SnapshotHead {
        shard: u32::from(shard.0),
        from: replica.node.0,
        term: ticket.term.0,
        base: Some(wire::id(snapshot.base)),
        config: snapshot.config.clone().into(),
        split_off: snapshot.split_off.iter().map(|shard| u32::from(shard.0)).collect(),
    };
    let progress = replica.transfers.begin(ticket.to, snapshot.base.index);
    let (parts, outgoing) = mpsc::channel(PARTS);
    tracing::debug!(%shard, "sending a snapshot");
    let reading = Outlet { parts, sent: progress.sent() }.start(snapshot, head);
    // The receiver aborts if the sender is silent. This timeout is for a receiver that never
    // answers.
    let within = Duration::from_millis(replica.timing.snapshot_idle).saturating_mul(1_000);
    let answer = peer.bulk.install_snapshot(outgoing, within).await;
    // The reader ends when the stream is dropped.
    match reading.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => unreadable(&error),
        Err(panic) => unreadable(&panic),
    }
    match answer {
        Ok(answer) => wire::to_answer(&answer),
        Err(status) => {
            tracing::debug!(%shard, "snapshot not sent: {}", describe(&status));
            Answer::Refused
        }
    }
}

/// The applied state of a shard. Its records are read only when they are sent.
struct Snapshot {
    store: Arc<dyn NodeStore>,
    shard: ShardId,
    base: EntryId,
    config: Vec<u8>,
    /// The shards that were split off by then.
    split_off: BTreeSet<ShardId>,
    cluster_version: ClusterVersion,
}

impl Snapshot {
    async fn of(replica: &Replica) -> aryavarth::Result<Snapshot> {
        let (store, shard) = (Arc::clone(&replica.store), replica.shard);
        let _unchanged = replica.gate.records().await;
        let state = replica.log.state();
        let applied = state.applied.zip(state.config);
        let (base, (_, config)) = applied.ok_or(aryavarth::Error::NoReplica { shard })?;
        let split_off = store.split_off(shard)?;
        let cluster_version = replica.peers.cluster_version();
        Ok(Snapshot { store, shard, base, config, split_off, cluster_version })
    }
}

struct Outlet {
    parts: mpsc::Sender<proto::SnapshotPart>,
    sent: SentBytes,
}

impl Outlet {
    /// Reads and sends the records. Blocks on the disk and on a slow receiver.
    fn start(
        self,
        snapshot: Snapshot,
        head: proto::SnapshotHead,
    ) -> JoinHandle<aryavarth::Result<()>> {
        #[cfg(feature = "simulation")]
        if crate::simulation::Host::current().is_some() {
            return runtime::spawn(async move {
                for part in parts(snapshot, head)? {
                    let part = proto::SnapshotPart { part: Some(self.noted(part?)) };
                    if self.parts.send(part).await.is_err() {
                        break;
                    }
                }
                Ok(())
            });
        }
        tokio::task::spawn_blocking(move || {
            let mut throttle = Throttle::begin();
            for part in parts(snapshot, head)? {
                let part = proto::SnapshotPart { part: Some(self.noted(part?)) };
                if self.parts.blocking_send(part).is_err() {
                    break;
                }
                throttle.rest();
            }
            Ok(())
        })
    }

    fn noted(&self, part: OnePart) -> snapshot_part::Part {
        self.sent.add(part.bytes);
        part.part
    }
}

/// A part of a snapshot, and the size of its keys and values.
struct OnePart {
    part: snapshot_part::Part,
    bytes: u64,
}

/// The parts of a snapshot. The records are read from this call on, so all entries applied before
/// it are included.
fn parts(
    snapshot: Snapshot,
    head: proto::SnapshotHead,
) -> aryavarth::Result<impl Iterator<Item = aryavarth::Result<OnePart>> + Send + use<>> {
    let Snapshot { store, shard, split_off, cluster_version, .. } = snapshot;
    let small = |part| Some(Ok(OnePart { part, bytes: 0 }));
    let mut head = Some(head);
    let mut chunks = store.export(shard)?.fuse();
    let is_whole = move || store.split_off(shard).map(|now| now == split_off);
    let mut number = 0;
    let mut ended = false;
    Ok(std::iter::from_fn(move || {
        if let Some(head) = head.take() {
            return small(snapshot_part::Part::Head(head));
        }
        match chunks.next() {
            Some(Ok(records)) => {
                number += 1;
                let part =
                    snapshot_part::Part::Chunk(wire::chunk(number - 1, &records, cluster_version));
                Some(Ok(OnePart { part, bytes: records.bytes() }))
            }
            Some(Err(error)) => {
                ended = true;
                Some(Err(error))
            }
            None if ended => None,
            None => {
                ended = true;
                match is_whole() {
                    Ok(true) => {}
                    // The shard was split, so keys that it had at the base are missing. Without its
                    // end the snapshot is not installed.
                    Ok(false) => return None,
                    Err(error) => return Some(Err(error)),
                }
                small(snapshot_part::Part::End(proto::SnapshotEnd { chunks: number }))
            }
        }
    }))
}
