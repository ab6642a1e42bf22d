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

use aryavarth::{EntryIndex, KeyClues, UnixMillis, WriteBatch};
use aryavarth_replication::{Basis, Group, Mark, Timeout};
use aryavarth_topology::{NodeId, ShardId, effects};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest::Part;
use super::sessions::{self, Pass, SessionId};
use super::{differences, rewrite};
use crate::error::NodeError;
use crate::host::Later;
use crate::repair::service::RepairService;
use crate::tasks::blocking;
use crate::timeouts::MAJORITY_TIMEOUT;

/// The tag byte that starts every repair request.
pub(crate) const REPAIR_REQUEST: u8 = b'P';
/// Timeout of a request that reads no records.
const SHORT_TIMEOUT: Timeout = Timeout::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Opens a comparison session, which waits for its marker entry to appear in the Raft log.
    Compare {
        session: SessionId,
        shard: u16,
        part: Part,
        expired_by: u64,
    },
    /// Asks the leader to propose the marker entry at which the replicas are compared.
    Mark {
        session: SessionId,
        shard: u16,
    },
    /// Opens a session that searches for the keys of corrupt records. Only shards that have reached
    /// the indexes in `applied` are searched.
    Search {
        session: SessionId,
        #[serde(with = "Clues")]
        clues: KeyClues,
        applied: BTreeMap<u16, u64>,
    },
    /// Advances a session's scan of the records. The response says whether the scan is complete.
    Step(SessionId, Pass),
    /// Asks for the results of a completed scan.
    Findings(SessionId, Pass),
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
#[serde(remote = "KeyClues")]
struct Clues {
    seed: u64,
    tags: BTreeMap<u16, BTreeSet<u64>>,
    ranges: BTreeMap<u16, Vec<KeyBounds>>,
}

impl Request {
    /// Sends the request to a node, which may be this one.
    pub(super) async fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        service: &Arc<RepairService>,
        to: NodeId,
    ) -> Result<T, NodeError> {
        Ok(self.exchange(service, to, &WriteBatch::new()).await?.0)
    }

    /// Sends the request like [`send`](Request::send), but attaches `keys` and also returns the
    /// records in the response.
    pub(super) async fn exchange<T: DeserializeOwned + Send + 'static>(
        &self,
        service: &Arc<RepairService>,
        to: NodeId,
        keys: &WriteBatch,
    ) -> Result<(T, WriteBatch), NodeError> {
        let body = encode(vec![REPAIR_REQUEST], self, keys);
        let response = if to == service.knowledge.id() {
            let answered = answer(Arc::clone(service), body);
            let answered =
                tokio::time::timeout(service.knowledge.timing().of(self.timeout()), answered).await;
            answered.map_err(|_| later("no answer in time"))?
        } else {
            service.peers.pass_on(to, body, self.timeout()).await?
        };
        let decoded = blocking("decode records", move || decode::<Result<T, String>>(&response));
        let (head, records) = decoded.await??;
        Ok((head.map_err(NodeError::Refused)?, records))
    }

    fn timeout(&self) -> Timeout {
        match self {
            Request::Step(..)
            | Request::Findings(..)
            | Request::Rewrite { .. }
            | Request::Vote { .. } => MAJORITY_TIMEOUT,
            _ => SHORT_TIMEOUT,
        }
    }
}

pub(super) fn later(why: &str) -> NodeError {
    NodeError::Later(why.to_owned())
}

pub(super) fn leader_of(group: &Group) -> Result<NodeId, NodeError> {
    let leader = group.leadership().borrow().leader.as_ref().map(|leader| leader.node);
    leader.ok_or_else(|| later("there is no leader"))
}

/// Fails if the group's disks are full, because repairs must not consume the space reserved for
/// deletions.
pub(super) fn check_space(group: &Group) -> Result<(), NodeError> {
    if group.can_grow() { Ok(()) } else { Err(later("the disks are full")) }
}

/// Answers a request that begins with [`REPAIR_REQUEST`].
pub(crate) fn answer(service: Arc<RepairService>, body: Bytes) -> Later<Bytes> {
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
        Request::Compare { session, shard, part, expired_by } => {
            sessions::begin_comparison(
                service,
                session,
                &group(shard)?,
                part,
                UnixMillis(expired_by),
            )?;
        }
        Request::Mark { session, shard } => {
            let group = group(shard)?;
            check_space(&group)?;
            group.propose(Mark::from(session).effects(), Basis::Anything).await?;
        }
        Request::Search { session, clues, applied } => {
            sessions::begin_search(service, session, clues, applied)?
        }
        Request::Step(session, pass) => return service.sessions.step(session, pass).await,
        Request::Findings(session, pass) => return service.sessions.findings(session, pass).await,
        Request::End(session) => service.sessions.end(session),
        Request::Rewrite { shard } => return rewrite::lead(service, &group(shard)?, keys).await,
        Request::Vote { shard, applied } => {
            return rewrite::vote(service, &group(shard)?, EntryIndex(applied), keys).await;
        }
        Request::Outvoted { shard } => differences::note_outvoted(service, ShardId(shard)).await,
    }
    Ok(response(&(), &WriteBatch::new()))
}

pub(super) fn response<T: Serialize>(head: &T, records: &WriteBatch) -> Bytes {
    encode(Vec::new(), &Ok::<&T, String>(head), records)
}

fn encode(mut bytes: Vec<u8>, head: &impl Serialize, records: &WriteBatch) -> Bytes {
    serde_json::to_writer(&mut bytes, head).expect("the keys of all maps are numbers");
    bytes.push(b'\n');
    effects::append(records.operations(), &mut bytes);
    bytes.into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, WriteBatch), NodeError> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let head = parts.next().and_then(|head| serde_json::from_slice(head).ok());
    let records = parts.next().and_then(|records| effects::decode(records).ok());
    head.zip(records).ok_or_else(|| later("the other node is starting, or runs another release"))
}
