//! The replication feed: the committed changes of a standalone or replicated server, expressed as
//! Redis commands for its replicas.
//!
//! Commands attach notes to their batch that describe each change. When the batch commits, the
//! notes are translated into commands and appended to a backlog, which each replica reads at its
//! own offset.
//!
//! ```text
//!  batch with notes ─▶ commit ─▶ translate ─▶ backlog ─▶ one sender thread per replica
//!                                   └ a write that has no note is sent as the key's full value
//! ```
//!
//! The feed is disabled until the first replica asks for it. With `changes-keep`, the feed is
//! [`stored`], and the backlog is just the tail of the change stream. On a replica, the backlog
//! holds the bytes received from the source instead; see [`relay`].
//!
//! # Invariants
//! - Batches are added while their queue is locked, so they appear in commit order.
//! - A replication ID and an offset identify one state of the data. If a change cannot be expressed
//!   as commands, the feed gets a new ID and every replica needs a new snapshot.
//! - On a replicated server, the feed ends with its leader's term, because it does not receive
//!   other leaders' batches.

mod progress;
mod reading;
mod redis_6;
mod redis_7;
mod relay;
mod stored;
mod tap;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth::{KeyspaceNumber, KvStore, Term, WriteBatch};
use aryavarth_connections::clients::ClientId;
use aryavarth_keyspace::changes::backlog::Backlog;
use aryavarth_keyspace::changes::spans::ReplicationSpan;
use aryavarth_keyspace::changes::{records, translate};
use aryavarth_keyspace::databases::Databases;
use aryavarth_resp::{Command, cmd};
use aryavarth_settings::{Config, ReplicaFormat};
use aryavarth_write_path::{BatchAnnotation, Observer, ReplicaSignal, WriteObservers};
use parking_lot::{Condvar, Mutex};

pub(crate) use self::progress::{PendingWaitCommand, ReplicaPhase, ReplicaProgress};
use self::relay::PreviousHistory;
pub(crate) use self::relay::ResumeMode;
use self::stored::StoredFeedState;
use self::tap::FeedCapture;
use crate::psync::position::ReplicationPosition;

/// Maximum number of replicas, each of which needs its own thread.
const MAX_REPLICAS: usize = 32;
/// Maximum number of bytes by which a replica may lag beyond `repl-backlog-size`.
const MAX_LAG: u64 = 256 << 20;

pub(crate) struct ReplicationFeed {
    store: KvStore,
    databases: Arc<Databases>,
    observed: Arc<WriteObservers>,
    history: Mutex<History>,
    /// Notified when the backlog grows, and when a replica changes its phase.
    grown: Condvar,
    /// Notified when a `WAIT` command may be able to complete.
    acknowledged: Condvar,
    /// Number of up-to-date replicas required to accept writes (`min-replicas-to-write`).
    required: AtomicUsize,
    /// Number of replicas that lag at most `min-replicas-max-lag`.
    timely: AtomicUsize,
}

/// The Redis replication settings that apply to the feed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FeedSettings {
    pub backlog_size: u64,
    /// How long the feed stays enabled without any replica. Zero means forever.
    pub backlog_time: Duration,
    pub ping_period: Duration,
    pub timeout: Duration,
    /// The value of `min-replicas-max-lag`. Zero disables `min-replicas-to-write`.
    pub max_lag: Duration,
}

struct History {
    /// The current replication ID, as 40 hexadecimal digits.
    id: String,
    /// The last replication ID that the feed generated itself. While the feed is persisted in the
    /// change stream, the stream's ID is used instead.
    own_id: String,
    /// The earlier replication history that this one continues, if any.
    previous: Option<PreviousHistory>,
    /// Whether any replica has been told the current replication ID.
    is_id_known: bool,
    /// The offset up to which the source's stream has been applied, or `None` if the feed is not
    /// relaying a source.
    relayed: Option<u64>,
    /// The state used while the feed is persisted in the change stream, or `None` if it is only in
    /// memory.
    stored: Option<StoredFeedState>,
    /// The offset at which the feed started to be persisted in the change stream. A replica must
    /// reach this offset before it is considered to have acknowledged any earlier write.
    joined_at: u64,
    /// The Raft term in which this node is the leader, if it leads a replicated server.
    term: Option<Term>,
    backlog: Backlog,
    /// The feed offset just after the last command that changed data. Beyond it, the feed contains
    /// only commands such as `PING` and `PUBLISH`.
    changed_until: u64,
    /// The offset just after the feed's last hash field expiration. It is tracked because some
    /// replicas do not support hash field expiration.
    field_deadlines_until: u64,
    /// The keyspace of the database chosen by the last `SELECT` in the feed.
    selected: Option<KeyspaceNumber>,
    /// Whether committed batches are currently left out of the feed, because a single command is
    /// replicated in their place. See [`ReplicationFeed::run_and_replicate_commands`].
    skips_batches: bool,
    /// Whether the feed has been closed for shutdown. See [`ReplicationFeed::close`].
    is_closed: bool,
    replicas: Vec<ReplicaProgress>,
    tap: Option<FeedCapture>,
    /// The `WAIT` commands that have arrived since the last call to
    /// [`ReplicationFeed::wait_for_activity`].
    waits: Vec<PendingWaitCommand>,
    /// Whether something has happened that may complete a `WAIT` command.
    has_news: bool,
    /// When a replica was last connected, on the monotonic clock.
    last_followed: Duration,
    settings: FeedSettings,
    format: ReplicaFormat,
    /// How many bytes a replica may lag beyond the backlog size before it is dropped.
    max_lag: u64,
}

