//! Tests that topologies round-trip through their encoding, and that no input makes the decoder
//! panic.

use aryavarth_testkit::quick_or_full;
use proptest::prelude::*;

use super::*;
use crate::node::{NodeId, NodeState};
use crate::shards::ShardId;
use crate::testing::{active_topology, arbitrary_change, set_node_state, single_node_topology};
use crate::topology::TopologyChange;

/// Generates a topology by applying a random sequence of changes.
fn any_topology() -> impl Strategy<Value = Topology> {
    proptest::collection::vec(arbitrary_change(), 0..40).prop_map(|changes| {
        let mut topology = active_topology(3, 3, &[Some("a"), None, Some("b")]);
        for change in &changes {
            let _ = topology.apply(change); // what is refused changes nothing
        }
        topology
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Pins the exact encoding. Existing logs contain these bytes, so any change requires a new
/// version.
#[test]
fn the_bytes_of_a_topology() {
    let mut topology = single_node_topology(1, 3);
    let leader = Some(NodeId(1));
    topology.apply(&TopologyChange::PinLeader { shard: ShardId(1), leader }).unwrap();
    let name = "a".to_owned();
    let value = Some("b".to_owned());
    topology.apply(&TopologyChange::SetSetting { name, value }).unwrap();
    let fields = [
        "0154",                         // version, kind
        "0300000000000000",             // epoch
        "0700000000000000",             // cluster
        "0100",                         // shards
        "03",                           // factor
        "0200000000000000",             // next node
        "01000000",                     // nodes
        "0100000000000000",             // its id
        "e903000000000000",             // its incarnation
        "0800000031302e302e302e31eb18", // 10.0.0.1, 6379
        "0800000031302e302e302e31fb3f", // 10.0.0.1, 16379
        "0200",                         // active, no zone
        "0100000001000000000000000000", // the meta group: voters, no move, not pinned
        "010000000100000000000000",     // shard 1: voters
        "00010100000000000000",         // no move, pinned
        "0100000001000000610100000062", // settings
    ];
    assert_eq!(hex(&topology.encode()), fields.concat());
}

#[test]
fn malformed_bytes_are_refused_with_the_cause() {
    let bytes = single_node_topology(1, 1).encode();
    let mut newer = bytes.clone();
    newer[0] = VERSION + 1;
    let what = "a topology";
    assert_eq!(Topology::decode(&newer), Err(Error::NewerVersion { what, found: VERSION + 1 }));
    let mut longer = bytes.clone();
    longer.push(0);
    assert!(matches!(Topology::decode(&longer), Err(Error::Malformed { .. })));
    let mut another = bytes.clone();
    another[1] = b'C';
    assert!(matches!(Topology::decode(&another), Err(Error::Malformed { .. })));
    for length in 0..bytes.len() {
        let cut = Topology::decode(&bytes[..length]);
        assert!(matches!(cut, Err(Error::Malformed { .. })), "cut at {length}: {cut:?}");
    }
}

#[test]
fn a_topology_that_contradicts_itself_is_refused() {
    let mut topology = active_topology(2, 3, &[None; 2]);
    topology.groups.get_mut(&ShardId(1)).unwrap().pinned = Some(NodeId(2));
    assert!(matches!(Topology::decode(&topology.encode()), Err(Error::Invalid { .. })));
}

#[test]
fn an_oversized_count_fails_at_the_end_of_input() {
    let mut bytes = single_node_topology(1, 3).encode();
    let end = bytes.len();
    // Corrupt the count of settings, which is the last field.
    bytes[end - 4..].copy_from_slice(&u32::MAX.to_le_bytes());
    let refused = Topology::decode(&bytes).unwrap_err();
    assert!(matches!(refused, Error::Malformed { offset, .. } if offset == end), "{refused}");
}

#[test]
fn a_large_topology() {
    let mut topology = active_topology(1024, 5, &[Some("a"); 9]);
    set_node_state(&mut topology, 9, NodeState::Draining);
    assert_eq!(Topology::decode(&topology.encode()), Ok(topology));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(32, 256)))]

    #[test]
    fn topologies_round_trip(topology in any_topology()) {
        prop_assert_eq!(Topology::decode(&topology.encode()), Ok(topology));
    }

    #[test]
    fn any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Topology::decode(&bytes);
    }

    /// Slightly corrupted input reaches deeper into the decoder than random bytes do. If it decodes
    /// at all, the result must be valid and must encode back to the same bytes.
    #[test]
    fn nearly_right_bytes(
        topology in any_topology(),
        corruption in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = topology.encode();
        for (place, byte) in corruption {
            let place = place.index(bytes.len());
            bytes[place] = byte;
        }
        if let Ok(topology) = Topology::decode(&bytes) {
            prop_assert_eq!(topology.validate(), Ok(()));
            prop_assert_eq!(topology.encode(), bytes);
        }
    }
}
