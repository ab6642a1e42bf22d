//! How a follower receives a snapshot: it writes each chunk as it comes, and installs the snapshot after the last one.
//!
//! ```text
//!  head ─▶ gate closed: no entry is applied ─▶ chunks, written at once ─▶ end ─▶ the log is reset ─▶ gate open
//! ```

use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{Answer, Membership};
use futures_util::{Stream, StreamExt};
use tonic::Status;

use crate::entry_log::{EntryId, EntryLog, ShardId, Term};
use crate::error::Error;
use crate::network::listener::Listener;
use crate::network::wire;
use crate::proto::{self, snapshot_part};
use crate::raft::apply_gate::{Overtaken, SnapshotPermit};
use crate::raft::replica::Replica;
use crate::raft::{membership, pledge};
use crate::runtime;
use crate::security::identity::NodeId;
use crate::store::ShardInstall;

/// What a leader says about its snapshot.
struct Head {
    leader: NodeId,
    term: Term,
    base: EntryId,
    config: Vec<u8>,
    members: Membership,
}

/// A snapshot whose chunks are being written.
struct Incoming {
    install: Box<dyn ShardInstall>,
    permit: SnapshotPermit,
}

/// The parts of a snapshot that is being received.
pub(crate) trait Parts: Stream<Item = Result<proto::SnapshotPart, Status>> + Unpin {}

impl<S: Stream<Item = Result<proto::SnapshotPart, Status>> + Unpin> Parts for S {}

impl Listener {
    /// Receives and installs a snapshot from a leader.
    pub async fn receive(&self, parts: impl Parts) -> Result<proto::Answer, Status> {
        Ok(wire::answer(self.answer_snapshot(parts).await?, self.store.fullness()))
    }

    async fn answer_snapshot(&self, mut parts: impl Parts) -> Result<Answer, Status> {
        let Some(snapshot_part::Part::Head(sent)) = self.next_part(&mut parts).await? else {
            return Err(invalid("the first part of a snapshot must be its header"));
        };
        let replica = Listener::shard(sent.shard).and_then(|shard| self.served.get(shard));
        let replica = replica.ok_or_else(|| Status::not_found("no replica of this shard here"))?;
        let head = Head {
            leader: NodeId(sent.from),
            term: Term(sent.term),
            base: sent.base.map(wire::to_id).ok_or_else(|| invalid("the base is missing"))?,
            config: sent.config.to_vec(),
            members: membership::decode(&sent.config).map_err(invalid)?,
        };
        let (shard, base) = (replica.shard, head.base);
        if let Some(refusal) = pledge::outdated(&replica.pledge, head.term) {
            return Ok(refusal);
        }
        if let Err(refusal) = replica.step(|state| state.raft.follow(head.leader, head.term))? {
            return Ok(refusal);
        }
        let permit = replica.gate.begin_snapshot(head.term, base.index).await;
        let permit = permit.map_err(|busy| Status::resource_exhausted(busy.to_string()))?;
        // Old records must not overwrite newer ones. No entry is applied while the permit is held.
        if is_in_log(replica.log.as_ref(), base) {
            // The records may be here but not yet durable, for example after an installation whose
            // sync failed.
            let store = Arc::clone(&self.store);
            blocking(move || store.sync()).await?;
            return Ok(Answer::Installed(base));
        }
        let split_off = sent.split_off.iter().filter_map(|shard| u16::try_from(*shard).ok());
        if !self.store.can_install_snapshot(shard, &split_off.map(ShardId).collect()) {
            return Err(Status::failed_precondition(
                "this node has a shard whose split it has not applied yet",
            ));
        }
        let store = Arc::clone(&self.store);
        let install = blocking(move || store.begin_install(shard)).await?;
        tracing::debug!(%shard, index = base.index.0, "receiving a snapshot");
        let incoming = self.write_chunks(Incoming { install, permit }, parts).await?;
        // The installation continues even if the sender gives up.
        let installing = runtime::spawn(install_snapshot(replica, head, incoming));
        Ok(installing.await.unwrap_or(Err(Error::Stopped))?)
    }