/// The state of the feed, for `INFO` and `ROLE`.
pub(crate) struct FeedStatus {
    pub id: String,
    /// The final position of the previous replication history, if the current one continues it.
    pub previous: Option<ReplicationPosition>,
    pub offset: u64,
    /// Number of bytes before `offset` that are still in the backlog.
    pub kept: u64,
    pub backlog_size: u64,
    /// Memory used by the backlog, in bytes. This exceeds the configured size while a replica lags.
    pub memory: u64,
    pub replicas: Vec<ReplicaProgress>,
}

impl ReplicationFeed {
    /// Creates a feed with the given replication ID, which must be random.
    pub fn new(
        store: KvStore,
        databases: Arc<Databases>,
        observed: &Arc<WriteObservers>,
        id: String,
    ) -> Arc<ReplicationFeed> {
        let history = History {
            own_id: id.clone(),
            id,
            previous: None,
            is_id_known: false,
            relayed: None,
            stored: None,
            joined_at: 0,
            term: None,
            backlog: Backlog::default(),
            changed_until: 0,
            field_deadlines_until: 0,
            selected: None,
            skips_batches: false,
            is_closed: false,
            replicas: Vec::new(),
            tap: None,
            waits: Vec::new(),
            has_news: false,
            last_followed: Duration::ZERO,
            settings: FeedSettings::default(),
            format: ReplicaFormat::Auto,
            max_lag: MAX_LAG,
        };
        let feed = Arc::new(ReplicationFeed {
            store,
            databases,
            observed: Arc::clone(observed),
            history: Mutex::new(history),
            grown: Condvar::new(),
            acknowledged: Condvar::new(),
            required: AtomicUsize::new(0),
            timely: AtomicUsize::new(0),
        });
        observed.set_replication_feed(Arc::downgrade(&(Arc::clone(&feed) as Arc<dyn Observer>)));
        feed
    }

    /// Applies the replication settings from `config`.
    pub fn configure(&self, config: &Config) {
        let mut history = self.history.lock();
        let before = std::mem::replace(&mut history.format, config.replica_format);
        if before != history.format && self.has(&history) {
            history.restart("`replica-format` has changed");
        }
        history.settings = FeedSettings {
            backlog_size: config.repl_backlog_size.0,
            backlog_time: config.repl_backlog_ttl.duration(),
            ping_period: config.repl_ping_replica_period.duration(),
            timeout: config.repl_timeout.duration(),
            max_lag: config.min_replicas_max_lag.duration(),
        };
        let is_required = !history.settings.max_lag.is_zero();
        let required = if is_required { config.min_replicas_to_write } else { 0 };
        self.required.store(required as usize, Ordering::Relaxed);
    }

    pub fn settings(&self) -> FeedSettings {
        self.history.lock().settings
    }

