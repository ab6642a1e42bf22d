//! Persistent network faults. The group must resume committing writes within a bounded time even
//! though the fault remains.

use crate::{Payload, Request, RequestBody};

/// A persistent network fault and the nodes that it affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistentFault {
    /// Every message is delayed by the given number of milliseconds.
    Delay(u64),
    /// The node's round trips take longer than a lease.
    Slow(usize),
    CutOff(usize),
    CannotSend(usize),
    CannotReceive(usize),
    CutLink(usize, usize),
    /// The node's requests are dropped if they carry data, as happens with a misconfigured MTU.
    LargePacketsLost(usize),
}

impl PersistentFault {
    pub fn random_for_node(
        random: &mut fastrand::Rng,
        node: usize,
        other_node: usize,
    ) -> PersistentFault {
        use PersistentFault::*;
        let faults = [Slow, CutOff, CannotSend, CannotReceive, LargePacketsLost].map(|it| it(node));
        faults.get(random.usize(..6)).copied().unwrap_or(CutLink(node, other_node))
    }

    pub fn delay(self, from: usize, to: usize) -> u64 {
        match self {
            PersistentFault::Delay(delay) => delay,
            PersistentFault::Slow(node) if node == from || node == to => 50,
            _ => 0,
        }
    }

    pub fn blocks_link(self, from: usize, to: usize) -> bool {
        match self {
            PersistentFault::CutOff(node) => node == from || node == to,
            PersistentFault::CannotSend(node) => node == from,
            PersistentFault::CannotReceive(node) => node == to,
            PersistentFault::CutLink(one, other) => {
                [(one, other), (other, one)].contains(&(from, to))
            }
            PersistentFault::Delay(_)
            | PersistentFault::Slow(_)
            | PersistentFault::LargePacketsLost(_) => false,
        }
    }

    pub fn drops_request<D>(self, from: usize, request: &Request<D>) -> bool {
        let RequestBody::Append { entries, .. } = &request.body else { return false };
        self == PersistentFault::LargePacketsLost(from)
            && entries.iter().any(|entry| matches!(entry.payload, Payload::Data(_)))
    }
}
