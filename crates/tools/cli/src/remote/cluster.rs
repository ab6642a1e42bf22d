//! Discovers the leaders of a cluster's shards, and retries reads across failovers.

use aryavarth_client::{Info, LeaderRetryTimer, NodeAddress, SlotRange};
use aryavarth_resp::{ErrorKind, Value, cmd};
use aryavarth_topology::Slot;

use super::endpoint::Endpoint;
use super::kind::ServerKind;
use super::link::{CommandAccess, ServerConnection};
use super::replies::failure_from_reply;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::IterationControl;

/// Maps each hash slot to the address of its leader.
pub struct SlotLeaders {
    places: Vec<NodeAddress>,
    /// For each slot, the index of its leader in the list of addresses.
    owners: Vec<usize>,
}

impl SlotLeaders {
    /// Fetches the slot leaders known to the connected node. Returns `None` if the server is not
    /// part of a cluster.
    ///
    /// # Errors
    /// Fails with [`Exit::Unreachable`] if some slots have no leader, and with [`Exit::Refused`] if
    /// the user lacks permission.
    pub fn fetch(link: &mut ServerConnection) -> Result<Option<SlotLeaders>> {
        let reply = ask_slots(link)?;
        let ranges = match &reply {
            Value::Array(_) => SlotRange::parse_all(&reply),
            Value::Error(error)
                if error.kind() == ErrorKind::NoPermission && is_cluster_node(link)? =>
            {
                return Err(failure_from_reply(error, link.endpoint()));
            }
            _ => return Ok(None),
        };
        let mut leaders = SlotLeaders { places: Vec::new(), owners: Vec::new() };
        let mut owners = vec![None; usize::from(Slot::COUNT)];
        for SlotRange { first, last, leader, .. } in ranges {
            let (Ok(first), Ok(last)) = (usize::try_from(first), usize::try_from(last)) else {
                continue;
            };
            let place = link.resolve_address(&leader);
            if let Some(range) = owners.get_mut(first..=last) {
                range.fill(Some(leaders.index_of(place)));
            }
        }
        leaders.owners = owners.iter().copied().flatten().collect();
        match owners.len() - leaders.owners.len() {
            0 => Ok(Some(leaders)),
            slots => {
                let text = format!(
                    "{}: {slots} slots have no leader at the moment; try again",
                    link.name()
                );
                Err(Failure::new(Exit::Unreachable, text))
            }
        }
    }

    /// Fetches the slot leaders like [`fetch`](SlotLeaders::fetch), but waits until every slot has
    /// a reachable leader.
    pub fn wait_for_all_leaders(link: &mut ServerConnection) -> Result<Option<SlotLeaders>> {
        retry_across_failovers(link, |link, _| reachable(link))
    }

    fn index_of(&mut self, place: NodeAddress) -> usize {
        let known = self.places.iter().position(|known| *known == place);
        known.unwrap_or_else(|| {
            self.places.push(place);
            self.places.len() - 1
        })
    }

    /// Returns whether every slot has the same leader as in `other`.
    pub(super) fn has_same_leaders(&self, other: &SlotLeaders) -> bool {
        let places = |leaders: &SlotLeaders| {
            leaders.owners.iter().map(|owner| leaders.places[*owner].clone()).collect::<Vec<_>>()
        };
        places(self) == places(other)
    }

    /// Returns the distinct addresses of the leaders.
    pub fn addresses(&self) -> &[NodeAddress] {
        &self.places
    }

    /// Returns the index, in the list of leader addresses, of the node that serves `key`.
    pub fn leader_index(&self, key: &[u8]) -> usize {
        self.owners[usize::from(Slot::for_key(key).number())]
    }
}

/// Sends `CLUSTER SLOTS` and returns the reply. If it succeeds, the connection is also marked as a
/// cluster-aware client.
fn ask_slots(link: &mut ServerConnection) -> Result<Value> {
    let reply = link.try_query(&cmd("CLUSTER").arg("SLOTS"), CommandAccess::Reads)?;
    if matches!(reply, Value::Array(_)) {
        link.declare_cluster_support()?;
    }
    Ok(reply)
}

