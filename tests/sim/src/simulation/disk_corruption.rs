//! Injects disk corruption by changing bytes or making them unreadable.
//!
//! ```text
//!  while running  Reading a corrupt key returns an error. A corrupt Raft log stops its group.
//!                 Corruption in data that is never read has no effect.
//!  at startup     The node refuses to start and reports where the corruption is, unless a
//!                 checkpoint lets it skip that part of the log.
//!  finally        The machine is turned off and replaced, as an operator would do. With automatic
//!                 replacement, the node instead repairs its data or rejoins as a new node.
//! ```
//!
//! The number of machines that are corrupt at the same time never exceeds what the cluster can
//! tolerate.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth::{KvStore, SEGMENTS, WriteBatch, WriteEffect};
use tokio::time::Instant;

use super::cluster::{Cluster, PLACEMENT_TIMEOUT, TICK};
use super::machine::{MachineId, data_dir};
use super::operator::Operator;
use super::supervisor::Supervisor;

/// Size in bytes of a disk sector, which is corrupted as a unit.
const SECTOR: u64 = 512;
/// Minimum size in bytes of a segment that may be corrupted.
const MIN_SEGMENT_BYTES: u64 = 3 * SECTOR;

/// The most severe damage that has been injected into any disk during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDamage {
    None,
    Corruption,
    /// A wrong value was stored with a valid checksum.
    Forgery,
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    /// One bit is flipped.
    Flipped,
    /// A sector contains zeros.
    Zeroed,
    /// A sector contains the bytes of another one.
    Misplaced,
    /// A sector cannot be read.
    Unreadable,
}

const CORRUPTIONS: [Corruption; 4] =
    [Corruption::Flipped, Corruption::Zeroed, Corruption::Misplaced, Corruption::Unreadable];

/// Corrupts the disk of a random machine, if the cluster can tolerate losing one more disk.
pub fn corrupt_disk(cluster: &mut Cluster) {
    let whole = cluster.members.iter().copied().filter(|id| !cluster.corrupt.contains_key(id));
    let whole: Vec<MachineId> = whole.collect();
    let spared = usize::from(cluster.factor.get() - 1) / 2;
    if cluster.members.len() - whole.len() >= spared {
        return;
    }
    // Do not corrupt a disk while replicas are still being placed. A node that replaces a lost one
    // may not have caught up, so the corrupted disk could hold the only copy of some entries.
    if cluster.is_node_loss_detection_enabled() && cluster.placement_mismatch().is_some() {
        return;
    }
    let victim = *cluster.random.pick(&whole);
    let Some(machine) = cluster.machines.get(&victim) else { return };
    let Some(node) = cluster.environment.node_locations.latest_node_id(victim) else { return };
    let times = 1 + cluster.random.below(3);
    for _ in 0..times {
        if let Some(answered) = corrupt(machine.disk(), &mut cluster.random) {
            cluster.trace.record(format_args!("m{victim} {answered}"));
            cluster.corrupt.insert(victim, node);
            cluster.harm = DiskDamage::Corruption;
        }
    }
}

/// Turns off corrupt machines, and replaces them.
pub async fn replace_corrupt_machines(
    cluster: &mut Cluster,
    supervisor: &mut Supervisor,
    operator: &mut Operator,
) -> Result<(), String> {
    let corrupt: Vec<MachineId> = cluster.corrupt.keys().copied().collect();
    for victim in &corrupt {
        cluster.crash(*victim, CrashPlan::LoseUnsynced).await;
    }
    let last = cluster.members.iter().rev().find(|member| !corrupt.contains(member)).copied();
    if let Some(machine) = last {
        supervisor.await_joined(cluster, machine).await?;
    }
    for victim in corrupt {
        // Skip a corrupt machine that is already leaving the cluster.
        if cluster.members.contains(&victim) {
            operator.replace_machine(cluster, supervisor, victim).await;
            let newest = cluster.members.last().copied();
            supervisor.await_joined(cluster, newest.unwrap_or(victim)).await?;
        }
    }
    operator.await_replacements(cluster, supervisor).await
}

/// Waits until each corrupt machine has either rejoined as a new node, or has been repaired and
/// survived a restart.
pub async fn await_repaired(
    cluster: &mut Cluster,
    supervisor: &mut Supervisor,
) -> Result<(), String> {
    let scrub = Duration::from_secs(2 * cluster.environment.settings.scrub_period);
    let mut look = Instant::now() + scrub;
    let deadline = Instant::now() + PLACEMENT_TIMEOUT;
    let mut restarted = BTreeSet::new();
    while let Some((machine, node)) = cluster.corrupt.first_key_value().map(|(m, n)| (*m, *n)) {
        if Instant::now() > deadline {
            let standing = cluster.status_report();
            return Err(format!(
                "machine {machine} is corrupt still, though all is well: {standing}"
            ));
        }
        tokio::time::sleep(TICK).await;
        supervisor.supervise(cluster).await;
        cluster.check_invariants()?;
        if cluster.machines[&machine].node_id().is_some_and(|now| now != node) {
            cluster.corrupt.remove(&machine);
        } else if Instant::now() > look
            && cluster.machines[&machine].node_id().is_some()
            && !cluster.machines[&machine].is_corrupt()
        {
            if restarted.insert(machine) {
                cluster.crash(machine, CrashPlan::LoseUnsynced).await;
                supervisor.start(cluster, machine).await;
            } else {
                cluster.corrupt.remove(&machine);
            }
            look = Instant::now() + scrub;
        }
    }
    Ok(())
}

