//! The binary encoding of a group's membership, used both on disk and on the wire.
//!
//! ```text
//!  version u8 = 1
//!  members u16:  each  node u64 · address length u8 · address (UTF-8)
//!  sets    u8:   each  voters u16: each  node u64
//! ```
//!
//! All numbers are little-endian. A stable group has one voter set. During a voter change (joint
//! consensus) there are two, and decisions need a majority of each. Members that are not in any set
//! are learners.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_raft::Membership;
use bytes::{Buf, TryGetError};

use crate::security::identity::NodeId;

const VERSION: u8 = 1;
/// Maximum size of an encoded configuration in the log, in bytes.
pub(crate) const MAX_LENGTH: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MalformedMembership {
    #[error("a newer release wrote this configuration (version {0})")]
    Version(u8),
    #[error("the configuration has a wrong length")]
    Length,
    #[error("an address in the configuration is not UTF-8")]
    Address,
    #[error("the configuration has no voters, or voters that are not members")]
    Voters,
}

impl From<TryGetError> for MalformedMembership {
    fn from(_: TryGetError) -> MalformedMembership {
        MalformedMembership::Length
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the configuration is too large: maximum {MAX_LENGTH} bytes, and 255 bytes for each address"
)]
pub(crate) struct MembershipTooLarge;

pub(crate) fn encode(membership: &Membership) -> Result<Vec<u8>, MembershipTooLarge> {
    let mut bytes = vec![VERSION];
    let members = membership.addresses();
    bytes.extend(count16(members.len())?);
    for (node, address) in members {
        let length = u8::try_from(address.len()).map_err(|_| MembershipTooLarge)?;
        bytes.extend(node.0.to_le_bytes());
        bytes.push(length);
        bytes.extend(address.as_bytes());
    }
    let sets = membership.voter_sets();
    bytes.push(u8::try_from(sets.len()).map_err(|_| MembershipTooLarge)?);
    for voters in sets {
        bytes.extend(count16(voters.len())?);
        for node in voters {
            bytes.extend(node.0.to_le_bytes());
        }
    }
    if bytes.len() > MAX_LENGTH { Err(MembershipTooLarge) } else { Ok(bytes) }
}

fn count16(count: usize) -> Result<[u8; 2], MembershipTooLarge> {
    u16::try_from(count).map(u16::to_le_bytes).map_err(|_| MembershipTooLarge)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Membership, MalformedMembership> {
    let mut rest = bytes;
    match rest.try_get_u8()? {
        VERSION => {}
        other => return Err(MalformedMembership::Version(other)),
    }
    let mut members = BTreeMap::new();
    for _ in 0..rest.try_get_u16_le()? {
        let node = NodeId(rest.try_get_u64_le()?);
        let length = rest.try_get_u8()?;
        let address = rest.split_off(..usize::from(length)).ok_or(MalformedMembership::Length)?;
        let address = std::str::from_utf8(address).map_err(|_| MalformedMembership::Address)?;
        members.insert(node, address.to_owned());
    }
    let sets = rest.try_get_u8()?;
    let mut config = Vec::new();
    for _ in 0..sets {
        let mut voters = BTreeSet::new();
        for _ in 0..rest.try_get_u16_le()? {
            voters.insert(NodeId(rest.try_get_u64_le()?));
        }
        config.push(voters);
    }
    if !rest.is_empty() {
        return Err(MalformedMembership::Length);
    }
    if config.is_empty() && members.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(config, members).map_err(|_| MalformedMembership::Voters)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn group(sets: &[&[u64]], members: &[(u64, &str)]) -> Membership {
        let sets = sets.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect();
        let members: BTreeMap<_, _> =
            members.iter().map(|(node, address)| (NodeId(*node), (*address).to_owned())).collect();
        Membership::new(sets, members).unwrap()
    }

    #[test]
    fn encoding_matches_the_documented_layout() {
        let bytes = encode(&group(&[&[1]], &[(1, "a:1"), (2, "")])).unwrap();
        let mut expected = vec![1, 2, 0];
        expected.extend([1, 0, 0, 0, 0, 0, 0, 0, 3, b'a', b':', b'1']);
        expected.extend([2, 0, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes, expected);
    }

    #[test]
    fn groups_survive_their_encoding() {
        let members = [(1, "127.0.0.11:1"), (2, "b:2"), (3, "c:3"), (9, "d:4")];
        for sets in [&[&[1_u64, 2, 3][..]][..], &[&[1, 2], &[2, 3]], &[&[9]]] {
            let before = group(sets, &members);
            assert_eq!(decode(&encode(&before).unwrap()), Ok(before));
        }
    }

    #[test]
    fn malformed_bytes_are_refused_with_the_cause() {
        let good = encode(&group(&[&[1]], &[(1, "a:1")])).unwrap();
        assert_eq!(decode(&[2]), Err(MalformedMembership::Version(2)));
        assert_eq!(decode(&good[..good.len() - 1]), Err(MalformedMembership::Length));
        assert_eq!(decode(&[&good[..], &[0]].concat()), Err(MalformedMembership::Length));
        let mut bad = good.clone();
        bad[12] = 0xff;
        assert_eq!(decode(&bad), Err(MalformedMembership::Address));
        let mut bad = good;
        let voter = bad.len() - 8;
        bad[voter] = 7;
        assert_eq!(decode(&bad), Err(MalformedMembership::Voters));
    }

    #[test]
    fn an_address_that_does_not_fit_is_refused() {
        let long = "x".repeat(256);
        assert_eq!(encode(&group(&[&[1]], &[(1, &long)])), Err(MembershipTooLarge));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&bytes);
        }

        #[test]
        fn decoding_arbitrary_bytes_after_a_valid_version_never_panics(
            mut bytes in proptest::collection::vec(0_u8..4, 0..100),
        ) {
            bytes.insert(0, VERSION);
            if let Ok(membership) = decode(&bytes) {
                prop_assert_eq!(decode(&encode(&membership).unwrap()), Ok(membership));
            }
        }
    }
}
