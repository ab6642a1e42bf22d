//! Checks the repair guarantee: a corrupt record with two intact copies is repaired without
//! replacing any node.
//!
//! The test writes a large list and flips a bit in a different block on each replica. One replica
//! also gets a wrong value with a valid checksum. A second fault is then injected during the
//! repair.

use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_replication::ShardId;
use tokio::time::Instant;

use super::client_protocol::hash_tag_for_shard;
use super::cluster::{Cluster, PLACEMENT_TIMEOUT};
use super::disk_corruption::{DiskDamage, find_in_segments, tamper_with_values};
use super::final_checks::check_replicas_agree;
use super::machine::{Machine, MachineId};
use super::network_faults::LinkFault;
use super::world::ClusterSimulation;

const ITEMS: usize = 40;
const VALUE_LENGTH: usize = 200;
const ITEMS_OF_BLOCK: usize = 3;
/// Bits are flipped at most this many bytes before the middle of a value. That distance is large
/// enough to also reach the record's key, its header, or the preceding record.
const REACH: u64 = 200;
const EFFECT_TIME: Duration = Duration::from_millis(30);
const NARROW: LinkFault = LinkFault::Narrow(50_000);

fn label(item: usize) -> String {
    format!("<intact {item}>")
}

fn value(item: usize) -> String {
    format!("{:.^VALUE_LENGTH$}", label(item))
}

impl ClusterSimulation {
    /// Corrupts every replica of a list and checks that they are repaired. The cluster must be
    /// healthy and have no running clients.
    pub(super) async fn check_repair(&mut self) -> Result<(), String> {
        let shard = *self.cluster.random.pick(&self.cluster.shards);
        let carrier = self.cluster.owning_shard(shard);
        let replicas = self.cluster.machines.values().filter(|it| it.raft_group(carrier).is_some());
        let replicas: Vec<MachineId> = replicas.map(|it| it.id).collect();
        if replicas.len() < 3 || self.cluster.environment.settings.scrub_period == 0 {
            return Ok(());
        }
        self.write_list(shard).await?;
        let nodes =
            |cluster: &Cluster| Vec::from_iter(cluster.machines.values().map(Machine::node_id));
        let before = nodes(&self.cluster);
        corrupt_replicas(&mut self.cluster, &replicas)?;
        self.add_second_fault(&replicas).await?;
        let unrepaired = |cluster: &Cluster| {
            let machine = replicas.iter().find(|id| !is_repaired(cluster, **id, carrier))?;
            Some(format!("machine {machine} is not repaired"))
        };
        self.supervisor.await_resolved(&mut self.cluster, PLACEMENT_TIMEOUT, unrepaired).await?;
        let is_replaced = |(old, new): (&Option<_>, Option<_>)| new.is_some() && *old != new;
        if before.iter().zip(nodes(&self.cluster)).any(is_replaced) {
            return Err("a node was replaced because of one flipped bit".to_owned());
        }
        Ok(())
    }

    async fn write_list(&mut self, shard: ShardId) -> Result<(), String> {
        let key = format!(
            "{{{}}}repaired",
            hash_tag_for_shard(self.cluster.environment.sharding.max_shards(), shard)
        );
        // Push the items in two writes. The second proves that the first was synced, so recovery
        // cannot mistake corruption in the first write for a torn tail.
        for items in [0..ITEMS - 1, ITEMS - 1..ITEMS] {
            let words = ["RPUSH".to_owned(), key.clone()].into_iter().chain(items.map(value));
            self.final_check_client()
                .read_in_transaction(shard, vec![words.map(String::into_bytes).collect()])
                .await?;
            self.run_for(Duration::from_millis(500)).await?;
            check_replicas_agree(&self.cluster).await?;
        }
        Ok(())
    }

    async fn add_second_fault(&mut self, replicas: &[MachineId]) -> Result<(), String> {
        let delay = self.cluster.random.millis(0..=3_000);
        self.run_for(delay).await?;
        let cluster = &mut self.cluster;
        let victims = cluster.random.choose_multiple(2, replicas);
        match cluster.random.below(4) {
            0 => cluster.machines[&victims[0]].set_apply_latency(EFFECT_TIME),
            1 => {
                let narrow = [((victims[0], victims[1]), NARROW)];
                cluster.environment.faulty_network.set_faults(narrow.into());
            }
            _ => {
                cluster.crash(victims[0], CrashPlan::LoseUnsynced).await;
                self.supervisor.start(cluster, victims[0]).await;
            }
        }
        Ok(())
    }

    async fn run_for(&mut self, span: Duration) -> Result<(), String> {
        let end = Instant::now() + span;
        let is_early = |_: &Cluster| (Instant::now() < end).then(String::new);
        self.supervisor.await_resolved(&mut self.cluster, PLACEMENT_TIMEOUT, is_early).await
    }
}

fn corrupt_replicas(cluster: &mut Cluster, replicas: &[MachineId]) -> Result<(), String> {
    cluster.harm = DiskDamage::Forgery;
    let odd = *cluster.random.pick(replicas);
    let process = cluster.machines[&odd].process().ok_or("a replica is down")?;
    let old = value(ITEMS_OF_BLOCK - 1);
    let new = "?".repeat(VALUE_LENGTH);
    let forged =
        process.running.host.enter(|| tamper_with_values(&process.store, &old, Some(&new)));
    forged.map_err(|error| error.to_string())?;
    cluster.trace.record(format_args!("m{odd} has a forged value"));
    for (id, item) in replicas.iter().zip((0..).step_by(2 * ITEMS_OF_BLOCK).skip(1)) {
        let disk = cluster.machines[id].disk();
        let distance = cluster.random.below(REACH);
        let bit = cluster.random.below(8) as u8;
        for (path, offset) in find_in_segments(disk, label(item).as_bytes()) {
            // Avoid hitting the segment header, because this test only corrupts records.
            disk.flip_bit(&path, if offset > 2 * REACH { offset - distance } else { offset }, bit);
        }
        cluster
            .trace
            .record(format_args!("m{id} has a flipped bit, {distance} before item {item}"));
    }
    Ok(())
}

fn is_repaired(cluster: &Cluster, id: MachineId, shard: ShardId) -> bool {
    let machine = &cluster.machines[&id];
    let records = machine
        .unexpired_records(cluster.clocks.latest_possible_time())
        .ok()
        .and_then(|mut it| it.remove(&shard));
    records.is_some_and(|records| {
        let has = |value: String| {
            records
                .values()
                .any(|(it, _)| it.windows(VALUE_LENGTH).any(|it| it == value.as_bytes()))
        };
        (0..ITEMS).map(value).all(has) && !machine.is_corrupt()
    })
}