    /// Returns whether the feed is recording changes, because a replica is connected or may
    /// reconnect.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.observed.is_replication_feed_enabled()
    }

    /// Returns whether the replication ID and offset identify the current state of the data.
    pub fn has_history(&self) -> bool {
        self.has(&self.history.lock())
    }

    fn has(&self, history: &History) -> bool {
        self.is_enabled() || history.relayed.is_some()
    }

    /// Returns how many more replicas are needed to satisfy `min-replicas-to-write`.
    #[inline]
    pub fn missing_replica_count(&self) -> usize {
        self.required.load(Ordering::Relaxed).saturating_sub(self.timely.load(Ordering::Relaxed))
    }

    pub fn status(&self) -> FeedStatus {
        let history = self.history.lock();
        let connected = history.replicas.iter().filter(|it| it.phase.is_connected());
        FeedStatus {
            id: history.id.clone(),
            previous: history.previous.as_ref().map(|it| it.end.clone()),
            offset: history.backlog.end_offset(),
            kept: history.backlog.len(),
            backlog_size: history.settings.backlog_size,
            memory: history.backlog.memory_usage(),
            replicas: connected.cloned().collect(),
        }
    }

    /// Adds an encoded command that changes nothing, such as `PING` or `PUBLISH`.
    pub fn append_message(&self, command: &[u8]) {
        let mut history = self.history.lock();
        if !history.is_closed {
            self.add_signal(&mut history, command);
        }
    }

    /// Discards all further `PING`, `PUBLISH` and similar commands, so that the replicas can reach
    /// the final offset before a shutdown.
    pub fn close(&self) {
        self.history.lock().is_closed = true;
    }

    fn add_signal(&self, history: &mut History, command: &[u8]) {
        if history.stored.is_some() {
            history.enqueue_message(command);
            self.acknowledged.notify_all();
        } else if self.is_enabled() {
            history.append_signal(ReplicaSignal::Message, command);
            self.grown.notify_all();
        }
    }

    /// Asks all replicas to acknowledge their current offset.
    pub fn request_acks(&self) {
        let request = cmd("REPLCONF").arg("GETACK").arg("*").to_resp_bytes();
        self.add_signal(&mut self.history.lock(), &request);
    }

    /// Sets the term in which this node leads a replicated server, or `None` if it is not the
    /// leader. Any change disables the feed and drops all replicas.
    pub fn set_term(&self, term: Option<Term>) {
        let mut history = self.history.lock();
        if std::mem::replace(&mut history.term, term) != term && self.is_enabled() {
            self.observed.set_replication_feed_enabled(false);
            history.restart("the leader has changed");
            self.grown.notify_all();
        }
    }

    /// Runs `work`, and replicates it as `commands` instead of as the individual writes that it
    /// makes. No substitution is made if the feed is persisted in the change stream. The caller
    /// must have locked all keys.
    ///
    /// # Errors
    /// Returns the error from `work`. Because the work may have been partly done, replicas then
    /// need a snapshot.
    pub fn run_and_replicate_commands<E>(
        &self,
        commands: &[Command],
        work: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let skips_batches = !self.is_persistent();
        self.history.lock().skips_batches = skips_batches;
        let outcome = work();
        let mut history = self.history.lock();
        history.skips_batches = false;
        if self.is_enabled() {
            match outcome {
                Ok(()) if skips_batches => {
                    history.append_signal(ReplicaSignal::Change, &packed(commands))
                }
                Ok(()) => {}
                Err(_) => history.restart("a command on whole databases has failed"),
            }
            self.grown.notify_all();
        }
        outcome
    }

    /// Starts a new replication history, dropping all replicas and forcing a full
    /// resynchronization.
    pub fn restart(&self, reason: &'static str) {
        let mut history = self.history.lock();
        if self.has(&history) {
            history.restart(reason);
            self.grown.notify_all();
        }
    }
}

impl Observer for ReplicationFeed {
    fn committed(&self, batch: &WriteBatch, notes: &[BatchAnnotation]) {
        let mut history = self.history.lock();
        if history.skips_batches || !self.is_enabled() {
            return;
        }
        // A batch whose outcome is unknown is marked `Undescribed`. Such a batch may contain
        // replication data intended for the change stream, but that data must be ignored.
        let may_have_span = history.stored.is_some() && notes != [BatchAnnotation::Undescribed];
        let before = history.backlog.end_offset();
        if let Some(span) = may_have_span.then(|| ReplicationSpan::from_batch(batch)).flatten() {
            history.append_span(&span, batch);
        } else {
            match notes.last() {
                Some(BatchAnnotation::Signal { kind, commands }) => {
                    history.append_signal(*kind, commands)
                }
                _ => history.append_changes(&self.store, &self.databases, batch, notes),
            }
            if history.backlog.end_offset() != before {
                history.detach_from_change_stream();
            }
        }
        history.trim();
        self.grown.notify_all();
    }
}

impl History {
    fn replica(&mut self, client: ClientId) -> Option<&mut ReplicaProgress> {
        self.replicas.iter_mut().find(|replica| replica.client.id() == client)
    }

