//! A running node with corrupt keys asks to be replaced. It serves what is intact until the other
//! nodes can do without it. Several such nodes leave one after the other.
//!
//! ```text
//!  corruption hides a key ─▶ noted in the identity file ─▶ may I leave? ─ not yet ─▶ serves on, and asks again
//!                                                              │ yes: in the log of the meta group
//!                                                              ▼
//!                                      identity file: replacing ─▶ ends ─▶ replaced at its next start
//! ```
//!
//! Meanwhile it leads no shard, if an intact node can: a leader sends the snapshots for new
//! replicas, and it is unknown which shard a hidden key belongs to.
//!
//! # Invariants
//! - A node that is allowed to leave counts as offline from then on, so two nodes never leave if a
//!   shard needs one of them. It may revoke that, unless its identity file says *replacing*.
//! - A node asks to be removed only after its identity file says *replacing*, and only an operator
//!   can revert that. So a removed node never votes again.
//! - Only a store with replicas can be marked as corrupt, and the mark implies that it has them.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_settings::OnCorruption;
use aryavarth_topology::{Change, Corruption, NodeId, NodeState, Topology, log_group};

use crate::error::NodeError;
use crate::files::identity_file::{Phase, is_corrupt};
use crate::knowledge::Knowledge;
use crate::messages::{PeerRequest, PeerResponse};
use crate::meta_group::MetaGroup;
use crate::repair::replacement;
use crate::repair::service::RepairService;

/// Delay before the node asks again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The task that asks for the replacement of this node.
pub(crate) struct ReplacementSeeker {
    service: Arc<RepairService>,
    /// The last error in the log, which is not logged again.
    logged: String,
}

impl ReplacementSeeker {
    pub(crate) fn new(service: &Arc<RepairService>) -> ReplacementSeeker {
        ReplacementSeeker { service: Arc::clone(service), logged: String::new() }
    }

    /// While corruption hides keys, asks for permission to leave, and then leaves.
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
                () = self.service.lifetime.rest(RETRY_DELAY) => {}
            }
        }
    }

    async fn request_replacement(&self) -> Result<(), NodeError> {
        let Some(topology) = self.service.knowledge.topology() else { return Ok(()) };
        // Its shutdown may take a while. To say now that it stays would let a second node leave.
        if matches!(self.service.identity_file.lock().phase, Phase::Replacing { .. }) {
            return Ok(());
        }
        let goes = self.service.corruption.waits_to_be_replaced()
            && self.service.context.host.policy().on_damage == OnCorruption::Replace;
        let question = match (goes, topology.corruption(self.service.knowledge.id())) {
            (true, _) => PeerRequest::MayGo,
            (false, Some(_)) => PeerRequest::Stays,
            (false, None) => return Ok(()),
        };
        if goes {
            self.transfer_to_intact_nodes().await;
        }
        match self.service.meta_client.ask(question).await {
            PeerResponse::Done if goes => self.end_for_replacement(&topology),
            PeerResponse::Done => Ok(()),
            other => Err(other.refusal()),
        }
    }

    /// Transfers leaderships to intact nodes.
    async fn transfer_to_intact_nodes(&self) {
        for group in self.service.node.groups() {
            let Some(to) = self.service.transfers.fitness.intact_successor(&group).await else {
                continue;
            };
            let shard = group.shard();
            if let Err(error) = self.service.transfers.transfer(shard, to).await {
                log_group!(WARN, shard, %to, %error, "leadership not transferred to an intact node yet");
            }
        }
    }

    /// Ends the process. The next start replaces the node.
    fn end_for_replacement(&self, topology: &Topology) -> Result<(), NodeError> {
        let mut identity_file = self.service.identity_file.lock();
        // It may be ending already.
        if is_corrupt(&identity_file) {
            *identity_file = replacement::prepare(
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

// --- as the leader of the meta group ---

/// Allows a node to leave, if every shard can do without it and all nodes that were allowed
/// before. Otherwise notes that it waits.
pub(crate) async fn allow_leave(
    meta: &MetaGroup,
    knowledge: &Knowledge,
    node: NodeId,
) -> Result<(), NodeError> {
    let mut may_go = Ok(());
    let decide = |topology: &Topology| {
        let unknown = aryavarth_topology::Error::UnknownNode { node };
        let state = topology.node(node).ok_or(unknown)?.state;
        if state != NodeState::Gone {
            may_go = knowledge.lock().can_do_without(topology, node);
        }
        // A node that was allowed before may be gone already: this request may be late.
        let corruption = match (topology.corruption(node), &may_go) {
            (Some(Corruption::Goes), _) | (_, Ok(())) => Corruption::Goes,
            _ => Corruption::Waits,
        };
        Ok(Change::note_corruption(node, Some(corruption)))
    };
    meta.change(decide).await?;
    may_go
}

/// Revokes the permission of a node to leave.
pub(crate) async fn revoke_leave(meta: &MetaGroup, node: NodeId) -> Result<(), NodeError> {
    meta.log(&Change::note_corruption(node, None)).await
}
