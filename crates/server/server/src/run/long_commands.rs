//! Commands that read many elements or a long value, or have a long request, run on another thread,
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

use std::sync::Arc;

use aryavarth::{EntryRef, Snapshot};
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, LONG_REPLY};
use aryavarth_keyspace::handles::context::{Deferred, Mode};
use aryavarth_keyspace::write_lock::{WriteLock, lock_records};
use aryavarth_resp::{Args, Reply, SharedRequest};
use aryavarth_types::elements::CollectionId;
use aryavarth_write_path::{Locked, QueueIds};

use super::detached::{Detached, Finished};
use super::{corruption, observers};
use crate::jobs::Job;
use crate::run::ServerContext;
use crate::server::Server;

/// Maximum number of keys whose large collections a command looks up. With more, it keeps the elements of
/// all deleted collections from removal.
const MAX_LOOKED_UP: usize = 256;

const KEYS_CHANGED: CommandError =
    CommandError::retry("TRYAGAIN The keys have changed while the command was reading them");

/// A command that reads many elements, or has a long request.
struct LongCommand {
    detached: Detached,
    request: SharedRequest,
    has_other_keys: bool,
}

/// The result of a command, and its effects. A job writes the reply, and does not read the keys.
type Evaluated = (Result<Option<Job>, CommandError>, Finished);

/// Runs a command again on another thread, while the connection waits.
pub(crate) fn start(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is_unparsed =
        cx.session.waiting().has_fetched_enough() || cx.data().work().has_long_request(args);
    let reads = &cx.turn.access.element_reads;
    let long = LongCommand {
        has_other_keys: reads.has_other_keys || is_unparsed && cx.spec.may_use_undeclared_keys(),
        detached: Detached::of(cx),
        request: SharedRequest::new(args, cx.turn.received),
    };
    // The other thread waits for earlier writes.
    cx.call.depends = None;
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl LongCommand {
    fn run(mut self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        let start = reply.mark();
        let mut waits = 0;
        while let Err(error) = self.run_once(server, reply) {
            let repair = corruption::repair(server, &error, waits);
            let (cluster, repair) = server.cluster.as_ref().zip(repair).ok_or(error)?;
            cluster.runtime.block_on(repair);
            reply.rewind(start);
            waits += 1;
        }
        Ok(())
    }

    fn run_once(&mut self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        let mut lock = None;
        let start = reply.mark();
        if self.writes() {
            lock = Some(self.lock(server)?);
            self.detached.snapshot = Some(server.data.snapshot()?);
        } else if !self.detached.spec.is_about_server {
            self.detached.snapshot = Some(self.take_snapshot(&server.data)?);
        }
        let mut evaluated = self.evaluate(server, reply);
        // A snapshot ends if it lasts too long while others write a lot, or if the disk is full.
        let has_ended = self.detached.snapshot.take().is_some_and(|it| it.has_ended());
        if has_ended || lock.is_none() && evaluated.1.has_writes() {
            if self.detached.reads_follower() {
                return Err(KEYS_CHANGED);
            }
            reply.rewind(start);
            lock = Some(lock.map_or_else(|| self.lock(server), Ok)?);
            evaluated = self.evaluate(server, reply);
        }
        let job = evaluated.0?;
        match lock {
            Some(lock) => self.detached.commit(server, lock, &self.keys(), evaluated.1)?,
            None => {
                self.detached.confirm(server.cluster.as_deref())?;
                evaluated.1.commit_without_writes(server);
            }
        }
        job.map_or(Ok(()), |job| job(server, reply))
    }

    fn keys(&self) -> Vec<&[u8]> {
        let args = self.request.args();
        self.detached.spec.key_names(&args).collect()
    }

    /// Whether the command may write. Some do so only with an option, as `SORT` with `STORE`.
    fn writes(&self) -> bool {
        let spec = self.detached.spec;
        let args = self.request.args();
        let only_reads = !spec.key_specs.is_empty()
            && spec.accessed_keys(&args).all(|key| key.flags.contains(KeyFlags::RO));
        spec.may_write() && !spec.is_about_server && !only_reads
    }

    /// The queues of the keys that the command may read.
    fn queue_ids(&self, data: &Data) -> QueueIds {
        match self.has_other_keys {
            true => data.queue_ids(),
            false => QueueIds::only(self.detached.queue_id),
        }
    }

    /// A snapshot that has all earlier writes.
    fn take_snapshot(&self, data: &Data) -> Result<Snapshot, CommandError> {
        data.await_earlier_writes(self.queue_ids(data))?;
        // Long entries of a replicated log are applied in several steps.
        let is_clustered = data.cluster().is_some();
        let _lock = is_clustered
            .then(|| lock_records(data.cluster(), self.detached.queue_id))
            .transpose()?;
        Ok(data.snapshot()?)
    }

    /// Locks the keys of the command, or all if they are unknown.
    fn lock<'s>(&self, server: &'s Server) -> Result<WriteLock<'s>, CommandError> {
        let keys = self.keys();
        if self.has_other_keys || keys.is_empty() {
            return WriteLock::take(&server.data, server.data.queue_ids(), Locked::All);
        }
        let locked = Locked::keys(keys.iter().copied());
        let lock = WriteLock::take(&server.data, self.queue_ids(&server.data), locked)?;
        if keys.len() <= MAX_LOOKED_UP
            && let Ok(ids) = self.collections(&server.data, &keys)
        {
            lock.set_collections(self.detached.queue_id, ids);
        }
        Ok(lock)
    }

    /// The large collections at these keys.
    fn collections(&self, data: &Data, keys: &[&[u8]]) -> aryavarth::Result<Vec<CollectionId>> {
        let reader = data.databases().keyspace(self.detached.database).reader();
        let id = |entry: EntryRef<'_>| CollectionId::of_record(entry.tag, entry.value);
        keys.iter()
            .filter_map(|key| reader.read(key, id).map(Option::flatten).transpose())
            .collect()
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
        if cx.session.is_receiver() {
            observers::remember_reads(cx, args);
        }
        cx.data().work().check_client()?;
        cx.call_long(args, reply)?;
        cx.data().work().check_client()?;
        if cx.loses(reply) {
            return Err(LONG_REPLY);
        }
        match cx.after.take() {
            None => Ok(None),
            Some(Deferred::Job(job)) => Ok(Some(job)),
            Some(Deferred::Task) | Some(Deferred::Until(_)) | Some(Deferred::Keys(_)) => {
                Err(KEYS_CHANGED)
            }
        }
    }
}
