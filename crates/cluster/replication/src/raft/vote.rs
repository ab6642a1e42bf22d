//! The on-disk encoding of a Raft vote.
//!
//! ```text
//!  byte   0        1 … 8    9 … 16          17                              18 … 21
//!         version  term     node; 0: none   0: given, 1: won by that node   the leader's lease in ms;
//!         (1)      little-endian                                            absent if it is 800
//! ```

use std::time::Duration;

use aryavarth_raft::{Vote, VoteChoice};

use crate::entry_log::Term;
use crate::security::identity::{NO_NODE, NodeId};

const VERSION: u8 = 1;
const LENGTH: usize = 18;
const USUAL_LEASE: Duration = Duration::from_millis(800);

pub(crate) fn encode(vote: Vote) -> [u8; LENGTH] {
    let (node, won) = match vote.choice {
        VoteChoice::Open => (NO_NODE, 0),
        VoteChoice::Candidate(node) => (node, 0),
        VoteChoice::Leader(node) => (node, 1),
    };
    let mut bytes = [0; LENGTH];
    bytes[0] = VERSION;
    bytes[1..9].copy_from_slice(&vote.term.0.to_le_bytes());
    bytes[9..17].copy_from_slice(&node.0.to_le_bytes());
    bytes[17] = won;
    bytes
}

pub(crate) fn encode_with_lease(vote: Vote, lease: Duration) -> Vec<u8> {
    let lease = (lease != USUAL_LEASE).then(|| (lease.as_millis() as u32).to_le_bytes());
    encode(vote).into_iter().chain(lease.into_iter().flatten()).collect()
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Vote> {
    decode_with_lease(bytes).map(|(vote, _)| vote)
}

pub(crate) fn decode_with_lease(bytes: &[u8]) -> Option<(Vote, Duration)> {
    let (bytes, rest) = bytes.split_first_chunk::<LENGTH>()?;
    let lease = match rest {
        [] => USUAL_LEASE,
        millis => Duration::from_millis(u32::from_le_bytes(millis.try_into().ok()?).into()),
    };
    if bytes[0] != VERSION {
        return None;
    }
    let term = Term(u64::from_le_bytes(bytes[1..9].try_into().ok()?));
    let choice = match (NodeId(u64::from_le_bytes(bytes[9..17].try_into().ok()?)), bytes[17]) {
        (NO_NODE, 0) => VoteChoice::Open,
        (node, 0) => VoteChoice::Candidate(node),
        (node, 1) => VoteChoice::Leader(node),
        _ => return None,
    };
    Some((Vote { term, choice }, lease))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_the_documented_layout() {
        for (choice, node, won) in [
            (VoteChoice::Open, 0, 0),
            (VoteChoice::Candidate(NodeId(3)), 3, 0),
            (VoteChoice::Leader(NodeId(3)), 3, 1),
        ] {
            let vote = Vote { term: Term(7), choice };
            let bytes = [1, 7, 0, 0, 0, 0, 0, 0, 0, node, 0, 0, 0, 0, 0, 0, 0, won];
            assert_eq!((encode(vote), decode(&bytes)), (bytes, Some(vote)));
            assert_eq!(encode_with_lease(vote, USUAL_LEASE), bytes);
            let lease = Duration::from_millis(258);
            let longer = [&bytes[..], &[2, 1, 0, 0]].concat();
            assert_eq!(encode_with_lease(vote, lease), longer);
            assert_eq!(decode_with_lease(&longer), Some((vote, lease)));
        }
    }

    #[test]
    fn malformed_votes_are_refused() {
        let good = encode(Vote::default());
        assert_eq!(decode(&good[1..]), None);
        assert_eq!(decode(&[]), None);
        for (place, value) in [(0, 2), (17, 2)] {
            let mut bad = good;
            bad[place] = value;
            assert_eq!(decode(&bad), None);
        }
    }
}
