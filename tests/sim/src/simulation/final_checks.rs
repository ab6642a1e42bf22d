//! The checks that run at the end of a simulation, once the cluster has had time to recover from
//! the last fault.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_replication::ShardId;
use aryavarth_testkit::linearizability::Request;
use tokio::time::Instant;

use super::background_work::set_maxmemory_below_usage;
use super::client_protocol::{RequestStyle, TestRegister};
use super::cluster::{self, Cluster, TICK, TIMEOUT};
use super::expiry::{Deadline, TimeToLive};
use super::judge::FinalCheckClient;
use super::machine::{MachineId, Records};
use super::world::ClusterSimulation;

/// How far the clocks are advanced past the latest expiry deadline at the end of a run, in
/// milliseconds.
const EXPIRY_MARGIN_MILLIS: u64 = 60_000;
/// Time allowed for a healthy leader to notice that the clocks have advanced.
const CLOCK_NOTICE_TIME: Duration = Duration::from_millis(1_000);
/// Interval between scans for orphaned elements, whose collection has been deleted.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

impl ClusterSimulation {
    pub(super) fn final_check_client(&self) -> FinalCheckClient<'_> {
        FinalCheckClient { cluster: &self.cluster, history: &self.history }
    }

    pub(super) async fn run_final_checks(&mut self) -> Result<(), String> {
        self.cluster.check_invariants()?;
        set_maxmemory_below_usage(&self.cluster, None);
        self.cluster.await_leaders(self.cluster.election_time_limit()).await?;
        for &shard in &self.cluster.shards {
            self.final_check_client().check_shard_available(shard).await?;
        }
        self.collections.check_final_state(&self.final_check_client()).await?;
        self.transactions.check_final_state(&self.final_check_client()).await?;
        self.operator.await_replacements(&mut self.cluster, &mut self.supervisor).await?;
        self.supervisor
            .await_resolved(
                &mut self.cluster,
                cluster::PLACEMENT_TIMEOUT,
                Cluster::placement_mismatch,
            )
            .await?;
        check_replicas_agree(&self.cluster).await?;
        self.expire_all().await?;
        if self.collections.random.is_some() {
            poll(&self.cluster, SEARCH_INTERVAL, element_without_root).await?;
        }
        if self.background_work.evicts_keys() {
            self.evict_all().await?;
        }
        check_replicas_agree(&self.cluster).await?;
        self.check_history()
    }

    /// Checks that the history observed by the clients is linearizable.
    pub(super) fn check_history(&self) -> Result<(), String> {
        self.cluster.check_invariants()?;
        let mut calls = self.history.calls();
        calls.extend(self.history.deadlines().synthetic_expire_calls(
            &calls,
            &self.cluster.clocks,
            self.background_work.evicts_keys(),
        )?);
        aryavarth_testkit::linearizability::check(&calls)
    }

    /// Advances all clocks past the latest deadline and checks that every key with a deadline has
    /// expired.
    async fn expire_all(&mut self) -> Result<(), String> {
        let mut latest = self.history.deadlines().latest().max(self.cluster.clocks.latest());
        loop {
            let shown = latest + EXPIRY_MARGIN_MILLIS;
            self.cluster
                .advance_clocks(Duration::from_millis(shown.saturating_sub(self.cluster.today.0)));
            tokio::time::sleep(CLOCK_NOTICE_TIME).await;
            match self.final_check_client().find_unexpired_value().await? {
                None => return Ok(()),
                // An abandoned request wrote this key after the clocks were advanced. The request
                // had been delayed by a leadership transfer.
                Some((_, Some(Deadline::At(until)))) if until > shown => latest = until,
                Some((value, until)) => {
                    return Err(format!(
                        "the value {value} is there still, which was until {until:?}"
                    ));
                }
            }
        }
    }

    /// Checks that once the data exceeds its limit, keys with a TTL are evicted from all replicas
    /// long before their deadline.
    async fn evict_all(&mut self) -> Result<(), String> {
        let mut keys = Vec::new();
        for &shard in &self.cluster.shards {
            let subject = TestRegister::for_expiring_key(
                self.cluster.environment.sharding.max_shards(),
                shard,
                0,
            );
            let request = Request::Set(self.history.next_unique_value());
            let style = RequestStyle::Until(TimeToLive::Milliseconds(EXPIRY_MARGIN_MILLIS));
            self.final_check_client().request_with_retries(shard, &subject, request, style).await?;
            keys.push(subject.name);
        }
        check_replicas_agree(&self.cluster).await?;
        set_maxmemory_below_usage(&self.cluster, Some(u64::MAX));
        let kept = |cluster: &Cluster| {
            let mut machines = cluster.machines.values();
            machines.find_map(|machine| {
                let records = match machine.unexpired_records(cluster.clocks.latest_possible_time())
                {
                    Ok(records) => records,
                    Err(why) => return Some(why),
                };
                let is_kept = |key: &&Vec<u8>| records.values().any(|it| it.contains_key(*key));
                let key = keys.iter().find(is_kept)?.escape_ascii();
                Some(format!("machine {} keeps {key}, which must be evicted", machine.id))
            })
        };
        self.supervisor.await_resolved(&mut self.cluster, TIMEOUT, kept).await?;
        set_maxmemory_below_usage(&self.cluster, None);
        Ok(())
    }
}