    /// Translates a batch into Redis commands and appends them to the feed. Used for batches whose
    /// commands are not already recorded in the change stream.
    fn append_changes(
        &mut self,
        store: &KvStore,
        databases: &Databases,
        batch: &WriteBatch,
        notes: &[BatchAnnotation],
    ) {
        let History { backlog, selected, changed_until, format, .. } = self;
        let before = backlog.end_offset();
        let mut needs_announcement = false;
        let added = translate::batch_to_commands(store, batch, notes).and_then(|mut changes| {
            for (_, commands) in &mut changes {
                match format {
                    ReplicaFormat::Auto => {
                        needs_announcement |= records::has_field_deadlines(commands)
                    }
                    ReplicaFormat::Redis7_4 | ReplicaFormat::Redis8_6 => {}
                    ReplicaFormat::Redis7 => {
                        records::remove_field_deadlines(commands);
                        redis_7::strip_idempotent_producers(commands);
                    }
                    ReplicaFormat::Redis6 => {
                        records::remove_field_deadlines(commands);
                        redis_7::strip_idempotent_producers(commands);
                        *commands = Cow::Owned(redis_6::downgrade_commands(&commands.packed));
                    }
                }
            }
            translate::append_to_backlog(&changes, databases, selected, backlog)
        });
        match added {
            Some(()) if backlog.end_offset() == before => return,
            Some(()) => *changed_until = backlog.end_offset(),
            None => self.restart("a change is too long for the stream, or has no description"),
        }
        if needs_announcement {
            self.drop_replicas_without_field_deadlines();
        }
    }

    fn append_signal(&mut self, kind: ReplicaSignal, commands: &[u8]) {
        match self.format {
            ReplicaFormat::Redis6 => {
                self.backlog.append(&redis_6::downgrade_commands(commands).packed)
            }
            _ => self.backlog.append(commands),
        }
        if kind == ReplicaSignal::Change {
            (self.changed_until, self.selected) = (self.backlog.end_offset(), None);
        }
        self.trim();
    }

    /// Drops the replicas that lag too far behind, and frees the part of the backlog that is no
    /// longer needed.
    fn trim(&mut self) {
        self.capture_new_bytes();
        let end = self.backlog.end_offset();
        let mut needed = end.saturating_sub(self.settings.backlog_size);
        let oldest = needed.saturating_sub(self.max_lag);
        for replica in self.replicas.iter_mut().filter(|it| it.phase.needs_backlog()) {
            match replica.sent < oldest {
                true => replica.phase = ReplicaPhase::Dropped("it lags too much"),
                false => needed = needed.min(replica.sent),
            }
        }
        // Keep any relayed bytes that have not been applied yet, because a new snapshot would start
        // at the applied offset.
        self.backlog.free_before(needed.min(self.relayed.unwrap_or(u64::MAX)));
    }

    /// Marks the replicas that might ignore hash field expirations as dropped. Such a replica is
    /// told the reason when it next requests a snapshot.
    fn drop_replicas_without_field_deadlines(&mut self) {
        self.field_deadlines_until = self.backlog.end_offset();
        let lacks_them =
            |it: &&mut ReplicaProgress| it.format.is_none() && it.phase.needs_backlog();
        for replica in self.replicas.iter_mut().filter(lacks_them) {
            replica.phase =
                ReplicaPhase::Dropped("it may lose deadlines of hash fields: see `replica-format`");
        }
    }

    /// Starts a new replication history, from which no existing replica can resume.
    fn restart(&mut self, why: &'static str) {
        self.id = self.next_own_id();
        (self.stored, self.previous, self.relayed) = (None, None, None);
        self.backlog.clear();
        if let Some(tap) = &mut self.tap {
            tap.commands = Err(why);
        }
        self.field_deadlines_until = 0;
        self.selected = None;
        self.drop_replicas(why);
    }

    fn next_own_id(&mut self) -> String {
        let (run, count) = self.own_id.split_at(self.own_id.len() - 16);
        let count = u64::from_str_radix(count, 16).unwrap_or(0).wrapping_add(1);
        self.own_id = format!("{run}{count:016x}");
        self.own_id.clone()
    }

    fn drop_replicas(&mut self, why: &'static str) {
        for replica in self.replicas.iter_mut().filter(|it| it.phase.needs_backlog()) {
            replica.phase = ReplicaPhase::Dropped(why);
        }
    }

    /// Returns whether commands are downgraded for older replicas. If so, the commands sent differ
    /// from those stored in the change stream or received from the replication source.
    fn has_older_format(&self) -> bool {
        matches!(self.format, ReplicaFormat::Redis6 | ReplicaFormat::Redis7)
    }
}

fn packed(commands: &[Command]) -> Vec<u8> {
    commands.iter().flat_map(Command::to_resp_bytes).collect()
}
