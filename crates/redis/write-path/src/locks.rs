//! The write locks of a queue. A writer on a thread of its own locks the keys that it uses, or all keys.
//!
//! ```text
//!  in order of arrival:   {a, b} held │ {c} held │ {b, d} waits │ all keys waits │ {e} waits
//! ```
//!
//! A lock waits for the earlier ones that share a key with it. Commands on workers wait only for held
//! locks, and reads never wait. [`WriteLock`](aryavarth_keyspace::write_lock::WriteLock) takes and releases a lock.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use aryavarth_types::elements::CollectionId;

/// The keys that a lock covers.
#[derive(Debug)]
pub enum Locked {
    /// The sorted hashes of some keys, in all databases. A collision only makes a command wait.
    Keys(Vec<u64>),
    All,
}

impl Locked {
    pub fn keys<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Locked {
        let mut hashes: Vec<u64> = keys.into_iter().map(hash).collect();
        hashes.sort_unstable();
        hashes.dedup();
        Locked::Keys(hashes)
    }

    pub fn is_all(&self) -> bool {
        !matches!(self, Locked::Keys(_))
    }

    fn has(&self, hash: u64) -> bool {
        match self {
            Locked::Keys(hashes) => hashes.binary_search(&hash).is_ok(),
            Locked::All => true,
        }
    }

    /// Whether both cover a key. With many keys this takes long, so the queue must not be locked.
    pub fn overlaps(&self, other: &Locked) -> bool {
        match self {
            Locked::Keys(hashes) => other.is_all() || hashes.iter().any(|hash| other.has(*hash)),
            Locked::All => true,
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    // Random, so that no client can choose a key that collides with that of another client.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(key)
}

#[derive(Debug)]
struct Lock {
    /// Also identifies the lock.
    locked: Arc<Locked>,
    is_held: bool,
    /// Whether its holder runs a script that has taken too long.
    is_busy: bool,
    /// Whether a command waits for it.
    is_awaited: bool,
    /// The large collections that its holder uses. `None` if they are unknown.
    collections: Option<Vec<CollectionId>>,
}

/// The locks of a queue. Nearly always empty, and never more than there are threads.
#[derive(Debug, Default)]
pub struct Locks {
    locks: Vec<Lock>,
    /// Whether a command waits for several locks. No further one is granted until they are removed.
    are_draining: bool,
}

/// For those that write without a lock.
impl Locks {
    fn held(&self) -> impl Iterator<Item = &Lock> {
        self.locks.iter().filter(|lock| lock.is_held)
    }

    #[inline]
    pub fn are_held(&self) -> bool {
        self.held().next().is_some()
    }

    pub fn cover_all(&self) -> bool {
        self.held().any(|lock| lock.locked.is_all())
    }

    pub fn cover(&self, key: &[u8]) -> bool {
        self.held().any(|lock| lock.locked.has(hash(key)))
    }

    /// Whether the elements of a collection must stay. Its root may have expired, or may not be
    /// written yet.
    pub fn cover_collection(&self, id: CollectionId) -> bool {
        self.held().any(|lock| lock.collections.as_ref().is_none_or(|ids| ids.contains(&id)))
    }

    /// Whether commands are refused instead of delayed, because a script has taken too long.
    pub fn are_busy(&self) -> bool {
        self.held().any(|lock| lock.is_busy)
    }

    /// Whether a command with these keys has to wait. If so, notes that at the locks.
    pub fn delay<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) -> bool {
        if !self.are_held() {
            return false;
        }
        let hashes: Vec<u64> = keys.into_iter().map(hash).collect();
        let is_in_the_way = |lock: &&mut Lock| {
            lock.is_held
                && (lock.locked.is_all() || hashes.iter().any(|hash| lock.locked.has(*hash)))
        };
        let mut count = 0;
        for lock in self.locks.iter_mut().filter(is_in_the_way) {
            (lock.is_awaited, count) = (true, count + 1);
        }
        // Otherwise one key could always be locked again before the other one is free.
        self.are_draining |= count > 1;
        count > 0
    }

    /// As [`delay`](Locks::delay), for a command that may write any key.
    pub fn delay_for_any_key(&mut self) -> bool {
        for lock in self.locks.iter_mut().filter(|lock| lock.is_held) {
            (lock.is_awaited, self.are_draining) = (true, true);
        }
        self.are_held()
    }
}

/// For those that take a lock.
impl Locks {
    fn get_mut(&mut self, locked: &Arc<Locked>) -> Option<&mut Lock> {
        self.locks.iter_mut().find(|lock| Arc::ptr_eq(&lock.locked, locked))
    }

