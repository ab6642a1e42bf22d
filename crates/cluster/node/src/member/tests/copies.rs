//! Tests that the cluster never accepts a copied data directory in place of the original node, but
//! does accept a node that has really moved.

use std::net::SocketAddr;

use aryavarth_testkit::{sample, sample_in_round};
use aryavarth_topology::NodeId;

use super::harness::{
    BootOutcome, TestNode, await_replicated, await_stable, join_startup_mode, write,
};
use super::lives::{node_refs, start_three_nodes};
use super::world::TestSimulation;
use crate::membership::claims::UNCONFIRMED_MARKER_FILE;
use crate::repair::replacement::is_being_replaced;
use crate::{AdminRequest, NodeError, StartupMode};

/// Returns the id and peer address of every cluster member, as known to the given test node.
fn members(place: &TestNode) -> Vec<(NodeId, SocketAddr)> {
    let topology = place.running_node().topology();
    topology.nodes().map(|node| (node.id, node.peer.to_string().parse().unwrap())).collect()
}

/// Returns the problems that the given node lists in its cluster status, along with the advice for
/// each.
fn advice(place: &TestNode) -> String {
    let running = place.running_node();
    format!("{:?}", running.run(running.node.collect_status()).unwrap().summary.problems)
}

fn set_address(member: &TestNode, node: u64, peer: SocketAddr) -> Result<(), NodeError> {
    let running = member.running_node();
    running.run(running.member().set_address(NodeId(node), peer))
}

fn boot_all(places: &mut [TestNode], start: &StartupMode) {
    for place in places {
        assert_eq!(place.boot(start.clone()).unwrap(), BootOutcome::Runs);
    }
}

/// Checks that three nodes are at their addresses, accept writes, and have the key `old`.
fn assert_serving(places: &[TestNode]) {
    let expected: Vec<_> = places.iter().map(|place| (place.id(), place.peer)).collect();
    let world = places[0].world;
    world.eventually("the topology has the addresses", || {
        places.iter().all(|place| members(place) == expected).then_some(())
    });
    await_stable(&node_refs(places), 3, 3);
    write(&node_refs(places), "new", "2");
    await_replicated(&node_refs(places), "old", "1");
    await_replicated(&node_refs(places), "new", "2");
    places.iter().for_each(|place| assert_eq!(place.running_node().shutdown_reason(), None));
}

/// Appends a new node to the cluster and removes the node at `index`.
fn replace(places: &mut Vec<TestNode>, index: usize) {
    let world = places[0].world;
    let mut successor = TestNode::new(world);
    successor.join(&places[1]);
    // Retry the removal, because it is refused until the new node is active.
    let removal = AdminRequest::Remove(places[index].id().0);
    world.eventually("the removal begins", || {
        places[1].running_node().request(removal.clone()).ok()
    });
    world.eventually("the node is removed", || (members(&places[1]).len() == 3).then_some(()));
    places.remove(index);
    places.push(successor);
    await_stable(&node_refs(places), 3, 3);
}

fn production(world: &TestSimulation) -> Vec<TestNode<'_>> {
    let places = start_three_nodes(world);
    write(&node_refs(&places), "old", "1");
    await_replicated(&node_refs(&places), "old", "1");
    places
}

#[test]
fn a_copy_waits_while_its_original_restarts_whether_or_not_it_is_behind() {
    for is_behind in sample_in_round([true, false], 2, 1) {
        let world = TestSimulation::new();
        let _entered = world.enter();
        let mut places = production(&world);
        places[2].kill();
        let mut copy = places[2].clone_with_new_addresses();
        if is_behind {
            places[2].start(StartupMode::Resume).unwrap();
            write(&node_refs(&places), "later", "1");
            await_replicated(&node_refs(&places), "later", "1");
            world.sleep(2);
            places[2].kill();
        }
        world.sleep(8);
        // The copy must wait even if it is started with `join`. That setting may have been copied
        // too, so it does not prove that the process is the real node.
        for start in [StartupMode::Resume, join_startup_mode(&places)] {
            assert_eq!(copy.boot(start).unwrap(), BootOutcome::Waits);
        }
        let advice = advice(&places[0]);
        assert!(advice.contains(&format!("cluster set-address 3 {}", copy.peer)), "{advice}");
        assert_eq!(places[2].boot(StartupMode::Resume).unwrap(), BootOutcome::Runs);
        assert_serving(&places);
        places.iter_mut().for_each(TestNode::kill);
        assert_eq!(copy.boot(StartupMode::Resume).unwrap(), BootOutcome::Waits);
    }
}

