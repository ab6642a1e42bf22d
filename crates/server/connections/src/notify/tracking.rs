//! Implements `CLIENT TRACKING`, which tells clients when the keys they have cached change.
//!
//! ```text
//!  GET a ─▶ record that client 3 may cache "a" ─▶ read the value
//!  SET a ─ commit ─▶ stop tracking "a" ─▶ send an invalidation to client 3 or its REDIRECT target
//! ```
//!
//! A key is added to the tracking table *before* it is read. Any write that the read did not see
//! will therefore find the entry and send an invalidation.
//!
//! With `NOLOOP`, a client's own write removes its entry without sending an invalidation. However,
//! a write commits some time after it executes, and the client may read the key again in between.
//! The table records the client's last access so that the entry survives in that case:
//!
//! ```text
//!  SET a (last access: Write) ─▶ GET a (last access: Read) ─▶ SET commits ─▶ "a" stays tracked
//! ```
//!
//! In `BCAST` mode, no keys are recorded. Instead, the client is notified of every write to a key
//! that starts with one of its prefixes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use aryavarth_write_path::BatchAnnotation;
use parking_lot::Mutex;

use crate::clients::message::{PushContent, encode_bulk_array};
use crate::clients::{Client, ClientId, Publication, PushDelivery};

/// Maximum number of keys per invalidation message. Longer lists are split across several messages.
const MAX_KEYS: usize = 4096;
/// Average memory budget per tracked key and its clients, in bytes. If entries are larger, fewer
/// keys are tracked than `tracking-table-max-keys` allows.
const MEMORY_OF_KEY: usize = 256;
/// Number of wasted bytes that are always tolerated. This allowance applies both to untracked keys
/// that remain in the eviction queue and to keys that are duplicated across invalidation messages.
const SPARE: usize = 1 << 20;
/// Limits how many times the keys of a write batch are copied when invalidation messages are built
/// for several prefixes. If more copies would be needed, clients are told to invalidate their whole
/// cache instead.
const MAX_COPIES: usize = 4;

/// A range of prefixes.
type Within<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

#[derive(Default)]
pub struct KeyTracking {
    clients: AtomicUsize,
    /// Whether a flush is in progress, which suppresses individual invalidations in favor of a
    /// single one at the end.
    is_flushing: AtomicBool,
    table: Mutex<TrackingTable>,
}

/// The keys and prefixes tracked by all clients. The table can be large and slow to drop.
#[derive(Default)]
pub struct TrackingTable {
    trackers: HashMap<ClientId, Tracker>,
    /// Maps each tracked key to the clients that may have cached it.
    keys: HashMap<Arc<[u8]>, Cachers>,
    /// Memory used by the tracked keys and their client IDs, in bytes.
    memory: usize,
    /// The tracked keys in eviction order, oldest first. May also contain keys that are no longer
    /// tracked.
    ages: VecDeque<Arc<[u8]>>,
    /// Total size in bytes of the keys removed since `ages` was last compacted.
    forgotten: usize,
    /// Maps each `BCAST` prefix to the clients that track it.
    prefixes: BTreeMap<Arc<[u8]>, BTreeSet<ClientId>>,
}

/// The clients that may have cached a key, with how each one last accessed it.
type Cachers = BTreeMap<ClientId, LastAccess>;

/// Returns the number of bytes that a tracked key contributes to [`TrackingTable::memory`].
fn memory_of(key: &[u8], clients: &Cachers) -> usize {
    key.len() + clients.len() * size_of::<ClientId>()
}

/// How a client last accessed a tracked key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastAccess {
    Read,
    /// The client wrote the key. This is only recorded in `NOLOOP` mode.
    Write,
}

struct Tracker {
    client: Arc<Client>,
    /// The client to which invalidations are redirected, if any.
    target: Option<Arc<Client>>,
    /// The key prefixes that the client tracks in `BCAST` mode.
    prefixes: Arc<BTreeSet<Arc<[u8]>>>,
}

/// Tracking table statistics reported by `INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingStats {
    pub keys: usize,
    /// Number of (key, client) pairs in the tracking table.
    pub items: usize,
    pub prefixes: usize,
}

