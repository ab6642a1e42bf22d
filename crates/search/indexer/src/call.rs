//! Gives a command access to a search index, with a consistent snapshot and limits on memory and
//! time.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::{CacheMisses, DiskWaitPolicy, Keyspace};
use aryavarth_base::clock;
use aryavarth_base::containment::{Panicked, contain_panic, without_panic_containment};
use aryavarth_base::heap::run_unmetered;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, LEADERSHIP_LOST, LOADING, NO_MEMORY_TEXT,
};
use aryavarth_keyspace::handles::access::ReadClock;
use aryavarth_keyspace::handles::all_keys::LeaderShards;
use aryavarth_keyspace::memory::MemoryMeter;
use aryavarth_keyspace::read_allowance::{BLOCKS_WRITERS_TEXT, ReadKind};
use aryavarth_keyspace::write_lock::acquire_apply_lock;
use aryavarth_keyspace::{ClientFlags, Data, RequestOrigin};
use aryavarth_query::{
    CHECK_INTERVAL, FieldSelection, KeyContent, SearchBudget, SearchError, SearchHost, SlotCoverage,
};
use aryavarth_resp::Args;
use aryavarth_search_index::Index;
use aryavarth_topology::{ShardSlots, Slot};
use aryavarth_write_path::{BatchId, QueueId};

use crate::IndexDefinition;
use crate::background::{BackgroundIndexingContext, is_indexing_enabled};
use crate::changes::KEYS_PER_STEP;
use crate::document_snapshot::{DocumentSnapshot, UncommittedWrites};
use crate::error::IndexerError;
use crate::indexer::Indexer;
use crate::key_scan::scan_keys;
use crate::live::LiveIndex;
use crate::supervisor::IndexingContext;

/// Maximum number of times that a search restarts because the store has ended its snapshot, which
/// happens when space is reclaimed on a full disk.
const MAX_RESTARTS: usize = 3;
/// For this long after `FT.ALTER` has started a build, calls that would use an added field wait for
/// it, so that a small index appears to change at once.
const ALTER_GRACE: Duration = Duration::from_millis(200);

/// The connection state that a search command needs while it runs on another thread.
pub struct SearchCall {
    pub client: Arc<ClientFlags>,
    pub sender: RequestOrigin,
    pub clock: ReadClock,
    /// The connection's earlier writes that are still in flight, which the search must wait for.
    pub earlier: Vec<BatchId>,
    pub uncommitted: UncommittedWrites,
    /// The shard to lock while taking a snapshot on a replicated server, unless the caller already
    /// holds its lock.
    pub shard: Option<QueueId>,
    /// A flag that is set while the whole dataset is being replaced. `None` for the commands that
    /// load the new data.
    pub is_loading: Option<Arc<AtomicBool>>,
    pub began: Duration,
    /// Returns whether other commands are waiting for this call's keys or its thread.
    pub delays_others: Box<dyn Fn() -> bool + Send + Sync>,
    /// The start time of the enclosing transaction or script, or `began` if there is none.
    pub delays_since: Duration,
}

impl SearchCall {
    /// Waits for the connection's earlier writes to complete, then starts the search. `timeout` is
    /// in milliseconds, and 0 means no timeout. A search that blocks other commands is also aborted
    /// after `search-timeout`, regardless of `timeout`.
    pub fn begin<'c>(
        &'c self,
        data: &'c Data,
        timeout: u64,
    ) -> Result<RunningSearch<'c>, CommandError> {
        data.await_batches(&self.earlier)?;
        Ok(RunningSearch {
            call: self,
            shards: self.shard.into_iter().collect(),
            background: BackgroundIndexingContext { data, uncommitted: &self.uncommitted },
            deadline: after(self.began, timeout),
            deadline_if_awaited: after(
                self.delays_since,
                data.config().snapshot().search_timeout.0.unsigned_abs(),
            ),
            memory: Some(RefCell::new(data.start_memory_meter(self.sender))),
            spent: Cell::new(0),
            refusal: OnceCell::new(),
            is_lost: Cell::new(false),
            failed_read: Cell::new(None),
            needed_fields: Cell::new(None),
            preferred_fields: Cell::new(0),
            grace_deadline: Cell::new(None),
        })
    }
}

