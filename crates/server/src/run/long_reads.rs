//! Commands that read many elements or a long value, or have many arguments, run on another thread,
//! so that other clients need not wait for them.
//!
//! ```text
//!  worker: reads up to 10,000 elements ── more, and nothing was written ──▶ starts again:
//!
//!  other thread: watch the keys ─▶ earlier writes are committed ─▶ run ─▶ keys unchanged? ─▶ reply
//!                  ▲                                                       │ no
//!                  └───────────────────────────────────────────────────────┘
//! ```
//!
//! A command that only reads sees a snapshot, whatever others write meanwhile. The drawing shows one
//! that may write. The queue of its keys is not locked either, and its effects are proposed in one batch
//! if no key has changed. The elements of a new large collection are written in several batches before
//! that one, and other clients write between them. If keys change during each attempt, the last attempt
//! blocks all other writers of the shard, but no readers. So does a command with many keys, such as `DEL`
//! of a million: to watch them would take as long.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth::{Snapshot, WriteBatch};
use parking_lot::MutexGuard;

use super::detached::{Detached, Effects, lock_records};
use super::observers;
use crate::data::context::{After, Context, Mode};
use crate::data::uncommitted::await_all;
use crate::error::{CommandError, CommandResult, LONG_REPLY, LOST};
use crate::resp::{Args, OwnedRequest, Reply};
use crate::server::Server;
use crate::server::jobs::Job;
use crate::session::ReplyMode;
use crate::value::elements::CollectionId;
use crate::write_path::{Access, BatchId, QueueIds, State, WatchFlag};

/// Maximum number of keys that a command watches on another thread.
const MAX_WATCHED: usize = 256;
/// Number of attempts before a command blocks all other writers of its shard.
const ATTEMPTS: usize = 3;

const KEYS_CHANGED: CommandError =
    CommandError::retry("TRYAGAIN The keys have changed while the command was reading them");

/// A command that reads many elements, or has many arguments.
struct LongRead {
    detached: Detached,
    request: OwnedRequest,
    /// Found on the other thread.
    keys: Vec<Vec<u8>>,
    has_other_keys: bool,
    /// Number of lookups that were counted as hits or misses.
    counted_lookups: Cell<usize>,
    /// Whether the client gets the reply.
    replies: ReplyMode,
}

/// The remaining work of a command after it has read its keys.
struct Rest {
    /// The batch with its effects.
    batch: Option<BatchId>,
    /// Long work, which writes the reply.
    job: Option<Job>,
}

/// Runs a command again on another thread, while the connection waits.
pub(crate) fn start(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut long = LongRead {
        keys: Vec::new(),
        has_other_keys: cx.turn.element_reads.has_other_keys,
        counted_lookups: Cell::new(cx.turn.element_reads.lookups),
        replies: cx.session.replies,
        detached: Detached::of(cx),
        request: OwnedRequest::copy(args),
    };
    // The other thread waits for earlier writes.
    cx.depends = None;
    cx.offload(reply, move |server, reply| {
        long.find_keys();
        long.run(server, reply)
    })
}

impl LongRead {
    fn find_keys(&mut self) {
        let args = self.request.args();
        let keys = self.detached.spec.keys(&args).filter_map(|key| args.get(key));
        self.keys = keys.map(<[u8]>::to_vec).collect();
    }