impl KeyTracking {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// Returns the number of tracked keys.
    pub fn key_count(&self) -> usize {
        self.table.lock().keys.len()
    }

    /// Returns the number of clients that have tracking enabled.
    pub fn client_count(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    pub fn stats(&self) -> TrackingStats {
        let table = self.table.lock();
        let items = table.keys.values().map(BTreeMap::len).sum();
        TrackingStats { keys: table.keys.len(), items, prefixes: table.prefixes.len() }
    }

    /// Enables tracking for a client, or changes where its invalidations are sent.
    pub(super) fn start_tracking(
        &self,
        client: &Arc<Client>,
        redirect_target: Option<Arc<Client>>,
    ) {
        let redirection = redirect_target.as_ref().map_or(0, |target| target.id.0 as i64);
        client.redirection.store(redirection, Ordering::Relaxed);
        client.has_broken_redirection.store(false, Ordering::Relaxed);
        let mut table = self.table.lock();
        let prefixes = table.trackers.remove(&client.id).map(|tracker| tracker.prefixes);
        let prefixes = prefixes.unwrap_or_default();
        let tracker = Tracker { client: Arc::clone(client), target: redirect_target, prefixes };
        table.trackers.insert(client.id, tracker);
        self.clients.store(table.trackers.len(), Ordering::Relaxed);
    }

    /// Disables tracking for a client. Its key entries are removed lazily, when those keys change.
    /// If it was the last tracking client, returns the table for the caller to drop.
    pub(super) fn stop_tracking(&self, client: &Client) -> Option<TrackingTable> {
        client.redirection.store(-1, Ordering::Relaxed);
        client.has_broken_redirection.store(false, Ordering::Relaxed);
        client.tracks_prefixes.store(false, Ordering::Relaxed);
        let mut table = self.table.lock();
        let stopped = table.trackers.remove(&client.id);
        for prefix in stopped.into_iter().flat_map(|it| Arc::unwrap_or_clone(it.prefixes)) {
            if let Some(clients) = table.prefixes.get_mut(&prefix) {
                clients.remove(&client.id);
                if clients.is_empty() {
                    table.prefixes.remove(&prefix);
                }
            }
        }
        self.clients.store(table.trackers.len(), Ordering::Relaxed);
        table.trackers.is_empty().then(|| std::mem::take(&mut *table))
    }

    /// Registers a `BCAST` prefix for a tracking client. Returns whether the prefix is new for that
    /// client.
    pub(super) fn add_prefix(&self, client: ClientId, prefix: &[u8]) -> bool {
        let mut table = self.table.lock();
        let known = table.prefixes.get_key_value(prefix).map(|(known, _)| Arc::clone(known));
        let prefix = known.unwrap_or_else(|| prefix.into());
        let Some(tracker) = table.trackers.get_mut(&client) else { return false };
        let is_new = Arc::make_mut(&mut tracker.prefixes).insert(Arc::clone(&prefix));
        table.prefixes.entry(prefix).or_default().insert(client);
        is_new
    }

    /// Returns the prefixes that a client tracks, in sorted order. Drop them before the client adds
    /// another prefix, which would otherwise have to copy the set.
    pub fn prefixes(&self, client: ClientId) -> Arc<BTreeSet<Arc<[u8]>>> {
        let table = self.table.lock();
        table.trackers.get(&client).map(|tracker| Arc::clone(&tracker.prefixes)).unwrap_or_default()
    }

    /// Records that `client` may cache `keys`. If the table then exceeds its key limit (`most`),
    /// evicts the oldest keys and returns invalidations for the clients that cached them.
    pub fn track_reads<'k>(
        &self,
        client: ClientId,
        keys: impl Iterator<Item = &'k [u8]>,
        most: Option<usize>,
    ) -> Publication {
        let mut table = self.table.lock();
        for key in keys {
            match table.keys.get_mut(key) {
                Some(clients) => {
                    if clients.insert(client, LastAccess::Read).is_some() {
                        continue;
                    }
                }
                None => {
                    let key: Arc<[u8]> = key.into();
                    table.memory += key.len();
                    table.ages.push_back(Arc::clone(&key));
                    table.keys.insert(key, BTreeMap::from([(client, LastAccess::Read)]));
                }
            }
            table.memory += size_of::<ClientId>();
        }
        let mut publication = Publication::default();
        while most.is_some_and(|most| table.exceeds(most))
            && let Some(oldest) = table.ages.pop_front()
        {
            if let Some((_, clients)) = table.forget(&oldest) {
                let clients: Vec<ClientId> = clients.into_keys().collect();
                table.notify(&clients, Some(encode_bulk_array(&[&*oldest])), &mut publication);
            }
        }
        if table.ages.len() > 2 * table.keys.len() + MAX_KEYS {
            table.ages = table.keys.keys().cloned().collect();
        } else if table.forgotten > table.memory + SPARE {
            // A key that is still tracked has a second reference in `table.keys`.
            table.ages.retain(|key| Arc::strong_count(key) > 1);
            table.forgotten = 0;
        }
        publication
    }

