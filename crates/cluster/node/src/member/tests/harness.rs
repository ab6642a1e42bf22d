//! A harness for running simulated cluster nodes in tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, KvStore, Options, WriteBatch};
use aryavarth_replication::{
    MessageStream, ProposalPrecondition, Secret, Timing, Watchdog, simulation,
};
use aryavarth_settings::OnCorruption;
use aryavarth_topology::{
    META_GROUP, NodeId, NodeState, ReplicationFactor, ShardCount, ShardId, Sharding, Topology,
};
use bytes::Bytes;
use parking_lot::Mutex;

use super::world::TestSimulation;
use crate::member::Member;
use crate::reserved::group_for_key;
use crate::{
    AdminRequest, BoxedFuture, ClusterNode, ClusterOptions, ClusterPolicy, DataDir, Host,
    LocalShards, NodeContext, NodeError, StartupMode, open_or_replace,
};

pub const SHARDS: u16 = 3;
pub const DIRECTORY: &str = "/node";

/// A stand-in for the server that has no clients.
pub struct FakeHost {
    pub lost_after: Option<Duration>,
    pub ended: Mutex<Option<String>>,
    pub certificates: Mutex<Vec<crate::ExpiringCertificate>>,
}

impl Host for FakeHost {
    fn adopt(&self, _: &aryavarth_topology::Topology) {}

    fn profile(&self) -> aryavarth_topology::shared::ConfigProfile {
        aryavarth_topology::shared::ConfigProfile::default()
    }

    fn profile_digest(&self) -> Option<u64> {
        None
    }

    fn measurements(&self, _since: u64) -> Option<String> {
        None
    }

    fn renew(&self, _: ShardId) {}

    fn is_quiet(&self, _shard: ShardId) -> bool {
        true
    }

    fn answer(&self, _from: NodeId, requests: Bytes) -> BoxedFuture<Bytes> {
        Box::pin(std::future::ready(requests))
    }

    fn accept_pipe(&self, _: MessageStream) -> Option<MessageStream> {
        None
    }

    fn search_state(&self) -> crate::SearchReadiness {
        crate::SearchReadiness::Ready
    }

    fn watchdog(&self) -> Arc<Watchdog> {
        Arc::new(Watchdog::for_node(Timing::default()))
    }

    fn expiring_certificates(&self) -> Vec<crate::ExpiringCertificate> {
        self.certificates.lock().clone()
    }

    fn restricts_clients(&self) -> bool {
        false
    }

    fn policy(&self) -> ClusterPolicy {
        ClusterPolicy {
            lost_after: self.lost_after,
            log_keep: 100,
            scrub_period: None,
            on_damage: OnCorruption::Replace,
            finalize_after: None,
            ..ClusterPolicy::from_config(&aryavarth_settings::Config::default())
        }
    }

    fn shutdown(&self, why: NodeError) {
        self.ended.lock().get_or_insert_with(|| why.to_string());
    }

    fn note_sync(&self, _took: Duration, _outcome: &aryavarth::Result<()>) {}
}

/// A test node's disk and settings, plus its process while it is running.
pub struct TestNode<'w> {
    pub world: &'w TestSimulation,
    pub disk: SimDisk,
    pub peer: SocketAddr,
    pub client: SocketAddr,
    pub lost_after: Option<Duration>,
    pub running: Option<RunningNode<'w>>,
}

pub struct RunningNode<'w> {
    world: &'w TestSimulation,
    machine: simulation::Host,
    pub node: Arc<ClusterNode>,
    pub store: KvStore,
    pub shards: Arc<LocalShards>,
    pub host: Arc<FakeHost>,
}

/// Whether a node started by [`TestNode::boot`] is running or was still waiting for other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootOutcome {
    Runs,
    Waits,
}

/// Returns the startup mode for a node whose `join` setting lists the given nodes.
pub fn join_startup_mode(nodes: &[TestNode]) -> StartupMode {
    StartupMode::Listed { nodes: nodes.iter().map(|place| place.peer.to_string()).collect() }
}

pub fn bootstrap_startup_mode() -> StartupMode {
    let shards = Sharding::Fixed(ShardCount::new(SHARDS).unwrap());
    StartupMode::Found { shards, factor: ReplicationFactor::Three }
}

