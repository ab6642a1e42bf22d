//! Injects random faults into the cluster and schedules the recovery from each one.

use std::collections::BTreeSet;

use aryavarth::disk::sim::{CallKind, Fault, SyncFailureMode};
use aryavarth::{KvStore, UnixMillis};
use aryavarth_replication::entry_log::EntryIndex;
use aryavarth_replication::simulation::LatencyRanges;
use aryavarth_replication::{Activity, MemberRole, NodeId};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::disk_corruption::corrupt_disk;
use super::machine::MachineId;
use super::network_faults::{LinkFault, NetworkQuality};
use super::operator::Operator;
use super::recovery::{RecoveryAction, crash_randomly};
use super::supervisor::Supervisor;

/// The slowest and fastest clock rates, in millionths of the correct rate. Leader leases can
/// tolerate the drift between these two rates.
const SLOWEST: u64 = 953_000;
const FASTEST: u64 = 1_047_000;

pub(super) const SLOW_DISK: LatencyRanges = LatencyRanges { sync: 20..=250, work: 0..=100 };

#[derive(Clone, Copy, Debug)]
enum FaultKind {
    Crash,
    PowerCut,
    Pause,
    Stall,
    Partition,
    NetworkQuality,
    NarrowLinks,
    Clock,
    WallClock,
    SlowDisk,
    FullDisk,
    FailedSync,
    Purge,
    Compact,
    Checkpoint,
    Transfer,
    GracefulStop,
    Replace,
    CorruptDisk,
}

/// Each fault with its relative frequency.
const FAULTS: [(FaultKind, u64); 19] = [
    (FaultKind::Crash, 14),
    (FaultKind::PowerCut, 3),
    (FaultKind::Pause, 14),
    (FaultKind::Stall, 4),
    (FaultKind::Partition, 16),
    (FaultKind::NetworkQuality, 6),
    (FaultKind::NarrowLinks, 4),
    (FaultKind::Clock, 5),
    (FaultKind::WallClock, 4),
    (FaultKind::SlowDisk, 4),
    (FaultKind::FullDisk, 4),
    (FaultKind::FailedSync, 3),
    (FaultKind::Purge, 12),
    (FaultKind::Compact, 5),
    (FaultKind::Checkpoint, 4),
    (FaultKind::Transfer, 6),
    (FaultKind::GracefulStop, 4),
    (FaultKind::Replace, 4),
    (FaultKind::CorruptDisk, 3),
];

/// Relative frequency of disk corruption in clusters whose nodes replace themselves automatically.
const SELF_REPLACING_CORRUPTION_WEIGHT: u64 = 10;

pub struct Nemesis {
    /// A copy of `FAULTS` with the frequencies adjusted for this cluster's configuration.
    faults: [(FaultKind, u64); FAULTS.len()],
    /// The maximum time between two faults, in milliseconds.
    between: u64,
    next: Instant,
}

impl Nemesis {
    /// Makes the network unreliable, and schedules the first fault.
    pub fn begin(cluster: &mut Cluster) -> Nemesis {
        let faults = FAULTS.map(|(fault_kind, weight)| match fault_kind {
            // Inject disk corruption more often if corrupt nodes are replaced automatically,
            // because the cluster then recovers without an operator.
            FaultKind::CorruptDisk if cluster.replaces_corrupt_nodes() => {
                (fault_kind, SELF_REPLACING_CORRUPTION_WEIGHT)
            }
            FaultKind::Stall if !cluster.has_stalls => (fault_kind, 0),
            _ => (fault_kind, weight),
        });
        change_network(cluster);
        let between = *cluster.random.pick(&[400, 900, 1_800]);
        Nemesis { faults, between, next: Instant::now() + cluster.random.millis(100..=between) }
    }

