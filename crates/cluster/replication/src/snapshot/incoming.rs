//! The task that writes the chunks of one snapshot and then installs it. The task outlives the
//! connections on which the chunks arrive, so that a transfer can resume.
//!
//! ```text
//!  stop applying entries ─▶ assemble pieces into chunks, and write each complete chunk
//!      ─▶ reset the log after the last chunk ─▶ resume applying entries
//! ```
//!
//! # Invariants
//! - Only the piece at the current position is accepted, so it is harmless if pieces still arrive
//!   from an earlier, interrupted request.
//! - All chunks before a position reported to the leader are durable.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::heap::BulkJob;
use aryavarth_raft::Response;
use aryavarth_topology::group_name;
use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::error::Error;
use crate::network::peers::MAX_MESSAGE_BYTES;
use crate::network::wire;
use crate::proto::{SnapshotChunk, SnapshotPiece, SnapshotPosition};
use crate::raft::apply_gate::{SnapshotPermit, SnapshotSuperseded};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::snapshot::receiver::{SnapshotHeader, invalid_snapshot_status, run_blocking};
use crate::snapshot::sender::MAX_TIMEOUT_FACTOR;
use crate::store::SnapshotInstaller;

/// Number of messages that can be queued for the receiving task while it is writing a snapshot
/// chunk.
const INPUTS: usize = 16;

enum Input {
    Piece(SnapshotPiece),
    Report(oneshot::Sender<SnapshotPosition>),
    End { chunks: u64, head: SnapshotHeader, answer: oneshot::Sender<Result<Response, Error>> },
    Cancel,
}

/// A handle for sending input to the task that is receiving a snapshot.
#[derive(Clone)]
pub(super) struct IncomingSnapshotHandle {
    id: u64,
    inputs: mpsc::Sender<Input>,
}

impl IncomingSnapshotHandle {
    /// Starts the task for the snapshot `id`.
    pub async fn start(
        replica: &Arc<Replica>,
        id: u64,
        permit: SnapshotPermit,
    ) -> Result<IncomingSnapshotHandle, Status> {
        let store = Arc::clone(&replica.store);
        let shard = replica.shard;
        let incoming = run_blocking(move || {
            let mut install = store.begin_install(shard)?;
            Ok(Incoming { chunks: install.resume(id)?, install, permit, partial: Vec::new() })
        });
        let incoming = incoming.await?;
        let replica = Arc::clone(replica);
        tracing::debug!(%shard, first_chunk = incoming.chunks, "receiving a snapshot");
        let (inputs, mut queued) = mpsc::channel(INPUTS);
        runtime::spawn(async move {
            if let Err(status) = incoming.run(replica, &mut queued).await {
                tracing::warn!(
                    "{}: failed to install a snapshot: {}",
                    group_name(shard),
                    status.message()
                );
            }
        });
        Ok(IncomingSnapshotHandle { id, inputs })
    }

    pub fn is_receiving(&self, id: u64) -> bool {
        self.id == id && !self.inputs.is_closed()
    }

    /// Stops the receiving task, unless it is already installing the snapshot.
    pub async fn cancel(self) {
        let _ = self.inputs.send(Input::Cancel).await;
        self.inputs.closed().await;
    }

    pub async fn push_piece(&self, piece: SnapshotPiece) -> Result<(), Status> {
        self.inputs.send(Input::Piece(piece)).await.map_err(ended)
    }

    pub async fn position(&self) -> Result<SnapshotPosition, Status> {
        let (position, reported) = oneshot::channel();
        self.inputs.send(Input::Report(position)).await.map_err(ended)?;
        reported.await.map_err(ended)
    }

    /// Finishes the transfer and installs the snapshot. The installation continues even if the
    /// caller is cancelled.
    pub async fn finish_and_install(
        &self,
        chunks: u64,
        head: SnapshotHeader,
    ) -> Result<Response, Status> {
        let (answer, answered) = oneshot::channel();
        self.inputs.send(Input::End { chunks, head, answer }).await.map_err(ended)?;
        Ok(answered.await.map_err(ended)??)
    }
}

/// Returns the gRPC status to send when the task receiving a snapshot has exited. The status is
/// retryable, because the sender may be able to resume the transfer, for example after this node
/// has restarted.
fn ended<E>(_: E) -> Status {
    Status::unavailable("the replica no longer receives this snapshot")
}

struct Incoming {
    install: Box<dyn SnapshotInstaller>,
    permit: SnapshotPermit,
    /// The number of chunks written.
    chunks: u64,
    /// The bytes of the next chunk that have been received so far.
    partial: Vec<u8>,
}

