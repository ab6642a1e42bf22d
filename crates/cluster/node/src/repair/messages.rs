//! The protocol that replicas use to compare and repair their records.
//!
//! ```text
//!  request    'P' │ a line of JSON │ records, encoded as effects
//!  response         a line of JSON │ records
//! ```
//!
//! Requests can be delayed or duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use aryavarth::{CandidateKeyFilter, EntryIndex, UnixMillis, WriteBatch};
use aryavarth_replication::{Group, LogBarrier, ProposalPrecondition, Timeout};
use aryavarth_topology::{NodeId, ShardId, effects};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest::ShardFraction;
use super::sessions::{self, ScanListingScope, SessionId};
use super::{differences, rewrite};
use crate::error::NodeError;
use crate::host::BoxedFuture;
use crate::repair::service::RepairService;
use crate::tasks::run_blocking;
use crate::timeouts::MAJORITY_TIMEOUT;

/// The tag byte that starts every repair request.
pub(crate) const REPAIR_REQUEST: u8 = b'P';
/// Timeout of a request that reads no records.
const SHORT_TIMEOUT: Timeout = Timeout::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RepairRequest {
    /// Opens a comparison session, which waits for its marker entry to appear in the Raft log.
    Compare {
        session: SessionId,
        shard: u16,
        part: ShardFraction,
        expired_by: u64,
    },
    /// Asks the leader to append a marker entry to the Raft log. All replicas are compared as of
    /// that entry.
    Mark {
        session: SessionId,
        shard: u16,
    },
    /// Opens a session that searches for the keys of corrupt records. A shard is searched only if
    /// it has applied its Raft log up to the index given in `applied`.
    Search {
        session: SessionId,
        #[serde(with = "Clues")]
        clues: CandidateKeyFilter,
        applied: BTreeMap<u16, u64>,
    },
    /// Advances a session's scan of the records. The response says whether the scan is complete.
    Step(SessionId, ScanListingScope),
    /// Asks for the results of a completed scan.
    Findings(SessionId, ScanListingScope),
    End(SessionId),
    /// Asks the leader to rewrite the attached keys with the records that the voters agree on.
    Rewrite {
        shard: u16,
    },
    /// Asks a voter to return its records for the attached keys, once it has applied the log up to
    /// index `applied`.
    Vote {
        shard: u16,
        applied: u64,
    },
    /// Tells the receiver that one of its records differs from the majority's version.
    Outvoted {
        shard: u16,
    },
}

type KeyBounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

#[derive(Serialize, Deserialize)]
#[serde(remote = "CandidateKeyFilter")]
struct Clues {
    seed: u64,
    tags: BTreeMap<u16, BTreeSet<u64>>,
    ranges: BTreeMap<u16, Vec<KeyBounds>>,
}

impl RepairRequest {
    /// Sends the request to a node, which may be this one.
    pub(super) async fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        service: &Arc<RepairService>,
        to: NodeId,
    ) -> Result<T, NodeError> {
        Ok(self.exchange(service, to, &WriteBatch::new()).await?.0)
    }

    /// Sends the request like [`send`](RepairRequest::send), but attaches `keys` and also returns
    /// the records in the response.
    pub(super) async fn exchange<T: DeserializeOwned + Send + 'static>(
        &self,
        service: &Arc<RepairService>,
        to: NodeId,
        keys: &WriteBatch,
    ) -> Result<(T, WriteBatch), NodeError> {
        let body = encode(vec![REPAIR_REQUEST], self, keys);
        let response = if to == service.knowledge.id() {
            let answered = handle_repair_request(Arc::clone(service), body);
            let answered =
                tokio::time::timeout(service.knowledge.timing().scale(self.timeout()), answered)
                    .await;
            answered.map_err(|_| retryable_error("no answer in time"))?
        } else {
            service.peers.send_raw(to, body, self.timeout()).await?
        };
        let decoded =
            run_blocking("decode records", move || decode::<Result<T, String>>(&response));
        let (head, records) = decoded.await??;
        Ok((head.map_err(NodeError::Refused)?, records))
    }

    fn timeout(&self) -> Timeout {
        match self {
            RepairRequest::Step(..)
            | RepairRequest::Findings(..)
            | RepairRequest::Rewrite { .. }
            | RepairRequest::Vote { .. } => MAJORITY_TIMEOUT,
            _ => SHORT_TIMEOUT,
        }
    }
}

