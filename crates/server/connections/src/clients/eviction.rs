//! Chooses the clients to disconnect because of `maxmemory-clients`.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use parking_lot::Mutex;

use super::{Client, Clients, ConnectionEvent};

/// Pause after no client could be evicted: the remaining memory belongs to clients that are exempt,
/// or that are already leaving.
const RESPITE: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub struct ClientEviction {
    /// Until when no client is evicted. Locked during an eviction.
    resting_until: Mutex<Duration>,
}

impl ClientEviction {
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
            client.mark_killed();
            clients.note(ConnectionEvent::Evicted);
        }
        chosen
    }
}

/// The clients with the largest buffers, enough to bring the others within `limit`. Killed clients
/// count as gone.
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
        let eviction = ClientEviction::default();
        let (clients, _) = clients(&[10, 50, 40, 5]);
        assert_eq!(numbers(&eviction.choose(&clients, 60)), [2]);
        // The one chosen is on its way: it is not chosen again, nor is another in its place.
        assert!(eviction.choose(&clients, 60).is_empty());
        assert_eq!(clients.total(ConnectionEvent::Evicted), 1);
    }

    #[test]
    fn who_may_not_be_evicted_stays() {
        let eviction = ClientEviction::default();
        let (clients, all) = clients(&[10, 50, 40, 0]);
        all[1].no_evict.store(true, Ordering::Relaxed);
        assert_eq!(numbers(&eviction.choose(&clients, 20)), [3, 1]);
        assert!(eviction.choose(&clients, 20).is_empty());
    }
}
