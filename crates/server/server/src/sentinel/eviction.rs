//! Chooses the connection that makes room for a new one. If new ones were refused instead, idle
//! connections could keep all clients from finding the leader.
//!
//! Each criterion decides only among the connections that are equal by those before it:
//!
//! 1. It has not logged in.
//! 2. It is no subscriber: these are idle by design, and would miss a failover. If subscribers leave
//!    too little room for other clients, it is a subscriber instead.
//! 3. Its network has the most connections.
//! 4. It was idle longest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use aryavarth_topology::network_of;
use mio::Token;

use super::connection::Connection;

/// One connection in this many is reserved for clients that do not subscribe.
const RESERVED_ONE_IN: usize = 16;

/// The connection to close. `None` if there are none.
pub fn victim(connections: &BTreeMap<Token, Connection>) -> Option<Token> {
    let subscribes = |it: &Connection| !it.session.subscriptions.is_empty();
    let network = |it: &Connection| network_of(it.session.address);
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