pub(super) fn retryable_error(reason: &str) -> NodeError {
    NodeError::Later(reason.to_owned())
}

pub(super) fn leader_of(group: &Group) -> Result<NodeId, NodeError> {
    let leader = group.watch_leadership().borrow().leader.as_ref().map(|leader| leader.node);
    leader.ok_or_else(|| retryable_error("there is no leader"))
}

/// Fails if the group's disks are full, because repairs must not consume the space reserved for
/// deletions.
pub(super) fn check_disk_space(group: &Group) -> Result<(), NodeError> {
    if group.has_space_for_growth() { Ok(()) } else { Err(retryable_error("the disks are full")) }
}

/// Answers a request that begins with [`REPAIR_REQUEST`].
pub(crate) fn handle_repair_request(
    service: Arc<RepairService>,
    body: Bytes,
) -> BoxedFuture<Bytes> {
    Box::pin(async move {
        execute(&service, &body[1..]).await.unwrap_or_else(|error| {
            encode(Vec::new(), &Err::<(), String>(error.to_string()), &WriteBatch::new())
        })
    })
}

async fn execute(service: &Arc<RepairService>, body: &[u8]) -> Result<Bytes, NodeError> {
    let (request, keys) = decode(body)?;
    let group = |shard| service.node.group(ShardId(shard));
    match request {
        RepairRequest::Compare { session, shard, part, expired_by } => {
            sessions::begin_comparison(
                service,
                session,
                &group(shard)?,
                part,
                UnixMillis(expired_by),
            )?;
        }
        RepairRequest::Mark { session, shard } => {
            let group = group(shard)?;
            check_disk_space(&group)?;
            group
                .propose(LogBarrier::from(session).to_write_batch(), ProposalPrecondition::Anything)
                .await?;
        }
        RepairRequest::Search { session, clues, applied } => {
            sessions::begin_key_search(service, session, clues, applied)?
        }
        RepairRequest::Step(session, pass) => return service.sessions.step(session, pass).await,
        RepairRequest::Findings(session, pass) => {
            return service.sessions.findings(session, pass).await;
        }
        RepairRequest::End(session) => service.sessions.end(session),
        RepairRequest::Rewrite { shard } => {
            return rewrite::coordinate_rewrite(service, &group(shard)?, keys).await;
        }
        RepairRequest::Vote { shard, applied } => {
            return rewrite::handle_vote_request(
                service,
                &group(shard)?,
                EntryIndex(applied),
                keys,
            )
            .await;
        }
        RepairRequest::Outvoted { shard } => {
            differences::record_outvoted(service, ShardId(shard)).await
        }
    }
    Ok(encode_response(&(), &WriteBatch::new()))
}

pub(super) fn encode_response<T: Serialize>(head: &T, records: &WriteBatch) -> Bytes {
    encode(Vec::new(), &Ok::<&T, String>(head), records)
}

fn encode(mut bytes: Vec<u8>, head: &impl Serialize, records: &WriteBatch) -> Bytes {
    serde_json::to_writer(&mut bytes, head).expect("the keys of all maps are numbers");
    bytes.push(b'\n');
    effects::encode_operations(records.operations(), &mut bytes);
    bytes.into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, WriteBatch), NodeError> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let head = parts.next().and_then(|head| serde_json::from_slice(head).ok());
    let records = parts.next().and_then(|records| effects::decode(records).ok());
    head.zip(records)
        .ok_or_else(|| retryable_error("the other node is starting, or runs another release"))
}