/// Corrupts a random location in a segment. The end of the log is avoided, because corruption there
/// is indistinguishable from a torn write after an unclean shutdown.
fn corrupt(disk: &SimDisk, random: &mut Random) -> Option<String> {
    let segments = disk.files().into_iter().map(|(path, _)| path);
    let segments = segments.filter(|path| path.extension().is_some_and(|ending| ending == "seg"));
    // Ignore the segments of a corrupt store that has been moved aside.
    let segments = segments.filter(|path| path.starts_with(data_dir().join(SEGMENTS)));
    let mut segments: Vec<_> = segments.collect();
    segments.sort();
    if segments.len() > 1 {
        segments.pop();
    }
    let path = segments.get(usize::try_from(random.below(segments.len().max(1) as u64)).ok()?)?;
    let contents = disk.contents(path);
    let used = contents.iter().rposition(|byte| *byte != 0)? as u64;
    if used < MIN_SEGMENT_BYTES {
        return None;
    }
    let place = random.below(used / 2);
    let sector = place / SECTOR * SECTOR;
    let corruption = *random.pick(&CORRUPTIONS);
    match corruption {
        Corruption::Flipped => disk.flip_bit(path, place, u8::try_from(random.below(8)).ok()?),
        Corruption::Zeroed => disk.overwrite(path, sector, &[0; SECTOR as usize]),
        Corruption::Misplaced => {
            let from = usize::try_from(random.below(used / 2) / SECTOR * SECTOR).ok()?;
            let other = contents.get(from..from + SECTOR as usize)?.to_vec();
            disk.overwrite(path, sector, &other);
        }
        Corruption::Unreadable => disk.make_unreadable(path, sector, SECTOR),
    }
    Some(format!("bits flip: {corruption:?} at {place} of {used} in {}", path.display()))
}

/// Returns the file and offset of every occurrence of `bytes` in the store's segments.
pub fn find_in_segments(disk: &SimDisk, bytes: &[u8]) -> Vec<(PathBuf, u64)> {
    let segments = data_dir().join(SEGMENTS);
    let mut places = Vec::new();
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with(&segments)) {
        let contents = disk.contents(path);
        let found = (0..).zip(contents.windows(bytes.len())).filter(|it| it.1 == bytes);
        places.extend(found.map(|(offset, _)| (path.clone(), offset)));
    }
    places
}

/// Checks that no node has reported corruption that the simulation did not inject. A replica may be
/// found to disagree with the majority only if a value was forged, and replica digests may differ
/// only if a disk was damaged.
pub fn check_no_spurious_corruption(cluster: &Cluster) -> Result<(), String> {
    for (id, machine) in &cluster.machines {
        let Some(member) = machine.process().and_then(|it| it.running.server.node()?.member())
        else {
            continue;
        };
        let counts = member.repair_counts();
        if counts.outvoted.load(Ordering::Relaxed) > 0 && cluster.harm != DiskDamage::Forgery {
            return Err(format!("machine {id} has found a replica that differs"));
        }
        if counts.mismatches.load(Ordering::Relaxed) > 0 && cluster.harm == DiskDamage::None {
            return Err(format!("machine {id} has found digests that differ"));
        }
    }
    Ok(())
}

/// Changes values directly in one store, bypassing replication. See
/// [`ScriptedCluster::tamper_with_values`](super::ScriptedCluster::tamper_with_values).
pub fn tamper_with_values(store: &KvStore, old: &str, new: Option<&str>) -> aryavarth::Result<()> {
    let mut batch = WriteBatch::new();
    for info in store.keyspaces() {
        let keyspace = store.keyspace(&info.name, info.kind)?;
        for entry in keyspace.iter() {
            let entry = entry?;
            let Some(start) = entry.value.strip_suffix(old.as_bytes()) else { continue };
            let value = new.map(|new| [start, new.as_bytes()].concat());
            let set =
                |value| WriteEffect::Set { value, tag: entry.tag, expires_at: entry.expires_at };
            batch
                .in_keyspace(keyspace.number())
                .push(&entry.key, value.as_deref().map_or(WriteEffect::Remove, set));
        }
    }
    if batch.is_empty() {
        batch.set(old, new.unwrap_or_default());
    }
    store.write_unsynced(&batch)?;
    store.sync()
}