    /// Records that a `NOLOOP` client has written a key that it tracks.
    pub fn record_own_write(&self, client: ClientId, key: &[u8]) {
        let mut table = self.table.lock();
        let clients = table.keys.get_mut(key);
        if let Some(last) = clients.and_then(|clients| clients.get_mut(&client)) {
            *last = LastAccess::Write;
        }
    }

    /// Builds the invalidations for a committed write to `keys`. `annotations` identifies the
    /// writes made by `NOLOOP` clients, which are not notified of their own changes.
    pub fn invalidate(&self, mut keys: Vec<&[u8]>, annotations: &[BatchAnnotation]) -> Publication {
        let mut publication = Publication::default();
        if self.is_flushing.load(Ordering::Relaxed) {
            return publication;
        }
        let writes = Writes::count(&keys, annotations);
        let mut table = self.table.lock();
        for key in &keys {
            let Some((name, mut own)) = table.forget(key) else { continue };
            let others: Vec<ClientId> =
                own.keys().copied().filter(|client| !writes.are_own(*client, key)).collect();
            table.notify(&others, Some(encode_bulk_array(&[*key])), &mut publication);
            own.retain(|client, last| {
                *last == LastAccess::Read && others.binary_search(client).is_err()
            });
            if !own.is_empty() {
                table.memory += memory_of(&name, &own);
                table.keys.insert(name, own);
            }
        }
        if table.prefixes.is_empty() {
            return publication;
        }
        keys.sort_unstable();
        keys.dedup();
        // Extend the map incrementally, because `collect` would first buffer one entry for every
        // matching (key, prefix) pair.
        let mut notified = BTreeMap::new();
        keys.iter().for_each(|key| notified.extend(table.prefixes_of(key)));
        let mut encoder = Encoder { room: MAX_COPIES * (encoded_length(&keys) + SPARE) };
        // Nested prefixes often match the same range of keys, so cache the encoding of each range.
        let mut encoded = HashMap::new();
        for (prefix, clients) in notified {
            let first = keys.partition_point(|key| *key < prefix);
            let count = keys[first..].partition_point(|key| key.starts_with(prefix));
            let all = keys[first..first + count].iter().copied();
            let (authors, others): (Vec<ClientId>, Vec<ClientId>) =
                clients.iter().copied().partition(|client| writes.authors.contains(client));
            if !others.is_empty() {
                for keys in
                    encoded.entry((first, count)).or_insert_with(|| encoder.encode(all.clone()))
                {
                    table.notify(&others, keys.clone(), &mut publication);
                }
            }
            for author in authors {
                for keys in encoder.encode(all.clone().filter(|key| !writes.are_own(author, key))) {
                    table.notify(&[author], keys, &mut publication);
                }
            }
        }
        publication
    }

    /// Clears the tracked keys, and builds a publication that tells every tracking client to empty
    /// its cache.
    pub fn invalidate_all(&self) -> Publication {
        let mut publication = Publication::default();
        let mut table = self.table.lock();
        let forgotten = (std::mem::take(&mut table.keys), std::mem::take(&mut table.ages));
        table.memory = 0;
        let all: Vec<ClientId> = table.trackers.keys().copied().collect();
        table.notify(&all, None, &mut publication);
        // Release the lock before freeing the old keys, so that reading clients are not blocked.
        drop(table);
        drop(forgotten);
        publication
    }

