//! Lets a running node with unrepairable keys request its own replacement.
//!
//! The node keeps serving its intact data until no shard depends on its replicas any longer. If
//! several nodes are affected, they leave one at a time.
//!
//! ```text
//!  a key is unreadable ─▶ record this in the identity file ─▶ request permission to leave
//!      ├─ postponed ─▶ keep serving, and ask again
//!      └─ approved ──▶ mark the directory as *replacing* ─▶ exit ─▶ replaced at the next startup
//! ```
//!
//! While it waits, the node transfers its leaderships to intact nodes where possible. A leader
//! sends the snapshots for new replicas, and an unreadable key could belong to any shard.
//!
//! # Invariants
//! - A node counts as offline as soon as it has permission to leave, so two nodes never both leave
//!   when a shard needs one of them. The node can give up that permission unless its identity file
//!   says *replacing*.
//! - A node asks to be removed only after its identity file says *replacing*, which only an
//!   operator can revert. A removed node therefore never votes again.
//! - Only a store that contains replicas can be marked as corrupt, so the mark implies that it
//!   contains them.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_settings::OnCorruption;
use aryavarth_topology::{CorruptionState, NodeId, NodeState, Topology, TopologyChange, log_group};

use crate::error::NodeError;
use crate::files::identity_file::{MembershipPhase, is_corrupt};
use crate::knowledge::ClusterStateCache;
use crate::messages::{PeerRequest, PeerResponse};
use crate::meta_group::MetaGroup;
use crate::repair::replacement;
use crate::repair::service::RepairService;

/// Delay before the node repeats its request to be replaced.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The task that asks for the replacement of this node.
pub(crate) struct ReplacementRequester {
    service: Arc<RepairService>,
    /// The most recently logged error, kept to avoid logging it repeatedly.
    logged: String,
}

impl ReplacementRequester {
    pub(crate) fn new(service: &Arc<RepairService>) -> ReplacementRequester {
        ReplacementRequester { service: Arc::clone(service), logged: String::new() }
    }

    /// Keeps requesting permission to leave the cluster while any keys are unreadable because of
    /// corruption. Shuts the node down once permission is granted.
    pub(crate) async fn run(mut self) {
        while !self.service.lifetime.is_stopping() {
            if let Err(error) = self.request_replacement().await {
                let error = error.to_string();
                if error != self.logged {
                    tracing::warn!(error, "waiting to be replaced; still serving");
                    self.logged = error;
                }
            }
            tokio::select! {
                biased;
                () = self.service.corruption.repairs.hidden.notified() => {}
                () = self.service.lifetime.sleep_unless_stopping(RETRY_DELAY) => {}
            }
        }
    }

    async fn request_replacement(&self) -> Result<(), NodeError> {
        let Some(topology) = self.service.knowledge.topology() else { return Ok(()) };
        // This node is already shutting down to be replaced, which may take a while. It must not
        // withdraw its request to leave, or the cluster could allow a second node to leave at the
        // same time.
        if matches!(self.service.identity_file.lock().phase, MembershipPhase::Replacing { .. }) {
            return Ok(());
        }
        let goes = self.service.corruption.is_awaiting_replacement()
            && self.service.context.host.policy().on_damage == OnCorruption::Replace;
        let question = match (goes, topology.corruption_state(self.service.knowledge.id())) {
            (true, _) => PeerRequest::MayGo,
            (false, Some(_)) => PeerRequest::Stays,
            (false, None) => return Ok(()),
        };
        if goes {
            self.transfer_to_intact_nodes().await;
        }
        match self.service.meta_client.send_to_leader(question).await {
            PeerResponse::Done if goes => self.shut_down_for_replacement(&topology),
            PeerResponse::Done => Ok(()),
            other => Err(other.into_error()),
        }
    }

    /// Transfers the leadership of this node's shards to nodes whose data is not corrupt.
    async fn transfer_to_intact_nodes(&self) {
        for group in self.service.node.groups() {
            let Some(to) =
                self.service.transfers.fitness.choose_uncorrupted_successor(&group).await
            else {
                continue;
            };
            let shard = group.shard();
            if let Err(error) = self.service.transfers.transfer(shard, to).await {
                log_group!(WARN, shard, %to, %error, "leadership not transferred to an intact node yet");
            }
        }
    }

    /// Marks the directory for replacement and shuts the node down. The replacement happens at the
    /// next startup.
    fn shut_down_for_replacement(&self, topology: &Topology) -> Result<(), NodeError> {
        let mut identity_file = self.service.identity_file.lock();
        // Skip this if the node is already shutting down for its replacement.
        if is_corrupt(&identity_file) {
            *identity_file = replacement::mark_for_replacement(
                &self.service.context.options.data_dir,
                *identity_file,
                topology,
            )?;
            let why = "corruption hides keys on this node, and the other nodes can do without it: start the node \
                       again, and a new one replaces it, which the other nodes fill";
            self.service.context.host.shutdown(NodeError::Refused(why.to_owned()));
        }
        Ok(())
    }
}

// The following functions run on the leader of the meta group.

/// Gives a corrupt node permission to leave the cluster, provided that every shard can tolerate
/// losing both this node and all nodes that already have permission. Otherwise, records that the
/// node is waiting for permission.
pub(crate) async fn allow_leave(
    meta: &MetaGroup,
    knowledge: &ClusterStateCache,
    node: NodeId,
) -> Result<(), NodeError> {
    let mut may_go = Ok(());
    let decide = |topology: &Topology| {
        let unknown = aryavarth_topology::Error::UnknownNode { node };
        let state = topology.node(node).ok_or(unknown)?.state;
        if state != NodeState::Gone {
            may_go = knowledge.lock().check_removable(topology, node);
        }
        // If the node was already given permission to leave, do not withdraw it. This request may
        // have been delayed, and the node may have left in the meantime.
        let corruption = match (topology.corruption_state(node), &may_go) {
            (Some(CorruptionState::Goes), _) | (_, Ok(())) => CorruptionState::Goes,
            _ => CorruptionState::Waits,
        };
        Ok(TopologyChange::record_corruption(node, Some(corruption)))
    };
    meta.commit_change_with(decide).await?;
    may_go
}

/// Revokes a node's permission to leave the cluster.
pub(crate) async fn revoke_leave(meta: &MetaGroup, node: NodeId) -> Result<(), NodeError> {
    meta.commit_change(&TopologyChange::record_corruption(node, None)).await
}