    /// Injects one fault, if it is due.
    pub async fn inject_if_due(
        &mut self,
        cluster: &mut Cluster,
        supervisor: &mut Supervisor,
        operator: &mut Operator,
    ) {
        if Instant::now() < self.next {
            return;
        }
        let total: u64 = self.faults.iter().map(|(_, weight)| weight).sum();
        let mut place = cluster.random.below(total);
        let found = self.faults.iter().find(|(_, weight)| {
            let here = place < *weight;
            place = place.saturating_sub(*weight);
            here
        });
        let (fault_kind, _) = found.expect("the place is below the total");
        cluster.trace.record(format_args!("fault: {fault_kind:?}"));
        match fault_kind {
            FaultKind::Crash => crash_some(cluster, supervisor).await,
            FaultKind::PowerCut => cut_power(cluster, supervisor).await,
            FaultKind::Pause => pause_some(cluster, supervisor),
            FaultKind::Stall => stall_some(cluster, supervisor),
            FaultKind::Partition => partition(cluster, supervisor),
            FaultKind::NetworkQuality => change_network(cluster),
            FaultKind::NarrowLinks => narrow_some(cluster, supervisor),
            FaultKind::Clock => change_clock(cluster),
            FaultKind::WallClock => change_wall_clock(cluster, supervisor).await,
            FaultKind::SlowDisk => slow_disk(cluster, supervisor),
            FaultKind::FullDisk => fill_disk(cluster, supervisor),
            FaultKind::FailedSync => fail_sync(cluster, supervisor),
            FaultKind::Purge => purge(cluster),
            FaultKind::Compact => maintain(cluster, "compacted", |it| it.compact().is_ok()),
            FaultKind::Checkpoint => maintain(cluster, "checkpoint", |it| it.checkpoint().is_ok()),
            FaultKind::Transfer => transfer(cluster),
            FaultKind::GracefulStop => stop_gracefully(cluster, supervisor),
            FaultKind::Replace => operator.replace(cluster, supervisor).await,
            FaultKind::CorruptDisk if operator.is_replacing_node() => {}
            FaultKind::CorruptDisk => corrupt_disk(cluster),
        }
        self.next = Instant::now() + cluster.random.millis(50..=self.between);
    }
}

fn change_network(cluster: &mut Cluster) {
    cluster.environment.faulty_network.set_quality(NetworkQuality::randomized(&mut cluster.random));
}

fn running(cluster: &Cluster) -> Vec<MachineId> {
    let running = cluster.machines.values().filter(|machine| machine.process().is_some());
    running.map(|machine| machine.id).collect()
}

/// Picks a random running machine as the target of a fault, preferring leaders.
fn victim(cluster: &mut Cluster) -> Option<MachineId> {
    let running = running(cluster);
    let leads = |id: &MachineId| cluster.machines[id].leads_any_shard(&cluster.shards);
    let leaders: Vec<MachineId> = running.iter().copied().filter(leads).collect();
    let from = if !leaders.is_empty() && cluster.random.chance(600) { leaders } else { running };
    (!from.is_empty()).then(|| *cluster.random.pick(&from))
}

async fn crash_some(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    crash_randomly(cluster, victim).await;
    // If lost nodes are replaced automatically, allow outages long enough for the node to be
    // declared lost.
    let longest = if cluster.is_node_loss_detection_enabled() { 8_000 } else { 2_500 };
    let off = cluster.random.millis(10..=longest);
    supervisor.schedule_recovery(off, RecoveryAction::Start(victim));
}

/// Cuts the power to all machines simultaneously.
async fn cut_power(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    for victim in running(cluster) {
        crash_randomly(cluster, victim).await;
        let off = cluster.random.millis(10..=600);
        supervisor.schedule_recovery(off, RecoveryAction::Start(victim));
    }
}

fn pause_some(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    cluster.machines[&victim].pause();
    let span = cluster.random.millis(50..=1_500);
    supervisor.schedule_recovery(span, RecoveryAction::Resume(victim));
}