impl Incoming {
    async fn run(
        mut self,
        replica: Arc<Replica>,
        inputs: &mut mpsc::Receiver<Input>,
    ) -> Result<(), Status> {
        // Wait one `snapshot_idle` period longer than the sender does, because the sender may need
        // that long to notice the interruption.
        let timeout =
            Duration::from_millis(replica.timing.snapshot_idle) * (MAX_TIMEOUT_FACTOR + 1);
        loop {
            let input = tokio::select! {
                biased;
                () = self.permit.wait_until_superseded() => return Err(Status::aborted(SnapshotSuperseded.to_string())),
                input = tokio::time::timeout(timeout, inputs.recv()) => input,
            };
            match input.map_err(|_| Status::deadline_exceeded("the leader has not resumed it"))? {
                Some(Input::Piece(piece)) => self = self.take(piece).await?,
                Some(Input::Report(position)) => {
                    let store = Arc::clone(&replica.store);
                    run_blocking(move || store.sync()).await?;
                    let _ = position.send(self.position());
                }
                Some(Input::End { chunks, head, answer }) if chunks == self.chunks => {
                    inputs.close();
                    let _ = answer.send(install_snapshot(replica, head, self).await);
                    return Ok(());
                }
                Some(Input::End { .. }) => {
                    return Err(invalid_snapshot_status("chunks are missing at its end"));
                }
                Some(Input::Cancel) | None => return Ok(()),
            }
        }
    }

    fn position(&self) -> SnapshotPosition {
        SnapshotPosition { chunk: self.chunks, offset: self.partial.len() as u64 }
    }

    async fn take(mut self, piece: SnapshotPiece) -> Result<Incoming, Status> {
        if piece.start != Some(self.position()) {
            return Ok(self);
        }
        if self.partial.len() + piece.data.len() > MAX_MESSAGE_BYTES {
            return Err(invalid_snapshot_status("a chunk is too large"));
        }
        self.partial.extend_from_slice(&piece.data);
        if !piece.ends_chunk {
            return Ok(self);
        }
        let chunk = SnapshotChunk::decode(Bytes::from(std::mem::take(&mut self.partial)));
        // Verify the checksum using the chunk number that we expect instead of the one that was
        // sent, so that it also detects a wrong chunk.
        let chunk =
            SnapshotChunk { number: self.chunks, ..chunk.map_err(invalid_snapshot_status)? };
        let records = {
            let _step = BulkJob::RaftSnapshotReceive.begin_step();
            wire::decode_chunk(&chunk).map_err(invalid_snapshot_status)?
        };
        let writing =
            self.permit.lock_for_chunk().await.map_err(|past| Status::aborted(past.to_string()))?;
        run_blocking(move || {
            let _step = BulkJob::RaftSnapshotReceive.begin_step();
            self.install.chunk(&records)?;
            self.chunks += 1;
            drop(writing);
            Ok(self)
        })
        .await
    }
}

/// Completes the installation of a snapshot after all its chunks have been written, by resetting
/// the Raft log to the snapshot's position. No entries are applied until this has finished.
async fn install_snapshot(
    replica: Arc<Replica>,
    SnapshotHeader { leader, term, base, config, members }: SnapshotHeader,
    Incoming { install, permit: _permit, .. }: Incoming,
) -> Result<Response, Error> {
    let _installing = replica.gate.lock_for_install().await?;
    assert!(
        replica.gate.received_snapshot_count().is_none(),
        "the gate is closed until the log is reset"
    );
    let (begun, written) = replica.step(|state| {
        let begun = state.raft.begin_snapshot_install(leader, term, base);
        (begun, state.raft.write_count())
    })?;
    replica.wait(|raft| raft.is_synced(written).then_some(())).await?;
    match begun {
        Err(refusal) => return Ok(refusal),
        // The entries have arrived through the log in the meantime, so there is nothing to install.
        Ok(false) => {}
        Ok(true) => {
            let finished = runtime::run_blocking(move || install.finish(base, &config)).await;
            if let Err(error) = finished.unwrap_or(Err(aryavarth::Error::Closed)) {
                replica.fail(&error.clone().into());
                return Err(error.into());
            }
            replica.cache.clear();
            replica.step(|state| state.finish_snapshot_install(base, members))?;
            tracing::debug!(shard = %replica.shard, "snapshot installed");
        }
    }
    Ok(Response::Installed(base))
}