#[test]
fn a_copy_that_has_met_its_original_does_not_start_when_the_whole_cluster_is_down() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    let mut copy = places[1].clone_with_new_addresses();
    assert!(matches!(
        copy.boot(StartupMode::Resume),
        Err(NodeError::Copied { node: NodeId(2), .. })
    ));
    assert!(advice(&places[0]).contains("cluster fork"));
    let refused = set_address(&places[0], 2, copy.peer).unwrap_err().to_string();
    assert!(refused.contains("stop it first"), "{refused}");
    places.iter_mut().for_each(TestNode::kill);
    assert_eq!(copy.boot(StartupMode::Resume).unwrap(), BootOutcome::Waits);
}

#[test]
fn a_node_moves_once_an_operator_confirms_its_address() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places[1].kill();
    places[1].assign_new_addresses();
    assert_eq!(places[1].boot(StartupMode::Resume).unwrap(), BootOutcome::Waits);
    set_address(&places[0], 9, places[1].peer).unwrap_err();
    set_address(&places[0], 2, places[1].peer).unwrap();
    assert_eq!(places[1].boot(StartupMode::Resume).unwrap(), BootOutcome::Runs);
    assert_serving(&places);
}

#[test]
fn a_majority_moves_once_an_operator_confirms_it_on_the_node_that_stayed() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    for moved in &mut places[1..] {
        moved.kill();
        moved.assign_new_addresses();
    }
    for index in 1..3 {
        assert_eq!(places[index].boot(StartupMode::Resume).unwrap(), BootOutcome::Waits);
        set_address(&places[0], index as u64 + 1, places[index].peer).unwrap();
        assert_eq!(places[index].boot(StartupMode::Resume).unwrap(), BootOutcome::Runs);
    }
    assert_serving(&places);
}

#[test]
fn a_mistyped_address_does_not_lock_the_node_out() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places[1].kill();
    set_address(&places[0], 2, world.new_address()).unwrap();
    let registered = std::mem::replace(&mut places[1].peer, world.new_address());
    assert_eq!(places[1].boot(StartupMode::Resume).unwrap(), BootOutcome::Waits);
    places[1].peer = registered;
    assert_eq!(places[1].boot(StartupMode::Resume).unwrap(), BootOutcome::Runs);
    // The rejected startup must not leave the directory marked as having an unconfirmed address. If
    // the whole cluster later moved to new addresses, that marker would prevent this node from
    // being the first to start.
    assert_eq!(places[1].data_dir().read(UNCONFIRMED_MARKER_FILE).unwrap(), None);
    assert_serving(&places);
}

#[test]
fn a_rolled_back_node_is_replaced_at_an_address_that_the_members_list() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    let image = places[2].clone_with_new_addresses();
    write(&node_refs(&places), "later", "1");
    await_replicated(&node_refs(&places), "later", "1");
    world.sleep(2);
    places[2] = image;
    let start = join_startup_mode(&places);
    // A member trusts only the addresses in its own `join` setting, so restart the members one at a
    // time with the new address list.
    for place in &mut places[..2] {
        place.stop();
        assert_eq!(place.boot(start.clone()).unwrap(), BootOutcome::Runs);
        world.sleep(5);
    }
    assert_eq!(places[2].boot(start).unwrap(), BootOutcome::Runs);
    assert!(is_being_replaced(&places[2].data_dir()));
    assert_eq!(places[2].id(), NodeId(4));
    assert_serving(&places);
}

