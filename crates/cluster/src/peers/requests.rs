//! Requests to other nodes, and the answers to theirs.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aryavarth_replication::{EntryId, Error, Group, Incarnation, Messages, PeerHandler, Timeout};
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Topology};
use bytes::Bytes;
use tokio::time::Instant;

use crate::Later;
use crate::error::NodeError;
use crate::heartbeat::{receiver, sender};
use crate::member::Member;
use crate::membership::{admin_requests, admission};
use crate::peers::messages::{
    CLIENT_REQUESTS, LeaderReport, PeerRequest, PeerResponse, decode, encode, retry_later,
};
use crate::placement::orders;
use crate::recovery::{self, exclusion, fencing};
use crate::repair::messages::{self as repair_messages, REPAIR_REQUEST};
use crate::repair::replacement_request;

/// Timeout of a request that the other node can answer at once.
pub(crate) const PROMPT_TIMEOUT: Timeout = Timeout::from_secs(1);
/// Timeout of a request for which the other node waits for a majority.
pub(crate) const MAJORITY_TIMEOUT: Timeout = Timeout::from_secs(20);

/// How long to look for the leader of the meta group.
const LEADER_TIMEOUT: Timeout = Timeout::from_secs(5);
/// An operator's request outlasts this many leaders of the meta group.
const MAX_LEADERS: usize = 4;
/// Delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Receives the requests of other nodes. They may arrive before the member exists that answers
/// them.
#[derive(Default)]
pub(crate) struct PeerRequestHandler(OnceLock<Weak<Member>>);

impl PeerRequestHandler {
    /// Lets `member` answer from now on.
    pub(crate) fn begin(&self, member: &Arc<Member>) {
        // Called once.
        let _ = self.0.set(Arc::downgrade(member));
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.0.get()?.upgrade()
    }
}

impl PeerHandler for PeerRequestHandler {
    fn answer(&self, from: NodeId, body: Bytes) -> Later<Bytes> {
        let Some(member) = self.member() else {
            return refuse("the node is starting");
        };
        if member.node.roster().is_excluded(from) {
            return Box::pin(std::future::ready(exclusion::answer(from, &body)));
        }
        if body.first() == Some(&REPAIR_REQUEST) {
            return repair_messages::answer(member, body);
        }
        if body.first() == Some(&CLIENT_REQUESTS) {
            return member.context.host.answer(from, body.slice(1..));
        }
        Box::pin(async move {
            let answer = match decode(&body) {
                Some(question) => member.answer(from, question).await,
                None => {
                    PeerResponse::Refused("this node does not understand: upgrade it".to_owned())
                }
            };
            encode(&answer)
        })
    }

    fn accept_pipe(&self, incoming: Messages) -> Option<Messages> {
        self.member()?.context.host.accept_pipe(incoming)
    }

    fn answer_join_request(&self, incarnation: Incarnation, body: Bytes) -> Later<Bytes> {
        let Some(member) = self.member() else { return refuse("the node is starting") };
        Box::pin(async move {
            let answer = match decode(&body) {
                Some(PeerRequest::Join(applicant)) if applicant.incarnation == incarnation.0 => {
                    match admission::check_authenticated(&member.context) {
                        Ok(()) => member.ask_meta(PeerRequest::Join(applicant)).await,
                        Err(error) => PeerResponse::Refused(error.to_string()),
                    }
                }
                Some(PeerRequest::Progress(node)) => {
                    PeerResponse::Progress(member.rollback.progress_of(NodeId(node)))
                }
                Some(PeerRequest::Recovered(notice)) => {
                    fencing::answer(&member, &notice).await.unwrap_or_else(|error| decline(&error))
                }
                _ => PeerResponse::Refused("a stranger may only ask to join".to_owned()),
            };
            encode(&answer)
        })
    }

    fn note_contradiction(&self, shard: ShardId, entry: EntryId) {
        // While the node starts, the leader tries again.
        let Some(member) = self.member() else { return };
        let directory = member.context.options.data_dir.directory().to_owned();
        let (node, index) = (member.id(), entry.index.0);
        member.context.host.shutdown(NodeError::Contradicted { node, shard, index, directory });
    }

    fn successor(&self, group: Group) -> Later<Option<NodeId>> {
        let member = self.member();
        Box::pin(async move { member?.transfers.fitness.successor(&group).await })
    }
}

fn refuse(why: &str) -> Later<Bytes> {
    Box::pin(std::future::ready(retry_later(why)))
}

impl Member {
    // --- asking others ---