/// Returns the deadline `millis` after `start`, or `None` if `millis` is 0.
fn after(start: Duration, millis: u64) -> Option<Duration> {
    start.checked_add(Duration::from_millis(millis)).filter(|_| millis > 0)
}

/// A search command in progress. Until it is dropped, the thread's allocations count as client
/// memory.
pub struct RunningSearch<'c> {
    call: &'c SearchCall,
    /// The shards whose records are locked while a snapshot is taken.
    shards: Vec<QueueId>,
    background: BackgroundIndexingContext<'c>,
    deadline: Option<Duration>,
    /// An additional deadline that applies only while other commands are waiting for this call.
    deadline_if_awaited: Option<Duration>,
    memory: Option<RefCell<MemoryMeter<'c>>>,
    /// Units of work performed since the last timeout check.
    spent: Cell<usize>,
    /// The error that aborts the call once it has run out of memory or time.
    refusal: OnceCell<SearchError>,
    /// Whether the local replica was unavailable, for example because it was receiving a snapshot.
    is_lost: Cell<bool>,
    /// The original error from a failed document read, kept because the search propagates only its
    /// message.
    failed_read: Cell<Option<IndexerError>>,
    /// The number of leading schema fields that a query reads, or `None` for a call that concerns
    /// the whole index, such as `FT.INFO`.
    needed_fields: Cell<Option<usize>>,
    /// The number of leading schema fields that the call uses if they have been indexed.
    preferred_fields: Cell<usize>,
    /// Interrupts indexing work while the call is waiting for at most [`ALTER_GRACE`].
    grace_deadline: Cell<Option<Duration>>,
}

