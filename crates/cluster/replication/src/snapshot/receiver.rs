//! The follower's side of one round of a snapshot transfer. It verifies that the sender is the
//! leader, and forwards each piece to the task that receives the snapshot.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{Membership, Response};
use futures_util::{Stream, StreamExt};
use tonic::Status;

use crate::entry_log::{EntryId, EntryLog, ShardId, Term};
use crate::error::Error;
use crate::network::listener::PeerService;
use crate::network::wire;
use crate::proto::{self, snapshot_part};
use crate::raft::disk_space::DiskReport;
use crate::raft::replica::Replica;
use crate::raft::{membership, pledge};
use crate::runtime;
use crate::security::identity::NodeId;
use crate::snapshot::incoming::IncomingSnapshotHandle;

/// The decoded header with which a leader describes its snapshot.
pub(super) struct SnapshotHeader {
    pub leader: NodeId,
    pub term: Term,
    pub base: EntryId,
    pub config: Vec<u8>,
    pub members: Membership,
}

/// The parts of a snapshot that is being received.
pub(crate) trait SnapshotPartStream:
    Stream<Item = Result<proto::SnapshotPart, Status>> + Unpin
{
}

impl<S: Stream<Item = Result<proto::SnapshotPart, Status>> + Unpin> SnapshotPartStream for S {}

impl PeerService {
    /// Receives the next portion of a snapshot from a leader, which sends the snapshot in one or
    /// more rounds.
    pub async fn receive_snapshot(
        &self,
        mut parts: impl SnapshotPartStream,
    ) -> Result<proto::Answer, Status> {
        let reply = |answer| wire::encode_response(answer, DiskReport::from_store(&*self.store));
        let Some(snapshot_part::Part::Head(sent)) = self.next_part(&mut parts).await? else {
            return Err(invalid_snapshot_status("the first part of a snapshot must be its header"));
        };
        let replica = self.replica_for(NodeId(sent.from), sent.shard);
        let replica = replica.ok_or_else(|| Status::not_found("no such replica here"))?;
        let head = SnapshotHeader {
            leader: NodeId(sent.from),
            term: Term(sent.term),
            base: sent
                .base
                .map(wire::decode_id)
                .ok_or_else(|| invalid_snapshot_status("the base is missing"))?,
            config: sent.config.to_vec(),
            members: membership::decode(&sent.config).map_err(invalid_snapshot_status)?,
        };
        if let Some(refusal) = pledge::rejection_for_stale_term(&replica.pledge, head.term) {
            return Ok(reply(refusal));
        }
        let accepted =
            replica.step(|state| state.raft.accept_snapshot(head.leader, head.term, head.base))?;
        if let Err(refusal) = accepted {
            replica.report_log_conflict(refusal);
            return Ok(reply(refusal));
        }
        let Some(inlet) = self.inlet(&replica, &head, &sent).await? else {
            return Ok(reply(Response::Installed(head.base)));
        };
        loop {
            match self.next_part(&mut parts).await {
                Ok(Some(snapshot_part::Part::Piece(piece))) => {
                    replica.traffic.add_received(piece.data.len() as u64);
                    inlet.push_piece(piece).await?;
                }
                Ok(Some(snapshot_part::Part::End(end))) => {
                    return inlet.finish_and_install(end.chunks, head).await.map(reply);
                }
                Ok(Some(snapshot_part::Part::Head(_))) => {
                    return Err(invalid_snapshot_status("a snapshot has two headers"));
                }
                // If the stream is interrupted, keep the data received so far and tell the leader
                // where to resume.
                Ok(None) | Err(_) => {
                    let body = Some(proto::answer::Body::Received(inlet.position().await?));
                    return Ok(proto::Answer { body, ..reply(Response::Refused) });
                }
            }
        }
    }

    /// Returns the receiving task for a snapshot, starting it if necessary. Returns `None` if the
    /// replica does not need the snapshot.
    async fn inlet(
        &self,
        replica: &Arc<Replica>,
        head: &SnapshotHeader,
        sent: &proto::SnapshotHead,
    ) -> Result<Option<IncomingSnapshotHandle>, Status> {
        let shard = replica.shard;
        let base = head.base;
        let last = replica.transfers.incoming.lock().clone();
        match last {
            Some(inlet) if inlet.is_receiving(sent.id) => return Ok(Some(inlet)),
            Some(abandoned) => abandoned.cancel().await,
            None => {}
        }
        let permit = replica.gate.begin_snapshot(head.term, base.index).await;
        let permit = permit.map_err(|busy| Status::resource_exhausted(busy.to_string()))?;
        // Skip a snapshot that the log already covers, because its records could overwrite newer
        // ones. This check cannot race, since no entry is applied while the permit is held.
        if is_in_log(replica.log.as_ref(), base) {
            // Sync the store, because the records may be present but not yet durable. This happens,
            // for example, if the sync failed when an earlier snapshot was installed.
            let store = Arc::clone(&self.store);
            run_blocking(move || store.sync()).await?;
            return Ok(None);
        }
        let split_off = sent.split_off.iter().filter_map(|shard| u16::try_from(*shard).ok());
        if !self.store.can_install_snapshot(shard, &split_off.map(ShardId).collect()) {
            return Err(Status::failed_precondition(
                "this node has a shard whose split it has not applied yet",
            ));
        }
        let inlet = IncomingSnapshotHandle::start(replica, sent.id, permit).await?;
        *replica.transfers.incoming.lock() = Some(inlet.clone());
        Ok(Some(inlet))
    }

    async fn next_part(
        &self,
        parts: &mut impl SnapshotPartStream,
    ) -> Result<Option<snapshot_part::Part>, Status> {
        let idle = Duration::from_millis(self.timing.snapshot_idle);
        let part = tokio::time::timeout(idle, parts.next()).await;
        let part = part.map_err(|_| Status::deadline_exceeded("snapshot timed out"))?;
        Ok(part.transpose()?.and_then(|part| part.part))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status::unavailable(error.to_string())
    }
}

/// Returns whether this replica's own log already covers `base`, the snapshot's last entry, which
/// makes the snapshot unnecessary.
fn is_in_log(log: &dyn EntryLog, base: EntryId) -> bool {
    log.state().applied.is_some_and(|applied| applied.index >= base.index)
        || log.id_at(base.index) == Some(base)
}

pub(super) fn invalid_snapshot_status(reason: impl ToString) -> Status {
    Status::invalid_argument(reason.to_string())
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> aryavarth::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = runtime::run_blocking(work).await;
    let done = done.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| Status::aborted(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry_log::{NewEntry, Payload};
    use crate::testing::SimStore;

    #[test]
    fn a_snapshot_is_needed_unless_the_log_has_its_last_entry() {
        let log = SimStore::new(ShardId(1)).node_store().log(ShardId(1)).unwrap();
        for index in 0..4 {
            let id = EntryId::new(1, index);
            log.append(&[NewEntry { id, payload: Payload::NoOp }]).unwrap();
        }
        assert!(is_in_log(log.as_ref(), EntryId::new(1, 2)));
        assert!(
            !is_in_log(log.as_ref(), EntryId::new(2, 2)),
            "the log has an entry of another leader"
        );
        assert!(!is_in_log(log.as_ref(), EntryId::new(1, 4)));
    }
}
