//! Quarantine: corrupt places that hold nothing of use. The next start must not read them, or it
//! would fail there.
//!
//! ```text
//!  scrub: no live record there ────────────┐
//!  repaired, and overwritten before ───────┼─▶ purge the Raft entries there ─▶ write a checkpoint: it has the rest
//!  a hidden key: the index still has it ───┘
//!  an entry that is not applied yet ───────▶ it never can be: the node asks to be replaced (`replacement_request.rs`)
//! ```
//!
//! A follower that needs purged entries gets a snapshot.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Error, Quarantined, ShardId};
use aryavarth_replication::EntryIndex;

use crate::error::NodeError;
use crate::member::Member;
use crate::repair::replacement_request;
use crate::tasks::blocking;

/// Delay before a place is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Consecutive failures before the node asks to be replaced.
const MAX_FAILURES: u32 = 5;
/// Most places that wait. The next scrub finds the others.
const MAX_PLACES: usize = 256;

/// The task that quarantines corrupt places, one at a time.
pub(crate) struct Quarantiner {
    member: Arc<Member>,
    /// Consecutive failures.
    failures: u32,
}

impl Quarantiner {
    pub(crate) fn new(member: &Arc<Member>) -> Quarantiner {
        Quarantiner { member: Arc::clone(member), failures: 0 }
    }

    pub(crate) async fn run(mut self) {
        while !self.member.is_stopping() {
            let Some(damage) = self.member.repairs.to_quarantine.lock().first().cloned() else {
                tokio::select! {
                    biased;
                    () = self.member.repairs.quarantine_wanted.notified() => {}
                    () = self.member.rest(RETRY_DELAY) => {}
                }
                continue;
            };
            let quarantined = self.quarantine(&damage).await;
            // If it is tried again, it comes last.
            self.member
                .repairs
                .to_quarantine
                .lock()
                .retain(|known| known.place() != damage.place());
            self.failures = if quarantined.is_err() { self.failures + 1 } else { 0 };
            match quarantined {
                Ok(Quarantined::Yes) => {
                    tracing::warn!(
                        place = damage.place(),
                        "corrupt place quarantined: the next start does not read it"
                    );
                    continue;
                }
                Ok(Quarantined::Never) => {
                    replacement_request::ask_for_replacement(&self.member, &damage);
                    continue;
                }
                Ok(Quarantined::Needed(_) | Quarantined::NotYet) => {}
                // For example a group that has stopped and cannot be reopened, because its log is
                // corrupt.
                Err(_) if self.failures >= MAX_FAILURES && self.member.has_disk_space() => {
                    replacement_request::ask_for_replacement(&self.member, &damage);
                    self.failures = 0;
                    continue;
                }
                Err(error) => {
                    tracing::warn!(%error, "corrupt place not quarantined yet; retrying");
                }
            }
            self.member.repairs.to_quarantine.lock().push(damage);
            self.member.rest(RETRY_DELAY).await;
        }
    }

    async fn quarantine(&self, damage: &Error) -> Result<Quarantined, NodeError> {
        let quarantined = self.quarantine_once(damage).await?;
        let Quarantined::Needed(entries) = quarantined else { return Ok(quarantined) };
        for (shard, last) in entries {
            self.purge_up_to(shard, last).await?;
        }
        self.quarantine_once(damage).await
    }

    async fn quarantine_once(&self, damage: &Error) -> Result<Quarantined, NodeError> {
        let (store, damage) = (self.member.context.store.clone(), damage.clone());
        Ok(blocking("have a checkpoint written", move || store.quarantine(&damage)).await??)
    }

    /// Purges a log up to an entry, as far as it is applied.
    async fn purge_up_to(&self, shard: ShardId, last: EntryIndex) -> Result<(), NodeError> {
        // Without a group, the entries are remnants of a dropped replica, and about to be removed.
        let Ok(group) = self.member.node.group(shard) else { return Ok(()) };
        Ok(group.purge(last).await?)
    }
}

/// Adds a corrupt place. Returns whether it is new.
pub(crate) fn quarantine_later(member: &Member, damage: &Error) -> bool {
    let mut places = member.repairs.to_quarantine.lock();
    let is_new = places.len() < MAX_PLACES
        && places.iter().all(|known| known.place() != damage.place())
        && !member.context.store.is_quarantined(damage).unwrap_or(true);
    if is_new {
        places.push(damage.clone());
        member.repairs.quarantine_wanted.notify_one();
    }
    is_new
}