    fn run(mut self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        if self.detached.spec.is_about_server {
            let (outcome, _) = self.evaluate(server, reply);
            return Rest { batch: None, job: outcome? }.finish(server, reply);
        }
        let start = reply.buffer().len();
        if !self.detached.spec.may_write() {
            self.detached.snapshot = Some(self.take_snapshot(server)?);
            let (outcome, _) = self.evaluate(server, reply);
            // A snapshot ends if it lasts too long while others write a lot.
            let has_ended = self.detached.snapshot.take().is_some_and(|it| it.has_ended());
            if !has_ended {
                return Rest { batch: None, job: outcome? }.finish(server, reply);
            }
            reply.buffer().truncate(start);
        }
        let knows_keys = !self.has_other_keys && !self.keys.is_empty();
        let attempts = if knows_keys && self.keys.len() <= MAX_WATCHED { ATTEMPTS } else { 0 };
        for _ in 0..attempts {
            let (flag, mut begun) = (WatchFlag::default(), None);
            let outcome = self.attempt(server, &flag, &mut begun, reply);
            let mut state = server.write_queues.of(self.detached.queue_id).lock();
            self.keys.iter().chain(&begun).for_each(|key| state.unwatch(key, &flag));
            drop(state);
            if let Some(rest) = outcome? {
                return rest.finish(server, reply);
            }
            reply.buffer().truncate(start);
        }
        let reads_one_queue = knows_keys && self.has_own_queue(server);
        let queue_ids = match reads_one_queue {
            true => QueueIds::only(self.detached.queue_id),
            false => server.write_queues.queue_ids(),
        };
        let rest = server.exclusively(queue_ids, || {
            let (outcome, effects) = self.evaluate(server, reply);
            if reads_one_queue && !self.has_own_queue(server) {
                return Err(KEYS_CHANGED);
            }
            let job = outcome?;
            let mut state = server.write_queues.of(self.detached.queue_id).lock();
            let batch = self.propose(server, &mut state, effects)?;
            Ok(Rest { batch, job })
        })?;
        rest.finish(server, reply)
    }

    /// A snapshot that has all earlier writes.
    fn take_snapshot(&self, server: &Server) -> Result<Snapshot, CommandError> {
        let queue_id = self.detached.queue_id;
        let queue_ids = match self.has_other_keys {
            true => server.write_queues.queue_ids(),
            false => QueueIds::only(queue_id),
        };
        let earlier = queue_ids.filter_map(|queue_id| {
            let mut state = server.write_queues.of(queue_id).lock();
            state.flush();
            state.newest_uncommitted()
        });
        await_all(server, &earlier.collect::<Vec<BatchId>>())?;
        // Long entries of a replicated log are applied in several steps.
        let is_clustered = server.cluster.is_some();
        let _lock = is_clustered.then(|| lock_records(server, queue_id)).transpose()?;
        Ok(server.store.snapshot()?)
    }

    /// Whether all keys still belong to the queue that the command began with. A split of the shard
    /// moves some to another one.
    fn has_own_queue(&self, server: &Server) -> bool {
        let queue_id = self.detached.queue_id;
        self.keys.iter().all(|key| server.write_queues.queue_of(key) == queue_id)
    }