    /// Runs `work`, which removes all keys. Clients are notified once, at the end.
    pub fn run_then_invalidate_all<R>(&self, work: impl FnOnce() -> R) -> (R, Publication) {
        self.is_flushing.store(true, Ordering::Relaxed);
        let done = work();
        self.is_flushing.store(false, Ordering::Relaxed);
        (done, self.invalidate_all())
    }
}

/// The number of times that a batch writes each key, both in total and by each `NOLOOP` client. The
/// counts are computed once, in a single pass, because invalidation runs under the write queue's
/// lock and must be fast.
struct Writes<'k> {
    by_key: HashMap<&'k [u8], usize>,
    /// Number of writes to each key by each `NOLOOP` client.
    by_author: HashMap<(ClientId, &'k [u8]), usize>,
    authors: HashSet<ClientId>,
}

impl<'k> Writes<'k> {
    fn count(keys: &[&'k [u8]], notes: &'k [BatchAnnotation]) -> Writes<'k> {
        let mut by_key = HashMap::new();
        let mut by_author = HashMap::new();
        let mut authors = HashSet::new();
        for note in notes {
            if let BatchAnnotation::Author { client, key } = note {
                *by_author.entry((*client, &**key)).or_insert(0) += 1;
                authors.insert(*client);
            }
        }
        if !authors.is_empty() {
            keys.iter().for_each(|key| *by_key.entry(*key).or_insert(0) += 1);
        }
        Writes { by_key, by_author, authors }
    }

    /// Returns whether `client` made every write to `key`. If not, it must still receive an
    /// invalidation.
    fn are_own(&self, client: ClientId, key: &[u8]) -> bool {
        let Some(own) = self.by_author.get(&(client, key)) else { return false };
        self.by_key.get(key).is_none_or(|all| own >= all)
    }
}

/// Encodes the client-side cache invalidation messages for one batch of writes.
struct Encoder {
    /// The remaining budget for encoded invalidations, in bytes.
    room: usize,
}

impl Encoder {
    /// Encodes `keys` as one array per invalidation message. If the budget is exhausted, returns a
    /// single `None`, which invalidates all keys.
    fn encode<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Option<Arc<[u8]>>> {
        if self.room == 0 {
            return vec![None];
        }
        let keys: Vec<&[u8]> = keys.collect();
        self.room = self.room.saturating_sub(encoded_length(&keys));
        keys.chunks(MAX_KEYS).map(|keys| Some(encode_bulk_array(keys))).collect()
    }
}

fn encoded_length(keys: &[&[u8]]) -> usize {
    keys.iter().map(|key| key.len() + "$9\r\n\r\n".len()).sum()
}

impl TrackingTable {
    /// Returns whether the table exceeds the given limit on the number of keys, or the memory
    /// budget derived from that limit.
    fn exceeds(&self, most: usize) -> bool {
        self.keys.len() > most || self.memory > most.saturating_mul(MEMORY_OF_KEY)
    }

    /// Stops tracking a key, and returns it along with the clients that may have cached it.
    fn forget(&mut self, key: &[u8]) -> Option<(Arc<[u8]>, Cachers)> {
        let (key, clients) = self.keys.remove_entry(key)?;
        self.memory -= memory_of(&key, &clients);
        self.forgotten += key.len();
        Some((key, clients))
    }

    /// Returns the tracked prefixes that match `key`, with their clients. Each match takes a few
    /// lookups, regardless of the total number of prefixes.
    fn prefixes_of(&self, key: &[u8]) -> Vec<(&[u8], &BTreeSet<ClientId>)> {
        let mut found = Vec::new();
        let mut longest = Some(key.len());
        while let Some(length) = longest {
            let range: Within<'_> = (Bound::Unbounded, Bound::Included(&key[..length]));
            let Some((prefix, clients)) = self.prefixes.range::<[u8], _>(range).next_back() else {
                break;
            };
            let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
            longest = if common == prefix.len() {
                found.push((&**prefix, clients));
                common.checked_sub(1)
            } else {
                Some(common)
            };
        }
        found
    }

