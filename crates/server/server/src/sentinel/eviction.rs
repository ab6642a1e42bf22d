//! Chooses which connection to evict to make room for a new one. If new connections were rejected
//! instead, idle ones could prevent all clients from finding the leader.
//!
//! The preferences are applied in order, each breaking ties in the previous one:
//!
//! 1. A connection that has not authenticated.
//! 2. A non-subscriber, because subscribers are idle by design and would miss a failover. This is
//!    reversed if subscribers leave too little room for other clients.
//! 3. A connection from the network with the most connections.
//! 4. The connection that has been idle the longest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use aryavarth_topology::network_prefix;
use mio::Token;

use super::connection::Connection;

/// Divisor that reserves one sixteenth of the Sentinel port's connections for clients without
/// subscriptions.
const RESERVED_ONE_IN: usize = 16;

/// Returns the connection to evict, or `None` if there are no connections.
pub fn choose_connection_to_evict(connections: &BTreeMap<Token, Connection>) -> Option<Token> {
    let subscribes = |it: &Connection| !it.session.subscriptions.is_empty();
    let network = |it: &Connection| network_prefix(it.session.address);
    let others = connections.values().filter(|it| !subscribes(it)).count();
    let keeps_subscribers = others >= connections.len().div_ceil(RESERVED_ONE_IN);
    let mut counts = HashMap::<_, usize>::new();
    connections.values().for_each(|it| *counts.entry(network(it)).or_default() += 1);
    let worth = |it: &Connection| {
        let is_kept = subscribes(it) == keeps_subscribers;
        (it.session.has_logged_in, is_kept, Reverse(counts[&network(it)]), it.last_request)
    };
    connections.iter().min_by_key(|(_, it)| worth(it)).map(|(token, _)| *token)
}
