//! Routes requests to the current leader of the meta group, which may be this node.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{META_GROUP, Topology};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::host::BoxedFuture;
use crate::knowledge::ClusterStateCache;
use crate::messages::{PeerRequest, PeerResponse, message_without_retry_hint};
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::timeouts::MAJORITY_TIMEOUT;

/// How long to look for the leader of the meta group.
const LEADER_TIMEOUT: Timeout = Timeout::from_secs(5);
/// Maximum number of times that an admin request's timeout is restarted. It restarts whenever the
/// request is sent to a new leader of the meta group.
const MAX_LEADERS: usize = 4;
/// Delay before a request to the leader of the meta group is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Answers the requests that this node sends to itself.
pub(crate) trait LocalRequestHandler: Send + Sync {
    fn respond(self: Arc<Self>, question: PeerRequest) -> BoxedFuture<PeerResponse>;
}

pub(crate) struct MetaClient {
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
    meta: Arc<MetaGroup>,
    heartbeats: Arc<OutgoingHeartbeatState>,
    responder: OnceLock<Weak<dyn LocalRequestHandler>>,
}

impl MetaClient {
    pub(crate) fn new(
        knowledge: &Arc<ClusterStateCache>,
        peers: &Arc<Peers>,
        meta: &Arc<MetaGroup>,
        heartbeats: &Arc<OutgoingHeartbeatState>,
    ) -> MetaClient {
        MetaClient {
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
            meta: Arc::clone(meta),
            heartbeats: Arc::clone(heartbeats),
            responder: OnceLock::new(),
        }
    }

    pub(crate) fn set_local_handler(&self, responder: Weak<dyn LocalRequestHandler>) {
        // Setting the responder cannot fail, because this method is called only once.
        let _ = self.responder.set(responder);
    }

    /// Sends a request to the leader of the meta group, and follows leader changes.
    pub(crate) async fn send_to_leader(&self, question: PeerRequest) -> PeerResponse {
        let mut deadline = Instant::now() + self.knowledge.timing().scale(LEADER_TIMEOUT);
        let mut asked = BTreeSet::new();
        loop {
            let leader = self.knowledge.lock().leaders.get(&META_GROUP).copied();
            let answer = self.ask_once(&question).await;
            // Restart the timeout. A leader may work on an admin request for a long time and then
            // fail, which would otherwise leave no time to find the next leader.
            if matches!(question, PeerRequest::Admin(_))
                && asked.len() < MAX_LEADERS
                && asked.insert(leader)
            {
                deadline = Instant::now() + self.knowledge.timing().scale(LEADER_TIMEOUT);
            }
            if !matches!(answer, PeerResponse::Later(_)) || Instant::now() >= deadline {
                return answer;
            }
            self.heartbeats.now.notify_one();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Fetches the topology from the leader of the meta group, applies it locally and returns it.
    pub(crate) async fn fetch_topology(&self) -> Result<Arc<Topology>, NodeError> {
        let news = match self.send_to_leader(PeerRequest::Overview).await {
            PeerResponse::News(news) => news,
            other => return Err(other.into_error()),
        };
        self.meta.install_if_newer(&news.topology.ok_or(NodeError::NoCluster)?)?;
        self.knowledge.topology().ok_or(NodeError::NoCluster)
    }

    async fn ask_once(&self, question: &PeerRequest) -> PeerResponse {
        if self.meta.is_local_leader() {
            return self.handle_locally(question.clone()).await;
        }
        match self.knowledge.leader_of(META_GROUP) {
            Some(leader) if leader != self.knowledge.id() => {
                let answer = self.peers.send_request(leader, question, MAJORITY_TIMEOUT).await;
                answer
                    .unwrap_or_else(|error| PeerResponse::Later(message_without_retry_hint(&error)))
            }
            _ => PeerResponse::Later(message_without_retry_hint(&NodeError::NoLeader)),
        }
    }

    /// Handles a request locally, whether or not this node leads the meta group.
    pub(crate) async fn handle_locally(&self, question: PeerRequest) -> PeerResponse {
        match self.responder.get().and_then(Weak::upgrade) {
            Some(responder) => responder.respond(question).await,
            None => PeerResponse::Later("the node is stopping".to_owned()),
        }
    }
}