    /// Adds an invalidation for `clients` to `publication`. `keys` is an encoded array, or `None`
    /// to invalidate all keys.
    fn notify(&self, clients: &[ClientId], keys: Option<Arc<[u8]>>, publication: &mut Publication) {
        let mut by_worker: BTreeMap<usize, Vec<ClientId>> = BTreeMap::new();
        // Skip clients that have since disabled tracking.
        for tracker in clients.iter().filter_map(|client| self.trackers.get(client)) {
            let Tracker { client, target, .. } = tracker;
            let is_gone = |target: &&Arc<Client>| target.flags.killed.load(Ordering::Relaxed);
            if let Some(gone) = target.as_ref().filter(is_gone) {
                client.has_broken_redirection.store(true, Ordering::Relaxed);
                let to = [client.id].into();
                let content = PushContent::BrokenRedirection(gone.id);
                publication.add(client.worker, PushDelivery { to, content });
                continue;
            }
            let target = target.as_ref().unwrap_or(client);
            by_worker.entry(target.worker).or_default().push(target.id);
        }
        for (worker, clients) in by_worker {
            let content = PushContent::Invalidation(keys.clone());
            publication.add(worker, PushDelivery { to: clients.into(), content });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::{Clients, ConnectionOrigin};

    fn clients(count: usize) -> Vec<Arc<Client>> {
        let clients = Clients::default();
        (0..count)
            .map(|worker| clients.add(ConnectionOrigin::File("x".into()), 0, worker))
            .collect()
    }

    /// Returns the recipient and the keys of each invalidation in `publication`.
    fn reported(publication: &Publication) -> Vec<(u64, String)> {
        let mut reported = Vec::new();
        for (_, deliveries) in &publication.deliveries {
            for PushDelivery { to, content } in deliveries {
                let text = match content {
                    PushContent::Invalidation(Some(keys)) => {
                        let text = String::from_utf8_lossy(keys);
                        let words = text.split("\r\n").filter(|word| !word.starts_with(['*', '$']));
                        words.collect::<Vec<_>>().join(" ").trim_end().to_owned()
                    }
                    PushContent::Invalidation(None) => "all".to_owned(),
                    other => format!("{other:?}"),
                };
                reported.extend(to.iter().map(|client| (client.0, text.clone())));
            }
        }
        reported.sort();
        reported
    }

    fn read(tracking: &KeyTracking, client: &Client, key: &str) -> Publication {
        tracking.track_reads(client.id, [key.as_bytes()].into_iter(), Some(2))
    }

    #[test]
    fn a_client_is_notified_once_of_a_key_that_it_has_read() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        clients.iter().for_each(|client| tracking.start_tracking(client, None));
        read(&tracking, &clients[0], "a");
        read(&tracking, &clients[1], "a");
        read(&tracking, &clients[1], "b");
        let write = |keys: &[&str]| {
            reported(&tracking.invalidate(keys.iter().map(|key| key.as_bytes()).collect(), &[]))
        };
        assert_eq!(write(&["a", "c"]), [(1, "a".to_owned()), (2, "a".to_owned())]);
        assert!(write(&["a"]).is_empty());
        tracking.stop_tracking(&clients[1]);
        assert!(write(&["b"]).is_empty());
        assert!(tracking.is_active());
        assert_eq!(reported(&tracking.invalidate_all()), [(1, "all".to_owned())]);
    }

    #[test]
    fn the_oldest_keys_are_forgotten_with_an_invalidation() {
        let tracking = KeyTracking::default();
        let clients = clients(1);
        tracking.start_tracking(&clients[0], None);
        for (key, forgotten) in [("a", None), ("b", None), ("a", None), ("c", Some("a"))] {
            let forgotten = forgotten.map(|key: &str| (1, key.to_owned()));
            assert_eq!(reported(&read(&tracking, &clients[0], key)), Vec::from_iter(forgotten));
        }
        assert_eq!(tracking.stats(), TrackingStats { keys: 2, items: 2, prefixes: 0 });
    }

    #[test]
    fn noloop_broadcasts_contain_only_keys_written_by_others() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        for client in &clients {
            tracking.start_tracking(client, None);
            tracking.add_prefix(client.id, b"user:");
        }
        let note = BatchAnnotation::Author { client: clients[0].id, key: b"user:1"[..].into() };
        let keys: Vec<&[u8]> = vec![b"user:2", b"user:1", b"x"];
        let publication = tracking.invalidate(keys, std::slice::from_ref(&note));
        assert_eq!(
            reported(&publication),
            [(1, "user:2".to_owned()), (2, "user:1 user:2".to_owned())]
        );
        // When both clients write the key, both are notified.
        let publication = tracking.invalidate(vec![b"user:1", b"user:1"], &[note]);
        assert_eq!(reported(&publication).len(), 2);
    }

