//! The members of a group: its first ones, learners, and changes of the voters by joint consensus.

use std::collections::BTreeSet;

use aryavarth_raft::{Change, Membership};
use futures_util::future::BoxFuture;

use super::{Group, proposals};
use crate::error::{Error, Result};
use crate::raft::entry::Raft;
use crate::raft::membership;
use crate::raft::state::State;
use crate::security::identity::NodeId;

impl Group {
    /// Creates a new group of `members`. Call this on any one of them, or on all with the same
    /// members.
    ///
    /// # Errors
    /// [`Error::Change`] if the group exists already, or this node is not a member.
    pub fn initialize<'a>(&'a self, members: &'a [(NodeId, String)]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let members = Membership::of_voters(members).map_err(rejected)?;
            membership::encode(&members).map_err(rejected)?;
            self.0.step(|state| state.raft.initialize(members))?.map_err(rejected)
        })
    }

    /// Adds a learner, which begins to catch up at once.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::Change`], [`Error::Unknown`].
    pub fn add_learner<'a>(&'a self, node: NodeId, address: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.change(Change::AddLearner(node, address.to_owned())))
    }

    /// Changes the voters, by joint consensus. Each new voter must be a member already; old voters
    /// that are not in `voters` leave the group.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::Change`], [`Error::Unknown`].
    pub fn set_voters<'a>(&'a self, voters: &'a BTreeSet<NodeId>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.change(Change::Voters(voters.clone())).await?;
            self.finish_change().await
        })
    }

    /// On the leader: completes a change of voters that stopped in joint consensus, for example
    /// because its leader failed. Until then the old and the new voters must agree on each entry.
    pub async fn finish_change(&self) -> Result<()> {
        let goal = self.0.state().raft.members().goal().cloned();
        match goal {
            Some(voters) => self.change(Change::Voters(voters)).await,
            None => Ok(()),
        }
    }

    /// # Errors
    /// [`Error::NotLeader`], [`Error::Change`], [`Error::Unknown`].
    pub fn remove_learner(&self, node: NodeId) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.change(Change::RemoveLearner(node)))
    }

    /// Proposes one configuration, and waits until it is applied here and known to a majority.
    async fn change(&self, change: Change) -> Result<()> {
        let append = |state: &mut State| {
            if let Ok(members) = state.raft.members().changed(&change) {
                membership::encode(&members).map_err(rejected)?;
            }
            state.raft.change_members(&change).map_err(|refusal| state.error(refusal))
        };
        let (done, outcome) = proposals::outcome();
        self.submit(append, done);
        outcome.await?;
        // The change is committed, so a timeout here is no error.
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
