//! Commands that read many elements or a long value, or have many arguments, run on another thread,
//! so that other clients need not wait for them.
//!
//! ```text
//!  worker: reads up to 10,000 elements ── more, and nothing was written ──▶ starts again:
//!
//!  other thread, reads:                   earlier writes are committed ─▶ snapshot ─▶ run ─▶ reply
//!  other thread, writes: lock the keys ─▶ earlier writes are committed ─▶ snapshot ─▶ run ─▶ batch ─▶ reply
//! ```
//!
//! The [lock](WriteLock) delays commands that may write the same keys. The elements of a new large
//! collection are written in several batches before the last one, and other clients write between them.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth::{EntryRef, Snapshot, WriteBatch};
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_connections::session::ReplyMode;
use aryavarth_data::Data;
use aryavarth_data::error::{CommandError, CommandResult, LONG_REPLY, LOST};
use aryavarth_data::handles::context::Mode;
use aryavarth_data::write_lock::{WriteLock, lock_records};
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_values::elements::CollectionId;
use aryavarth_write_path::{BatchId, Locked, QueueIds};

use super::detached::{Detached, Effects};
use super::observers;
use crate::jobs::Job;
use crate::run::{After, ServerContext};
use crate::server::Server;

/// Maximum number of keys whose large collections a command looks up. With more, it keeps the elements of
/// all deleted collections from removal.
const MAX_LOOKED_UP: usize = 256;

const KEYS_CHANGED: CommandError =
    CommandError::retry("TRYAGAIN The keys have changed while the command was reading them");

/// A command that reads many elements, or has many arguments.
struct LongCommand {
    detached: Detached,
    request: OwnedRequest,
    has_other_keys: bool,
    /// Number of lookups that were counted as hits or misses.
    counted_lookups: Cell<usize>,
    /// Whether the client gets the reply.
    replies: ReplyMode,
}

/// The result of a command, and its effects. A job writes the reply, and does not read the keys.
type Evaluated = (Result<Option<Job>, CommandError>, Effects);

