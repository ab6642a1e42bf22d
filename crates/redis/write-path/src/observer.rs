//! Notifies observers of committed writes, for keyspace events, client-side caching and replicas. Also
//! lets the change stream add its records to each batch.
//!
//! Usually there is no observer. Then a batch costs two relaxed loads.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use aryavarth::{Effect, KeyspaceNumber, WriteBatch};
use aryavarth_resp::{Args, Caller, Command, Decoded, Decoder, Limits};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::{Database, ShardId};

use super::BatchError;

/// The number of a client. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// What observers need to know of a write besides its effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A keyspace event.
    Event { class: KeyEvents, event: &'static str, database: Database, key: Box<[u8]> },
    /// Only elements of the large collection at this key were changed, not its root. Only noted while
    /// the observer wants all changes.
    Changed { keyspace: KeyspaceNumber, key: Box<[u8]> },
    /// The client that wrote the key, and does not want to be notified of that.
    Author { client: ClientId, key: Box<[u8]> },
    /// Commands that make a change on a replica. So many `operations` of the batch were before it.
    Described { keyspace: KeyspaceNumber, commands: Commands, operations: usize },
    /// A description stands for this operation of the batch.
    Covered { operation: usize },
    /// A description stands for a [`Note::Changed`].
    CoveredElements,
    /// A change has no description, so replicas need a snapshot.
    Undescribed,
    /// Encoded commands that only replicas get. The batch has no effects on keys.
    Signal { kind: Signal, commands: Vec<u8> },
}

/// The purpose of a [`Note::Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// It changes nothing, as `PING` and `PUBLISH`.
    Message,
    /// It changes the replica, so `WAIT` waits for it.
    Change,
    /// The change stream keeps the offsets of replicas from now on. New ones begin after `offset`.
    Start { offset: u64 },
}

/// Encoded commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    pub packed: Vec<u8>,
    pub count: usize,
}

impl Commands {
    pub fn of(command: &Command) -> Commands {
        Commands { packed: command.packed(), count: 1 }
    }

    pub fn add(&mut self, command: &Command) {
        command.pack_into(&mut self.packed);
        self.count += 1;
    }

    /// Calls `visit` with the words and the bytes of each command in `packed`, up to a malformed one.
    pub fn each<'p>(mut packed: &'p [u8], mut visit: impl FnMut(Args<'_>, &'p [u8])) {
        let most = packed.len();
        let limits = Limits { arguments: most, bulk: most, inline: most, caller: Caller::Known };
        let mut decoder = Decoder::default();
        while let Ok(Decoded::Request(length)) = decoder.decode(packed, &limits) {
            visit(decoder.args(packed), &packed[..length]);
            packed = &packed[length..];
        }
    }
}

impl Note {
    /// Its memory in bytes.
    pub fn size(&self) -> usize {
        let owned = match self {
            Note::Event { key, .. } | Note::Changed { key, .. } | Note::Author { key, .. } => {
                key.len()
            }
            Note::Described { commands, .. } => commands.packed.len(),
            Note::Signal { commands, .. } => commands.len(),
            Note::Covered { .. } | Note::CoveredElements | Note::Undescribed => 0,
        };
        size_of::<Note>() + owned
    }
}

/// Is notified of committed writes.
pub trait Observer: Send + Sync {
    /// The effects of a batch are committed, and readers see them. The batches of a queue are in
    /// order. The queue may be locked.
    fn committed(&self, batch: &WriteBatch, notes: &[Note]);
}

/// Stores the changes of a batch in the batch itself.
pub trait Recorder: Send + Sync {
    /// Called before a batch is proposed, while its queue is locked. `in_flight` is the newest uncommitted
    /// effect on the head of the shard's stream.
    fn record(
        &self,
        shard: ShardId,
        in_flight: Option<Effect<'_>>,
        batch: &mut WriteBatch,
        notes: &[Note],
    );

    /// Called after a batch was committed.
    fn committed(&self);
}

/// Adds a record to each batch that says which writes the store has with it. Both calls come while the
/// queue is locked.
pub trait Stamper: Send + Sync {
    /// Called before a batch is proposed, after the [`Recorder`]. May add one operation.
    fn stamp(&self, batch: &mut WriteBatch);