#[test]
fn all_nodes_restart_at_new_addresses() {
    for lists_all in sample([true, false], 2) {
        let world = TestSimulation::new();
        let _entered = world.enter();
        let mut places = production(&world);
        places.iter_mut().for_each(TestNode::kill);
        places.iter_mut().for_each(TestNode::assign_new_addresses);
        let start = match lists_all {
            true => join_startup_mode(&places),
            false => StartupMode::Join { member: places[1].peer.to_string() },
        };
        boot_all(&mut places[..2], &start);
        // Start the last node only after the other nodes have recorded their new addresses.
        world.sleep(10);
        boot_all(&mut places[2..], &start);
        assert_serving(&places);
        // The move is complete, so any further address change has to be confirmed again.
        places[2].kill();
        world.sleep(5);
        assert_eq!(places[2].clone_with_new_addresses().boot(start).unwrap(), BootOutcome::Waits);
    }
}

#[test]
fn all_nodes_restart_at_addresses_that_other_nodes_had() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places.iter_mut().for_each(TestNode::kill);
    places[0].peer = places[1].peer;
    places[1].peer = places[2].peer;
    places[2].peer = world.new_address();
    let start = StartupMode::Join { member: places[0].peer.to_string() };
    boot_all(&mut places[..2], &start);
    world.sleep(10);
    write(&node_refs(&places[..2]), "without the third", "1");
    boot_all(&mut places[2..], &start);
    assert_serving(&places);
}

#[test]
fn nodes_swap_their_peer_addresses_and_get_new_client_addresses() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places.iter_mut().for_each(TestNode::kill);
    let peers: Vec<SocketAddr> = places.iter().map(|place| place.peer).collect();
    places.iter_mut().for_each(TestNode::assign_new_addresses);
    for (place, index) in places.iter_mut().zip([0, 2, 1]) {
        place.peer = peers[index];
    }
    let start = join_startup_mode(&places);
    boot_all(&mut places, &start);
    assert_serving(&places);
}

#[test]
fn copies_that_found_only_each_other_cannot_reach_into_the_original_cluster() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places.iter_mut().for_each(TestNode::kill);
    // The topology of these two copies still contains the address of the third original node.
    let mut copies: Vec<TestNode> =
        places[..2].iter().map(TestNode::clone_with_new_addresses).collect();
    let start = join_startup_mode(&copies);
    boot_all(&mut copies, &start);
    write(&node_refs(&copies), "old", "staging");
    // Add a node to the cluster formed by the copied nodes. It gets an ID that the original cluster
    // does not know.
    let mut added = TestNode::new(&world);
    added.join(&copies[0]);
    // Start the third original node on its own, so that the only possible leaders are the nodes
    // running on copied directories.
    boot_all(&mut places[2..], &StartupMode::Resume);
    world.sleep(10);
    assert_eq!(places[2].running_node().get_value("old").as_deref(), Some("1"));
    assert_eq!(members(&places[2]).len(), 3);
    boot_all(&mut places[..2], &StartupMode::Resume);
    world.sleep(10);
    assert_serving(&places);
}

#[test]
fn the_recovery_of_a_copy_does_not_end_the_original_cluster() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    places.iter_mut().for_each(TestNode::kill);
    let mut copy = places[0].clone_with_new_addresses();
    assert_eq!(copy.boot(StartupMode::Resume).unwrap(), BootOutcome::Runs);
    let running = copy.running_node();
    let plan = running.run(running.member().recover(None)).unwrap();
    running.run(running.member().recover(Some(&plan.code))).unwrap();
    boot_all(&mut places, &StartupMode::Resume);
    world.sleep(10);
    assert_serving(&places);
    // Now remove the node whose data was copied. The original cluster must still keep running.
    replace(&mut places, 0);
    world.sleep(10);
    assert_serving(&places);
}

#[test]
fn the_copy_of_a_removed_node_does_not_join_as_a_new_one() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = production(&world);
    let mut copy = places[2].clone_with_new_addresses();
    replace(&mut places, 2);
    world.sleep(2);
    let refused = copy.boot(StartupMode::Resume).unwrap_err().to_string();
    assert!(refused.contains("was removed from the cluster"), "{refused}");
    assert_serving(&places);
}