    /// Runs the command. Returns `None` if a key has changed meanwhile. `begun` is set to the key that
    /// protects the elements of a new collection.
    fn attempt(
        &self,
        server: &Arc<Server>,
        flag: &WatchFlag,
        begun: &mut Option<Vec<u8>>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Rest>, CommandError> {
        let earlier = self.watch(server, flag);
        await_all(server, earlier.as_slice())?;
        let existing = self.existing(server);
        let (outcome, mut effects) = self.evaluate(server, reply);
        if outcome.is_ok() {
            let elements = std::mem::take(&mut effects.ahead);
            if !self.write_ahead(server, flag, begun, elements)? {
                return Ok(None);
            }
        }
        let mut state = self.lock(server, &effects.batch);
        // If a key has expired meanwhile, some of its elements may already be removed, and replicas may
        // have removed the key.
        let has_expired = self.existing(server) != existing;
        if has_expired || flag.is_raised() {
            return Ok(None);
        }
        let job = outcome?;
        let batch = self.propose(server, &mut state, effects)?;
        server.unlock_written(state);
        Ok(Some(Rest { batch, job }))
    }

    /// Writes the elements of a new collection, which no command sees before the root is written. The
    /// queue is free between the batches, so other clients wait for two of them at most. Returns
    /// `false` if a key has changed meanwhile.
    fn write_ahead(
        &self,
        server: &Server,
        flag: &WatchFlag,
        begun: &mut Option<Vec<u8>>,
        batches: Vec<WriteBatch>,
    ) -> Result<bool, CommandError> {
        let first = batches.first().and_then(|batch| batch.operations().next());
        if let Some(id) = first.and_then(|element| CollectionId::of_element(element.key)) {
            let mut state = server.write_queues.of(self.detached.queue_id).lock();
            *begun = Some(state.begin_collection(id, flag));
        }
        let mut earlier = None;
        for batch in batches {
            let mut state = self.lock(server, &batch);
            if flag.is_raised() {
                return Ok(false);
            }
            // On a busy machine the lease may expire for a moment. Only the root needs it.
            if server.cluster.is_some() && !state.is_in_term(self.detached.term) {
                return Err(LOST);
            }
            let proposed = state.propose(batch);
            drop(state);
            if let Some(earlier) = earlier.replace(proposed) {
                server.await_commit(earlier)?;
            }
        }
        // An answered batch has renewed the lease, which the root needs.
        earlier.map_or(Ok(()), |last| server.await_commit(last))?;
        Ok(true)
    }

    /// Watches the keys in all databases, as `COPY` uses two. Returns the newest batch that may
    /// have changed them before.
    fn watch(&self, server: &Server, flag: &WatchFlag) -> Option<BatchId> {
        let mut state = server.write_queues.of(self.detached.queue_id).lock();
        for database in server.databases.all() {
            let keyspace = server.databases.keyspace(database).number();
            self.keys.iter().for_each(|key| state.watch(keyspace, key, flag));
        }
        state.flush();
        state.newest_uncommitted()
    }

    /// Whether each key exists. A key that cannot be read counts as existing.
    fn existing(&self, server: &Server) -> Vec<bool> {
        let keyspace = server.databases.keyspace(self.detached.database);
        self.keys.iter().map(|key| keyspace.contains(key).unwrap_or(true)).collect()
    }

    /// Locks the queue of the keys when no other writer has exclusive access to it. A command that
    /// writes nothing need not wait for a script, because all effects of a script appear together.
    fn lock<'s>(&self, server: &'s Server, effects: &WriteBatch) -> MutexGuard<'s, State> {
        let queue = server.write_queues.of(self.detached.queue_id);
        queue.lock_when(|state| match state.access() {
            Access::Everyone => true,
            Access::Script { .. } => effects.is_empty(),
            Access::Exclusive => false,
        })
    }

    /// Runs the command on committed data. It may return a job, which does not read the keys.
    fn evaluate(
        &self,
        server: &Arc<Server>,
        reply: &mut Reply<'_>,
    ) -> (Result<Option<Job>, CommandError>, Effects) {
        self.detached.run(server, Mode::Single, |cx| self.perform(cx, reply))
    }

    fn perform(
        &self,
        cx: &mut Context<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        let args = self.request.args();
        cx.session.replies = self.replies;
        cx.turn.element_reads.counted_lookups = self.counted_lookups.get();
        if cx.session.receiver.is_some() {
            observers::remember_reads(cx, args);
        }
        let result = cx.call(args, reply);
        let lookups = cx.turn.element_reads.lookups;
        self.counted_lookups.set(lookups.max(self.counted_lookups.get()));
        result?;
        if reply.is_cut() {
            return Err(LONG_REPLY);
        }
        match std::mem::replace(&mut cx.after, After::Nothing) {
            After::Nothing => Ok(None),
            After::Job(job) => Ok(Some(job)),
            After::Task | After::Until(_) | After::Keys(_) | After::Turn => Err(KEYS_CHANGED),
        }
    }

    fn propose(
        &self,
        server: &Server,
        state: &mut State,
        effects: Effects,
    ) -> Result<Option<BatchId>, CommandError> {
        self.detached.propose(server, state, effects)
    }
}

impl Rest {
    fn finish(self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        if let Some(batch) = self.batch {
            server.await_commit(batch)?;
        }
        self.job.map_or(Ok(()), |job| job(server, reply))
    }
}
