//! The promise of the status: if it is `ok`, any one node may fail, and writes continue within 5 s.
//!
//! Followers get slow disks or narrow links while clients write. Then a node fails, if it says `ok`.

use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_testkit::linearizability::Request;
use aryavarth_topology::status::Condition;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::client_protocol::{Style, Subject};
use super::cluster::{Cluster, TIMEOUT};
use super::machine::{Machine, MachineId};
use super::network_faults::{LinkFault, LinkFaults};
use super::world::World;

/// How long the followers are slow before the failure.
const SLOW_FOR: Duration = Duration::from_secs(6);
const PROMISE: Duration = Duration::from_secs(5);
const EFFECT_TIME: Duration = Duration::from_millis(30);
const NARROW: LinkFault = LinkFault::Narrow(8_000);

impl World {
    /// Leaves a machine off if it has failed one.
    pub(super) async fn check_failover(&mut self) -> Result<(), String> {
        self.cluster.await_leaders(self.cluster.elections()).await?;
        let Some(victim) = slow_down_followers(&mut self.cluster) else { return Ok(()) };
        let end = Instant::now() + SLOW_FOR;
        let is_early = |_: &Cluster| (Instant::now() < end).then(String::new);
        self.supervisor.await_none(&mut self.cluster, TIMEOUT, is_early).await?;
        let process = self.cluster.machines.get(&victim).and_then(Machine::process);
        let state = process.and_then(|it| it.running.server.summary()).map(|it| it.state);
        self.cluster.trace.note(format_args!("status with slow followers: {state:?}"));
        if state == Some(Condition::Ok) {
            self.cluster.crash(victim, CrashPlan::LoseUnsynced).await;
            let written = self.write_to_each_shard().await;
            written
                .map_err(|why| format!("the status was ok, and machine {victim} failed: {why}"))?;
        }
        self.cluster.environment.faulty_network.set_faults(LinkFaults::new());
        self.cluster.machines.values().for_each(|machine| machine.set_effect_time(Duration::ZERO));
        Ok(())
    }

    async fn write_to_each_shard(&self) -> Result<(), String> {
        let (judge, most) = (self.judge(), self.cluster.environment.sharding.most());
        let write = async |shard| {
            let subject = Subject::new(most, shard, 0);
            judge.insist_within(PROMISE, shard, &subject, Request::Add(1), Style::Plain).await
        };
        try_join_all(self.cluster.shards.iter().map(|shard| write(*shard))).await.map(drop)
    }
}

/// Slows down one or all of the other machines than the leader of the first shard. Returns a machine
/// whose failure would make them needed.
fn slow_down_followers(cluster: &mut Cluster) -> Option<MachineId> {
    let leader = cluster.machines.values().find(|it| it.leads_any(&cluster.shards[..1]))?.id;
    let others: Vec<_> = cluster.machines.keys().copied().filter(|id| *id != leader).collect();
    let others = cluster.random.choose(others.len(), &others);
    let slow = match cluster.random.below(4) {
        0 => {
            cluster.environment.faulty_network.set_faults([((leader, others[0]), NARROW)].into());
            return others.get(1).copied();
        }
        1 => &others[..1],
        _ => &others[..],
    };
    slow.iter().for_each(|id| cluster.machines[id].set_effect_time(EFFECT_TIME));
    Some(leader)
}
