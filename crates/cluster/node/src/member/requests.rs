//! Dispatches each request from another node to the component that handles it.

use std::sync::{Arc, OnceLock, Weak};

use aryavarth_replication::{EntryId, Group, Incarnation, MessageStream, PeerHandler};
use aryavarth_topology::{NodeId, ShardId};
use bytes::Bytes;

use crate::base::BaseComponents;
use crate::error::NodeError;
use crate::exclusion;
use crate::heartbeat::receiver;
use crate::host::BoxedFuture;
use crate::member::Member;
use crate::membership::admission;
use crate::messages::{
    CLIENT_REQUESTS, PeerRequest, PeerResponse, decode, encode, encode_retry_response,
    message_without_retry_hint,
};
use crate::meta_client::LocalRequestHandler;
use crate::placement::{admin_requests, orders};
use crate::recovery::{fencing, survivor};
use crate::repair::messages::{self as repair_messages, REPAIR_REQUEST};
use crate::repair::replacement_request;

/// Receives requests from other nodes, which may arrive before the member that handles them has
/// been created.
#[derive(Default)]
pub(crate) struct PeerRequestHandler(OnceLock<Weak<Member>>);

impl PeerRequestHandler {
    /// Routes all further requests to `member`.
    pub(crate) fn set_member(&self, member: &Arc<Member>) {
        // This cannot fail, because the method is only called once.
        let _ = self.0.set(Arc::downgrade(member));
    }

    fn member(&self) -> Option<Arc<Member>> {
        self.0.get()?.upgrade()
    }
}