/// Returns whether the server is part of a cluster. Uses `HELLO`, which every user is allowed to
/// run.
fn is_cluster_node(link: &mut ServerConnection) -> Result<bool> {
    let Value::Array(fields) = link.try_query(&cmd("HELLO"), CommandAccess::Reads)? else {
        return Ok(false);
    };
    let bulk = |value: &Value, text: &str| {
        matches!(value, Value::Bulk(bytes) if bytes == text.as_bytes())
            || matches!(value, Value::Simple(simple) if simple == text)
    };
    Ok(fields.chunks_exact(2).any(|field| bulk(&field[0], "mode") && bulk(&field[1], "cluster")))
}

/// Fetches the leaders of all slots, and fails if any of them is unreachable.
fn reachable(link: &mut ServerConnection) -> Result<Option<SlotLeaders>> {
    let leaders = SlotLeaders::fetch(link)?;
    for place in leaders.iter().flat_map(SlotLeaders::addresses) {
        link.connect_to_node(place)?;
    }
    Ok(leaders)
}

/// Returns the nodes to try after a failover. The list is empty for a standalone server.
fn known_nodes(link: &mut ServerConnection) -> Result<Vec<NodeAddress>> {
    let slots = ask_slots(link)?;
    if !matches!(slots, Value::Array(_)) {
        // A replicated server has no slots but can still fail over, so distinguish it from a
        // standalone server.
        let info =
            Info::from_reply(&link.try_query(&cmd("INFO").arg("server"), CommandAccess::Reads)?);
        if info.as_ref().map(ServerKind::from_info) != Some(ServerKind::Cluster) {
            return Ok(Vec::new());
        }
    }
    let named =
        SlotRange::parse_all(&slots).flat_map(|it| it.replicas.into_iter().chain([it.leader]));
    let mut nodes = vec![link.node_address()];
    for place in named.chain(link.endpoint().others.iter().cloned()) {
        let place = link.resolve_address(&place);
        if !nodes.contains(&place) {
            nodes.push(place);
        }
    }
    Ok(nodes)
}

/// Runs `read`, retrying it during a cluster failover.
///
/// Failures with [`Exit::Unreachable`] are retried until the endpoint's timeout expires. A
/// long-running `read` can reset that timeout whenever it makes progress.
pub fn retry_across_failovers<T>(
    link: &mut ServerConnection,
    mut read: impl FnMut(&mut ServerConnection, &mut LeaderRetryTimer) -> Result<T>,
) -> Result<T> {
    let mut nodes = known_nodes(link)?;
    let mut wait = LeaderRetryTimer::new(link.endpoint().timeout);
    let mut outcome = read(link, &mut wait);
    while outcome.as_ref().is_err_and(|failure| failure.has_exit_code(Exit::Unreachable))
        && !nodes.is_empty()
        && wait.wait_for_retry()
    {
        // Open a new connection, because the old one may have unread replies. Use the next node,
        // because the previous one may be cut off by a network partition.
        nodes.rotate_left(1);
        let endpoint =
            Endpoint { others: nodes[1..].to_vec(), ..link.endpoint().for_node(&nodes[0]) };
        outcome = endpoint.connect().and_then(|new| {
            *link = new;
            read(link, &mut wait)
        });
    }
    outcome
}

/// Calls `visit` for each node that leads a shard, or once for a standalone server. Fails with
/// [`Exit::Unreachable`] if leadership changes during the iteration, because a shard may have moved
/// to a node that was already visited.
pub fn for_each_leader(
    link: &mut ServerConnection,
    mut visit: impl FnMut(&mut ServerConnection) -> Result<IterationControl>,
) -> Result<()> {
    let Some(leaders) = reachable(link)? else { return visit(link).map(drop) };
    for place in leaders.addresses() {
        link.switch_to_node(place)?;
        confirm(link, &leaders)?;
        if visit(link)? == IterationControl::Stop {
            return Ok(());
        }
        confirm(link, &leaders)?;
    }
    Ok(())
}

/// Fails if the connected node's view of the leaders differs from `leaders`. Only the node itself
/// knows for certain which shards it is serving.
fn confirm(link: &mut ServerConnection, leaders: &SlotLeaders) -> Result<()> {
    if SlotLeaders::fetch(link)?.is_some_and(|now| now.has_same_leaders(leaders)) {
        return Ok(());
    }
    let text = "leaders have changed meanwhile, so keys may be missing: try again";
    Err(Failure::new(Exit::Unreachable, text))
}
