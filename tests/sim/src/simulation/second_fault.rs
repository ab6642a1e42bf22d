//! A scenario in which one node is down while another is being replaced over throttled links or
//! onto a slow disk.
//!
//! Randomly injected faults end too soon for a replica to count as missing, so this scenario
//! provides a longer outage.

use std::time::Duration;

use tokio::time::Instant;

use super::cluster::{Cluster, PLACEMENT_TIMEOUT};
use super::copy_checker::GRACE;
use super::machine::MachineId;
use super::nemesis::{SLOW_DISK, throttle_links};
use super::recovery::{RecoveryAction, crash_randomly};
use super::world::ClusterSimulation;

/// Time allowed for copying a shard to a new node.
const COPY_TIME: Duration = Duration::from_secs(5);

impl ClusterSimulation {
    /// Crashes one machine while another is being replaced. Returns without restarting the crashed
    /// machine or waiting for the replacement to finish.
    pub(super) async fn fail_during_replacement(&mut self) -> Result<(), String> {
        self.operator.await_replacements(&mut self.cluster, &mut self.supervisor).await?;
        self.supervisor
            .await_resolved(&mut self.cluster, PLACEMENT_TIMEOUT, Cluster::placement_mismatch)
            .await?;
        let members: Vec<MachineId> = self.cluster.members.iter().copied().collect();
        let [leaving, failing] = self.cluster.random.choose_multiple(2, &members)[..] else {
            return Ok(());
        };
        if self.cluster.random.chance(500) {
            crash_randomly(&mut self.cluster, failing).await;
            self.continue_for(GRACE).await?;
            self.replace_slowly(leaving).await;
            self.continue_for(COPY_TIME).await
        } else {
            self.replace_slowly(leaving).await;
            let moment = self.cluster.random.millis(0..=2_500);
            self.continue_for(moment).await?;
            crash_randomly(&mut self.cluster, failing).await;
            self.continue_for(GRACE + COPY_TIME).await
        }
    }

    async fn replace_slowly(&mut self, leaving: MachineId) {
        let ClusterSimulation { cluster, supervisor, operator, .. } = self;
        operator.replace_machine(cluster, supervisor, leaving).await;
        let Some((&new, machine)) = cluster.machines.iter_mut().next_back() else { return };
        if cluster.random.chance(500) {
            machine.set_disk_latency(SLOW_DISK);
            supervisor.schedule_recovery(PLACEMENT_TIMEOUT, RecoveryAction::RestoreDiskSpeed(new));
        } else {
            throttle_links(cluster, new);
        }
    }

    async fn continue_for(&mut self, span: Duration) -> Result<(), String> {
        let end = Instant::now() + span;
        while Instant::now() < end {
            self.tick().await;
            self.cluster.check_invariants()?;
        }
        Ok(())
    }
}
