//! Checks that a cluster whose status is `ok` resumes writes within 5 seconds after any single node
//! fails.
//!
//! Followers are given slow disks or low-bandwidth links while clients write. If the status is
//! still `ok`, a node is then crashed. Otherwise the node is shut down gracefully, and writes must
//! resume just as quickly.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_testkit::linearizability::Request;
use aryavarth_topology::status::ClusterCondition;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::client_protocol::{RequestStyle, TestRegister};
use super::cluster::{Cluster, TIMEOUT};
use super::machine::{Machine, MachineId};
use super::network_faults::{LinkFault, LinkFaults};
use super::world::ClusterSimulation;

/// How long the followers are slow before the failure.
const SLOW_FOR: Duration = Duration::from_secs(6);
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(5);
/// Time limit for a graceful shutdown. It is generous because slow followers must catch up while
/// clients keep writing, but stays below the five minutes after which a node stops even if they
/// have not caught up.
const STOP_TIMEOUT: Duration = Duration::from_secs(280);
const EFFECT_TIME: Duration = Duration::from_millis(30);
/// The time that a slow follower takes to apply each record when clients use collections. It is
/// shorter than the usual [`EFFECT_TIME`] because one collection command writes up to about 64
/// records. At the usual speed, applying just three such commands would exceed the failover limit
/// even without a failure.
const COLLECTION_EFFECT_TIME: Duration = Duration::from_millis(8);
const NARROW: LinkFault = LinkFault::Narrow(8_000);

impl ClusterSimulation {
    /// Runs the failover scenario. If it stops a machine, that machine is left powered off.
    pub(super) async fn check_failover(&mut self) -> Result<(), String> {
        self.cluster.await_leaders(self.cluster.election_time_limit()).await?;
        let effect_time =
            if self.collections.random.is_some() { COLLECTION_EFFECT_TIME } else { EFFECT_TIME };
        let Some(victim) = slow_down_followers(&mut self.cluster, effect_time) else {
            return Ok(());
        };
        let was_ok = self.status_at(victim) == Some(ClusterCondition::Ok);
        let end = Instant::now() + SLOW_FOR;
        let is_early = |_: &Cluster| (Instant::now() < end).then(String::new);
        self.supervisor.await_resolved(&mut self.cluster, TIMEOUT, is_early).await?;
        let state = self.status_at(victim);
        self.cluster.trace.record(format_args!("status with slow followers: {state:?}"));
        if state == Some(ClusterCondition::Ok) {
            let written = self.write_without(victim).await;
            written
                .map_err(|why| format!("the status was ok, and machine {victim} failed: {why}"))?;
        } else if was_ok {
            self.hand_over(victim).await?;
            let written = self.write_without(victim).await;
            written.map_err(|why| format!("machine {victim} stopped gracefully: {why}"))?;
        }
        self.cluster.environment.faulty_network.set_faults(LinkFaults::new());
        self.cluster
            .machines
            .values()
            .for_each(|machine| machine.set_apply_latency(Duration::ZERO));
        Ok(())
    }

    fn status_at(&self, machine: MachineId) -> Option<ClusterCondition> {
        Some(self.cluster.machines.get(&machine)?.process()?.running.server.health_summary()?.state)
    }

    async fn hand_over(&mut self, machine: MachineId) -> Result<(), String> {
        let Some(process) = self.cluster.machines.get(&machine).and_then(Machine::process) else {
            return Ok(());
        };
        let server = Arc::clone(&process.running.server);
        let stop = process.running.host.spawn(async move { server.transfer_leaderships().await });
        let waits =
            |_: &Cluster| (!stop.is_finished()).then(|| format!("machine {machine} does not stop"));
        self.supervisor.await_resolved(&mut self.cluster, STOP_TIMEOUT, waits).await
    }

    /// Crashes `victim`, and checks that a write to every shard succeeds within the failover limit.
    async fn write_without(&mut self, victim: MachineId) -> Result<(), String> {
        self.cluster.crash(victim, CrashPlan::LoseUnsynced).await;
        let judge = self.final_check_client();
        let most = self.cluster.environment.sharding.max_shards();
        let write = async |shard| {
            let subject = TestRegister::new(most, shard, 0);
            judge
                .request_with_retries_within(
                    MAX_FAILOVER_TIME,
                    shard,
                    &subject,
                    Request::Add(1),
                    RequestStyle::Plain,
                )
                .await
        };
        try_join_all(self.cluster.shards.iter().map(|shard| write(*shard))).await.map(drop)
    }
}

/// Slows down one or all machines other than the first shard's leader. Returns a machine whose
/// failure would make the slow ones necessary for a quorum.
fn slow_down_followers(cluster: &mut Cluster, effect_time: Duration) -> Option<MachineId> {
    let leader = cluster.machines.values().find(|it| it.leads_any_shard(&cluster.shards[..1]))?.id;
    let others: Vec<_> = cluster.machines.keys().copied().filter(|id| *id != leader).collect();
    let others = cluster.random.choose_multiple(others.len(), &others);
    let slow = match cluster.random.below(4) {
        0 => {
            cluster.environment.faulty_network.set_faults([((leader, others[0]), NARROW)].into());
            return others.get(1).copied();
        }
        1 => &others[..1],
        _ => &others[..],
    };
    slow.iter().for_each(|id| cluster.machines[id].set_apply_latency(effect_time));
    Some(leader)
}