impl RunningSearch<'_> {
    /// Sets the cluster shards that this call reads.
    pub fn with_shards(self, shards: Vec<QueueId>) -> Self {
        RunningSearch { shards, ..self }
    }

    /// Overrides the timeout that was passed to [`SearchCall::begin`].
    pub fn with_timeout(self, timeout_millis: u64) -> Self {
        RunningSearch { deadline: after(self.call.began, timeout_millis), ..self }
    }

    /// Declares this call to be a query that reads only the first `field_count` fields of the
    /// schema. It then does not wait for later fields to be indexed.
    pub fn declare_query(&self, field_count: usize) {
        self.needed_fields.set(Some(field_count));
    }

    /// Declares that this call uses the first `field_count` fields of the schema if they have been
    /// indexed. It waits only briefly for those that it does not [need](Self::declare_query).
    pub fn prefer_fields(&self, field_count: usize) {
        self.preferred_fields.set(field_count);
    }

    /// Removes the time and memory limits. Use this for work that may be aborted only by a shutdown
    /// or by its own client, and whose memory is freed on other threads.
    pub fn without_limits(self) -> Self {
        RunningSearch { deadline: None, deadline_if_awaited: None, memory: None, ..self }
    }

    /// Calls `search` on an index that reflects all acknowledged writes, and converts a panic into
    /// an error. If the index turns out to be corrupt, it is rebuilt and `search` is called again.
    pub fn with_index<R>(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
        search: impl Fn(&Index, &dyn SearchHost) -> aryavarth_search_index::Result<R>,
    ) -> Result<R, CommandError> {
        let needed = self.needed_fields.get().unwrap_or(usize::MAX);
        self.with_fields(indexer, definition, needed, search)
    }

    /// Like [`with_index`](Self::with_index), for statistics that need no particular field. Also
    /// passes `describe` the progress of an unfinished `FT.ALTER` as a percentage, or else 100.
    pub fn describe_index<R>(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
        describe: impl Fn(&Index, usize) -> aryavarth_search_index::Result<R>,
    ) -> Result<R, CommandError> {
        let field_count = definition.schema.fields.len();
        self.prefer_fields(field_count);
        let new = self.live(indexer, definition)?;
        self.with_fields(indexer, definition, 0, |index, _| {
            let is_old = index.schema().fields.len() < field_count;
            describe(index, if is_old { new.status().percent.min(99) } else { 100 })
        })
    }

    /// Calls `search` on an index that has at least the first `needed` fields of `definition`.
    fn with_fields<R>(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
        needed: usize,
        search: impl Fn(&Index, &dyn SearchHost) -> aryavarth_search_index::Result<R>,
    ) -> Result<R, CommandError> {
        let wanted = needed.max(self.preferred_fields.get());
        let mut old = self.predecessor(indexer, definition);
        if old.as_ref().is_some_and(|old| old.schema.fields.len() < wanted) {
            self.build_briefly(&*self.live(indexer, definition)?);
            old = self.predecessor(indexer, definition);
        }
        let is_altering = old.is_some();
        if let Some(old) = old.filter(|old| needed <= old.schema.fields.len()) {
            match self.search(&old, &search) {
                Err(
                    IndexerError::TooLarge { .. }
                    | IndexerError::FilesTooLarge { .. }
                    | IndexerError::Failed,
                ) => {}
                outcome => return outcome.map_err(|it| self.explain(it)),
            }
        }
        let live = self.live(indexer, definition)?;
        let refuse =
            || command_error(IndexerError::Building { percent: live.status().percent as u64 });
        let _permit = is_altering
            .then(|| indexer.build_waiters.try_admit(self.call.sender).ok_or_else(refuse))
            .transpose()?;
        self.search(&live, search).map_err(|it| self.explain(it))
    }

    /// Returns the index from before an unfinished `FT.ALTER`. A database that is scanned in a
    /// single step switches to the new index at once.
    fn predecessor(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
    ) -> Option<Arc<LiveIndex>> {
        let (_, old) = indexer.find_predecessor(definition, self.memory_limit())?;
        (self.keyspace().estimated_len() > KEYS_PER_STEP as u64).then_some(old)
    }

    /// Helps to build `new` until it is complete or [`ALTER_GRACE`] has passed. Does nothing if the
    /// call's timeout might then leave too little time for the search itself.
    fn build_briefly(&self, new: &LiveIndex) {
        let end = new.created + ALTER_GRACE;
        if clock::monotonic_now() < end && self.deadline.is_none_or(|it| it > end + ALTER_GRACE) {
            self.grace_deadline.set(Some(end));
            // An error is ignored, because the search that follows reports it if it is affected.
            run_unmetered(|| drop(new.catch_up_and_lock(self)));
            self.grace_deadline.set(None);
        }
    }

    /// Returns the keys of all searchable documents. Falls back on scanning the store if the index
    /// has failed or is too large.
    pub fn document_keys(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
        part: SlotCoverage<'_>,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let live = self.live(indexer, definition)?;
        match self.search(&live, |index, host| index.keys(part, host)) {
            Ok(keys) => Ok(keys),
            Err(
                IndexerError::TooLarge { .. }
                | IndexerError::FilesTooLarge { .. }
                | IndexerError::Failed,
            ) => scan_keys(&live, part, self, &self.post_processing_host())
                .map_err(|it| self.explain(it)),
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Returns the index for `definition`. Its memory is not charged to this call, because indexes
    /// have their own limit.
    fn live(
        &self,
        indexer: &Indexer,
        definition: &IndexDefinition,
    ) -> Result<Arc<LiveIndex>, CommandError> {
        match is_indexing_enabled(self.data()) {
            true => Ok(run_unmetered(|| indexer.get_or_create_index(definition))),
            false => Err(command_error(IndexerError::SwitchedOff)),
        }
    }

    /// Runs `update`, whose memory and CPU time belong to the index rather than to this search.
    fn await_index<R>(&self, update: impl FnOnce() -> R) -> R {
        self.call.client.read_allowance.charge(ReadKind::IndexWait, || run_unmetered(update))
    }

    fn explain(&self, error: IndexerError) -> CommandError {
        if self.is_lost.get() { LEADERSHIP_LOST } else { command_error(error) }
    }

    fn search<R>(
        &self,
        live: &LiveIndex,
        search: impl Fn(&Index, &dyn SearchHost) -> aryavarth_search_index::Result<R>,
    ) -> crate::Result<R> {
        // No call waits for graph repairs, so even a client that only polls `FT.INFO` would make a
        // graph grow unless its writers are paced.
        if self.needed_fields.get().is_some() || live.has_graphs() {
            live.usage.pacer.record_search(self.call.began);
        }
        let mut restarts = 0;
        loop {
            let reading = self.await_index(|| live.catch_up_and_lock(self))?;
            let host = Documents { running: self, moment: Some((&reading.moment, live)) };
            let name = live.name.escape_ascii();
            let found =
                contain_panic(format_args!("search in {name}"), || search(reading.index(), &host));
            // If the search panicked, verify the index files, because the panic may have been
            // caused by corruption.
            if reading.index().corruption_error().is_none()
                && (found.is_ok() || reading.index().verify().is_ok())
            {
                // Report an exceeded limit even if the search succeeded, because the search may
                // have treated the resulting error as a missing value.
                let found = self.refusal.get().map_or(found?, |it| Err(it.clone().into()));
                match found.map_err(|it| self.failed_read.take().unwrap_or(it.into())) {
                    Err(IndexerError::Store(aryavarth::Error::SnapshotEnded))
                        if restarts < MAX_RESTARTS =>
                    {
                        restarts += 1
                    }
                    outcome => return outcome,
                }
            }
        }
    }

    /// Returns a host that enforces this call's limits but reads no documents, for post-processing
    /// results.
    pub fn post_processing_host(&self) -> impl SearchHost {
        Documents { running: self, moment: None }
    }
}

/// Converts an indexer error into a command error. The message already includes the error code
/// wherever Redis uses one.
pub fn command_error(error: impl Into<IndexerError>) -> CommandError {
    match error.into() {
        IndexerError::Store(error) => error.into(),
        IndexerError::Panicked(_) | IndexerError::Search(SearchError::Panicked) => Panicked.into(),
        error @ (IndexerError::TooLarge { .. } | IndexerError::FilesTooLarge { .. }) => {
            CommandError::SearchMemory(error.to_string().into())
        }
        IndexerError::Search(error @ SearchError::Timeout) => {
            CommandError::SearchTimeout(error.to_string().into())
        }
        error @ (IndexerError::Building { .. }
        | IndexerError::Failed
        | IndexerError::SwitchedOff
        | IndexerError::Files(_)
        | IndexerError::Search(SearchError::Limit { .. } | SearchError::Host(_))) => {
            CommandError::Limit(error.to_string().into())
        }
        IndexerError::Search(error) => CommandError::new(error.to_string()),
    }
}

fn no_memory() -> SearchError {
    SearchError::Host(NO_MEMORY_TEXT.to_owned())
}

impl<'c> IndexingContext<'c> for RunningSearch<'c> {
    fn data(&self) -> &Data {
        self.background.data()
    }

    fn keyspace(&self) -> &'c Keyspace {
        self.background.keyspace()
    }

    fn moment(&self) -> crate::Result<DocumentSnapshot<'c>> {
        let data = self.background.data;
        // Lock the shards while taking the snapshot, because large Raft entries are applied in
        // several steps.
        let locks = self.shards.iter().map(|shard| acquire_apply_lock(data.cluster(), *shard));
        let _locks = locks.collect::<Result<Vec<_>, _>>().map_err(|error| {
            self.is_lost.set(true);
            SearchError::Host(error.to_string())
        })?;
        let mut moment = self.background.moment()?;
        if self.call.is_loading.as_ref().is_some_and(|it| it.load(Ordering::Relaxed)) {
            return Err(SearchError::Host(LOADING.to_string()).into());
        }
        if self.call.clock == ReadClock::Running {
            moment.now = moment.now.max(data.expiry_clock().unclamped_now());
        }
        Ok(moment)
    }

    fn check(&self) -> crate::Result<()> {
        if self.grace_deadline.get().is_some_and(|end| clock::monotonic_now() > end) {
            return Err(SearchError::Timeout.into());
        }
        Ok(Documents { running: self, moment: None }.check_time()?)
    }

    fn memory_limit(&self) -> usize {
        self.background.memory_limit()
    }
}

