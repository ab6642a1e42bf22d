//! The total memory of all clients' buffers, and the choice of clients to evict.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Client, Clients};
use crate::clock;
use crate::resp::{Budget, Reply};

/// Pause after no client could be evicted: the remaining memory belongs to clients that are exempt,
/// or that are already leaving.
const RESPITE: Duration = Duration::from_millis(5);

/// Memory that each command may use without a charge, in bytes. So small commands work on a server
/// whose clients use all their memory.
const FREE: usize = 1 << 20;

/// The part of the usable memory for all clients, if no limit is set.
const DEFAULT_PART: u64 = 4;

/// The total memory of all clients' buffers, as last updated by their workers.
#[derive(Debug)]
pub struct ClientMemory {
    total: AtomicUsize,
    /// The limit if none is set.
    default_limit: usize,
    /// Until when no client is evicted. Locked during an eviction.
    resting_until: Mutex<Duration>,
    /// Clients disconnected because of `maxmemory-clients`.
    pub evicted: AtomicU64,
}

impl ClientMemory {
    /// `usable` is the memory that the process can use, in bytes.
    pub fn new(usable: u64) -> ClientMemory {
        let default_limit = usize::try_from(usable / DEFAULT_PART).unwrap_or(usize::MAX);
        let (total, evicted) = (AtomicUsize::new(0), AtomicU64::new(0));
        ClientMemory { total, default_limit, resting_until: Mutex::default(), evicted }
    }

    /// What replies take their memory from. `limit` is `maxmemory-clients`.
    pub fn budget(&self, limit: Option<usize>) -> Budget<'_> {
        Budget { used: &self.total, limit: limit.unwrap_or(self.default_limit) }
    }

    /// Begins to charge a command with memory besides its reply. `limit` is `maxmemory-clients`.
    pub fn charge(&self, limit: Option<usize>) -> Charge<'_> {
        Charge { budget: self.budget(limit), taken: 0, left: FREE }
    }

    /// Counts `bytes` until the result is dropped.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Held {
        self.change(0, bytes);
        Held { memory: Arc::clone(self), bytes }
    }

    /// Ends the charge of a reply, as the buffer belongs to a client from now on.
    pub fn hand_over(&self, reply: &Reply<'_>) {
        self.change(reply.charged(), 0);
    }

    /// Updates the total for a client whose memory has changed.
    pub fn change(&self, before: usize, now: usize) {
        if now >= before {
            self.total.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.total.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// In bytes.
    pub fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Marks the clients with the largest buffers as killed until the others are within `limit`,
    /// and returns them. Returns none if another thread is evicting clients.
    pub fn choose(&self, clients: &Clients, limit: usize) -> Vec<Arc<Client>> {
        let Some(mut resting_until) = self.resting_until.try_lock() else { return Vec::new() };
        let now = clock::monotonic();
        if now < *resting_until {
            return Vec::new();
        }
        let chosen = heaviest(clients.all(), limit);
        if chosen.is_empty() {
            *resting_until = now + RESPITE;
        }
        for client in &chosen {
            client.killed.store(true, Ordering::Relaxed);
        }
        self.evicted.fetch_add(chosen.len() as u64, Ordering::Relaxed);
        chosen
    }
}

/// Memory that counts after its command has ended.
#[derive(Debug)]
pub struct Held {
    memory: Arc<ClientMemory>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.memory.change(self.bytes, 0);
    }
}

/// Memory that a command uses for a while. It is given back when this is dropped.
#[derive(Debug)]
pub struct Charge<'m> {
    budget: Budget<'m>,
    /// Bytes that this charge has added to the total of all clients.
    taken: usize,
    /// Bytes that the command may use before it takes more.
    left: usize,
}