/// Freezes the disk or one thread of a node, usually for long enough that its watchdog notices.
fn stall_some(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    let activity = *cluster.random.pick(&[Activity::Disk, Activity::SyncThread, Activity::Worker]);
    cluster.machines[&victim].set_frozen_activity(Some(activity));
    let span = cluster.random.millis(2_000..=6_000);
    supervisor.schedule_recovery(span, RecoveryAction::Thaw(victim));
}

fn partition(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let all: Vec<MachineId> = cluster.machines.keys().copied().collect();
    let both = |a: MachineId, b: MachineId| [(a, b), (b, a)];
    let between = |some: &[MachineId], others: &[MachineId]| -> BTreeSet<(MachineId, MachineId)> {
        let pairs = some.iter().flat_map(|a| others.iter().flat_map(|b| both(*a, *b)));
        pairs.collect()
    };
    let shuffled = cluster.random.choose_multiple(all.len(), &all);
    let cut = match cluster.random.below(5) {
        // Split the cluster into two halves that cannot reach each other.
        0 | 1 => {
            let (some, others) = shuffled.split_at(all.len() / 2);
            between(some, others)
        }
        // Isolate one node in one direction, so that it either cannot receive or cannot send.
        2 => {
            let Some(victim) = victim(cluster) else { return };
            let deaf = cluster.random.chance(500);
            let others = all.iter().filter(|other| **other != victim);
            others.map(|o| if deaf { (*o, victim) } else { (victim, *o) }).collect()
        }
        // Split the cluster into two halves, bridged by one node that both can reach.
        3 => {
            let rest = &shuffled[1..];
            let (some, others) = rest.split_at(rest.len() / 2);
            between(some, others)
        }
        // Cut a random set of one-way links.
        _ => {
            let pairs: Vec<_> = all
                .iter()
                .flat_map(|a| all.iter().map(|b| (*a, *b)))
                .filter(|(a, b)| a != b)
                .collect();
            pairs.into_iter().filter(|_| cluster.random.chance(300)).collect()
        }
    };
    cluster.trace.record(format_args!("cut {cut:?}"));
    cluster.environment.faulty_network.set_disconnected_links(cut);
    let span = cluster.random.millis(100..=3_000);
    supervisor.schedule_recovery(span, RecoveryAction::HealNetwork);
}

fn narrow_some(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    throttle_links(cluster, victim);
    let span = cluster.random.millis(500..=3_000);
    supervisor.schedule_recovery(span, RecoveryAction::HealNetwork);
}

/// Throttles the bandwidth of all links to and from `machine`, and heals all other links.
pub(super) fn throttle_links(cluster: &mut Cluster, machine: MachineId) {
    let fault = LinkFault::Narrow(*cluster.random.pick(&[8_000, 32_000]));
    let links = cluster.machines.keys().flat_map(|other| [(machine, *other), (*other, machine)]);
    cluster.environment.faulty_network.set_faults(links.map(|link| (link, fault)).collect());
}

fn change_clock(cluster: &mut Cluster) {
    let Some(victim) = victim(cluster) else { return };
    let rate = cluster.random.within(&(SLOWEST..=FASTEST));
    if let Some(machine) = cluster.machines.get_mut(&victim) {
        machine.set_clock_rate(u32::try_from(rate).unwrap_or(1_000_000));
    }
}

async fn change_wall_clock(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    // Only a minority of the nodes may have a wrong wall clock at any time.
    cluster.wrong_clocks.insert(victim);
    if 2 * cluster.wrong_clocks.len() >= cluster.members.len() {
        cluster.wrong_clocks.remove(&victim);
        return;
    }
    let now = cluster.today.0;
    let longest = *cluster.random.pick(&[10_000, 48 * 3_600_000]);
    let span = cluster.random.below(longest);
    let moved = if cluster.random.chance(500) { now + span } else { now.saturating_sub(span) };
    cluster.machines[&victim].disk().set_wall_clock(UnixMillis(moved));
    if cluster.random.chance(500) {
        // Restart the node, because a process only reads the wall clock at startup.
        crash_randomly(cluster, victim).await;
        supervisor.start(cluster, victim).await;
    }
    let span = cluster.random.millis(200..=8_000);
    supervisor.schedule_recovery(span, RecoveryAction::SetClock(victim));
}

