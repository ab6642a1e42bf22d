//! A scaling scenario for a large cluster in three zones. While serving clients, the cluster grows
//! from three nodes, loses a zone, and then shrinks to six nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_node::AdminRequest;
use aryavarth_replication::Timing;
use aryavarth_topology::{NodeId, ReplicationFactor, Sharding, desired_placement};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::final_checks::check_replicas_agree;
use super::machine::{Environment, MachineId, Settings};
use super::trace::TraceMode;
use super::world::ClusterSimulation;

const ZONES: u64 = 3;
const LAST_NODES: usize = 6;
const LOST_AFTER: Duration = Duration::from_secs(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);
const INTERVAL: Duration = Duration::from_millis(250);
/// The cluster is considered stable once no replica or leader has moved for this long.
const REST: Duration = Duration::from_secs(5);

/// Statistics of the cluster once it has stabilized after a scaling event.
#[derive(Clone, Debug)]
pub struct PhaseStats {
    pub nodes: usize,
    pub shards: usize,
    /// Simulated time until the last replica or leader moved.
    pub took: Duration,
    pub epoch: u64,
    /// Storage imbalance: the largest number of slots stored by one node, divided by the mean.
    pub held: f64,
    /// Leadership imbalance: the largest number of slots led by one node, divided by the mean.
    pub led: f64,
}

impl fmt::Display for PhaseStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PhaseStats { nodes, shards, took, epoch, held, led } = self;
        write!(f, "{nodes} nodes, {shards} shards after {took:.0?}, epoch {epoch}; ")?;
        write!(f, "a node holds {held:.2} and leads {led:.2} times the mean")
    }
}

impl ClusterSimulation {
    pub fn for_large_cluster(seed: u64, trace_mode: TraceMode) -> ClusterSimulation {
        let mut world = ClusterSimulation::new(seed, trace_mode);
        let cluster = &mut world.cluster;
        let lost_after = LOST_AFTER.as_millis() as u64;
        let settings = Settings {
            lost_after,
            zones: ZONES,
            segment_size: Some(256 << 10),
            ..Settings::without_background_work()
        };
        let random = cluster.random.fork();
        cluster.environment = Environment::new(trace_mode, random, Sharding::DEFAULT, settings);
        cluster.environment.timing = Timing::default();
        cluster.trace = cluster.environment.trace.clone();
        cluster.shards = Sharding::DEFAULT.max_shards().shards().collect();
        cluster.factor = ReplicationFactor::Three;
        cluster.members.clear();
        world.collections.random = None;
        world
    }

    /// Runs the scaling scenario, growing the cluster to the given number of nodes and calling
    /// `report` after each phase. Fails with the first violated guarantee.
    pub async fn run_scaling_scenario(
        &mut self,
        nodes: u64,
        mut report: impl FnMut(PhaseStats),
    ) -> Result<(), String> {
        report(self.grow_to(ZONES).await?);
        let clients = self.spawn_clients();
        report(self.grow_to(nodes).await?);
        report(self.lose_zone().await?);
        report(self.shrink().await?);
        self.stop_clients(clients).await?;
        for &range in &self.cluster.shards {
            self.final_check_client().check_shard_available(range).await?;
        }
        check_replicas_agree(&self.cluster).await?;
        self.check_history()
    }

    async fn grow_to(&mut self, nodes: u64) -> Result<PhaseStats, String> {
        let begun = Instant::now();
        let first = self.cluster.members.len() as u64 + 1;
        let new: Vec<MachineId> = (first..=nodes).map(MachineId).collect();
        self.cluster.members.extend(&new);
        self.supervisor.join(&mut self.cluster, &new).await?;
        self.await_rest(begun).await
    }

    /// Permanently removes all machines in the zone of the node that bootstrapped the cluster.
    async fn lose_zone(&mut self) -> Result<PhaseStats, String> {
        let cluster = &mut self.cluster;
        let begun = Instant::now();
        for id in cluster.members.clone().into_iter().filter(|id| id.0 % ZONES == 1) {
            cluster.crash(id, CrashPlan::LoseUnsynced).await;
            cluster.members.remove(&id);
            cluster.machines.remove(&id);
        }
        cluster.await_leaders(cluster.election_time_limit()).await?;
        self.await_rest(begun).await
    }

    /// Removes the oldest nodes concurrently until only `LAST_NODES` remain.
    async fn shrink(&mut self) -> Result<PhaseStats, String> {
        let cluster = &mut self.cluster;
        let begun = Instant::now();
        while cluster.members.len() > LAST_NODES
            && let Some(id) = cluster.members.pop_first()
        {
            let node = cluster.machines[&id].node_id().ok_or("a node has ended")?;
            while let Err(why) = remove(cluster, node).await {
                if begun.elapsed() > PHASE_TIMEOUT {
                    return Err(format!("node {node} is not removed: {why}"));
                }
                cluster.sleep(INTERVAL).await?;
            }
        }
        let phase = self.await_rest(begun).await?;
        self.cluster.machines.retain(|_, machine| !machine.is_off());
        Ok(phase)
    }

    async fn await_rest(&mut self, begun: Instant) -> Result<PhaseStats, String> {
        let mut last = None;
        let mut since = Instant::now();
        while begun.elapsed() < PHASE_TIMEOUT {
            self.cluster.sleep(INTERVAL).await?;
            self.cluster.advance_clocks(INTERVAL);
            self.supervisor.supervise(&mut self.cluster).await;
            let epoch = self.cluster.directory.newest_topology().map(|topology| topology.epoch());
            let now = Some((epoch, self.cluster.environment.raft_checker.election_count()));
            if now != last {
                (last, since) = (now, Instant::now());
            } else if since.elapsed() >= REST
                && let Some(phase) = stats_if_converged(&self.cluster, since - begun)
            {
                return Ok(phase);
            }
        }
        Err(format!("the cluster does not come to rest: {:?}", self.cluster.placement_mismatch()))
    }
}

async fn remove(cluster: &Cluster, node: NodeId) -> Result<(), String> {
    let staying = cluster.members.last().and_then(|id| cluster.directory.get(*id));
    let running = staying.ok_or("a node has ended")?;
    let request = async move { running.server.request(AdminRequest::Remove(node.0)).await };
    let answer = running.host.spawn(request).await.map_err(|error| error.to_string())?;
    answer.map_err(|error| error.to_string())
}

/// Returns the cluster's statistics, or `None` if some shard has not reached its desired placement.
fn stats_if_converged(cluster: &Cluster, took: Duration) -> Option<PhaseStats> {
    let topology =
        cluster.directory.newest_topology().filter(|_| cluster.placement_mismatch().is_none())?;
    let map = topology.shards();
    let wanted = desired_placement(&topology);
    let mut held = BTreeMap::new();
    let mut led = BTreeMap::new();
    for (shard, group) in topology.groups() {
        let width = map.slot_range_count(shard);
        if group.voters != wanted[&shard] {
            return None;
        }
        let leader = cluster.machines.values().find(|machine| machine.leads_any_shard(&[shard]))?;
        *led.entry(leader.node_id()?).or_default() += width;
        group.voters.iter().for_each(|node| *held.entry(*node).or_default() += width);
    }
    let nodes = cluster.members.len();
    let ratio = |ranges: BTreeMap<NodeId, u16>| {
        let most = ranges.values().copied().max().unwrap_or(0);
        f64::from(most) * nodes as f64 / f64::from(ranges.values().sum::<u16>())
    };
    let shards = map.count();
    let epoch = topology.epoch().0;
    Some(PhaseStats { nodes, shards, took, epoch, held: ratio(held), led: ratio(led) })
}
