//! Notifies observers of committed writes, which drives keyspace events, client-side caching and
//! replication. It also lets the change stream add its records to each batch.
//!
//! Usually nothing is observing, and the cost per batch is then two relaxed atomic loads.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use aryavarth::{KeyspaceNumber, WriteBatch, WriteEffect};
use aryavarth_resp::{Args, Command, DecodeOutcome, Decoder, Limits, LoginStatus};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::{Database, ShardId};

use super::BatchError;

/// A unique client identifier, which is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// Metadata attached to a batch. It gives observers information that they cannot derive from the
/// batch's writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchAnnotation {
    /// A keyspace event to publish once the batch commits.
    Event { class: KeyEvents, event: &'static str, database: Database, key: Box<[u8]> },
    /// Elements of the large collection at this key changed, but the key's own record did not. This
    /// is recorded only while the observer is subscribed to all changes.
    Changed { keyspace: KeyspaceNumber, key: Box<[u8]> },
    /// Identifies a client that wrote the key and does not want to be notified of its own write.
    Author { client: ClientId, key: Box<[u8]> },
    /// The commands that reproduce a change on a replica. `operations` is the number of batch
    /// operations that preceded them.
    Described { keyspace: KeyspaceNumber, commands: EncodedCommands, operations: usize },
    /// Marks a batch operation as covered by the replication commands in a `Described` annotation,
    /// so that it is not replicated separately.
    Covered { operation: usize },
    /// Marks a [`BatchAnnotation::Changed`] as covered by the replication commands in a `Described`
    /// annotation, so that it is not replicated separately.
    CoveredElements,
    /// A change cannot be expressed as commands, so replicas need a new snapshot.
    Undescribed,
    /// Encoded commands that are sent only to replicas, in a batch that modifies no keys.
    Signal { kind: ReplicaSignal, commands: Vec<u8> },
}

/// The purpose of a [`BatchAnnotation::Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaSignal {
    /// The signal changes no data, as with `PING` and `PUBLISH`.
    Message,
    /// The signal changes the replica's data, so `WAIT` must wait until the replica has received
    /// it.
    Change,
    /// From this point on, the change stream records replication offsets. New offsets start after
    /// `offset`.
    Start { offset: u64 },
}

/// A sequence of RESP-encoded commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedCommands {
    pub packed: Vec<u8>,
    pub count: usize,
}

impl EncodedCommands {
    pub fn from_command(command: &Command) -> EncodedCommands {
        EncodedCommands { packed: command.to_resp_bytes(), count: 1 }
    }

    pub fn add(&mut self, command: &Command) {
        command.encode_into(&mut self.packed);
        self.count += 1;
    }

    /// Calls `visit` with the arguments and raw bytes of each command in `packed`, stopping at the
    /// first malformed one.
    pub fn for_each_command<'p>(mut packed: &'p [u8], mut visit: impl FnMut(Args<'_>, &'p [u8])) {
        let most = packed.len();
        let limits =
            Limits { arguments: most, bulk: most, inline: most, caller: LoginStatus::Known };
        let mut decoder = Decoder::default();
        while let Ok(DecodeOutcome::Request(length)) = decoder.decode(packed, &limits) {
            visit(decoder.args(packed), &packed[..length]);
            packed = &packed[length..];
        }
    }
}

impl BatchAnnotation {
    /// Returns the memory used by this annotation, in bytes.
    pub fn size(&self) -> usize {
        let owned = match self {
            BatchAnnotation::Event { key, .. }
            | BatchAnnotation::Changed { key, .. }
            | BatchAnnotation::Author { key, .. } => key.len(),
            BatchAnnotation::Described { commands, .. } => commands.packed.len(),
            BatchAnnotation::Signal { commands, .. } => commands.len(),
            BatchAnnotation::Covered { .. }
            | BatchAnnotation::CoveredElements
            | BatchAnnotation::Undescribed => 0,
        };
        size_of::<BatchAnnotation>() + owned
    }
}

/// Receives notifications of committed writes.
pub trait Observer: Send + Sync {
    /// Called once a batch's effects are committed and visible to readers. Each queue reports its
    /// batches in order, possibly while holding its lock.
    fn committed(&self, batch: &WriteBatch, notes: &[BatchAnnotation]);
}

/// Adds change stream records to a batch, so that they commit atomically with the changes that they
/// describe.
pub trait ChangeRecorder: Send + Sync {
    /// Adds the change stream records to `batch`. This is called just before the batch is proposed,
    /// while its write queue is locked. `in_flight` is the newest uncommitted write to the head
    /// record of the shard's change stream.
    fn record(
        &self,
        shard: ShardId,
        in_flight: Option<WriteEffect<'_>>,
        batch: &mut WriteBatch,
        notes: &[BatchAnnotation],
    );

    /// Called after a batch has been committed.
    fn committed(&self);
}

