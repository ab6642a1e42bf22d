//! The change stream: the descriptions of changes, stored in the batch that makes them.
//!
//! ```text
//!  batch:  effects │ record │ record │ span │ head   in the keyspace `changes`
//!                      ▲                 └ the last position; the next record names it as its predecessor
//!  CHANGES position ───┘ reads on while each record names the one before it
//! ```
//!
//! Records expire after `changes-keep`. Each shard has its own stream. The server's `consumers` has the
//! clients that wait. Replicas of Redis read the same records: [`spans`] maps their offsets to positions.
//!
//! # Invariants
//! - A change and its record are in one batch. So both are committed, replicated and recovered together.
//! - A batch whose changes are not recorded removes the head. So consumers get an error instead of a gap.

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
pub use aryavarth_topology::Position;
use parking_lot::{Condvar, Mutex};

pub use self::read::{Change, Page, Query, ReadError, Start};
use self::spans::Writer;
use crate::databases::Databases;

pub struct ChangeStream {
    store: KvStore,
    databases: Arc<Databases>,
    keyspace: Keyspace,
    /// `changes-keep`. If it is zero, this server only removes the heads that others have written.
    keep: Duration,
    /// Whether data is being replaced. Records say so, as a backup must not restore such a moment.
    is_loading: Arc<AtomicBool>,
    writer: Writer,
    pub news: News,
}

/// Wakes the thread that serves consumers.
#[derive(Default)]
pub struct News {
    /// Whether a consumer waits for a commit.
    are_awaited: AtomicBool,
    has_any: Mutex<bool>,
    arrived: Condvar,
}

impl ChangeStream {
    /// Creates the keyspace if there is none. `random` differs from process to process.
    ///
    /// # Errors
    /// If the store cannot create it.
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
            writer: Writer::new(random),
            news: News::default(),
        })
    }

    pub(crate) fn open_keyspace(store: &KvStore, keep: Duration) -> aryavarth::Result<Keyspace> {
        let keyspace =
            store.numbered_keyspace(CHANGES.number, CHANGES.name, Keyspace::ordered())?;
        if keyspace.number() != CHANGES.number {
            let allowed = format!("0s, as an application has the keyspace `{}`", CHANGES.name);
            let value = format!("{keep:?}");
            return Err(aryavarth::Error::InvalidOption { name: "changes-keep", value, allowed });
        }
        Ok(keyspace)
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Whether a server has recorded changes in this store.
    pub fn exists_in(store: &KvStore) -> bool {
        let is_named = store.estimated_keyspaces().iter().any(|it| it.name == CHANGES.name);
        let open = || store.keyspace(CHANGES.name, Keyspace::ordered());
        is_named && open().is_ok_and(|keyspace| keyspace.number() == CHANGES.number)
    }

    /// Whether this server records its changes.
    pub fn is_on(&self) -> bool {
        !self.keep.is_zero()
    }
}

impl News {
    /// The next commit ends a [`wait`](News::wait).
    pub fn expect_commit(&self) {
        self.are_awaited.store(true, Ordering::SeqCst);
    }

    fn note_commit(&self) {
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

/// The keys of a command in a description.
pub fn keys_of<'a>(command: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let (first, count) = match command.get(0) {
        Some(b"SWAPDB") => (0, 0),
        Some(b"XGROUP") => (2, 1),
        Some(b"RENAME" | b"COPY") => (1, 2),
        _ => (1, 1),
    };
    command.iter().skip(first).take(count)
}