/// Runs a command again on another thread, while the connection waits.
pub(crate) fn start(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is_unparsed =
        cx.session.waiting.has_fetched_enough() || cx.data().work().has_many_arguments(args);
    let reads = &cx.turn.access.element_reads;
    let long = LongCommand {
        has_other_keys: reads.has_other_keys || is_unparsed && cx.spec.may_use_undeclared_keys(),
        counted_lookups: Cell::new(reads.lookups.max(reads.counted_lookups)),
        replies: cx.session.replies,
        detached: Detached::of(cx),
        request: OwnedRequest::copy(args),
    };
    // The other thread waits for earlier writes.
    cx.call.depends = None;
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl LongCommand {
    fn run(mut self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        let (mut lock, start) = (None, reply.buffer().len());
        if self.writes() {
            lock = Some(self.lock(server)?);
            self.detached.snapshot = Some(server.data.store.snapshot()?);
        } else if !self.detached.spec.is_about_server {
            self.detached.snapshot = Some(self.take_snapshot(&server.data)?);
        }
        let mut evaluated = self.evaluate(server, reply);
        // A snapshot ends if it lasts too long while others write a lot, or if the disk is full.
        let has_ended = self.detached.snapshot.take().is_some_and(|it| it.has_ended());
        if has_ended || lock.is_none() && !evaluated.1.batch.is_empty() {
            reply.buffer().truncate(start);
            lock = Some(lock.map_or_else(|| self.lock(server), Ok)?);
            evaluated = self.evaluate(server, reply);
        }
        let (job, effects) = (evaluated.0?, evaluated.1);
        if lock.is_none() {
            self.detached.confirm(server.cluster.as_deref())?;
        }
        if let Some(lock) = lock
            && let Some(batch) = self.write(&server.data, lock, effects)?
        {
            server.data.await_commit(batch)?;
        }
        job.map_or(Ok(()), |job| job(server, reply))
    }

    fn keys(&self) -> Vec<&[u8]> {
        let args = self.request.args();
        self.detached.spec.key_names(&args).collect()
    }

    /// Whether the command may write. Some do so only with an option, as `SORT` with `STORE`.
    fn writes(&self) -> bool {
        let (spec, args) = (self.detached.spec, self.request.args());
        let only_reads = !spec.key_specs.is_empty()
            && spec.accessed_keys(&args).all(|key| key.flags.contains(KeyFlags::RO));
        spec.may_write() && !spec.is_about_server && !only_reads
    }

    /// The queues of the keys that the command may read.
    fn queue_ids(&self, data: &Data) -> QueueIds {
        match self.has_other_keys {
            true => data.write_queues.queue_ids(),
            false => QueueIds::only(self.detached.queue_id),
        }
    }

    /// A snapshot that has all earlier writes.
    fn take_snapshot(&self, data: &Data) -> Result<Snapshot, CommandError> {
        let earlier = self.queue_ids(data).filter_map(|queue_id| {
            let mut state = data.write_queues.of(queue_id).lock();
            state.flush();
            state.newest_uncommitted()
        });
        data.await_all(&earlier.collect::<Vec<BatchId>>())?;
        // Long entries of a replicated log are applied in several steps.
        let is_clustered = data.cluster.is_some();
        let _lock = is_clustered
            .then(|| lock_records(data.cluster.as_deref(), self.detached.queue_id))
            .transpose()?;
        Ok(data.store.snapshot()?)
    }

    /// Locks the keys of the command, or all if they are unknown.
    fn lock<'s>(&self, server: &'s Server) -> Result<WriteLock<'s>, CommandError> {
        let keys = self.keys();
        if self.has_other_keys || keys.is_empty() {
            return WriteLock::take(
                &server.data,
                server.data.write_queues.queue_ids(),
                Locked::All,
            );
        }
        let locked = Locked::keys(keys.iter().copied());
        let lock = WriteLock::take(&server.data, self.queue_ids(&server.data), locked)?;
        if keys.len() <= MAX_LOOKED_UP
            && let Ok(ids) = self.collections(&server.data, &keys)
        {
            lock.set_collections(
                &mut server.data.write_queues.of(self.detached.queue_id).lock(),
                ids,
            );
        }
        Ok(lock)
    }

    /// The large collections at these keys.
    fn collections(&self, data: &Data, keys: &[&[u8]]) -> aryavarth::Result<Vec<CollectionId>> {
        let reader = data.databases.keyspace(self.detached.database).reader();
        let id = |entry: EntryRef<'_>| CollectionId::of_record(entry.tag, entry.value);
        keys.iter()
            .filter_map(|key| reader.read(key, id).map(Option::flatten).transpose())
            .collect()
    }

    /// Proposes the effects, and releases the lock. Returns the last batch, if there are any effects.
    fn write(
        &self,
        data: &Data,
        lock: WriteLock<'_>,
        mut effects: Effects,
    ) -> Result<Option<BatchId>, CommandError> {
        self.write_ahead(data, &lock, std::mem::take(&mut effects.ahead))?;
        self.detached.propose(data, &self.keys(), effects)
    }

    /// Writes the elements of a new collection, which no command sees before the root is written. The
    /// queue is free between the batches, so other clients wait for two of them at most.
    fn write_ahead(
        &self,
        data: &Data,
        lock: &WriteLock<'_>,
        batches: Vec<WriteBatch>,
    ) -> CommandResult {
        let queue = data.write_queues.of(self.detached.queue_id);
        let first = batches.first().and_then(|batch| batch.operations().next());
        if let Some(id) = first.and_then(|element| CollectionId::of_element(element.key)) {
            lock.add_collection(&mut queue.lock(), id);
        }
        let mut earlier = None;
        for batch in batches {
            let mut state = queue.lock();
            // On a busy machine the lease may expire for a moment. Only the root needs it.
            if data.cluster.is_some() && !state.is_in_term(self.detached.term) {
                return Err(LOST);
            }
            let proposed = state.propose(batch);
            drop(state);
            if let Some(earlier) = earlier.replace(proposed) {
                data.await_turn_after(earlier)?;
            }
        }
        // An answered batch has renewed the lease, which the root needs.
        Ok(earlier.map_or(Ok(()), |last| data.await_commit(last))?)
    }

    fn evaluate(&self, server: &Arc<Server>, reply: &mut Reply<'_>) -> Evaluated {
        self.detached.run(server, Mode::Single, |cx| self.perform(cx, reply))
    }

    fn perform(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        let args = self.request.args();
        cx.session.replies = self.replies;
        cx.turn.access.element_reads.counted_lookups = self.counted_lookups.get();
        if cx.session.receiver.is_some() {
            observers::remember_reads(cx, args);
        }
        let result = cx.call_long(args, reply);
        let lookups = cx.turn.access.element_reads.lookups;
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
}