impl PeerHandler for PeerRequestHandler {
    fn answer(&self, from: NodeId, body: Bytes) -> BoxedFuture<Bytes> {
        let Some(member) = self.member() else {
            return refuse("the node is starting");
        };
        if member.base.node.peer_registry().is_excluded(from) {
            return Box::pin(std::future::ready(exclusion::rejection_response(from, &body)));
        }
        if body.first() == Some(&REPAIR_REQUEST) {
            return repair_messages::handle_repair_request(Arc::clone(&member.repair), body);
        }
        if body.first() == Some(&CLIENT_REQUESTS) {
            return member.base.context.host.answer(from, body.slice(1..));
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

    fn accept_pipe(&self, incoming: MessageStream) -> Option<MessageStream> {
        self.member()?.base.context.host.accept_pipe(incoming)
    }

    fn answer_join_request(&self, incarnation: Incarnation, body: Bytes) -> BoxedFuture<Bytes> {
        let Some(member) = self.member() else { return refuse("the node is starting") };
        Box::pin(async move {
            let answer = match decode(&body) {
                Some(PeerRequest::Join(applicant)) if applicant.incarnation == incarnation.0 => {
                    match admission::check_authenticated(&member.base.context) {
                        Ok(()) => {
                            member
                                .base
                                .meta_client
                                .send_to_leader(PeerRequest::Join(applicant))
                                .await
                        }
                        Err(error) => PeerResponse::Refused(error.to_string()),
                    }
                }
                Some(PeerRequest::Progress(node)) => {
                    PeerResponse::Progress(member.rollback.node_log_progress(NodeId(node)))
                }
                Some(claim @ PeerRequest::Claim(_)) => member.answer(member.id(), claim).await,
                Some(PeerRequest::Recovered(notice)) => {
                    fencing::handle_recovery_notice(&member.recovery, &notice)
                        .await
                        .unwrap_or_else(|error| error_response(&error))
                }
                _ => PeerResponse::Refused("a stranger may only ask to join".to_owned()),
            };
            encode(&answer)
        })
    }

    fn note_contradiction(&self, shard: ShardId, entry: EntryId) {
        // If the node is still starting up, ignore the conflicting log entry. This is safe because
        // the leader will retry.
        let Some(member) = self.member() else { return };
        let directory = member.base.context.options.data_dir.directory().to_owned();
        let node = member.id();
        let index = entry.index.0;
        member.base.context.host.shutdown(NodeError::Contradicted {
            node,
            shard,
            index,
            directory,
        });
    }

    fn successor(&self, group: Group) -> BoxedFuture<Option<NodeId>> {
        let member = self.member();
        Box::pin(async move { member?.transfers.fitness.successor(&group).await })
    }
}

fn refuse(why: &str) -> BoxedFuture<Bytes> {
    Box::pin(std::future::ready(encode_retry_response(why)))
}

impl LocalRequestHandler for Member {
    fn respond(self: Arc<Self>, question: PeerRequest) -> BoxedFuture<PeerResponse> {
        Box::pin(async move { self.answer(self.id(), question).await })
    }
}

impl Member {
    async fn answer(&self, from: NodeId, question: PeerRequest) -> PeerResponse {
        let answer = match question {
            PeerRequest::Heartbeat(heartbeat) => {
                return PeerResponse::News(Box::new(receiver::receive_heartbeat(
                    &self.heartbeat,
                    from,
                    *heartbeat,
                )));
            }
            PeerRequest::Waiting => Err(NodeError::Refused("this node has a cluster".to_owned())),
            PeerRequest::Profile => return PeerResponse::Profile(self.base.context.host.profile()),
            PeerRequest::Measurements(since) => {
                return PeerResponse::Measurements(self.base.context.host.measurements(since));
            }
            PeerRequest::Health => return PeerResponse::Health(self.base.health.report()),
            PeerRequest::Progress(node) => {
                return PeerResponse::Progress(self.rollback.node_log_progress(NodeId(node)));
            }
            PeerRequest::Overview => {
                return PeerResponse::News(Box::new(receiver::cluster_overview(&self.heartbeat)));
            }
            PeerRequest::Prepare { shard, epoch } => {
                return orders::confirm_replica_prepared(&self.placement, ShardId(shard), epoch)
                    .await;
            }
            PeerRequest::Members(shard) => self
                .reports
                .for_shard(ShardId(shard))
                .map(|led| PeerResponse::Members(Box::new(led))),
            PeerRequest::Join(applicant) => {
                let BaseComponents { context, node, lifetime, knowledge, meta, .. } = &self.base;
                let addresses = &self.addresses;
                let admission = admission::JoinRequestHandler {
                    context,
                    node,
                    lifetime,
                    knowledge,
                    meta,
                    addresses,
                };
                admission.admit(&applicant).await.map(PeerResponse::Welcome)
            }
            PeerRequest::Claim(claim) => {
                receiver::receive_claim(&self.heartbeat, claim).await.map(PeerResponse::Verdict)
            }
            PeerRequest::ConfirmAddress { node, peer } => {
                self.addresses.confirm_address(NodeId(node), peer).map(|()| PeerResponse::Done)
            }
            PeerRequest::Act(order) => {
                orders::execute_order(&self.placement, order).await.map(|()| PeerResponse::Done)
            }
            PeerRequest::Admin(request) => {
                admin_requests::execute_admin_request(&self.placement, request)
                    .await
                    .map(|()| PeerResponse::Done)
            }
            PeerRequest::MayGo => {
                replacement_request::allow_leave(&self.base.meta, &self.base.knowledge, from)
                    .await
                    .map(|()| PeerResponse::Done)
            }
            PeerRequest::Stays => replacement_request::revoke_leave(&self.base.meta, from)
                .await
                .map(|()| PeerResponse::Done),
            PeerRequest::RequireVersion(version) => {
                self.finalizer.require_version(version).map(|()| PeerResponse::Done)
            }
            PeerRequest::Adopt(encoded) => {
                self.base.meta.install_if_newer(&encoded).map(|()| PeerResponse::Done)
            }
            PeerRequest::Recovery(request) => {
                survivor::handle_recovery_request(&self.recovery, request).await
            }
            PeerRequest::Recovered(notice) => {
                fencing::handle_recovery_notice(&self.recovery, &notice).await
            }
            PeerRequest::ReadIndex(shard) => {
                self.read_index(ShardId(shard)).await.map(PeerResponse::Index)
            }
        };
        answer.unwrap_or_else(|error| error_response(&error))
    }

    async fn read_index(&self, shard: ShardId) -> Result<u64, NodeError> {
        Ok(self.base.node.group(shard)?.read_index().await?.0)
    }
}

/// Converts an error into a response that tells the peer whether retrying may help.
fn error_response(error: &NodeError) -> PeerResponse {
    match error {
        NodeError::Refused(_) | NodeError::Topology(_) | NodeError::NotNow { .. } => {
            PeerResponse::Refused(error.to_string())
        }
        error => PeerResponse::Later(message_without_retry_hint(error)),
    }
}
