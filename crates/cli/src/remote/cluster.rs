//! The leaders of a cluster's shards, and redirections by its nodes.
//!
//! ```text
//!  key ─▶ slot ─▶ CLUSTER SLOTS ─▶ node ─▶ reply
//!                                    └─▶ MOVED slot host:port: nothing was done, ask there
//! ```

use std::time::{Duration, Instant};

use aryavarth_resp::{ErrorReply, Value, cmd};
use aryavarth_topology::Slot;

use super::link::{Effect, Link};
use super::replies::refusal;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::Flow;

/// Maximum number of redirections for a command.
const MAX_REDIRECTIONS: usize = 5;
/// Timeout for the election of a new leader.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Delay between two attempts. Some nodes may not know a new leader yet.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// A host name or an IP address. If it is empty, the address is that of the node that sent it.
    pub host: String,
    pub port: u16,
}

/// The node to which an error reply redirects, if it is `MOVED`.
pub fn moved_to(error: &ErrorReply) -> Option<NodeAddress> {
    if error.code() != "MOVED" {
        return None;
    }
    let (host, port) = error.details()?.rsplit(' ').next()?.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    Some(NodeAddress { host, port: port.parse().ok()? })
}

/// Limits the time for attempts to reach a leader.
struct Tries(Instant);

impl Default for Tries {
    #[expect(clippy::disallowed_methods, reason = "patience with a server is no part of the store")]
    fn default() -> Tries {
        Tries(Instant::now())
    }
}

impl Tries {
    /// Waits before the next attempt. Returns false after the timeout.
    fn again(&self) -> bool {
        std::thread::sleep(RETRY_DELAY);
        self.0.elapsed() < REPLACED_WITHIN
    }
}

/// Counts the redirections of a command.
#[derive(Default)]
pub struct Moves {
    followed: usize,
    tries: Tries,
}

impl Moves {
    /// The node to which this error redirects. `None` if it is another error, or after too many
    /// redirections, as when two nodes redirect to each other.
    pub fn next(&mut self, error: &ErrorReply) -> Option<NodeAddress> {
        let place = moved_to(error).filter(|_| self.followed < MAX_REDIRECTIONS)?;
        self.followed += 1;
        if self.followed > 2 {
            std::thread::sleep(RETRY_DELAY);
        }
        Some(place)
    }

    /// Called if the new leader cannot be reached, possibly because another node is about to take
    /// over. Waits, and returns whether to try again.
    pub fn missed(&mut self) -> bool {
        self.followed = 0;
        self.tries.again()
    }
}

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
        let ranges = match reply {
            Value::Array(ranges) => ranges,
            Value::Error(error) if error.code() == "NOPERM" && is_of_cluster(link)? => {
                return Err(refusal(&error, link.endpoint()));
            }
            _ => return Ok(None),
        };
        let mut leaders = Leaders { places: Vec::new(), owners: Vec::new() };
        let mut owners = vec![None; usize::from(Slot::COUNT)];
        for (first, last, place) in ranges.iter().filter_map(range) {
            let place = link.place_of(&place);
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
    let tries = Tries::default();
    loop {
        let found = Leaders::of(link).and_then(|leaders| {
            let mut places = leaders.iter().flat_map(Leaders::places);
            places.try_for_each(|place| link.beside(place).map(drop))?;
            Ok(leaders)
        });
        match found {
            Err(failure) if failure.is(Exit::Unreachable) && !link.is_closed() && tries.again() => {
            }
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

fn range(entry: &Value) -> Option<(usize, usize, NodeAddress)> {
    let Value::Array(fields) = entry else { return None };
    let [Value::Integer(first), Value::Integer(last), Value::Array(leader), ..] = &fields[..]
    else {
        return None;
    };
    let [host, Value::Integer(port), ..] = &leader[..] else { return None };
    let host = match host {
        Value::Bulk(host) => String::from_utf8(host.clone()).ok()?,
        // The node does not know its address, but the client does.
        _ => String::new(),
    };
    let number = |slot: &i64| usize::try_from(*slot).ok();
    Some((number(first)?, number(last)?, NodeAddress { host, port: u16::try_from(*port).ok()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(error: &str) -> Option<(String, u16)> {
        moved_to(&ErrorReply::new(error)).map(|place| (place.host, place.port))
    }

    #[test]
    fn only_an_error_that_names_another_node_is_followed() {
        assert_eq!(moved("MOVED 3300 10.0.0.3:7103"), Some(("10.0.0.3".to_owned(), 7103)));
        assert_eq!(moved("MOVED 3300 :7103"), Some((String::new(), 7103)));
        assert_eq!(moved("MOVED 3300 [::1]:7103"), Some(("::1".to_owned(), 7103)));
        assert_eq!(moved("MOVED 3300 ::1:7103"), Some(("::1".to_owned(), 7103)));
        for other in ["MOVED", "MOVED 1 host", "MOVED 1 h:x", "ERR 1 h:1"] {
            assert_eq!(moved(other), None, "{other}");
        }
    }
}
