//! The leaders of a cluster's shards.

use aryavarth_client::{LeaderWait, NodeAddress, SlotRange};
use aryavarth_resp::{Value, cmd};
use aryavarth_topology::Slot;

use super::link::{Effect, Link};
use super::replies::refusal;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::Flow;

/// The leaders of all slots.
pub struct Leaders {
    places: Vec<NodeAddress>,
    /// For each slot, an index into `places`.
    owners: Vec<usize>,
}

impl Leaders {
    /// The leaders that the node behind `link` knows. `None` if it does not belong to a cluster.
    /// Fails with [`Exit::Unreachable`] if some slots have no leader, and with [`Exit::Refused`] if
    /// the user lacks permission.
    pub fn of(link: &mut Link) -> Result<Option<Leaders>> {
        let reply = link.try_ask(&cmd("CLUSTER").arg("SLOTS"), Effect::Reads)?;
        let ranges = match &reply {
            Value::Array(_) => SlotRange::all(&reply),
            Value::Error(error) if error.code() == "NOPERM" && is_of_cluster(link)? => {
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

    fn index_of(&mut self, place: NodeAddress) -> usize {
        let known = self.places.iter().position(|known| *known == place);
        known.unwrap_or_else(|| {
            self.places.push(place);
            self.places.len() - 1
        })
    }

    /// Whether all slots have the same leaders as in `other`.
    pub(super) fn agrees_with(&self, other: &Leaders) -> bool {
        let places = |leaders: &Leaders| {
            leaders.owners.iter().map(|owner| leaders.places[*owner].clone()).collect::<Vec<_>>()
        };
        places(self) == places(other)
    }

    /// The addresses of the leaders.
    pub fn places(&self) -> &[NodeAddress] {
        &self.places
    }

    /// The index of the leader of a key.
    pub fn owner(&self, key: &[u8]) -> usize {
        self.owners[usize::from(Slot::of(key).number())]
    }
}

/// Whether a server belongs to a cluster. `HELLO` reports this to every client.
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

/// The leaders of all slots. Waits until all of them can be reached, as a failed leader is
/// replaced. `None` if the server does not belong to a cluster.
fn reachable(link: &mut Link) -> Result<Option<Leaders>> {
    let wait = LeaderWait::default();
    loop {
        let found = Leaders::of(link).and_then(|leaders| {
            let mut places = leaders.iter().flat_map(Leaders::places);
            places.try_for_each(|place| link.beside(place).map(drop))?;
            Ok(leaders)
        });
        match found {
            Err(failure) if failure.is(Exit::Unreachable) && !link.is_closed() && wait.again() => {}
            found => return found,
        }
    }
}

/// Calls `visit` for each node that leads shards, or once for a standalone server. Fails with
/// [`Exit::Unreachable`] if leaders have changed meanwhile: a shard may have moved to a node that
/// was visited before.
pub fn at_each(link: &mut Link, mut visit: impl FnMut(&mut Link) -> Result<Flow>) -> Result<()> {
    let Some(leaders) = reachable(link)? else { return visit(link).map(drop) };
    for place in leaders.places() {
        link.go_to(place)?;
        if visit(link)? == Flow::Stop {
            return Ok(());
        }
        // Only this node knows for sure which shards it has shown.
        if !Leaders::of(link)?.is_some_and(|now| now.agrees_with(&leaders)) {
            let text = "leaders have changed meanwhile, so keys may be missing: try again";
            return Err(Failure::new(Exit::Unreachable, text.to_owned()));
        }
    }
    Ok(())
}
