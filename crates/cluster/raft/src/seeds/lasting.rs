//! Faults that last. While one does, the group must commit writes again within a bound.

use crate::{Body, Payload, Request};

/// A fault, and the nodes that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// Each message takes so many milliseconds longer.
    Delay(u64),
    /// The node's round trips take longer than a lease.
    Slow(usize),
    CutOff(usize),
    CannotSend(usize),
    CannotReceive(usize),
    CutLink(usize, usize),
    /// The node's requests are lost if they have data, as with a wrong MTU.
    LargePacketsLost(usize),
}

impl Lasting {
    pub fn of_node(random: &mut fastrand::Rng, node: usize, other: usize) -> Lasting {
        use Lasting::*;
        let faults = [Slow, CutOff, CannotSend, CannotReceive, LargePacketsLost].map(|it| it(node));
        faults.get(random.usize(..6)).copied().unwrap_or(CutLink(node, other))
    }

    pub fn delay(self, from: usize, to: usize) -> u64 {
        match self {
            Lasting::Delay(delay) => delay,
            Lasting::Slow(node) if node == from || node == to => 50,
            _ => 0,
        }
    }

    pub fn cuts(self, from: usize, to: usize) -> bool {
        match self {
            Lasting::CutOff(node) => node == from || node == to,
            Lasting::CannotSend(node) => node == from,
            Lasting::CannotReceive(node) => node == to,
            Lasting::CutLink(one, other) => [(one, other), (other, one)].contains(&(from, to)),
            Lasting::Delay(_) | Lasting::Slow(_) | Lasting::LargePacketsLost(_) => false,
        }
    }

    pub fn loses<D>(self, from: usize, request: &Request<D>) -> bool {
        let Body::Append { entries, .. } = &request.body else { return false };
        self == Lasting::LargePacketsLost(from)
            && entries.iter().any(|entry| matches!(entry.payload, Payload::Data(_)))
    }
}