struct Documents<'d, 'c> {
    running: &'d RunningSearch<'c>,
    moment: Option<(&'d DocumentSnapshot<'d>, &'d LiveIndex)>,
}

impl SearchHost for Documents<'_, '_> {
    fn read(
        &self,
        key: &[u8],
        wanted: FieldSelection<'_>,
    ) -> aryavarth_query::Result<Option<KeyContent>> {
        let Some((moment, live)) = self.moment else { return Ok(None) };
        let mut admit = |bytes| self.reserve(bytes).is_ok();
        let stored = without_panic_containment(|| {
            moment.read_document(key, live.schema.source, wanted, &mut admit)
        });
        let stored = stored.map_err(|error| {
            let text = error.to_string();
            self.running.failed_read.set(Some(error));
            SearchError::Host(text)
        })?;
        stored.map(|it| it.content.ok_or_else(no_memory)).transpose()
    }

    fn fetch(&self, keys: &[&[u8]], wanted: FieldSelection<'_>) {
        let data = self.running.data();
        let Some((moment, live)) =
            self.moment.filter(|_| without_panic_containment(|| data.is_larger_than_memory()))
        else {
            return;
        };
        // Prefetch in two rounds: first the keys' own records, then the fields of large hashes.
        for _ in 0..2 {
            for key in keys {
                let attempt =
                    || moment.read_document(key, live.schema.source, wanted, &mut |_| false);
                // Ignore errors while prefetching, because the actual read reports them.
                let _ =
                    without_panic_containment(|| DiskWaitPolicy::Refused.run_with_policy(attempt));
            }
            if !CacheMisses::has_recorded_misses() {
                break;
            }
            without_panic_containment(|| data.load_cache_misses(CacheMisses::take()));
        }
    }

