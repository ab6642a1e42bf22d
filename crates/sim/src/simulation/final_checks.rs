//! What must hold at the end, some time after the last fault.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_check::{Answer, Request};
use aryavarth_replication::ShardId;
use tokio::time::Instant;

use super::client_protocol::{Connection, Refused, Response, Style, Subject, unknown_outcome};
use super::clients::EXPIRING;
use super::expiry::{Deadline, Terms};
use super::history::{answered, begin};
use super::machine::{MachineId, Records};
use super::world::World;

/// The client that looks at the end.
const JUDGE: u64 = u64::MAX;
const SUBJECTS: u8 = 8;

/// How far the clocks are put behind all deadlines in the end, in milliseconds.
const LONG: u64 = 60_000;
/// How long it takes a healthy leader to take note of that.
const SOON: Duration = Duration::from_millis(1_000);

impl World {
    /// Checks the run.
    ///
    /// # Errors
    /// What does not hold.
    pub(super) async fn judge(&mut self) -> Result<(), String> {
        self.check()?;
        self.limit_data(None);
        self.await_leaders(self.elections()).await?;
        for shard in self.shards.clone() {
            self.serve_each(shard).await?;
        }
        self.judge_collections().await?;
        self.end_replacements().await?;
        self.settle(super::world::LONG).await?;
        self.agree().await?;
        self.expire_all().await?;
        self.await_removed_elements().await?;
        if self.background_work.evicts() {
            self.evict_all().await?;
        }
        self.agree().await?;
        self.check()?;
        let mut calls = self.history.seen();
        calls.extend(self.history.deadlines().expiries(
            &calls,
            &self.clocks,
            self.background_work.evicts(),
        )?);
        aryavarth_check::check(&calls)
    }

    /// All keys with a deadline have expired once all clocks are past it.
    async fn expire_all(&mut self) -> Result<(), String> {
        let mut latest = self.history.deadlines().latest().max(self.clocks.latest());
        loop {
            let shown = latest + LONG;
            self.let_time_pass(Duration::from_millis(shown.saturating_sub(self.today.0)));
            tokio::time::sleep(SOON).await;
            match self.still_there().await? {
                None => return Ok(()),
                // It was written since: an abandoned request had waited for a handover.
                Some((_, Some(Deadline::At(until)))) if until > shown => latest = until,
                Some((value, until)) => {
                    return Err(format!(
                        "the value {value} is there still, which was until {until:?}"
                    ));
                }
            }
        }
    }

    /// Keys that expire are evicted from all replicas, long before their deadline, once the data
    /// exceeds the limit.
    async fn evict_all(&mut self) -> Result<(), String> {
        let mut keys = Vec::new();
        for shard in self.shards.clone() {
            let subject = Subject::expiring(self.environment.sharding.most(), shard, 0);
            let request = Request::Set(self.history.new_value());
            self.insist(shard, &subject, request, Style::Until(Terms::Milliseconds(LONG))).await?;
            keys.push(subject.name);
        }
        self.agree().await?;
        self.limit_data(Some(u64::MAX));
        self.await_none(super::world::TIMEOUT, |world| {
            let mut machines = world.machines.values();
            machines.find_map(|machine| {
                let records = match machine.records(world.clocks.horizon()) {
                    Ok(records) => records,
                    Err(why) => return Some(why),
                };
                let is_kept = |key: &&Vec<u8>| records.values().any(|it| it.contains_key(*key));
                let key = keys.iter().find(is_kept)?.escape_ascii();
                Some(format!("machine {} keeps {key}, which must be evicted", machine.id))
            })
        })
        .await?;
        self.limit_data(None);
        Ok(())
    }

    /// A value that can expire, and has not.
    async fn still_there(&mut self) -> Result<Option<(u64, Option<Deadline>)>, String> {
        for shard in self.shards.clone() {
            for number in 0..EXPIRING {
                let subject = Subject::expiring(self.environment.sharding.most(), shard, number);
                let words = Style::Until(Terms::Forever);
                let told = self.insist(shard, &subject, Request::Read, words).await?;
                if let Answer::Value(Some(value)) = told.answer
                    && told.deadline != Some(Deadline::Never)
                {
                    return Ok(Some((value, told.deadline)));
                }
            }
        }
        Ok(None)
    }