impl<'w> TestNode<'w> {
    pub fn new(world: &'w TestSimulation) -> TestNode<'w> {
        TestNode {
            world,
            disk: world.new_disk(),
            peer: world.new_address(),
            client: world.new_address(),
            lost_after: None,
            running: None,
        }
    }

    /// Returns a new test node with different addresses whose disk is a snapshot of this node's
    /// disk.
    pub fn clone_with_new_addresses(&self) -> TestNode<'w> {
        let copy = TestNode::new(self.world);
        for (path, _) in self.disk.files() {
            copy.disk.put_file(&path, &self.disk.contents(&path));
        }
        copy
    }

    /// Assigns new addresses to the stopped node.
    pub fn assign_new_addresses(&mut self) {
        self.peer = self.world.new_address();
        self.client = self.world.new_address();
    }

    /// Starts the node as the server does, including the checks that precede the opening of its
    /// store. A node that is still waiting after 22 seconds is killed.
    pub fn boot(&mut self, startup_mode: StartupMode) -> Result<BootOutcome, NodeError> {
        let options = self.options();
        let opening =
            open_or_replace(&options, OnCorruption::Replace, self.store_options(), &startup_mode);
        let opening = tokio::time::timeout(Duration::from_secs(22), opening);
        let Ok(opened) = self.world.run(&self.world.new_host(), opening) else {
            return Ok(BootOutcome::Waits);
        };
        self.start_with_store(opened?, startup_mode).map(|_| BootOutcome::Runs)
    }

    pub fn data_dir(&self) -> DataDir {
        DataDir::with_disk(Arc::new(self.disk.clone()), DIRECTORY)
    }

    pub fn store_options(&self) -> Options {
        Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(self.disk.clone()))
    }

    pub fn open_store(&self) -> KvStore {
        KvStore::open_with(DIRECTORY, self.store_options()).unwrap()
    }

    pub fn options(&self) -> ClusterOptions {
        ClusterOptions {
            mode: aryavarth_topology::Mode::Sharded,
            data_dir: self.data_dir(),
            peer: self.peer,
            client: self.client.to_string().parse().unwrap(),
            sentinel: None,
            zone: None,
            secret: Secret::new("open sesame"),
            tls: None,
            timing: Timing::for_local_tests(),
            newest_version: aryavarth_topology::ClusterVersion::NEWEST,
            simulated: Some(self.world.simulated.clone()),
        }
    }

    pub fn start(&mut self, startup_mode: StartupMode) -> Result<&RunningNode<'w>, NodeError> {
        self.start_with_store(self.open_store(), startup_mode)
    }

    /// Starts the node on a store that is already open.
    pub fn start_with_store(
        &mut self,
        store: KvStore,
        start: StartupMode,
    ) -> Result<&RunningNode<'w>, NodeError> {
        let shards = Arc::<LocalShards>::default();
        let host = Arc::new(FakeHost {
            lost_after: self.lost_after,
            ended: Mutex::default(),
            certificates: Mutex::default(),
        });
        let context = NodeContext {
            options: Arc::new(self.options()),
            store: store.clone(),
            shards: Arc::clone(&shards),
            views: Arc::default(),
            host: Arc::clone(&host) as Arc<dyn Host>,
        };
        let world = self.world;
        let machine = world.new_host();
        match world.run(&machine, ClusterNode::start_simulated(context, start)) {
            Ok(node) => {
                self.running = Some(RunningNode { world, machine, node, store, shards, host });
                Ok(self.running.as_ref().unwrap())
            }
            Err(error) => {
                world.kill(&machine, self.peer);
                store.close().unwrap();
                Err(error)
            }
        }
    }

    pub fn join(&mut self, member: &TestNode) -> &RunningNode<'w> {
        let member = member.peer.to_string();
        self.start(StartupMode::Join { member }).unwrap();
        let running = self.running_node();
        self.world.eventually("it is admitted", || running.node.member().map(|_| ()));
        running
    }

    pub fn running_node(&self) -> &RunningNode<'w> {
        self.running.as_ref().unwrap()
    }

    pub fn id(&self) -> NodeId {
        self.running_node().member().id()
    }

    /// Crashes the node.
    pub fn kill(&mut self) {
        let running = self.running.take().unwrap();
        self.world.kill(&running.machine, self.peer);
        running.store.close().unwrap();
    }

    /// Stops the node gracefully.
    pub fn stop(&mut self) {
        let running = self.running_node();
        running.run(running.member().transfer_all_leaderships());
        running.run(running.member().stop());
        self.kill();
    }
}

