//! Serves repair sessions. A session holds a snapshot of this node's store, which the requesting
//! node scans in short steps to compare replicas or to search for keys.
//!
//! ```text
//!  Compare ─▶ marker entry applied ─┬─▶ snapshot ─▶ Step … Step ─▶ Findings ─▶ End or timeout
//!  Search ──────────────────────────┘                ▲── next pass ───┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use aryavarth::{
    CandidateKeyFilter, EntryIndex, EntryRef, ScanStatus, Snapshot, SnapshotScan, UnixMillis,
    WriteBatch,
};
use aryavarth_replication::{Group, LogBarrier, ShardData, Timeout};
use aryavarth_topology::{ShardId, SlotOwners};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::timeout;

use super::digest::{MAX_LISTING, RecordHash, ReplicaDigest, ShardFraction};
use super::messages::{encode_response, retryable_error};
use crate::error::NodeError;
use crate::repair::service::RepairService;
use crate::reserved;
use crate::tasks::{run_blocking, spawn};

const MAX_SESSIONS: usize = 16;
/// Time limit for opening a session. A replica that cannot catch up within it does not participate.
const BEGIN_TIMEOUT: Timeout = Timeout::from_secs(10);
/// How long a key search waits for the local replica to catch up with the requesting node.
const CATCH_UP_TIMEOUT: Timeout = Timeout::from_secs(2);
/// How long an idle repair session stays open. This must be longer than the time that the
/// coordinator spends on other requests between two steps of the session.
const IDLE_TIMEOUT: Timeout = Timeout::from_secs(45);
/// Number of bytes that one scan step reads.
const STEP: u64 = 2 << 20;

/// A randomly chosen identifier for a repair session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SessionId(pub u64);

impl From<SessionId> for LogBarrier {
    fn from(session: SessionId) -> LogBarrier {
        LogBarrier(session.0)
    }
}

/// Specifies which records a scan lists individually. The scan returns the keys and hashes of those
/// records in addition to the digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ScanListingScope {
    DigestOnly,
    Buckets(BTreeSet<u16>),
    All,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ScanResults {
    /// Maps each scanned shard to a log index up to which its replica had applied all entries. When
    /// replicas are being compared, this is exactly the last applied index.
    pub applied: BTreeMap<u16, u64>,
    pub digest: ReplicaDigest,
}

/// Determines which records a repair session scans.
enum Scope {
    Comparison { sections: Vec<Range<u16>>, expired_by: UnixMillis },
    Search { clues: CandidateKeyFilter, slots: Arc<SlotOwners> },
}

struct Session {
    snapshot: Snapshot,
    scope: Scope,
    applied: BTreeMap<u16, u64>,
    running: Option<RunningScan>,
}

struct RunningScan {
    pass: ScanListingScope,
    scan: SnapshotScan,
    status: ScanStatus,
    digest: ReplicaDigest,
    listing: WriteBatch,
}

struct Handle {
    /// The session state. It stays locked until the snapshot has been taken, so that early requests
    /// wait.
    session: Arc<tokio::sync::Mutex<Result<Session, NodeError>>>,
    used: watch::Sender<()>,
}

#[derive(Default)]
pub(crate) struct RepairSessions(Mutex<BTreeMap<SessionId, Handle>>);

impl RepairSessions {
    async fn lock(
        &self,
        id: SessionId,
    ) -> Result<OwnedMutexGuard<Result<Session, NodeError>>, NodeError> {
        let session = self.0.lock().get(&id).map(|handle| {
            handle.used.send_replace(());
            Arc::clone(&handle.session)
        });
        Ok(session.ok_or_else(|| retryable_error("the session has ended"))?.lock_owned().await)
    }

    pub(super) async fn step(
        &self,
        id: SessionId,
        pass: ScanListingScope,
    ) -> Result<Bytes, NodeError> {
        let mut session = self.lock(id).await?;
        let step = move || session.as_mut().map_err(|error| error.clone())?.step(pass);
        let status = run_blocking("read records for a comparison", step).await??;
        Ok(encode_response(&(status == ScanStatus::Complete), &WriteBatch::new()))
    }