/// Polls the given check until it reports no problem. Unlike the supervisor's wait loop, this does
/// not touch clocks or machines.
async fn poll(
    cluster: &Cluster,
    interval: Duration,
    wrong: fn(&Cluster) -> Result<Option<String>, String>,
) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    while let Some(why) = wrong(cluster)? {
        if Instant::now() > deadline {
            return Err(why);
        }
        cluster.sleep(interval).await?;
    }
    Ok(())
}

/// Checks that all replicas of a shard hold the same records, and that nodes without a replica hold
/// none.
pub(super) async fn check_replicas_agree(cluster: &Cluster) -> Result<(), String> {
    poll(cluster, TICK, lagging).await?;
    let mut all: BTreeMap<ShardId, (MachineId, Records)> = BTreeMap::new();
    // Take each node's own time into account, because it may be ahead of the simulated clocks. A
    // failover or restart moves a node's time forward, and the clocks may not have caught up yet.
    let mut horizon = cluster.clocks.latest_possible_time();
    let farthest = aryavarth::UnixMillis(horizon.0 + 1_000);
    for machine in cluster.machines.values() {
        let Some(now) = machine.process().map(|process| process.store.now()) else { continue };
        cluster
            .trace
            .record(format_args!("m{} is at {}, the horizon at {}", machine.id, now.0, horizon.0));
        horizon = horizon.max(now.min(farthest));
    }
    for machine in cluster.machines.values() {
        let mut here = machine.unexpired_records(horizon)?;
        for shard in cluster.raft_groups() {
            if machine.raft_group(shard).is_none() {
                continue;
            }
            let machine = machine.id;
            let records = here.remove(&shard).unwrap_or_default();
            let (id, known) = all.entry(shard).or_insert_with(|| (machine, records.clone()));
            if *known != records {
                let differs = known
                    .iter()
                    .chain(&records)
                    .find(|(key, _)| known.get(*key) != records.get(*key));
                return Err(format!(
                    "machines {id} and {machine} differ in shard {shard}: {} and {} records, e.g. {differs:?}",
                    known.len(),
                    records.len()
                ));
            }
        }
    }
    Ok(())
}

/// Looks for a replica that has not applied every committed entry, or for records left behind by a
/// dropped replica. Returns a description of the first such problem, if any.
fn lagging(cluster: &Cluster) -> Result<Option<String>, String> {
    for shard in cluster.raft_groups() {
        let chosen = cluster.environment.raft_checker.committed_count(shard);
        for machine in cluster.machines.values() {
            let Some(group) = machine.raft_group(shard) else { continue };
            if group.last_applied().map_or(0, |applied| applied.index.0 + 1) < chosen {
                let machine = machine.id;
                return Ok(Some(format!("machine {machine} does not catch up with shard {shard}")));
            }
        }
    }
    for machine in cluster.machines.values() {
        let records = machine.unexpired_records(cluster.clocks.latest_possible_time())?;
        if let Some(shard) = records.keys().find(|shard| machine.raft_group(**shard).is_none()) {
            let machine = machine.id;
            return Ok(Some(format!(
                "machine {machine} has records of shard {shard} and no replica"
            )));
        }
    }
    Ok(None)
}

/// Looks on every machine for an element that belongs to a deleted collection, and returns a
/// description of the first one found.
fn element_without_root(cluster: &Cluster) -> Result<Option<String>, String> {
    for machine in cluster.machines.values() {
        if let Some(element) = machine.find_orphaned_element()? {
            let id = machine.id;
            let element = element.escape_ascii();
            return Ok(Some(format!("machine {id} has the element {element} without a root")));
        }
    }
    Ok(None)
}
