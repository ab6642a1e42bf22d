//! The actions that end injected faults. The nemesis schedules them and the supervisor applies
//! them.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::sim::{CrashPlan, Random};
use aryavarth_replication::simulation::LatencyRanges;

use super::cluster::Cluster;
use super::machine::{MAX_SKEW, MachineId};
use super::supervisor::Supervisor;

#[derive(Clone, Copy, Debug)]
pub enum RecoveryAction {
    Start(MachineId),
    /// Crashes the machine and starts it again.
    Restart(MachineId),
    Resume(MachineId),
    /// Lets the machine's frozen thread or disk continue.
    Thaw(MachineId),
    HealNetwork,
    RestoreDiskSpeed(MachineId),
    FreeDisk(MachineId),
    /// Resets the machine's wall clock to the correct time.
    SetClock(MachineId),
}

impl RecoveryAction {
    pub async fn apply(self, cluster: &mut Cluster, supervisor: &mut Supervisor) {
        cluster.trace.record(format_args!("recovery: {self:?}"));
        match self {
            RecoveryAction::Start(node) => supervisor.start(cluster, node).await,
            RecoveryAction::Restart(node) => {
                crash_randomly(cluster, node).await;
                supervisor.start(cluster, node).await;
            }
            RecoveryAction::Thaw(node) => {
                if let Some(machine) = cluster.machines.get(&node) {
                    machine.set_frozen_activity(None);
                }
            }
            RecoveryAction::Resume(node) => {
                if let Some(machine) = cluster.machines.get(&node) {
                    machine.resume();
                }
            }
            RecoveryAction::HealNetwork => {
                cluster.environment.faulty_network.set_disconnected_links(BTreeSet::new())
            }
            RecoveryAction::FreeDisk(node) => {
                if let Some(machine) = cluster.machines.get(&node) {
                    machine.disk().set_capacity(u64::MAX);
                }
            }
            RecoveryAction::SetClock(node) => {
                cluster.wrong_clocks.remove(&node);
                if let Some(machine) = cluster.machines.get(&node) {
                    let skew = cluster.random.below(MAX_SKEW);
                    machine.disk().set_wall_clock(UnixMillis(cluster.today.0 + skew));
                }
            }
            RecoveryAction::RestoreDiskSpeed(node) => {
                if let Some(machine) = cluster.machines.get_mut(&node) {
                    machine.set_disk_latency(LatencyRanges { sync: 1..=4, work: 0..=5 });
                    machine.set_apply_latency(Duration::ZERO);
                }
            }
        }
    }
}

/// Crashes a machine with a random crash plan, which determines how many of its unsynced writes
/// survive.
pub async fn crash_randomly(cluster: &mut Cluster, machine: MachineId) {
    let plan = plan(&mut cluster.random);
    cluster.crash(machine, plan).await;
}

fn plan(random: &mut Random) -> CrashPlan {
    match random.below(8) {
        0 => CrashPlan::KillProcess,
        1 => CrashPlan::KeepAll,
        2 => CrashPlan::KeepSubset(random.u64()),
        3 => CrashPlan::TearEach(random.u64()),
        4 => CrashPlan::TearSectors(random.u64()),
        5 => CrashPlan::LoseNames,
        _ => CrashPlan::LoseUnsynced,
    }
}