    async fn write_chunks(
        &self,
        mut incoming: Incoming,
        mut parts: impl Parts,
    ) -> Result<Incoming, Status> {
        let mut received = 0;
        loop {
            let part = tokio::select! {
                biased;
                () = incoming.permit.overtaken() => return Err(Status::aborted(Overtaken.to_string())),
                part = self.next_part(&mut parts) => part?,
            };
            match part {
                Some(snapshot_part::Part::Chunk(chunk)) if chunk.number == received => {
                    let records = wire::to_chunk(&chunk).map_err(invalid)?;
                    received += 1;
                    let writing = incoming.permit.write().await;
                    let writing = writing.map_err(|past| Status::aborted(past.to_string()))?;
                    incoming = blocking(move || {
                        incoming.install.chunk(&records)?;
                        drop(writing);
                        Ok(incoming)
                    })
                    .await?;
                }
                Some(snapshot_part::Part::End(end)) if end.chunks == received => {
                    return Ok(incoming);
                }
                _ => return Err(invalid("the parts of a snapshot are out of order")),
            }
        }
    }

    async fn next_part(
        &self,
        parts: &mut impl Parts,
    ) -> Result<Option<snapshot_part::Part>, Status> {
        let idle = Duration::from_millis(self.timing.snapshot_idle);
        let part = tokio::time::timeout(idle, parts.next()).await;
        let part = part.map_err(|_| Status::deadline_exceeded("snapshot timed out"))?;
        Ok(part.transpose()?.and_then(|part| part.part))
    }
}

/// Replaces the log by a snapshot whose chunks are all written. The gate stays closed until then.
async fn install_snapshot(
    replica: Arc<Replica>,
    Head { leader, term, base, config, members }: Head,
    Incoming { install, permit: _permit }: Incoming,
) -> Result<Answer, Error> {
    let _installing = replica.gate.install().await?;
    let (begun, written) = replica.step(|state| {
        let begun = state.raft.follow(leader, term).map(|()| state.raft.begin_install(base));
        (begun, state.raft.written())
    })?;
    replica.wait(|raft| raft.is_synced(written).then_some(())).await?;
    match begun {
        Err(refusal) => return Ok(refusal),
        // The entries arrived through the log meanwhile.
        Ok(false) => {}
        Ok(true) => {
            let finished = runtime::blocking(move || install.finish(base, &config)).await;
            if let Err(error) = finished.unwrap_or(Err(aryavarth::Error::Closed)) {
                replica.fail(&error);
                return Err(error.into());
            }
            replica.cache.clear();
            replica.step(|state| state.installed(base, members))?;
            tracing::debug!(shard = %replica.shard, "snapshot installed");
        }
    }
    Ok(Answer::Installed(base))
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status::unavailable(error.to_string())
    }
}

/// Whether this replica can reach the snapshot's state from its own log.
fn is_in_log(log: &dyn EntryLog, base: EntryId) -> bool {
    log.state().applied.is_some_and(|applied| applied.index >= base.index)
        || log.id_at(base.index) == Some(base)
}

fn invalid(why: impl ToString) -> Status {
    Status::invalid_argument(why.to_string())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> aryavarth::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = runtime::blocking(work).await;
    let done = done.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| Status::unavailable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry_log::{NewEntry, Payload};
    use crate::store::NodeStore;
    use crate::testing::SimStore;

    #[test]
    fn a_snapshot_is_needed_unless_the_log_has_its_last_entry() {
        let log = SimStore::new(ShardId(1), Duration::ZERO).log(ShardId(1)).unwrap();
        for index in 0..4 {
            let id = EntryId::new(1, index);
            log.append(&[NewEntry { id, payload: Payload::Blank }]).unwrap();
        }
        assert!(is_in_log(log.as_ref(), EntryId::new(1, 2)));
        assert!(
            !is_in_log(log.as_ref(), EntryId::new(2, 2)),
            "the log has an entry of another leader"
        );
        assert!(!is_in_log(log.as_ref(), EntryId::new(1, 4)));
    }
}
