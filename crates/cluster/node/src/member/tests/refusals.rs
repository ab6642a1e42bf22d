//! Tests that invalid nodes and directories are rejected with an explanation.

use std::path::Path;

use super::harness::{DIRECTORY, Place, found};
use super::world::World;
use crate::files::identity_file::FILE;
use crate::{NodeError, Start};

fn refused(place: &mut Place, start: Start) -> String {
    let world = place.world;
    match place.start(start) {
        Ok(running) => world.eventually("it is refused", || running.ended()),
        Err(error) => error.to_string(),
    }
}

fn joining(member: &Place) -> Start {
    Start::Join { member: member.peer.to_string() }
}

#[test]
fn a_node_with_keys_or_the_address_of_a_member_is_refused() {
    let world = World::new();
    let _entered = world.enter();
    let mut first = Place::new(&world);
    first.start(found()).unwrap();

    let mut full = Place::new(&world);
    let store = full.open_store();
    store.set("k", "v").unwrap();
    store.close().unwrap();
    let why = refused(&mut full, joining(&first));
    assert!(why.contains("keys"), "{why}");

    let mut same = Place::new(&world);
    same.client = first.client;
    let why = refused(&mut same, joining(&first));
    assert!(why.contains("is the address of node 1"), "{why}");
}

#[test]
fn an_incomplete_directory_is_refused() {
    let world = World::new();
    let _entered = world.enter();
    let mut place = Place::new(&world);
    place.start(found()).unwrap();
    place.kill();

    // An identity file without its store is rejected.
    let mut wiped = Place::new(&world);
    let path = Path::new(DIRECTORY).join(FILE);
    wiped.disk.put_file(&path, &place.disk.contents(&path));
    match wiped.start(Start::Resume) {
        Err(NodeError::LostStore { node, .. }) => assert_eq!(node.0, 1),
        other => panic!("{:?}", other.map(|_| ())),
    }
    // A store without its identity file is rejected.
    place.disk.delete(&path);
    for start in [Start::Resume, found(), Start::Join { member: "127.0.0.1:1".into() }] {
        let why = refused(&mut place, start);
        assert!(why.contains(FILE), "{why}");
    }
}

#[test]
fn other_nodes_refuse_a_copied_directory() {
    let world = World::new();
    let _entered = world.enter();
    let mut first = Place::new(&world);
    first.start(found()).unwrap();
    let mut second = Place::new(&world);
    second.join(&first);
    let id = second.id();
    second.kill();
    let mut twin = second.copy();
    second.start(Start::Resume).unwrap();
    let run = second.running().member().base.heartbeats.run;
    world.eventually("the restarted process is accepted", || {
        let known = first.running().member().known();
        known.last_seen.heartbeats().any(|(_, heartbeat)| heartbeat.run == run).then_some(())
    });
    // With its own address in its topology, the copy does not look for the original.
    let topology = first.running().topology();
    let mut elsewhere = topology.as_ref().clone();
    let client = twin.client.to_string();
    let peer = twin.peer.to_string();
    let moved = aryavarth_topology::Change::SetAddresses {
        node: id,
        client: client.parse().unwrap(),
        peer: peer.parse().unwrap(),
    };
    elsewhere.apply(&moved).unwrap();
    crate::files::saved_topology::write(&twin.data_dir(), &elsewhere);
    let why = refused(&mut twin, Start::Resume);
    assert_eq!(second.running().ended(), None);
    assert!(why.contains("another process"), "{why}");
}
