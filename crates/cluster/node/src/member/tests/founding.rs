//! Tests that an interrupted cluster bootstrap is completed at the next startup.

use std::sync::Arc;

use aryavarth_replication::Identity;
use aryavarth_topology::{
    ClusterId, NewNode, ReplicationFactor, ShardCount, ShardMap, Sharding, Topology,
};

use super::harness::{
    FakeHost, SHARDS, TestNode, await_replicated, await_stable, bootstrap_startup_mode,
};
use super::world::TestSimulation;
use crate::context::NodeContext;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::member::Member;
use crate::member::founding::FIRST_NODE_ID;
use crate::{Host, StartupMode};

/// The last bootstrap step that completed before the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Interrupted {
    IdentityFileWritten,
    GroupsMade,
    GroupsInitialized,
    SomePurged,
    AllPurged,
    TopologyWritten,
}

const CLUSTER: ClusterId = ClusterId(0xF00D);

/// Starts bootstrapping a cluster, and crashes the node after the given step.
fn begin(place: &TestNode, until: Interrupted) {
    let shards = ShardCount::new(SHARDS).unwrap();
    let groups = ShardMap::from(shards).groups();
    let shards = Sharding::Fixed(shards);
    let phase =
        MembershipPhase::Founding { cluster: CLUSTER, shards, factor: ReplicationFactor::Three };
    let identity_file = IdentityFile::generate(&place.data_dir(), phase);
    identity_file.write(&place.data_dir()).unwrap();
    if until == Interrupted::IdentityFileWritten {
        return;
    }
    let store = place.open_store();
    let host: Arc<dyn Host> = Arc::new(FakeHost {
        lost_after: None,
        ended: Default::default(),
        certificates: Default::default(),
    });
    let options = Arc::new(place.options());
    let context = NodeContext {
        options,
        store: store.clone(),
        shards: Arc::default(),
        views: Arc::default(),
        host,
    };
    context.shards.slots().set_sharding(shards);
    let identity =
        Identity { cluster: CLUSTER, node: FIRST_NODE_ID, incarnation: identity_file.incarnation };
    let phase = MembershipPhase::Member {
        cluster: CLUSTER,
        node: FIRST_NODE_ID,
        shards,
        replicas: StoreReplicaStatus::Replicas,
    };
    let noted = IdentityFile { phase, ..identity_file };
    let machine = place.world.new_host();
    let address = place.peer.to_string();
    let peer = place.peer.to_string().parse().unwrap();
    let client = place.client.to_string().parse().unwrap();
    place.world.run(&machine, async {
        let member = Member::assemble(context, noted, identity, None).await.unwrap();
        let half = groups.clone().take(2);
        match until {
            Interrupted::IdentityFileWritten
            | Interrupted::GroupsMade
            | Interrupted::GroupsInitialized => {
                for shard in half {
                    let group = member.base.node.create_group(shard).await.unwrap();
                    if until == Interrupted::GroupsInitialized {
                        group.initialize(&[(FIRST_NODE_ID, address.clone())]).await.unwrap();
                    }
                }
            }
            Interrupted::SomePurged => {
                for shard in half {
                    member.bootstrap_group(shard).await.unwrap();
                }
            }
            Interrupted::AllPurged | Interrupted::TopologyWritten => {
                for shard in groups {
                    member.bootstrap_group(shard).await.unwrap();
                }
            }
        }
        if until == Interrupted::TopologyWritten {
            let incarnation = identity_file.incarnation;
            let first = NewNode { id: FIRST_NODE_ID, incarnation, client, peer, zone: None };
            let factor = ReplicationFactor::Three;
            let topology = Topology::bootstrap(CLUSTER, shards, factor, first);
            member.write_initial_topology(topology).await.unwrap();
        }
    });
    place.world.kill(&machine, place.peer);
    store.close().unwrap();
}

#[test]
fn an_interrupted_founding_is_completed_at_the_next_start() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let steps = [
        Interrupted::IdentityFileWritten,
        Interrupted::GroupsMade,
        Interrupted::GroupsInitialized,
        Interrupted::SomePurged,
        Interrupted::AllPurged,
        Interrupted::TopologyWritten,
    ];
    for (number, until) in steps.into_iter().enumerate() {
        let mut place = TestNode::new(&world);
        let standalone = place.open_store();
        standalone.set("old", "1").unwrap();
        standalone.close().unwrap();
        begin(&place, until);
        // The bootstrap must resume whether or not it is requested again at startup.
        let start = match number % 3 {
            0 => StartupMode::Resume,
            1 => bootstrap_startup_mode(),
            _ => StartupMode::Listed {
                nodes: vec![place.peer.to_string(), "127.0.0.1:1".to_owned()],
            },
        };
        place.start(start).unwrap_or_else(|error| panic!("{until:?}: {error}"));
        await_stable(&[&place], 1, 1);
        assert_eq!(place.running_node().topology().cluster_id(), CLUSTER, "{until:?}");
        let identity_file = IdentityFile::read(&place.data_dir()).unwrap().unwrap();
        assert!(matches!(identity_file.phase, MembershipPhase::Member { .. }), "{until:?}");
        for (shard, group) in place.running_node().shards.groups() {
            assert!(group.status().purged.is_some(), "{until:?} {shard}");
        }
        await_replicated(&[&place], "old", "1");
    }
}

#[test]
fn keys_from_before_an_interrupted_founding_are_replicated() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut place = TestNode::new(&world);
    let standalone = place.open_store();
    for number in 0..20 {
        standalone.set(format!("old-{number}"), "1").unwrap();
    }
    standalone.close().unwrap();
    begin(&place, Interrupted::SomePurged);
    place.start(StartupMode::Resume).unwrap();
    let mut second = TestNode::new(&world);
    let mut third = TestNode::new(&world);
    second.join(&place);
    third.join(&place);
    await_stable(&[&place, &second, &third], 3, 3);
    for number in 0..20 {
        await_replicated(&[&place, &second, &third], &format!("old-{number}"), "1");
    }
}
