//! Discovers the leaders of a cluster's shards, and retries reads across failovers.

use aryavarth_client::{Info, LeaderWait, NodeAddress, SlotRange};
use aryavarth_resp::{ErrorKind, Value, cmd};
use aryavarth_topology::Slot;

use super::endpoint::Endpoint;
use super::kind::ServerKind;
use super::link::{Effect, Link};
use super::replies::refusal;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::Flow;

/// Maps each hash slot to the address of its leader.
pub struct Leaders {
    places: Vec<NodeAddress>,
    /// For each slot, the index of its leader in the list of addresses.
    owners: Vec<usize>,
}

impl Leaders {
    /// Fetches the slot leaders known to the connected node. Returns `None` if the server is not
    /// part of a cluster.
    ///
    /// # Errors
    /// Fails with [`Exit::Unreachable`] if some slots have no leader, and with [`Exit::Refused`] if
    /// the user lacks permission.
    pub fn of(link: &mut Link) -> Result<Option<Leaders>> {
        let reply = ask_slots(link)?;
        let ranges = match &reply {
            Value::Array(_) => SlotRange::all(&reply),
            Value::Error(error)
                if error.kind() == ErrorKind::NoPermission && is_of_cluster(link)? =>
            {
                return Err(refusal(error, link.endpoint()));
            }
            _ => return Ok(None),
        };
        let mut leaders = Leaders { places: Vec::new(), owners: Vec::new() };
        let mut owners = vec![None; usize::from(Slot::COUNT)];
        for SlotRange { first, last, leader, .. } in ranges {
            let (Ok(first), Ok(last)) = (usize::try_from(first), usize::try_from(last)) else {
                continue;
            };
            let place = link.place_of(&leader);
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

    /// Fetches the slot leaders like [`of`](Leaders::of), but waits until every slot has a
    /// reachable leader.
    pub fn wait_for(link: &mut Link) -> Result<Option<Leaders>> {
        across_failovers(link, |link, _| reachable(link))
    }

    fn index_of(&mut self, place: NodeAddress) -> usize {
        let known = self.places.iter().position(|known| *known == place);
        known.unwrap_or_else(|| {
            self.places.push(place);
            self.places.len() - 1
        })
    }

    /// Returns whether every slot has the same leader as in `other`.
    pub(super) fn agrees_with(&self, other: &Leaders) -> bool {
        let places = |leaders: &Leaders| {
            leaders.owners.iter().map(|owner| leaders.places[*owner].clone()).collect::<Vec<_>>()
        };
        places(self) == places(other)
    }

    /// Returns the distinct addresses of the leaders.
    pub fn places(&self) -> &[NodeAddress] {
        &self.places
    }

    /// Returns the index, in the list of leader addresses, of the node that serves `key`.
    pub fn owner(&self, key: &[u8]) -> usize {
        self.owners[usize::from(Slot::of(key).number())]
    }
}

/// Sends `CLUSTER SLOTS` and returns the reply. If it succeeds, the connection is also marked as a
/// cluster-aware client.
fn ask_slots(link: &mut Link) -> Result<Value> {
    let reply = link.try_ask(&cmd("CLUSTER").arg("SLOTS"), Effect::Reads)?;
    if matches!(reply, Value::Array(_)) {
        link.declare_cluster_support()?;
    }
    Ok(reply)
}

/// Returns whether the server is part of a cluster. Uses `HELLO`, which every user is allowed to
/// run.
fn is_of_cluster(link: &mut Link) -> Result<bool> {
    let Value::Array(fields) = link.try_ask(&cmd("HELLO"), Effect::Reads)? else {
        return Ok(false);
    };
    let bulk = |value: &Value, text: &str| {
        matches!(value, Value::Bulk(bytes) if bytes == text.as_bytes())
            || matches!(value, Value::Simple(simple) if simple == text)
    };
    Ok(fields.chunks_exact(2).any(|field| bulk(&field[0], "mode") && bulk(&field[1], "cluster")))
}

/// Fetches the leaders of all slots, and fails if any of them is unreachable.
fn reachable(link: &mut Link) -> Result<Option<Leaders>> {
    let leaders = Leaders::of(link)?;
    for place in leaders.iter().flat_map(Leaders::places) {
        link.beside(place)?;
    }
    Ok(leaders)
}

/// Returns the nodes to try after a failover. The list is empty for a standalone server.
fn known_nodes(link: &mut Link) -> Result<Vec<NodeAddress>> {
    let slots = ask_slots(link)?;
    if !matches!(slots, Value::Array(_)) {
        // A replicated server has no slots but can still fail over, so distinguish it from a
        // standalone server.
        let info = Info::from_reply(&link.try_ask(&cmd("INFO").arg("server"), Effect::Reads)?);
        if info.as_ref().map(ServerKind::from_info) != Some(ServerKind::Cluster) {
            return Ok(Vec::new());
        }
    }
    let named = SlotRange::all(&slots).flat_map(|it| it.replicas.into_iter().chain([it.leader]));
    let mut nodes = vec![link.place()];
    for place in named.chain(link.endpoint().others.iter().cloned()) {
        let place = link.place_of(&place);
        if !nodes.contains(&place) {
            nodes.push(place);
        }
    }
    Ok(nodes)
}

/// Runs `read` and, in a cluster, retries it while it fails with [`Exit::Unreachable`], until the
/// endpoint's timeout expires. A long-running `read` can reset that timeout whenever it makes
/// progress.
pub fn across_failovers<T>(
    link: &mut Link,
    mut read: impl FnMut(&mut Link, &mut LeaderWait) -> Result<T>,
) -> Result<T> {
    let mut nodes = known_nodes(link)?;
    let mut wait = LeaderWait::new(link.endpoint().timeout);
    let mut outcome = read(link, &mut wait);
    while outcome.as_ref().is_err_and(|failure| failure.is(Exit::Unreachable))
        && !nodes.is_empty()
        && wait.again()
    {
        // Reconnect to the next node, because the old connection may have unread replies and its
        // node may be partitioned.
        nodes.rotate_left(1);
        let endpoint = Endpoint { others: nodes[1..].to_vec(), ..link.endpoint().at(&nodes[0]) };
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
pub fn at_each(link: &mut Link, mut visit: impl FnMut(&mut Link) -> Result<Flow>) -> Result<()> {
    let Some(leaders) = reachable(link)? else { return visit(link).map(drop) };
    for place in leaders.places() {
        link.go_to(place)?;
        confirm(link, &leaders)?;
        if visit(link)? == Flow::Stop {
            return Ok(());
        }
        confirm(link, &leaders)?;
    }
    Ok(())
}

/// Fails if the connected node's view of the leaders differs from `leaders`. Only the node itself
/// knows for certain which shards it is serving.
fn confirm(link: &mut Link, leaders: &Leaders) -> Result<()> {
    if Leaders::of(link)?.is_some_and(|now| now.agrees_with(leaders)) {
        return Ok(());
    }
    let text = "leaders have changed meanwhile, so keys may be missing: try again";
    Err(Failure::new(Exit::Unreachable, text))
}
