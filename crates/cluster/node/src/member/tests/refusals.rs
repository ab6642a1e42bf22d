//! Tests that invalid nodes and directories are rejected with an explanation.

use std::path::Path;

use super::harness::{DIRECTORY, TestNode, bootstrap_startup_mode};
use super::world::TestSimulation;
use crate::files::identity_file::FILE;
use crate::{NodeError, StartupMode};

fn refused(place: &mut TestNode, start: StartupMode) -> String {
    let world = place.world;
    match place.start(start) {
        Ok(running) => world.eventually("it is refused", || running.shutdown_reason()),
        Err(error) => error.to_string(),
    }
}

fn joining(member: &TestNode) -> StartupMode {
    StartupMode::Join { member: member.peer.to_string() }
}

#[test]
fn a_node_with_keys_or_the_address_of_a_member_is_refused() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut first = TestNode::new(&world);
    first.start(bootstrap_startup_mode()).unwrap();

    let mut full = TestNode::new(&world);
    let store = full.open_store();
    store.set("k", "v").unwrap();
    store.close().unwrap();
    let why = refused(&mut full, joining(&first));
    assert!(why.contains("keys"), "{why}");

    let mut same = TestNode::new(&world);
    same.client = first.client;
    let why = refused(&mut same, joining(&first));
    assert!(why.contains("is the address of node 1"), "{why}");
}

#[test]
fn an_incomplete_directory_is_refused() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut place = TestNode::new(&world);
    place.start(bootstrap_startup_mode()).unwrap();
    place.kill();

    // An identity file without its store is rejected.
    let mut wiped = TestNode::new(&world);
    let path = Path::new(DIRECTORY).join(FILE);
    wiped.disk.put_file(&path, &place.disk.contents(&path));
    match wiped.start(StartupMode::Resume) {
        Err(NodeError::LostStore { node, .. }) => assert_eq!(node.0, 1),
        other => panic!("{:?}", other.map(|_| ())),
    }
    // A store without its identity file is rejected.
    place.disk.delete(&path);
    for start in [
        StartupMode::Resume,
        bootstrap_startup_mode(),
        StartupMode::Join { member: "127.0.0.1:1".into() },
    ] {
        let why = refused(&mut place, start);
        assert!(why.contains(FILE), "{why}");
    }
}

#[test]
fn other_nodes_refuse_a_copied_directory() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut first = TestNode::new(&world);
    first.start(bootstrap_startup_mode()).unwrap();
    let mut second = TestNode::new(&world);
    second.join(&first);
    let id = second.id();
    second.kill();
    let mut twin = second.clone_with_new_addresses();
    second.start(StartupMode::Resume).unwrap();
    let run = second.running_node().member().base.heartbeats.run;
    world.eventually("the restarted process is accepted", || {
        let known = first.running_node().member().known();
        known.last_seen.heartbeats().any(|(_, heartbeat)| heartbeat.run == run).then_some(())
    });
    // Record the new address in the copied directory's saved topology, so that the node running on
    // the copy does not try to contact the original node.
    let topology = first.running_node().topology();
    let mut elsewhere = topology.as_ref().clone();
    let client = twin.client.to_string();
    let peer = twin.peer.to_string();
    let moved = aryavarth_topology::TopologyChange::SetAddresses {
        node: id,
        client: client.parse().unwrap(),
        peer: peer.parse().unwrap(),
    };
    elsewhere.apply(&moved).unwrap();
    crate::files::saved_topology::write(&twin.data_dir(), &elsewhere);
    let why = refused(&mut twin, StartupMode::Resume);
    assert_eq!(second.running_node().shutdown_reason(), None);
    assert!(why.contains("another process"), "{why}");
}