    /// Sends a request to the leader of the meta group, and follows leader changes.
    pub(crate) async fn ask_meta(self: &Arc<Self>, question: PeerRequest) -> PeerResponse {
        let mut deadline = Instant::now() + self.timing().of(LEADER_TIMEOUT);
        let mut asked = BTreeSet::new();
        loop {
            let leader = self.known().leaders.get(&META_GROUP).copied();
            let answer = self.ask_meta_once(&question).await;
            // A leader may work for long, and then fail. The search for the next one begins only now.
            if matches!(question, PeerRequest::Admin(_))
                && asked.len() < MAX_LEADERS
                && asked.insert(leader)
            {
                deadline = Instant::now() + self.timing().of(LEADER_TIMEOUT);
            }
            if !matches!(answer, PeerResponse::Later(_)) || Instant::now() >= deadline {
                return answer;
            }
            self.heartbeats.now.notify_one();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// The topology that the leader of the meta group knows. This node adopts it.
    pub(crate) async fn fetch_topology(self: &Arc<Self>) -> Result<Arc<Topology>, NodeError> {
        let news = match self.ask_meta(PeerRequest::Overview).await {
            PeerResponse::News(news) => news,
            other => return Err(other.refusal()),
        };
        self.adopt(&news.topology.ok_or(NodeError::NoCluster)?)?;
        self.topology().ok_or(NodeError::NoCluster)
    }

    async fn ask_meta_once(self: &Arc<Self>, question: &PeerRequest) -> PeerResponse {
        if self.meta.is_led_here() {
            return Box::pin(self.answer(self.id(), question.clone())).await;
        }
        match self.leader_of(META_GROUP) {
            Some(leader) if leader != self.id() => {
                let answer = self.peers.ask(leader, question, MAJORITY_TIMEOUT).await;
                answer.unwrap_or_else(|error| PeerResponse::Later(reason(&error)))
            }
            _ => PeerResponse::Later(reason(&NodeError::NoLeader)),
        }
    }

    // --- answering ---

    pub(crate) async fn answer(
        self: &Arc<Self>,
        from: NodeId,
        question: PeerRequest,
    ) -> PeerResponse {
        let answer = match question {
            PeerRequest::Heartbeat(heartbeat) => {
                return PeerResponse::News(Box::new(receiver::receive_heartbeat(
                    self, from, *heartbeat,
                )));
            }
            PeerRequest::Waiting => Err(NodeError::Refused("this node has a cluster".to_owned())),
            PeerRequest::Profile => return PeerResponse::Profile(self.context.host.profile()),
            PeerRequest::Measurements(since) => {
                return PeerResponse::Measurements(self.context.host.measurements(since));
            }
            PeerRequest::Health => return PeerResponse::Health(self.health.report()),
            PeerRequest::Progress(node) => {
                return PeerResponse::Progress(self.rollback.progress_of(NodeId(node)));
            }
            PeerRequest::Overview => return PeerResponse::News(Box::new(receiver::overview(self))),
            PeerRequest::Prepare { shard, epoch } => {
                return orders::prepare(self, ShardId(shard), epoch).await;
            }
            PeerRequest::Members(shard) => {
                self.led(ShardId(shard)).map(|led| PeerResponse::Members(Box::new(led)))
            }
            PeerRequest::Join(applicant) => {
                let Member { context, node, lifetime, knowledge, meta, .. } = &**self;
                let admission = admission::Admission { context, node, lifetime, knowledge, meta };
                admission.admit(&applicant).await.map(PeerResponse::Welcome)
            }
            PeerRequest::Act(order) => {
                orders::execute_order(self, order).await.map(|()| PeerResponse::Done)
            }
            PeerRequest::Admin(request) => admin_requests::execute_admin_request(self, request)
                .await
                .map(|()| PeerResponse::Done),
            PeerRequest::MayGo => {
                replacement_request::allow_leave(&self.meta, &self.knowledge, from)
                    .await
                    .map(|()| PeerResponse::Done)
            }
            PeerRequest::Stays => replacement_request::revoke_leave(&self.meta, from)
                .await
                .map(|()| PeerResponse::Done),
            PeerRequest::RequireVersion(version) => {
                self.finalizer.require(version).map(|()| PeerResponse::Done)
            }
            PeerRequest::Adopt(encoded) => self.adopt(&encoded).map(|()| PeerResponse::Done),
            PeerRequest::Recovery(request) => recovery::answer(self, request).await,
            PeerRequest::Recovered(notice) => fencing::answer(self, &notice).await,
            PeerRequest::ReadIndex(shard) => {
                self.read_index(ShardId(shard)).await.map(PeerResponse::Index)
            }
        };
        answer.unwrap_or_else(|error| decline(&error))
    }

    fn adopt(&self, encoded: &[u8]) -> Result<(), NodeError> {
        self.meta.note_topology(Topology::decode(encoded)?);
        Ok(())
    }

    async fn read_index(&self, shard: ShardId) -> Result<u64, NodeError> {
        Ok(self.node.group(shard)?.read_index().await?.0)
    }

    /// The state of a group that this node leads.
    pub(crate) fn led(&self, shard: ShardId) -> Result<LeaderReport, NodeError> {
        let group = self.node.group(shard)?;
        sender::report_of(self, &group).ok_or(Error::NotLeader { leader: None }.into())
    }
}

/// The response for an error: whether a retry may help.
fn decline(error: &NodeError) -> PeerResponse {
    match error {
        NodeError::Refused(_) | NodeError::Topology(_) | NodeError::NotNow { .. } => {
            PeerResponse::Refused(error.to_string())
        }
        error => PeerResponse::Later(reason(error)),
    }
}

/// The text of an error, without the advice to retry: the kind of the response says that, and only
/// the last node on the way adds it for people.
fn reason(error: &NodeError) -> String {
    match error {
        NodeError::Later(why) => why.clone(),
        error => error.to_string(),
    }
}