fn slow_disk(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    if let Some(machine) = cluster.machines.get_mut(&victim) {
        machine.set_disk_latency(SLOW_DISK);
        machine.set_apply_latency(cluster.random.millis(0..=10));
    }
    let span = cluster.random.millis(200..=3_000);
    supervisor.schedule_recovery(span, RecoveryAction::RestoreDiskSpeed(victim));
}

fn fill_disk(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    let span = cluster.random.millis(200..=3_000);
    // Sometimes fill every disk, because disks of equal size tend to fill up at the same time.
    let all = span.as_millis().is_multiple_of(3);
    let full: Vec<MachineId> =
        cluster.machines.keys().copied().filter(|id| all || *id == victim).collect();
    for machine in full {
        cluster.machines[&machine].disk().fill();
        supervisor.schedule_recovery(span, RecoveryAction::FreeDisk(machine));
    }
}

fn fail_sync(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    let fault = Fault::SyncFails(SyncFailureMode::Dropped);
    cluster.machines[&victim].disk().fail_next(CallKind::Sync, fault);
    let span = cluster.random.millis(200..=1_500);
    supervisor.schedule_recovery(span, RecoveryAction::Restart(victim));
}

fn purge(cluster: &mut Cluster) {
    let Some(victim) = victim(cluster) else { return };
    let kept = cluster.random.below(20);
    let machine = &cluster.machines[&victim];
    let Some(process) = machine.process() else { return };
    for shard in &cluster.shards {
        let Some(group) = machine.raft_group(*shard) else { continue };
        let applied = group.last_applied().map_or(0, |applied| applied.index.0);
        process.running.host.spawn(async move {
            // Ignore errors, because the Raft group may have stopped.
            let _ = group.purge(EntryIndex(applied.saturating_sub(kept))).await;
        });
    }
}

/// Runs maintenance work on the store of a node. `what` names it in the trace.
fn maintain(cluster: &mut Cluster, what: &str, work: fn(&KvStore) -> bool) {
    let Some(victim) = victim(cluster) else { return };
    let Some(process) = cluster.machines[&victim].process() else { return };
    let done = process.running.host.enter(|| work(&process.store));
    cluster.trace.record(format_args!("m{victim} {what}: {done}"));
}

fn transfer(cluster: &mut Cluster) {
    let shard = *cluster.random.pick(&cluster.shards);
    let leader = cluster.machines.values().find(|machine| machine.leads_any_shard(&[shard]));
    let Some((id, process, group)) = leader.and_then(|machine| {
        Some((machine.node_id()?, machine.process()?, machine.raft_group(shard)?))
    }) else {
        return;
    };
    let members = group.status().members.into_iter();
    let voters = members.filter(|member| member.role == MemberRole::Voter);
    let others: Vec<NodeId> = voters.map(|m| m.node).filter(|to| *to != id).collect();
    if others.is_empty() {
        return;
    }
    let to = *cluster.random.pick(&others);
    process.running.host.spawn(async move {
        // Ignore errors, because the target may not win the election.
        let _ = group.transfer_leadership_to(to).await;
    });
}

/// Makes a random node transfer leadership of its shards and then restart.
fn stop_gracefully(cluster: &mut Cluster, supervisor: &mut Supervisor) {
    let Some(victim) = victim(cluster) else { return };
    let Some(process) = cluster.machines[&victim].process() else { return };
    let server = std::sync::Arc::clone(&process.running.server);
    process.running.host.spawn(async move { server.transfer_leaderships().await });
    let span = cluster.random.millis(200..=3_000);
    supervisor.schedule_recovery(span, RecoveryAction::Restart(victim));
}