impl Charge<'_> {
    /// Called before so many further bytes are allocated. Returns `false` if clients may not use them.
    #[inline]
    pub fn take(&mut self, bytes: usize) -> bool {
        match self.left.checked_sub(bytes) {
            Some(left) => {
                self.left = left;
                true
            }
            None => self.take_more(bytes),
        }
    }

    #[cold]
    fn take_more(&mut self, bytes: usize) -> bool {
        let (Budget { used, limit }, more) = (self.budget, bytes.max(FREE));
        if used.fetch_add(more, Ordering::Relaxed).saturating_add(more) > limit {
            used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.taken += more;
        self.left += more - bytes;
        true
    }

    /// Counts bytes that cannot be refused, even beyond the limit.
    pub fn force(&mut self, bytes: usize) {
        if !self.take(bytes) {
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
            self.taken += bytes;
        }
    }

    /// Refuses nothing from now on.
    pub fn lift_limit(&mut self) {
        self.budget.limit = usize::MAX;
    }

    /// Allows `bytes` more without counting them.
    pub fn allow(&mut self, bytes: usize) {
        self.left += bytes;
    }

    /// Bytes that count for all clients.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// The bytes to take so that `total` bytes are covered.
    pub fn lacks(&self, total: usize) -> usize {
        if total <= self.taken + self.left { 0 } else { total - self.taken }
    }

    /// A second charge, which gets the bytes that are left.
    #[inline]
    pub fn split_off(&mut self) -> Self {
        Charge { budget: self.budget, taken: 0, left: std::mem::take(&mut self.left) }
    }

    /// Undoes [`split_off`](Charge::split_off).
    #[inline]
    pub fn absorb(&mut self, mut other: Self) {
        self.taken += std::mem::take(&mut other.taken);
        self.left += other.left;
    }

    /// Gives everything back.
    #[inline]
    pub fn end(&mut self) {
        if self.taken > 0 {
            self.budget.used.fetch_sub(std::mem::take(&mut self.taken), Ordering::Relaxed);
        }
        self.left = FREE;
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// The clients with the largest buffers, enough to bring the others within `limit`. Killed clients
/// count as gone.
fn heaviest(clients: Vec<Arc<Client>>, limit: usize) -> Vec<Arc<Client>> {
    let memory = |client: &Client| client.memory.load(Ordering::Relaxed);
    let stays = |client: &Arc<Client>| !client.killed.load(Ordering::Relaxed);
    let mut weighed: Vec<(usize, Arc<Client>)> =
        clients.into_iter().filter(stays).map(|client| (memory(&client), client)).collect();
    let mut total: usize = weighed.iter().map(|(bytes, _)| bytes).sum();
    weighed.retain(|(bytes, client)| *bytes > 0 && !client.no_evict.load(Ordering::Relaxed));
    weighed.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let mut chosen = Vec::new();
    for (bytes, client) in weighed {
        if total <= limit {
            break;
        }
        total -= bytes;
        chosen.push(client);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::Origin;

    fn clients(memory: &[usize]) -> (Clients, Vec<Arc<Client>>) {
        let clients = Clients::default();
        let all = memory.iter().map(|bytes| {
            let client = clients.add(Origin::File("s".into()), 0, 0);
            client.memory.store(*bytes, Ordering::Relaxed);
            client
        });
        let all = all.collect();
        (clients, all)
    }

    fn numbers(chosen: &[Arc<Client>]) -> Vec<u64> {
        chosen.iter().map(|client| client.id.0).collect()
    }

    #[test]
    fn the_heaviest_go_and_no_more_than_have_to() {
        let memory = ClientMemory::new(u64::MAX);
        let (clients, _) = clients(&[10, 50, 40, 5]);
        assert_eq!(numbers(&memory.choose(&clients, 60)), [2]);
        // The one chosen is on its way: it is not chosen again, nor is another in its place.
        assert!(memory.choose(&clients, 60).is_empty());
        assert_eq!(memory.evicted.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn who_may_not_be_evicted_stays() {
        let memory = ClientMemory::new(u64::MAX);
        let (clients, all) = clients(&[10, 50, 40, 0]);
        all[1].no_evict.store(true, Ordering::Relaxed);
        assert_eq!(numbers(&memory.choose(&clients, 20)), [3, 1]);
        assert!(memory.choose(&clients, 20).is_empty());
    }
}
