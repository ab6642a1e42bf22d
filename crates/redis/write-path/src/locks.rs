//! The key locks of a write queue. A long-running writer on its own thread locks either the keys
//! that it uses or all keys.
//!
//! ```text
//!  in order of arrival:   {a, b} held │ {c} held │ {b, d} waits │ all keys waits │ {e} waits
//! ```
//!
//! A lock request waits for all earlier ones that share a key with it. Commands on workers wait
//! only for locks that are already held, and reads never wait.
//! The keyspace layer's `WriteLock` acquires and releases a lock.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use aryavarth_types::elements::CollectionId;

/// The keys that a lock covers.
#[derive(Debug)]
pub enum LockedKeySet {
    /// The sorted hashes of specific keys, regardless of database. A hash collision only causes an
    /// unnecessary wait.
    Keys(Vec<u64>),
    All,
}

impl LockedKeySet {
    pub fn from_keys<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> LockedKeySet {
        let mut hashes: Vec<u64> = keys.into_iter().map(hash).collect();
        hashes.sort_unstable();
        hashes.dedup();
        LockedKeySet::Keys(hashes)
    }

    pub fn covers_all_keys(&self) -> bool {
        !matches!(self, LockedKeySet::Keys(_))
    }

    fn has(&self, hash: u64) -> bool {
        match self {
            LockedKeySet::Keys(hashes) => hashes.binary_search(&hash).is_ok(),
            LockedKeySet::All => true,
        }
    }

    /// Returns whether the two locks have a key in common. This is slow for many keys, so do not
    /// call it while the queue is locked.
    pub fn overlaps(&self, other: &LockedKeySet) -> bool {
        match self {
            LockedKeySet::Keys(hashes) => {
                other.covers_all_keys() || hashes.iter().any(|hash| other.has(*hash))
            }
            LockedKeySet::All => true,
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    // Use a random seed, so that a client cannot craft a key that collides with another client's.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(key)
}

#[derive(Debug)]
struct Lock {
    /// The keys that the lock covers. The `Arc`'s address also serves as the lock's identity.
    locked: Arc<LockedKeySet>,
    is_held: bool,
    /// Whether the lock's holder is running a script that has exceeded the busy threshold.
    is_busy: bool,
    /// Whether a command is waiting for this lock.
    is_awaited: bool,
    /// The large collections that the lock's holder uses, or `None` if they are unknown.
    collections: Option<Vec<CollectionId>>,
}

/// The held and pending key locks of a queue. There are usually none, and never more than there are
/// threads.
#[derive(Debug, Default)]
pub struct KeyLocks {
    locks: Vec<Lock>,
    /// Whether a command is waiting for several locks to be released. To avoid starving that
    /// command, no new lock is granted in the meantime.
    are_draining: bool,
    is_contended: Arc<AtomicBool>,
}

/// Methods for writers that do not take a lock themselves.
impl KeyLocks {
    fn held(&self) -> impl Iterator<Item = &Lock> {
        self.locks.iter().filter(|lock| lock.is_held)
    }

    #[inline]
    pub fn has_held_locks(&self) -> bool {
        self.held().next().is_some()
    }

    pub fn are_all_keys_locked(&self) -> bool {
        self.held().any(|lock| lock.locked.covers_all_keys())
    }

    pub fn is_key_locked(&self, key: &[u8]) -> bool {
        self.held().any(|lock| lock.locked.has(hash(key)))
    }

    /// Returns whether a lock protects the collection's elements from garbage collection. This
    /// applies even if the collection's key has expired or has not been written yet.
    pub fn is_collection_locked(&self, id: CollectionId) -> bool {
        self.held().any(|lock| lock.collections.as_ref().is_none_or(|ids| ids.contains(&id)))
    }

    /// Returns whether commands are rejected instead of delayed, because a script has run for too
    /// long.
    pub fn is_held_by_busy_script(&self) -> bool {
        self.held().any(|lock| lock.is_busy)
    }

    /// Returns whether a command on `keys` has to wait, and marks the locks that block it as
    /// awaited.
    pub fn must_wait_for_keys<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) -> bool {
        if !self.has_held_locks() {
            return false;
        }
        self.is_contended.store(true, Relaxed);
        let hashes: Vec<u64> = keys.into_iter().map(hash).collect();
        let is_in_the_way = |lock: &&mut Lock| {
            lock.is_held
                && (lock.locked.covers_all_keys()
                    || hashes.iter().any(|hash| lock.locked.has(*hash)))
        };
        let mut count = 0;
        for lock in self.locks.iter_mut().filter(is_in_the_way) {
            (lock.is_awaited, count) = (true, count + 1);
        }
        // A command that waits for several locks could starve, because other commands might keep
        // relocking one of its keys before the rest are free. To prevent this, stop granting new
        // locks.
        self.are_draining |= count > 1;
        count > 0
    }

    /// Like [`must_wait_for_keys`](KeyLocks::must_wait_for_keys), for a command that may write any
    /// key.
    pub fn must_wait_for_any_lock(&mut self) -> bool {
        self.is_contended.store(true, Relaxed);
        for lock in self.locks.iter_mut().filter(|lock| lock.is_held) {
            (lock.is_awaited, self.are_draining) = (true, true);
        }
        self.has_held_locks()
    }
}

/// Methods for writers that acquire and release locks.
impl KeyLocks {
    fn get_mut(&mut self, locked: &Arc<LockedKeySet>) -> Option<&mut Lock> {
        self.locks.iter_mut().find(|lock| Arc::ptr_eq(&lock.locked, locked))
    }

