//! Membership operations on a Raft group: bootstrapping it, managing learners, and changing the
//! voters through joint consensus.

use std::collections::BTreeSet;

use aryavarth_raft::{Membership, MembershipChange};
use futures_util::future::BoxFuture;

use super::{Group, proposals};
use crate::error::{Error, Result};
use crate::raft::entry::Raft;
use crate::raft::membership;
use crate::raft::state::ReplicaState;
use crate::security::identity::NodeId;

impl Group {
    /// Bootstraps a new group consisting of `members`. Call this on any one of them, or on all of
    /// them with the same list.
    ///
    /// # Errors
    /// Returns [`Error::Change`] if the group already exists or this node is not in `members`.
    pub fn initialize<'a>(&'a self, members: &'a [(NodeId, String)]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let members = Membership::from_voters(members).map_err(rejected)?;
            membership::encode(&members).map_err(rejected)?;
            self.0.step(|state| state.raft.initialize(members))?.map_err(rejected)
        })
    }

    /// Adds a learner, which immediately starts to catch up.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, [`Error::Change`] if the change
    /// is rejected, and [`Error::Unknown`] if its outcome is unknown.
    pub fn add_learner<'a>(&'a self, node: NodeId, address: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.change(MembershipChange::AddLearner(node, address.to_owned())))
    }

    /// Replaces the voter set using joint consensus. Every new voter must already be a member, and
    /// previous voters that are not in `voters` leave the group.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, [`Error::Change`] if the change
    /// is rejected, and [`Error::Unknown`] if its outcome is unknown.
    pub fn set_voters<'a>(&'a self, voters: &'a BTreeSet<NodeId>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.change(MembershipChange::Voters(voters.clone())).await?;
            self.finish_joint_consensus().await
        })
    }

    /// Completes a voter change that was left in joint consensus, for example because the previous
    /// leader failed. Until the leader calls this, every entry needs a majority of both the old and
    /// the new voters.
    pub async fn finish_joint_consensus(&self) -> Result<()> {
        let goal = self.0.state().raft.members().incoming_voters().cloned();
        match goal {
            Some(voters) => self.change(MembershipChange::Voters(voters)).await,
            None => Ok(()),
        }
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, [`Error::Change`] if the change
    /// is rejected, and [`Error::Unknown`] if its outcome is unknown.
    pub fn remove_learner(&self, node: NodeId) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.change(MembershipChange::RemoveLearner(node)))
    }

    /// Proposes one configuration change, and waits until it is applied locally and a majority
    /// knows that it is committed.
    async fn change(&self, change: MembershipChange) -> Result<()> {
        let append = |state: &mut ReplicaState| {
            if let Ok(members) = state.raft.members().with_change(&change) {
                membership::encode(&members).map_err(rejected)?;
            }
            state.raft.change_members(&change).map_err(|refusal| state.convert_raft_error(refusal))
        };
        let (done, outcome) = proposals::outcome_channel();
        self.submit(append, done);
        outcome.await?;
        // The change is already committed, so a timeout here is not an error.
        let is_known = |raft: &Raft| (!raft.has_pending_config()).then_some(());
        let _ = self.0.wait_within(self.0.timing.append_timeout(), is_known).await;
        Ok(())
    }

    pub(crate) fn is_only_voter(&self) -> bool {
        self.0.state().raft.members().is_only_voter(self.0.node)
    }
}

fn rejected(cause: impl ToString) -> Error {
    Error::Change { cause: cause.to_string() }
}
