//! The change stream, a durable history of writes in the form of Redis commands.
//!
//! A consumer must either see every change or learn that it has missed some. Each batch therefore
//! stores records that describe its own changes, and updates the stream's head, which holds the
//! latest position. Every record names the position of its predecessor, so a reader detects a gap
//! as a break in this chain.
//!
//! ```text
//!  batch:  effects │ record │ record │ span │ head   in the keyspace `changes`
//!                      ▲                 └ holds the latest position
//!  CHANGES position ───┘ reads records until the chain ends or breaks
//! ```
//!
//! Each shard has its own stream, and records expire after `changes-keep`. The server's `consumers`
//! module manages the clients that wait for changes. Redis replicas read the same records, using
//! [`spans`] to map replication offsets to positions.
//!
//! # Invariants
//! - A change and its record are in the same batch, so they are committed, replicated and recovered
//!   together.
//! - A batch whose changes are not recorded removes the head, so that consumers get an error
//!   instead of a silent gap.

pub mod backlog;
mod read;
mod record;
mod recorder;
pub mod records;
pub mod spans;
pub mod translate;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::{Keyspace, KvStore};
use aryavarth_resp::Args;
use aryavarth_topology::CHANGES;
pub use aryavarth_topology::ChangeStreamPosition;
use parking_lot::{Condvar, Mutex};

pub use self::read::{ChangePage, ChangeQuery, ChangeQueryStart, ReadError, RecordedChange};
use self::spans::ReplicationIdGenerator;
use crate::databases::Databases;

pub struct ChangeStream {
    store: KvStore,
    databases: Arc<Databases>,
    keyspace: Keyspace,
    /// How long changes are retained (the `changes-keep` setting). If it is zero, this server
    /// records no changes, and only deletes the end-of-stream markers that other servers have
    /// written.
    keep: Duration,
    /// Whether the whole dataset is being replaced. Records written during that time are marked,
    /// because a backup must not be restored to a partially loaded state.
    is_loading: Arc<AtomicBool>,
    writer: ReplicationIdGenerator,
    pub news: CommitNotifier,
}

/// Wakes the thread that serves change stream consumers when a batch commits.
#[derive(Default)]
pub struct CommitNotifier {
    /// Whether a consumer is waiting for the next commit.
    are_awaited: AtomicBool,
    has_any: Mutex<bool>,
    arrived: Condvar,
}

impl ChangeStream {
    /// Opens the change stream, creating its keyspace if necessary. `random` must be different in
    /// each process.
    ///
    /// # Errors
    /// Fails if the store cannot create the keyspace.
    pub fn open(
        store: &KvStore,
        databases: &Arc<Databases>,
        keep: Duration,
        is_loading: Arc<AtomicBool>,
        random: &str,
    ) -> aryavarth::Result<ChangeStream> {
        let keyspace = ChangeStream::open_keyspace(store, keep)?;
        let store = store.clone();
        let databases = Arc::clone(databases);
        Ok(ChangeStream {
            store,
            databases,
            keyspace,
            keep,
            is_loading,
            writer: ReplicationIdGenerator::new(random),
            news: CommitNotifier::default(),
        })
    }

    pub(crate) fn open_keyspace(
        store: &KvStore,
        retention: Duration,
    ) -> aryavarth::Result<Keyspace> {
        let keyspace =
            store.keyspace_with_number(CHANGES.number, CHANGES.name, Keyspace::ordered())?;
        if keyspace.number() != CHANGES.number {
            let allowed = format!("0s, as an application has the keyspace `{}`", CHANGES.name);
            let value = format!("{retention:?}");
            return Err(aryavarth::Error::InvalidOption { name: "changes-keep", value, allowed });
        }
        Ok(keyspace)
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns whether a server has ever recorded a change stream in `store`.
    pub fn exists_in_store(store: &KvStore) -> bool {
        let is_named =
            store.keyspaces_with_estimated_len().iter().any(|it| it.name == CHANGES.name);
        let open = || store.keyspace(CHANGES.name, Keyspace::ordered());
        is_named && open().is_ok_and(|keyspace| keyspace.number() == CHANGES.number)
    }

    /// Returns whether this server records its writes in the change stream.
    pub fn is_enabled(&self) -> bool {
        !self.keep.is_zero()
    }
}

impl CommitNotifier {
    /// Requests that the next commit wake the thread blocked in [`wait`](CommitNotifier::wait).
    pub fn wake_on_next_commit(&self) {
        self.are_awaited.store(true, Ordering::SeqCst);
    }

    fn notify_commit(&self) {
        if self.are_awaited.swap(false, Ordering::SeqCst) {
            self.wake();
        }
    }

    pub fn wake(&self) {
        *self.has_any.lock() = true;
        self.arrived.notify_one();
    }

    pub fn wait(&self, timeout: Duration) {
        let mut has_any = self.has_any.lock();
        self.arrived.wait_while_for(&mut has_any, |has_any| !*has_any, timeout);
        *has_any = false;
    }
}

/// Returns the key arguments of a command recorded in the change stream.
pub fn command_keys<'a>(command: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let (first, count) = match command.get(0) {
        Some(b"SWAPDB") => (0, 0),
        Some(b"XGROUP") => (2, 1),
        Some(b"RENAME" | b"COPY") => (1, 2),
        _ => (1, 1),
    };
    command.iter().skip(first).take(count)
}