    /// Called when the log has accepted or refused that batch.
    fn proposed(&self, outcome: Result<(), &BatchError>);
}

/// The observer of all write queues, if there is one.
#[derive(Default)]
pub struct Observed {
    /// Whether it wants to know of batches without notes.
    wants_all: AtomicBool,
    /// `notify-keyspace-events`
    events: AtomicU16,
    observer: OnceLock<Weak<dyn Observer>>,
    /// Whether the feed is on. It is switched on only while no write is in flight.
    is_feed_on: AtomicBool,
    /// Gets each batch while its queue is locked.
    feed: OnceLock<Weak<dyn Observer>>,
    pub(super) recorder: OnceLock<Arc<dyn Recorder>>,
    /// Whether the recorder needs descriptions.
    is_recording: AtomicBool,
    pub(super) stamper: OnceLock<Arc<dyn Stamper>>,
}

impl Observed {
    pub fn set_events(&self, events: KeyEvents) {
        self.events.store(events.bits(), Ordering::Relaxed);
    }

    /// The keyspace events that clients can subscribe to.
    #[inline]
    pub fn events(&self) -> KeyEvents {
        KeyEvents::from_bits(self.events.load(Ordering::Relaxed))
    }

    /// Adds an event to `notes`, if clients can subscribe to its class.
    pub fn note_event(
        &self,
        notes: &mut Vec<Note>,
        class: KeyEvents,
        event: &'static str,
        database: Database,
        key: &[u8],
    ) {
        if self.events().wants(class) && !database.is_staged() {
            notes.push(Note::Event { class, event, database, key: key.into() });
        }
    }

    /// Called once.
    pub fn set_observer(&self, observer: Weak<dyn Observer>) {
        // Only the first one is kept.
        let _ = self.observer.set(observer);
    }

    /// Whether the observer wants to know of all batches from now on.
    pub fn want_all(&self, yes: bool) {
        self.wants_all.store(yes, Ordering::Release);
    }

    /// Whether the observer wants to know of all batches.
    #[inline]
    pub fn wants_all(&self) -> bool {
        self.wants_all.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn wants(&self, notes: &[Note]) -> bool {
        !notes.is_empty() || self.wants_all()
    }

    /// Called once.
    pub fn set_feed(&self, feed: Weak<dyn Observer>) {
        // Only the first one is kept.
        let _ = self.feed.set(feed);
    }

    pub fn switch_feed(&self, yes: bool) {
        self.is_feed_on.store(yes, Ordering::Release);
    }

    #[inline]
    pub fn is_feed_on(&self) -> bool {
        self.is_feed_on.load(Ordering::Relaxed)
    }

    /// Called once, before the first write.
    pub fn set_recorder(&self, recorder: Arc<dyn Recorder>) {
        // Only the first one is kept.
        let _ = self.recorder.set(recorder);
    }

    /// Called once, before the first write.
    pub fn set_stamper(&self, stamper: Arc<dyn Stamper>) {
        // Only the first one is kept.
        let _ = self.stamper.set(stamper);
    }

    /// From now on, changes are described for the recorder. Called before the first write.
    pub fn begin_recording(&self) {
        self.is_recording.store(true, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn wants_descriptions(&self) -> bool {
        self.is_feed_on() || self.is_recording()
    }

    /// Passes a committed batch to the feed, and wakes the consumers of changes. The queue must be locked.
    pub(super) fn feed(&self, batch: &WriteBatch, notes: &[Note]) {
        if self.is_recording() {
            self.recorder.get().iter().for_each(|recorder| recorder.committed());
        }
        if self.is_feed_on()
            && let Some(feed) = self.feed.get().and_then(Weak::upgrade)
        {
            feed.committed(batch, notes);
        }
    }

    pub(super) fn committed(&self, batch: &WriteBatch, notes: &[Note]) {
        if let Some(observer) = self.observer.get().and_then(Weak::upgrade) {
            observer.committed(batch, notes);
        }
    }
}
