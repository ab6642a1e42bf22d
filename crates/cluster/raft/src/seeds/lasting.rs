//! Persistent network faults. The group must resume committing writes within a bounded time even
//! though the fault remains.

use crate::{Body, Payload, Request};

/// A persistent network fault and the nodes that it affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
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
