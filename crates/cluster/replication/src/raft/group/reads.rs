//! Linearizable reads: by the leader's lease, by a round trip to a majority, or on a follower that
//! has applied what the leader names.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::Role;
use futures_util::future::BoxFuture;

use super::Group;
use crate::entry_log::EntryIndex;
use crate::error::{Error, Result};
use crate::raft::entry::Raft;
use crate::raft::lease::Lease;
use crate::signal::Signal;

/// How a leader ensures that a read is linearizable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadPolicy {
    /// By its lease. Assumes that the nodes' clocks run at about the same rate.
    #[default]
    Lease,
    /// By a round trip to a majority, shared by all waiting reads.
    ReadIndex,
}

impl Group {
    /// The leader lease: while it is valid, this node may answer reads without asking its
    /// followers. `None` if this node does not lead, has not yet applied all entries of earlier
    /// leaders, or has lost contact with a majority.
    pub fn lease(&self) -> Option<Lease> {
        self.0.lease.get()
    }

    /// From now on, announces each lease that follows a time without one.
    pub fn announce_leases_to(&self, signal: Arc<Signal>) {
        self.0.lease.announce_to(signal);
    }

    /// Makes reads linearizable: returns once this node has applied all writes acknowledged before
    /// the call. With [`ReadPolicy::Lease`], the [lease](Group::lease) must still be valid after
    /// the read.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::Timeout`].
    pub fn read_barrier(&self, policy: ReadPolicy) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // This leader applies an entry before it acknowledges it.
            if policy == ReadPolicy::Lease && self.lease().is_some() {
                return Ok(());
            }
            let index = self.read_index().await?;
            self.wait_applied(index, 2 * self.0.timing.lease()).await
        })
    }

    /// On the leader: the index of an entry at or after all writes acknowledged before the call. A
    /// follower that has applied it ([`Group::wait_applied`]) can answer a linearizable read.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::Timeout`].
    pub fn read_index(&self) -> BoxFuture<'_, Result<EntryIndex>> {
        Box::pin(async move {
            let confirmed = tokio::time::timeout(2 * self.0.timing.lease(), self.confirm_read());
            confirmed.await.unwrap_or(Err(Error::Timeout))
        })
    }

    async fn confirm_read(&self) -> Result<EntryIndex> {
        let not_leader = || self.0.state().error(aryavarth_raft::Error::NotLeader);
        let can_begin = |raft: &Raft| raft.is_ready() || raft.role() != Role::Leader;
        self.0.wait(|raft| can_begin(raft).then_some(())).await?;
        let read = self.0.step(|state| state.raft.begin_read())?.ok_or_else(not_leader)?;
        let outcome = |raft: &Raft| Some(raft.is_confirmed(read)).filter(|it| *it != Ok(false));
        self.0.wait(outcome).await?.map_err(|_| not_leader())?;
        Ok(read.index)
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`].
    pub fn wait_applied(&self, index: EntryIndex, within: Duration) -> BoxFuture<'_, Result<()>> {
        let reached =
            move |raft: &Raft| raft.last_applied().filter(|it| it.index >= index).map(drop);
        Box::pin(self.0.wait_within(within, reached))
    }
}