    /// Enqueues a lock request, and returns the locks that are ahead of it.
    pub fn request_lock(&mut self, key_set: &Arc<LockedKeySet>) -> Vec<Arc<LockedKeySet>> {
        self.is_contended.store(true, Relaxed);
        let earlier = self.locks.iter().map(|lock| Arc::clone(&lock.locked)).collect();
        let key_set = Arc::clone(key_set);
        self.locks.push(Lock {
            locked: key_set,
            is_held: false,
            is_busy: false,
            is_awaited: false,
            collections: None,
        });
        earlier
    }

    pub fn contains(&mut self, key_set: &Arc<LockedKeySet>) -> bool {
        self.get_mut(key_set).is_some()
    }

    /// Tries to grant a lock, and returns whether it was granted. No lock is granted while a
    /// command is waiting for several locks. Any earlier locks that conflict with this one must
    /// already have been removed.
    pub fn try_grant(&mut self, locked: &Arc<LockedKeySet>) -> bool {
        let may_grant = !self.are_draining;
        if may_grant && let Some(lock) = self.get_mut(locked) {
            lock.is_held = true;
            self.is_contended.store(self.locks.len() > 1, Relaxed);
        }
        may_grant
    }

    /// Returns a flag that tells the holder of the lock on all keys whether another request is
    /// waiting for it. The flag can be read without locking the queue. It has no meaning for the
    /// holders of other locks.
    pub fn contention_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_contended)
    }

    /// Marks the held locks as [busy](KeyLocks::is_held_by_busy_script) until they are released.
    /// The caller must hold the lock on all keys.
    pub fn mark_held_by_busy_script(&mut self) {
        self.locks.iter_mut().for_each(|lock| lock.is_busy = lock.is_held);
    }

    /// Narrows a lock to the given large collections. Until this is called, it covers all of them.
    pub fn set_locked_collections(&mut self, locked: &Arc<LockedKeySet>, ids: Vec<CollectionId>) {
        if let Some(lock) = self.get_mut(locked) {
            lock.collections = Some(ids);
        }
    }

    /// Extends a lock to cover a newly created collection.
    pub fn add_collection(&mut self, key_set: &Arc<LockedKeySet>, id: CollectionId) {
        if let Some(Lock { collections: Some(ids), .. }) = self.get_mut(key_set) {
            ids.push(id);
        }
    }

    /// Releases a lock so that commands can write its keys, and returns whether any commands were
    /// waiting for it. Later lock requests keep waiting until the released lock is removed.
    pub fn release(&mut self, locked: &Arc<LockedKeySet>) -> bool {
        self.get_mut(locked)
            .is_some_and(|lock| std::mem::take(&mut lock.is_held) && lock.is_awaited)
    }

    /// Removes a released lock, so that later ones can be granted.
    pub fn remove(&mut self, key_set: &Arc<LockedKeySet>) {
        self.locks.retain(|lock| !Arc::ptr_eq(&lock.locked, key_set));
        self.are_draining &= self.locks.iter().any(|lock| lock.is_awaited);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[&str]) -> Arc<LockedKeySet> {
        Arc::new(LockedKeySet::from_keys(keys.iter().map(|key| key.as_bytes())))
    }

    #[test]
    fn locks_overlap_if_they_share_a_key() {
        assert!(keys(&["a", "b"]).overlaps(&keys(&["b", "c"])));
        assert!(!keys(&["a", "b"]).overlaps(&keys(&["c"])));
        assert!(keys(&[]).overlaps(&LockedKeySet::All) && LockedKeySet::All.overlaps(&keys(&[])));
    }

    #[test]
    fn a_lock_covers_its_keys_while_it_is_held() {
        let mut locks = KeyLocks::default();
        let locked = keys(&["a"]);
        locks.request_lock(&locked);
        assert!(!locks.is_key_locked(b"a"));
        assert!(locks.try_grant(&locked));
        assert!(
            locks.is_key_locked(b"a") && !locks.is_key_locked(b"b") && !locks.are_all_keys_locked()
        );
        assert!(!locks.release(&locked), "no command has waited");
        assert!(!locks.is_key_locked(b"a"));
    }

    #[test]
    fn only_a_command_that_waits_for_several_locks_delays_those_of_other_keys() {
        let waits: [fn(&mut KeyLocks) -> bool; 2] =
            [KeyLocks::must_wait_for_any_lock, |locks| locks.must_wait_for_keys([&b"a"[..], b"b"])];
        for wait in waits {
            let mut locks = KeyLocks::default();
            let [first, second, third] = ["a", "b", "c"].map(|key| keys(&[key]));
            [&first, &second, &third].into_iter().for_each(|locked| _ = locks.request_lock(locked));
            assert!(locks.try_grant(&first));
            assert!(
                locks.must_wait_for_keys([&b"a"[..]]) && !locks.must_wait_for_keys([&b"b"[..]])
            );
            assert!(locks.try_grant(&second));
            assert!(wait(&mut locks));
            for locked in [first, second] {
                assert!(locks.release(&locked));
                assert!(!locks.try_grant(&third));
                locks.remove(&locked);
            }
            assert!(locks.try_grant(&third));
        }
    }
}