/// Adds a marker record to each batch. The marker identifies the writes that the store will contain
/// once the batch commits. Both methods are called with the write queue locked.
pub trait BatchMarkerWriter: Send + Sync {
    /// Called before a batch is proposed, after the [`ChangeRecorder`]. May add one operation.
    fn stamp(&self, batch: &mut WriteBatch);

    /// Called when the log has accepted or rejected the batch that was last passed to `stamp`.
    fn proposed(&self, outcome: Result<(), &BatchError>);
}

/// The observers and hooks shared by all write queues.
#[derive(Default)]
pub struct WriteObservers {
    /// Whether the observer also wants to be notified of batches that have no notes.
    wants_all: AtomicBool,
    /// The `notify-keyspace-events` setting, as a bitset.
    events: AtomicU16,
    observer: OnceLock<Weak<dyn Observer>>,
    /// Whether the replication feed is enabled. The feed is only ever switched on at a moment when
    /// no write is in flight.
    is_feed_on: AtomicBool,
    /// The replication feed, which receives each batch while its queue is locked.
    feed: OnceLock<Weak<dyn Observer>>,
    pub(super) recorder: OnceLock<Arc<dyn ChangeRecorder>>,
    /// Whether changes must be described as commands for the change stream recorder.
    is_recording: AtomicBool,
    pub(super) stamper: OnceLock<Arc<dyn BatchMarkerWriter>>,
}

impl WriteObservers {
    pub fn set_enabled_events(&self, events: KeyEvents) {
        self.events.store(events.bits(), Ordering::Relaxed);
    }

    /// Returns the enabled classes of keyspace events.
    #[inline]
    pub fn enabled_events(&self) -> KeyEvents {
        KeyEvents::from_bits(self.events.load(Ordering::Relaxed))
    }

    /// Adds a keyspace event to `notes` if its class is enabled.
    pub fn record_event(
        &self,
        notes: &mut Vec<BatchAnnotation>,
        class: KeyEvents,
        event: &'static str,
        database: Database,
        key: &[u8],
    ) {
        if self.enabled_events().should_publish(class) && !database.is_staged() {
            notes.push(BatchAnnotation::Event { class, event, database, key: key.into() });
        }
    }

    /// Registers the observer of committed writes. Call this only once.
    pub fn set_observer(&self, observer: Weak<dyn Observer>) {
        // If an observer is already registered, keep it.
        let _ = self.observer.set(observer);
    }

    /// Sets whether the observer is notified of every batch, including those without annotations.
    pub fn set_observes_all_batches(&self, enabled: bool) {
        self.wants_all.store(enabled, Ordering::Release);
    }

    /// Returns whether the observer wants to be notified of every batch.
    #[inline]
    pub fn observes_all_batches(&self) -> bool {
        self.wants_all.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn should_notify(&self, annotations: &[BatchAnnotation]) -> bool {
        !annotations.is_empty() || self.observes_all_batches()
    }

    /// Registers the replication feed. Call this only once.
    pub fn set_replication_feed(&self, feed: Weak<dyn Observer>) {
        // If a feed is already registered, keep it.
        let _ = self.feed.set(feed);
    }

    pub fn set_replication_feed_enabled(&self, enabled: bool) {
        self.is_feed_on.store(enabled, Ordering::Release);
    }

    #[inline]
    pub fn is_replication_feed_enabled(&self) -> bool {
        self.is_feed_on.load(Ordering::Relaxed)
    }

    /// Registers the change stream recorder. Call this once, before the first write.
    pub fn set_change_recorder(&self, recorder: Arc<dyn ChangeRecorder>) {
        // If a recorder is already registered, keep it.
        let _ = self.recorder.set(recorder);
    }

    /// Registers the batch marker writer. Call this once, before the first write.
    pub fn set_batch_marker_writer(&self, marker_writer: Arc<dyn BatchMarkerWriter>) {
        // If a marker writer is already registered, keep it.
        let _ = self.stamper.set(marker_writer);
    }

    /// Starts describing changes for the change stream recorder. Call this before the first write.
    pub fn start_recording_changes(&self) {
        self.is_recording.store(true, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_recording_changes(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn needs_replication_commands(&self) -> bool {
        self.is_replication_feed_enabled() || self.is_recording_changes()
    }

    /// Passes a committed batch to the replication feed and wakes the change stream's consumers.
    /// The queue must be locked.
    pub(super) fn send_to_replication_feed(
        &self,
        batch: &WriteBatch,
        annotations: &[BatchAnnotation],
    ) {
        if self.is_recording_changes() {
            self.recorder.get().iter().for_each(|recorder| recorder.committed());
        }
        if self.is_replication_feed_enabled()
            && let Some(feed) = self.feed.get().and_then(Weak::upgrade)
        {
            feed.committed(batch, annotations);
        }
    }

    pub(super) fn notify_committed(&self, batch: &WriteBatch, annotations: &[BatchAnnotation]) {
        if let Some(observer) = self.observer.get().and_then(Weak::upgrade) {
            observer.committed(batch, annotations);
        }
    }
}