    pub(super) async fn findings(
        &self,
        id: SessionId,
        pass: ScanListingScope,
    ) -> Result<Bytes, NodeError> {
        let session = self.lock(id).await?;
        let encode = move || session.as_ref().map_err(NodeError::clone)?.findings(&pass);
        run_blocking("encode a digest", encode).await?
    }

    pub(super) fn end(&self, id: SessionId) {
        self.0.lock().remove(&id);
    }
}

pub(super) fn begin_comparison(
    service: &Arc<RepairService>,
    id: SessionId,
    group: &Group,
    part: ShardFraction,
    expired_by: UnixMillis,
) -> Result<(), NodeError> {
    let shard = group.shard();
    let mark = group.register_barrier(id.into());
    let own = Arc::clone(service);
    begin(service, id, async move {
        let (index, _records) = mark.await.map_err(|_| retryable_error("the mark was missed"))?;
        run_blocking("begin a comparison", move || {
            Session::at_mark(&own, (shard, index), &part, expired_by)
        })
        .await?
    })
}

pub(super) fn begin_key_search(
    service: &Arc<RepairService>,
    id: SessionId,
    clues: CandidateKeyFilter,
    mut applied: BTreeMap<u16, u64>,
) -> Result<(), NodeError> {
    let within = service.knowledge.timing().scale(CATCH_UP_TIMEOUT);
    let catch_up = |(shard, index): (&u16, &u64)| {
        let group = service.node.group(ShardId(*shard)).ok().filter(|it| !it.is_apply_blocked())?;
        let index = EntryIndex(*index);
        Some(async move { group.wait_applied(index, within).await.is_ok() })
    };
    let caught_up = join_all(applied.iter().filter_map(catch_up));
    let own = Arc::clone(service);
    let search = move || -> Result<Session, NodeError> {
        applied.retain(|shard, index| {
            let group =
                own.node.group(ShardId(*shard)).ok().filter(|it| it.snapshot_count().is_some());
            group.and_then(|group| group.last_applied()).is_some_and(|last| last.index.0 >= *index)
                && own.data.is_point_in_time_consistent(ShardId(*shard))
        });
        let scope = Scope::Search { clues, slots: Arc::clone(own.context.shards.slots()) };
        Ok(Session { snapshot: own.context.store.snapshot()?, scope, applied, running: None })
    };
    begin(service, id, async move {
        // Wait for the replicas to catch up, because under load a follower almost always lags
        // behind its leader.
        caught_up.await;
        run_blocking("begin a search", search).await?
    })
}

/// Spawns a task that creates the session and later closes it when it becomes idle.
fn begin(
    service: &Arc<RepairService>,
    id: SessionId,
    create: impl Future<Output = Result<Session, NodeError>> + Send + 'static,
) -> Result<(), NodeError> {
    let mut all = service.sessions.0.lock();
    if all.contains_key(&id) {
        return Ok(());
    }
    if all.len() >= MAX_SESSIONS {
        return Err(retryable_error("too many comparisons run on this node"));
    }
    let session = Arc::new(tokio::sync::Mutex::new(Err(retryable_error("the replica is behind"))));
    let mut locked = Arc::clone(&session).try_lock_owned().expect("the lock is new");
    let (used, mut uses) = watch::channel(());
    all.insert(id, Handle { session, used });
    let service = Arc::clone(service);
    spawn(async move {
        if let Ok(created) = timeout(service.knowledge.timing().scale(BEGIN_TIMEOUT), create).await
        {
            *locked = created;
        }
        drop(locked);
        while let Ok(Ok(())) =
            timeout(service.knowledge.timing().scale(IDLE_TIMEOUT), uses.changed()).await
        {}
        service.sessions.end(id);
    });
    Ok(())
}