    /// Adds a lock that is not held yet. Returns the earlier ones.
    pub fn request(&mut self, locked: &Arc<Locked>) -> Vec<Arc<Locked>> {
        let earlier = self.locks.iter().map(|lock| Arc::clone(&lock.locked)).collect();
        let locked = Arc::clone(locked);
        self.locks.push(Lock {
            locked,
            is_held: false,
            is_busy: false,
            is_awaited: false,
            collections: None,
        });
        earlier
    }

    pub fn contain(&mut self, locked: &Arc<Locked>) -> bool {
        self.get_mut(locked).is_some()
    }

    /// Grants a lock whose earlier ones are removed, unless a command waits for several locks. Returns
    /// whether it did.
    pub fn try_grant(&mut self, locked: &Arc<Locked>) -> bool {
        let may_grant = !self.are_draining;
        if may_grant && let Some(lock) = self.get_mut(locked) {
            lock.is_held = true;
        }
        may_grant
    }

    /// Makes the locks [busy](Locks::are_busy) until their release. The caller has locked all keys.
    pub fn declare_busy(&mut self) {
        self.locks.iter_mut().for_each(|lock| lock.is_busy = lock.is_held);
    }

    /// Limits a lock to these large collections. Until then, it covers all.
    pub fn set_collections(&mut self, locked: &Arc<Locked>, ids: Vec<CollectionId>) {
        if let Some(lock) = self.get_mut(locked) {
            lock.collections = Some(ids);
        }
    }

    /// Makes a lock cover a new collection, too.
    pub fn add_collection(&mut self, locked: &Arc<Locked>, id: CollectionId) {
        if let Some(Lock { collections: Some(ids), .. }) = self.get_mut(locked) {
            ids.push(id);
        }
    }

    /// Lets commands write the keys again. Later locks still wait. Returns whether commands have waited.
    pub fn release(&mut self, locked: &Arc<Locked>) -> bool {
        self.get_mut(locked)
            .is_some_and(|lock| std::mem::take(&mut lock.is_held) && lock.is_awaited)
    }

    /// Removes a released lock, so that later ones can be granted.
    pub fn remove(&mut self, locked: &Arc<Locked>) {
        self.locks.retain(|lock| !Arc::ptr_eq(&lock.locked, locked));
        self.are_draining &= self.locks.iter().any(|lock| lock.is_awaited);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[&str]) -> Arc<Locked> {
        Arc::new(Locked::keys(keys.iter().map(|key| key.as_bytes())))
    }

    #[test]
    fn locks_overlap_if_they_share_a_key() {
        assert!(keys(&["a", "b"]).overlaps(&keys(&["b", "c"])));
        assert!(!keys(&["a", "b"]).overlaps(&keys(&["c"])));
        assert!(keys(&[]).overlaps(&Locked::All) && Locked::All.overlaps(&keys(&[])));
    }

    #[test]
    fn a_lock_covers_its_keys_while_it_is_held() {
        let mut locks = Locks::default();
        let locked = keys(&["a"]);
        locks.request(&locked);
        assert!(!locks.cover(b"a"));
        assert!(locks.try_grant(&locked));
        assert!(locks.cover(b"a") && !locks.cover(b"b") && !locks.cover_all());
        assert!(!locks.release(&locked), "no command has waited");
        assert!(!locks.cover(b"a"));
    }

    #[test]
    fn only_a_command_that_waits_for_several_locks_delays_those_of_other_keys() {
        let waits: [fn(&mut Locks) -> bool; 2] =
            [Locks::delay_for_any_key, |locks| locks.delay([&b"a"[..], b"b"])];
        for wait in waits {
            let mut locks = Locks::default();
            let [first, second, third] = ["a", "b", "c"].map(|key| keys(&[key]));
            [&first, &second, &third].into_iter().for_each(|locked| _ = locks.request(locked));
            assert!(locks.try_grant(&first));
            assert!(locks.delay([&b"a"[..]]) && !locks.delay([&b"b"[..]]));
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
