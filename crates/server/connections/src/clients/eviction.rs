//! Chooses which clients to disconnect when their buffers exceed `maxmemory-clients`.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use parking_lot::Mutex;

use super::{Client, Clients, ConnectionEvent};

/// How long to wait after an eviction pass that disconnected no clients. This happens when the
/// memory belongs to clients that are exempt or already disconnecting.
const EVICTION_BACKOFF: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub struct ClientEviction {
    /// The monotonic time until which eviction is suspended. The lock also prevents concurrent
    /// evictions.
    resting_until: Mutex<Duration>,
}

impl ClientEviction {
    /// Marks the clients with the largest buffers as killed until the rest fit within `limit`
    /// bytes, and returns them. Returns an empty list if another thread is already evicting.
    pub fn choose_victims(&self, clients: &Clients, limit: usize) -> Vec<Arc<Client>> {
        let Some(mut resting_until) = self.resting_until.try_lock() else { return Vec::new() };
        let now = clock::monotonic_now();
        if now < *resting_until {
            return Vec::new();
        }
        let chosen = heaviest(clients.all(), limit);
        if chosen.is_empty() {
            *resting_until = now + EVICTION_BACKOFF;
        }
        for client in &chosen {
            client.mark_killed();
            clients.record_event(ConnectionEvent::Evicted);
        }
        chosen
    }
}

/// Selects clients, largest buffers first, until the rest fit within `limit` bytes. Clients that
/// are already marked as killed are ignored.
fn heaviest(clients: Vec<Arc<Client>>, limit: usize) -> Vec<Arc<Client>> {
    let memory = |client: &Client| client.memory.load(Ordering::Relaxed);
    let stays = |client: &Arc<Client>| !client.flags.killed.load(Ordering::Relaxed);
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
    use crate::clients::ConnectionOrigin;

    fn clients(memory: &[usize]) -> (Clients, Vec<Arc<Client>>) {
        let clients = Clients::default();
        let all = memory.iter().map(|bytes| {
            let client = clients.add(ConnectionOrigin::File("s".into()), 0, 0);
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
    fn largest_clients_are_evicted_only_until_the_limit_is_met() {
        let eviction = ClientEviction::default();
        let (clients, _) = clients(&[10, 50, 40, 5]);
        assert_eq!(numbers(&eviction.choose_victims(&clients, 60)), [2]);
        // The evicted client is still disconnecting. It must not be chosen again, and no other
        // client may be evicted instead.
        assert!(eviction.choose_victims(&clients, 60).is_empty());
        assert_eq!(clients.event_count(ConnectionEvent::Evicted), 1);
    }

    #[test]
    fn no_evict_clients_are_skipped() {
        let eviction = ClientEviction::default();
        let (clients, all) = clients(&[10, 50, 40, 0]);
        all[1].no_evict.store(true, Ordering::Relaxed);
        assert_eq!(numbers(&eviction.choose_victims(&clients, 20)), [3, 1]);
        assert!(eviction.choose_victims(&clients, 20).is_empty());
    }
}