impl Session {
    /// Creates a comparison session by taking a snapshot of the store when the replica has reached
    /// the marker entry in its Raft log. The caller must prevent changes to the shard during this
    /// call.
    fn at_mark(
        service: &RepairService,
        (shard, index): (ShardId, EntryIndex),
        part: &ShardFraction,
        expired_by: UnixMillis,
    ) -> Result<Session, NodeError> {
        let snapshot = service.context.store.snapshot()?;
        if service.context.store.now() > expired_by {
            return Err(retryable_error("the clock is ahead"));
        }
        if !service.data.is_point_in_time_consistent(shard) {
            return Err(retryable_error("a snapshot has brought newer records"));
        }
        let sections =
            reserved::shard_sections_callback(Arc::clone(service.context.shards.slots()));
        let sections = sections(shard, &service.data.split_off(shard)?);
        let sections = sections
            .iter()
            .map(|all| part.select_sections(all))
            .filter(|it| !it.is_empty())
            .collect();
        let scope = Scope::Comparison { sections, expired_by };
        Ok(Session { snapshot, scope, applied: [(shard.0, index.0)].into(), running: None })
    }

    fn includes(&self, entry: &EntryRef<'_>) -> bool {
        match &self.scope {
            Scope::Comparison { sections, expired_by } => {
                let section = reserved::section_for_key(entry.key);
                sections.iter().any(|sections| sections.contains(&section))
                    && entry.expires_at.is_none_or(|deadline| deadline > *expired_by)
                    && !reserved::is_replica_local_key(entry.key)
            }
            Scope::Search { clues, slots } => {
                clues.matches(entry.keyspace, entry.key)
                    && self.applied.contains_key(&reserved::group_for_key(slots, entry.key).0)
            }
        }
    }

    /// Scans the next batch of records for `pass`. After an error, the next call restarts the pass
    /// from the beginning.
    fn step(&mut self, pass: ScanListingScope) -> Result<ScanStatus, NodeError> {
        let running = self.running.take().filter(|running| running.pass == pass);
        let mut running = running.unwrap_or_else(|| RunningScan {
            pass,
            scan: match &self.scope {
                Scope::Comparison { sections, .. } => self.snapshot.scan_sections(sections.clone()),
                Scope::Search { clues, .. } => self.snapshot.scan_candidate_keys(clues),
            },
            status: ScanStatus::InProgress,
            digest: ReplicaDigest::default(),
            listing: WriteBatch::new(),
        });
        let (records, status) = running.scan.step(STEP, |entry| {
            let record = self.includes(&entry).then(|| RecordHash::from_entry(&entry))?;
            let is_listed = match &running.pass {
                ScanListingScope::DigestOnly => false,
                ScanListingScope::Buckets(buckets) => buckets.contains(&record.bucket),
                ScanListingScope::All => true,
            };
            Some((record, is_listed.then(|| (entry.keyspace, entry.key.to_vec()))))
        })?;
        for (record, listed) in records {
            running.digest.add(record);
            if let Some((keyspace, key)) = listed {
                running.listing.in_keyspace(keyspace).set(key, record.hash.to_le_bytes());
            }
        }
        if running.pass == ScanListingScope::All && running.listing.bytes() > MAX_LISTING {
            // Discard an oversized listing rather than truncating it, because an incomplete list
            // could lead to choosing the wrong key.
            self.applied.clear();
            running.listing.clear();
        }
        self.running = Some(RunningScan { status, ..running });
        Ok(status)
    }

    fn findings(&self, pass: &ScanListingScope) -> Result<Bytes, NodeError> {
        let running = self
            .running
            .as_ref()
            .filter(|it| it.pass == *pass && it.status == ScanStatus::Complete);
        let running = running.ok_or_else(|| retryable_error("the pass is not complete"))?;
        let findings =
            ScanResults { applied: self.applied.clone(), digest: running.digest.clone() };
        Ok(encode_response(&findings, &running.listing))
    }
}