    #[test]
    fn many_prefixes_do_not_slow_down_writes() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        clients.iter().for_each(|client| tracking.start_tracking(client, None));
        for number in 0..200_000 {
            tracking.add_prefix(clients[0].id, format!("{number:06}").as_bytes());
        }
        for prefix in ["", "1", "100", "1001x", "x"] {
            tracking.add_prefix(clients[1].id, prefix.as_bytes());
        }
        for _ in 0..20_000 {
            let publication = tracking.invalidate(vec![b"100123:a"], &[]);
            let to = publication.deliveries.iter().flat_map(|(_, all)| all).map(|it| it.to[0].0);
            assert_eq!(to.collect::<Vec<_>>(), [2, 2, 2, 1]);
        }
        tracking.stop_tracking(&clients[0]);
        assert_eq!(tracking.stats().prefixes, 5);
    }

    #[test]
    fn long_keys_are_limited_by_their_memory() {
        let tracking = KeyTracking::default();
        let clients = clients(1);
        tracking.start_tracking(&clients[0], None);
        for number in 0..1000 {
            let key = format!("{number:010000}");
            tracking.track_reads(clients[0].id, [key.as_bytes()].into_iter(), Some(1000));
        }
        assert_eq!(tracking.stats().keys, 1000 * MEMORY_OF_KEY / 10_008);
    }

    /// Invalidation runs while the write queue is locked, so it must be fast. Comparing every key
    /// with every batch annotation would make this test take minutes.
    #[test]
    fn many_writes_of_one_client_are_reported_quickly() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        clients.iter().for_each(|client| tracking.start_tracking(client, None));
        tracking.add_prefix(clients[0].id, b"");
        let names: Vec<String> = (0..200_000).map(|number| number.to_string()).collect();
        let keys: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        tracking.track_reads(clients[0].id, keys.iter().copied(), None);
        let author = clients[0].id;
        let notes: Vec<BatchAnnotation> = keys
            .iter()
            .map(|key| BatchAnnotation::Author { client: author, key: (*key).into() })
            .collect();
        assert!(reported(&tracking.invalidate(keys, &notes)).is_empty());
    }

    #[test]
    fn a_client_that_reads_its_own_uncommitted_write_still_tracks_the_key() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        tracking.start_tracking(&clients[0], None);
        let author = clients[0].id;
        let commit = |notes: &[BatchAnnotation]| reported(&tracking.invalidate(vec![b"a"], notes));
        let own = [BatchAnnotation::Author { client: author, key: b"a"[..].into() }];
        tracking.record_own_write(author, b"a");
        read(&tracking, &clients[0], "a");
        assert!(commit(&own).is_empty());
        assert_eq!(commit(&[]), [(1, "a".to_owned())], "another client has written the key");
        read(&tracking, &clients[0], "a");
        tracking.record_own_write(author, b"a");
        assert!(commit(&own).is_empty());
        assert!(commit(&[]).is_empty(), "the client has not read the key since its own write");
    }

    #[test]
    fn a_redirection_can_break() {
        let tracking = KeyTracking::default();
        let clients = clients(2);
        tracking.start_tracking(&clients[0], Some(Arc::clone(&clients[1])));
        read(&tracking, &clients[0], "a");
        assert_eq!(reported(&tracking.invalidate(vec![b"a"], &[])), [(2, "a".to_owned())]);
        clients[1].flags.killed.store(true, Ordering::Relaxed);
        read(&tracking, &clients[0], "a");
        assert_eq!(reported(&tracking.invalidate(vec![b"a"], &[]))[0].0, 1);
        assert!(clients[0].has_broken_redirection.load(Ordering::Relaxed));
    }
}
