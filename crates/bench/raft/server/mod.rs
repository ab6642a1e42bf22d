//! The prototype behind the server's `Log`, for measurements only. `wiring.patch` adds this module
//! to the server.
//!
//! ```text
//!  leader    worker: append, send ─────────────┐        ┌─▶ reader: commit, apply ─▶ worker: reply
//!               └─▶ syncer: sync               ▼        │
//!  follower                          reader: append, sync, acknowledge
//! ```
//!
//! The node around it is unchanged: openraft still chooses the leader of the shard, and keeps the
//! lease that commands check. Only the batches of the first write queue go through the core, into
//! a replicated log of their own. Errors of the store end the process, and a node cannot restart.
//!
//! Lock order: `applied`, the write queue, `state`.

mod threads;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::{EntryIndex, LoggedPayload, NewEntry, Payload, ReplicatedLog, WriteBatch};
use aryavarth_raft_core::{Body, EntryId, Index, Input, Message, NodeId, Output, Raft, WriteCount};
use parking_lot::{Condvar, Mutex};

use crate::clock;
use crate::cluster::LocalShards;
use crate::metrics::LogMetrics;
use crate::server::Server;
use crate::write_path::{Accepted, BatchError, BatchNumber, Log, Proposed, QueueId};

pub use self::threads::start;

/// The contents of entries, by index. Blank entries are missing.
type Contents = BTreeMap<Index, Arc<WriteBatch>>;

/// Set once the shard has three voters.
static DRIVER: OnceLock<Driver> = OnceLock::new();

pub fn is_chosen() -> bool {
    std::env::var_os("RAFT_CORE").is_some()
}

/// Performs the outputs of the core.
struct Driver {
    server: Arc<Server>,
    log: ReplicatedLog,
    state: Mutex<State>,
    /// Notified when the leader has written an entry.
    written: Condvar,
    applied: Mutex<Index>,
    /// Until when the write queue waits for more writes.
    gathers_until: Mutex<Option<Duration>>,
    gathering: Condvar,
}

struct State {
    raft: Raft,
    peers: BTreeMap<NodeId, TcpStream>,
    /// The sync that the core has asked for, until a thread begins it.
    unsynced: Option<WriteCount>,
    committed: Index,
    /// The batches in flight, each with the entry after which it completes.
    proposed: VecDeque<(Index, BatchNumber)>,
}

fn engine_id(id: EntryId) -> aryavarth::EntryId {
    aryavarth::EntryId::new(id.term, id.index)
}

impl Driver {
    fn step(&self, state: &mut State, input: Input, contents: &Contents) {
        let mut encoded = wire::Encoded::default();
        for output in state.raft.step(clock::monotonic(), input) {
            let append = |id, payload| self.log.append(&[NewEntry { id: engine_id(id), payload }]);
            let done = match output {
                Output::SaveVote(vote) => self.log.save_vote(&wire::vote(vote)),
                Output::TruncateAfter(index) => {
                    assert!(state.proposed.is_empty(), "the prototype cannot fail a batch");
                    self.log.truncate_after((index > 0).then_some(EntryIndex(index)))
                }
                Output::AppendBlank(id) => append(id, Payload::Blank),
                Output::Append(id) => {
                    let batch = contents.get(&id.index);
                    append(id, batch.map_or(Payload::Blank, |batch| Payload::Effects(batch)))
                }
                Output::Sync(count) => {
                    state.unsynced = Some(count);
                    Ok(())
                }
                Output::Send { to, message } => {
                    let frame = self.frame(&message, contents, &mut encoded);
                    if state.peers.get_mut(&to).is_some_and(|peer| peer.write_all(&frame).is_err())
                    {
                        state.peers.remove(&to);
                    }
                    Ok(())
                }
                Output::Commit(index) => {
                    state.committed = index;
                    Ok(())
                }
            };
            done.expect("the store accepts writes");
        }
    }

    /// Encodes a message with its entries. Only a follower that is behind needs them from the log.
    fn frame(
        &self,
        message: &Message,
        contents: &Contents,
        encoded: &mut wire::Encoded,
    ) -> Vec<u8> {
        if let Body::Append(append) = &message.body {
            for index in (append.previous.index + 1..).take(append.terms.len()) {
                encoded.entry(index).or_insert_with(|| {
                    wire::effects(contents.get(&index).cloned().or_else(|| self.read(index)))
                });
            }
        }
        wire::encode(message, encoded)
    }

    fn read(&self, index: Index) -> Option<Arc<WriteBatch>> {
        let entries = self.log.read(EntryIndex(index)..EntryIndex(index + 1), 1);
        match entries.expect("the log can be read").pop()?.payload {
            LoggedPayload::Effects(batch) => Some(Arc::new(batch)),
            LoggedPayload::Blank | LoggedPayload::Config(_) => None,
        }
    }

    fn sync(&self, count: WriteCount) {
        self.server.store.sync().expect("the store can be synced");
        self.step(&mut self.state.lock(), Input::Synced(count), &Contents::new());
    }

    /// Applies the committed entries, and releases their replies.
    fn apply(&self) {
        let mut applied = self.applied.lock();
        let committed = self.state.lock().committed;
        if committed > *applied {
            let id = self.log.id_at(EntryIndex(committed)).ok().flatten().expect("it was appended");
            self.log.save_committed(id).expect("the log exists");
            self.log.apply(id.index).expect("the entries can be applied");
            *applied = committed;
        }
        let mut state = self.state.lock();
        let count = state.proposed.partition_point(|(index, _)| *index <= committed);
        let Some((_, last)) = state.proposed.drain(..count).next_back() else { return };
        drop(state);
        let until = self.server.write_queues.of(QueueId::FIRST).completed(last);
        self.server.workers().iter().for_each(|worker| worker.completed());
        *self.gathers_until.lock() = until;
        if until.is_some() {
            self.gathering.notify_one();
        }
    }
}

/// The log of the first write queue. It makes the same checks as `RaftLog`, except for splits.
pub struct CoreLog {
    pub shards: Arc<LocalShards>,
    pub metrics: Arc<LogMetrics>,
}

impl Log for CoreLog {
    fn propose(&self, proposed: &Arc<Proposed>) -> Result<Accepted, BatchError> {
        let driver = DRIVER.get().ok_or(BatchError::NotLed)?;
        let group = self.shards.of(QueueId::FIRST.shard()).group().ok_or(BatchError::NotLed)?;
        aryavarth::check_effects(&proposed.batch)?;
        if !group.can_grow() {
            return Err(BatchError::DiskFull);
        }
        group.check(&proposed.batch)?;
        let mut state = driver.state.lock();
        state.raft.lease().ok_or(BatchError::NotLed)?;
        self.metrics.batch(&proposed.batch);
        let index = state.raft.last().index + 1;
        state.proposed.push_back((index, proposed.number));
        let contents = Contents::from([(index, Arc::clone(&proposed.batch))]);
        driver.step(&mut state, Input::Propose, &contents);
        drop(state);
        driver.written.notify_one();
        Ok(Accepted::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        let mut state = DRIVER.get().expect("batches are in flight").state.lock();
        let index = state.proposed.back().map_or(0, |(index, _)| *index);
        state.proposed.push_back((index, number));
    }

    fn window(&self) -> Option<usize> {
        Some(2)
    }
}