    /// Each shard is available: a write, then a read of every key.
    async fn serve_each(&mut self, shard: ShardId) -> Result<(), String> {
        let subject =
            |world: &World, number| Subject::new(world.environment.sharding.most(), shard, number);
        self.insist(shard, &subject(self, 0), Request::Add(1), Style::Plain).await?;
        for number in 0..SUBJECTS {
            self.insist(shard, &subject(self, number), Request::Read, Style::Plain).await?;
        }
        Ok(())
    }

    /// Asks the leaders until there is an answer.
    pub(super) async fn insist(
        &mut self,
        shard: ShardId,
        subject: &Subject,
        request: Request,
        words: Style,
    ) -> Result<Response, String> {
        let deadline = Instant::now() + self.elections();
        while Instant::now() < deadline {
            let call = begin(JUDGE, &subject.name, request, self.trace.now());
            let carrier = self.carrier(shard);
            let leader = self.machines.values().find(|machine| machine.leads_any(&[carrier]));
            if let Some(process) = leader.and_then(|machine| machine.process()) {
                let mut connection = Connection::new(&process.running.server);
                let asking = connection.request(subject, request, words);
                let patience = deadline - Instant::now();
                match tokio::time::timeout(patience, asking)
                    .await
                    .unwrap_or(Err(unknown_outcome(request)))
                {
                    Ok(told) => {
                        let call = answered(call, told.answer, self.trace.now());
                        match words {
                            Style::Until(_) => self.history.add_until(call, told.deadline)?,
                            _ => self.history.add(call),
                        }
                        return Ok(told);
                    }
                    Err(Refused::Unknown) => self.history.add(call),
                    Err(Refused::Wrong(why)) => return Err(format!("a wrong answer: {why}")),
                    Err(Refused::Elsewhere(_) | Refused::NotNow) => {}
                }
            }
            tokio::time::sleep(super::world::TICK).await;
            self.check()?;
        }
        Err(format!("shard {shard} is unavailable, without any fault"))
    }

    /// All replicas have the same records, and nodes without a replica have none.
    async fn agree(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + super::world::TIMEOUT;
        while let Some(why) = self.lagging()? {
            if Instant::now() > deadline {
                return Err(why);
            }
            tokio::time::sleep(super::world::TICK).await;
            self.check()?;
        }
        let mut all: BTreeMap<ShardId, (MachineId, Records)> = BTreeMap::new();
        for machine in self.machines.values() {
            let mut here = machine.records(self.clocks.horizon())?;
            for shard in self.groups() {
                if machine.group(shard).is_none() {
                    continue;
                }
                let (machine, records) = (machine.id, here.remove(&shard).unwrap_or_default());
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

    /// A replica that has not applied all that was committed, or one that was dropped and has left something behind.
    fn lagging(&self) -> Result<Option<String>, String> {
        let groups = self.groups().into_iter();
        for (shard, chosen) in groups.map(|shard| (shard, self.raft_checker.chosen(shard))) {
            for machine in self.machines.values() {
                let Some(group) = machine.group(shard) else { continue };
                if group.applied().map_or(0, |applied| applied.index.0 + 1) < chosen {
                    let machine = machine.id;
                    return Ok(Some(format!(
                        "machine {machine} does not catch up with shard {shard}"
                    )));
                }
            }
        }
        for machine in self.machines.values() {
            let records = machine.records(self.clocks.horizon())?;
            if let Some(shard) = records.keys().find(|shard| machine.group(**shard).is_none()) {
                let machine = machine.id;
                return Ok(Some(format!(
                    "machine {machine} has records of shard {shard} and no replica"
                )));
            }
        }
        Ok(None)
    }
}
