//! The promise of repairs: a record with two intact copies is repaired, and no node is replaced.
//!
//! Each replica of a large hash gets a flipped bit in another field, and one gets a wrong value under a
//! valid checksum. A second fault follows while they are repaired.

use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_replication::ShardId;
use tokio::time::Instant;

use super::client_protocol::tag_of;
use super::cluster::{Cluster, LONG};
use super::disk_corruption::{Harm, forge, places_of};
use super::final_checks::agree;
use super::machine::{Machine, MachineId};
use super::network_faults::LinkFault;
use super::world::World;

const FIELDS: usize = 40;
const VALUE_LENGTH: usize = 200;
/// The flipped bit is at most this many bytes before the middle of a value: also in its key, its
/// header, or the record before.
const REACH: u64 = 200;
const EFFECT_TIME: Duration = Duration::from_millis(30);
const NARROW: LinkFault = LinkFault::Narrow(50_000);

fn label(field: usize) -> String {
    format!("<intact {field}>")
}

fn value(field: usize) -> String {
    format!("{:.^VALUE_LENGTH$}", label(field))
}

impl World {
    /// Call this when all is well, and no client runs.
    pub(super) async fn check_repair(&mut self) -> Result<(), String> {
        let shard = *self.cluster.random.pick(&self.cluster.shards);
        let carrier = self.cluster.carrier(shard);
        let replicas = self.cluster.machines.values().filter(|it| it.group(carrier).is_some());
        let replicas: Vec<MachineId> = replicas.map(|it| it.id).collect();
        if replicas.len() < 3 || self.cluster.environment.settings.scrub_period == 0 {
            return Ok(());
        }
        self.write_hash(shard).await?;
        let nodes =
            |cluster: &Cluster| Vec::from_iter(cluster.machines.values().map(Machine::joined));
        let before = nodes(&self.cluster);
        harm(&mut self.cluster, &replicas)?;
        self.add_second_fault(&replicas).await?;
        let unrepaired = |cluster: &Cluster| {
            let machine = replicas.iter().find(|id| !is_whole(cluster, **id, carrier))?;
            Some(format!("machine {machine} is not repaired"))
        };
        self.supervisor.await_none(&mut self.cluster, LONG, unrepaired).await?;
        let is_replaced = |(old, new): (&Option<_>, Option<_>)| new.is_some() && *old != new;
        if before.iter().zip(nodes(&self.cluster)).any(is_replaced) {
            return Err("a node was replaced because of one flipped bit".to_owned());
        }
        Ok(())
    }

    async fn write_hash(&mut self, shard: ShardId) -> Result<(), String> {
        let key =
            format!("{{{}}}repaired", tag_of(self.cluster.environment.sharding.most(), shard));
        // The second write shows that the first was synced: it cannot be taken for a torn tail.
        for fields in [0..FIELDS - 1, FIELDS - 1..FIELDS] {
            let pairs = fields.flat_map(|field| [format!("{field:02}"), value(field)]);
            let words = ["HSET".to_owned(), key.clone()].into_iter().chain(pairs);
            self.judge()
                .read_together(shard, vec![words.map(String::into_bytes).collect()])
                .await?;
            self.let_pass(Duration::from_millis(500)).await?;
            agree(&self.cluster).await?;
        }
        Ok(())
    }

    async fn add_second_fault(&mut self, replicas: &[MachineId]) -> Result<(), String> {
        let delay = self.cluster.random.millis(0..=3_000);
        self.let_pass(delay).await?;
        let cluster = &mut self.cluster;
        let victims = cluster.random.choose(2, replicas);
        match cluster.random.below(4) {
            0 => cluster.machines[&victims[0]].set_effect_time(EFFECT_TIME),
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

    async fn let_pass(&mut self, span: Duration) -> Result<(), String> {
        let end = Instant::now() + span;
        let is_early = |_: &Cluster| (Instant::now() < end).then(String::new);
        self.supervisor.await_none(&mut self.cluster, LONG, is_early).await
    }
}

fn harm(cluster: &mut Cluster, replicas: &[MachineId]) -> Result<(), String> {
    cluster.harm = Harm::Forgery;
    let odd = *cluster.random.pick(replicas);
    let process = cluster.machines[&odd].process().ok_or("a replica is down")?;
    let forged = process.running.host.enter(|| forge(&process.store, &value(0), Some("forged")));
    forged.map_err(|error| error.to_string())?;
    cluster.trace.note(format_args!("m{odd} has a forged value"));
    for (id, field) in replicas.iter().zip((3..).step_by(3)) {
        let disk = cluster.machines[id].disk();
        let distance = cluster.random.below(REACH);
        let bit = cluster.random.below(8) as u8;
        for (path, offset) in places_of(disk, label(field).as_bytes()) {
            // The header of a segment is no record.
            disk.flip_bit(&path, if offset > 2 * REACH { offset - distance } else { offset }, bit);
        }
        cluster
            .trace
            .note(format_args!("m{id} has a flipped bit, {distance} before field {field}"));
    }
    Ok(())
}

fn is_whole(cluster: &Cluster, id: MachineId, shard: ShardId) -> bool {
    let machine = &cluster.machines[&id];
    let records =
        machine.records(cluster.clocks.horizon()).ok().and_then(|mut it| it.remove(&shard));
    records.is_some_and(|records| {
        let has = |value: String| records.values().any(|(it, _)| it.ends_with(value.as_bytes()));
        (0..FIELDS).map(value).all(has) && !machine.is_corrupt()
    })
}