    fn check(&self) -> aryavarth_query::Result<()> {
        self.reserve(0).and_then(|()| self.check_time())
    }
}

impl SearchBudget for Documents<'_, '_> {
    fn reserve(&self, bytes: usize) -> aryavarth_query::Result<()> {
        let RunningSearch { memory, refusal, .. } = self.running;
        if memory.as_ref().is_some_and(|it| !it.borrow_mut().reserve(bytes)) {
            refusal.get_or_init(no_memory);
        }
        refusal.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    fn spend(&self, units: usize) -> aryavarth_query::Result<()> {
        let RunningSearch { spent, refusal, .. } = self.running;
        spent.set(spent.get().saturating_add(units));
        if spent.get() >= CHECK_INTERVAL {
            spent.set(0);
            if let Err(error) = self.check_time() {
                refusal.get_or_init(|| error);
            }
        }
        self.reserve(0)
    }
}

impl Documents<'_, '_> {
    fn check_time(&self) -> aryavarth_query::Result<()> {
        let RunningSearch { call, background, deadline, deadline_if_awaited, .. } = self.running;
        if background.data.shutdown_signal().is_closing()
            || call.client.killed.load(Ordering::Relaxed)
        {
            return Err(SearchError::Host("TRYAGAIN The connection is closing".to_owned()));
        }
        if call.client.read_allowance.is_exhausted() {
            return Err(SearchError::Host(BLOCKS_WRITERS_TEXT.to_owned()));
        }
        let is_awaited = || {
            without_panic_containment(&call.delays_others)
                || self.moment.is_some_and(|(_, live)| live.has_waiting_searches())
        };
        let has_passed =
            |moment: &Option<Duration>| moment.is_some_and(|it| clock::monotonic_now() > it);
        if has_passed(deadline) || has_passed(deadline_if_awaited) && is_awaited() {
            Err(SearchError::Timeout)
        } else {
            Ok(())
        }
    }
}

/// Calls `answer` with the slots of the given shards. This node must lead all of those shards both
/// before and after the call. Otherwise, an error is returned.
pub fn run_as_shard_leader(
    data: &Data,
    shards: Args<'_>,
    answer: impl FnOnce(SlotCoverage<'_>, Vec<QueueId>) -> CommandResult,
) -> CommandResult {
    let shards: Vec<Vec<u8>> = shards.iter().map(Vec::from).collect();
    let before = LeaderShards::capture_with_required_shards(data, &shards)?;
    let map = data.cluster().and_then(|cluster| cluster.shard_map()).ok_or(LEADERSHIP_LOST)?;
    let mut is_asked = vec![false; usize::from(Slot::COUNT)];
    let mut queues = Vec::new();
    for it in ShardSlots::all(map).filter(|it| shards.contains(&it.to_string().into_bytes())) {
        queues.push(QueueId::from_shard(it.shard));
        map.shard_slots(it.shard)
            .into_iter()
            .flatten()
            .for_each(|slot| is_asked[usize::from(slot)] = true);
    }
    answer(SlotCoverage::Slots(&|slot| is_asked[usize::from(slot)]), queues)?;
    match LeaderShards::capture_with_required_shards(data, &shards)?.has_same_terms_as(&before) {
        true => Ok(()),
        false => Err(LEADERSHIP_LOST),
    }
}
