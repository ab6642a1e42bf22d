//! Leadership transfer: another voter becomes the leader of a group.

use aryavarth_raft::OnTransferTimeout;
use futures_util::future::BoxFuture;

use super::Group;
use crate::error::{Error, Result};
use crate::raft::entry::Raft;
use crate::runtime::BootInstant;
use crate::security::identity::NodeId;

impl Group {
    /// Transfers leadership to `to`, which must be a voter that is nearly caught up. This node
    /// immediately gives up its lease and accepts no further proposals in the current term. If `to`
    /// does not take over in time, this node starts a new election.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, [`Error::Change`] if `to` is
    /// not another voter, and [`Error::TransferTimedOut`] if `to` does not take over in time.
    pub fn transfer_leadership_to(&self, to: NodeId) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.transfer_leadership(to, OnTransferTimeout::Campaign))
    }

    async fn transfer_leadership(&self, to: NodeId, on_timeout: OnTransferTimeout) -> Result<()> {
        let (term, deadline) = self.0.step(|state| {
            let begun = state.raft.transfer_leadership(to, on_timeout);
            begun
                .map(|()| (state.raft.term(), state.raft.deadline()))
                .map_err(|refusal| state.convert_raft_error(refusal))
        })??;
        let timeout = BootInstant::from(deadline).remaining();
        let within = if on_timeout == OnTransferTimeout::Campaign { 2 * timeout } else { timeout };
        let next_leader = |raft: &Raft| raft.leader().filter(|_| raft.term() > term);
        match self.0.wait_within(within, next_leader).await {
            Ok(leader) if leader == to => Ok(()),
            Ok(_) | Err(Error::Timeout) => Err(Error::TransferTimedOut { node: to }),
            Err(error) => Err(error),
        }
    }

    /// Hands leadership to another voter. This is used when the leader is about to shut down or
    /// cannot apply entries.
    pub fn step_down(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let successor = match &self.0.peer_handler {
                Some(peer_handler) => peer_handler.successor(self.clone()).await,
                None => self.0.step(|state| state.raft.best_successor())?,
            };
            match successor {
                Some(node) => self.transfer_leadership(node, OnTransferTimeout::Resign).await,
                None => Ok(()),
            }
        })
    }
}