impl Drop for TestNode<'_> {
    fn drop(&mut self) {
        if self.running.is_some() {
            self.kill();
        }
    }
}

impl RunningNode<'_> {
    /// Runs `work` on this node.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.world.run(&self.machine, work)
    }

    pub fn request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.run(self.node.send_admin_request(request))
    }

    pub fn member(&self) -> &Arc<Member> {
        self.node.member().unwrap()
    }

    pub fn topology(&self) -> Arc<Topology> {
        self.member().topology().unwrap()
    }

    pub fn shutdown_reason(&self) -> Option<String> {
        self.host.ended.lock().clone()
    }

    pub fn is_leader_of(&self, shard: ShardId) -> bool {
        self.shards.get(shard).lease().is_some()
    }

    pub fn get_value(&self, key: &str) -> Option<String> {
        self.store.get(key).unwrap().map(|value| String::from_utf8(value).unwrap())
    }
}

/// Writes a key through the leader of its shard.
pub fn write(nodes: &[&TestNode], key: &str, value: &str) {
    nodes[0].world.eventually("a write goes through", || {
        let shard = group_for_key(nodes[0].running_node().shards.slots(), key.as_bytes());
        let leader =
            nodes.iter().find(|place| place.running_node().is_leader_of(shard))?.running_node();
        let group = leader.shards.get(shard).group()?;
        let mut batch = WriteBatch::new();
        batch.set(key, value);
        let proposed = group.propose(Arc::new(batch), ProposalPrecondition::Anything);
        leader.run(proposed).ok()
    });
}

/// Waits until the cluster is stable, meaning that no replica is moving, every group has a leader
/// and the expected number of voters, and leadership is balanced.
pub fn await_stable(nodes: &[&TestNode], voters: usize, meta_voters: usize) {
    nodes[0].world.eventually("the cluster comes to rest", || {
        let topology = nodes[0].running_node().topology();
        let agreed =
            nodes.iter().all(|place| place.running_node().topology().epoch() == topology.epoch());
        let right = |(shard, group): (ShardId, &aryavarth_topology::Replicas)| {
            let wanted = if shard == META_GROUP { meta_voters } else { voters };
            group.running.is_none()
                && group.voters.len() == wanted
                && nodes.iter().filter(|place| place.running_node().is_leader_of(shard)).count()
                    == 1
        };
        let here = nodes.iter().all(|place| {
            let running = place.running_node();
            let mine: Vec<_> = topology.groups_on_node(place.id()).collect();
            running.shards.groups().map(|(shard, _)| shard).eq(mine)
        });
        let active: Vec<_> = nodes
            .iter()
            .filter(|place| {
                topology.node(place.id()).is_some_and(|node| node.state == NodeState::Active)
            })
            .collect();
        let led = active.iter().map(|place| {
            let shards = topology.groups().filter(|(shard, _)| *shard != META_GROUP);
            shards.filter(|(shard, _)| place.running_node().is_leader_of(*shard)).count()
        });
        let (least, most) = led.fold((usize::MAX, 0), |(l, m), n| (l.min(n), m.max(n)));
        (agreed && topology.groups().all(right) && here && most <= least + 1).then_some(())
    });
}

/// Waits until `key` has `value` on all replicas of its shard.
pub fn await_replicated(nodes: &[&TestNode], key: &str, value: &str) {
    nodes[0].world.eventually("a key is on all replicas", || {
        let shard = group_for_key(nodes[0].running_node().shards.slots(), key.as_bytes());
        let mut holders = nodes
            .iter()
            .filter(|place| place.running_node().shards.get(shard).group().is_some())
            .peekable();
        holders.peek()?;
        holders.all(|p| p.running_node().get_value(key).as_deref() == Some(value)).then_some(())
    });
}
