//! Linearizable reads. The leader serves them under its lease or after a round trip to a majority,
//! and a follower serves them once it has applied the leader's read index.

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
    /// Rely on the leader lease. This assumes that the nodes' clocks run at about the same rate.
    #[default]
    Lease,
    /// Confirm leadership with a round trip to a majority, which is shared by all waiting reads.
    ReadIndex,
}

impl Group {
    /// Returns the leader lease, during which this node may serve reads without contacting its
    /// followers. Returns `None` if this node is not the leader, has not yet applied all entries
    /// from earlier terms, or has lost contact with a majority.
    pub fn lease(&self) -> Option<Lease> {
        self.0.lease.get()
    }

    /// Registers a signal to be raised whenever this node acquires a lease after a period without
    /// one.
    pub fn set_lease_signal(&self, signal: Arc<Signal>) {
        self.0.lease.set_signal(signal);
    }

    /// Waits until this node has applied every write acknowledged before the call, which makes a
    /// subsequent read linearizable. With [`ReadPolicy::Lease`], the [lease](Group::lease) must
    /// still be valid after the read.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, and [`Error::Timeout`] if the
    /// wait times out.
    pub fn read_barrier(&self, policy: ReadPolicy) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // There is nothing to wait for, because the leader applies each entry before
            // acknowledging it.
            if policy == ReadPolicy::Lease && self.lease().is_some() {
                return Ok(());
            }
            let index = self.read_index().await?;
            self.wait_applied(index, 2 * self.0.timing.lease_duration()).await
        })
    }

    /// Returns a log index that covers every write acknowledged before the call. A follower that
    /// has applied this index (see [`Group::wait_applied`]) can serve a linearizable read.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, and [`Error::Timeout`] if a
    /// majority does not respond in time.
    pub fn read_index(&self) -> BoxFuture<'_, Result<EntryIndex>> {
        Box::pin(async move {
            let confirmed =
                tokio::time::timeout(2 * self.0.timing.lease_duration(), self.confirm_read());
            confirmed.await.unwrap_or(Err(Error::Timeout))
        })
    }

    async fn confirm_read(&self) -> Result<EntryIndex> {
        let not_leader = || self.0.state().convert_raft_error(aryavarth_raft::Error::NotLeader);
        let can_begin = |raft: &Raft| raft.is_ready() || raft.role() != Role::Leader;
        self.0.wait(|raft| can_begin(raft).then_some(())).await?;
        let read = self.0.step(|state| state.raft.begin_read())?.ok_or_else(not_leader)?;
        let outcome =
            |raft: &Raft| Some(raft.is_read_confirmed(read)).filter(|it| *it != Ok(false));
        self.0.wait(outcome).await?.map_err(|_| not_leader())?;
        Ok(read.index)
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] if this takes longer than `timeout`, and [`Error::Stopped`] if
    /// the replica is stopped.
    pub fn wait_applied(&self, index: EntryIndex, timeout: Duration) -> BoxFuture<'_, Result<()>> {
        let reached =
            move |raft: &Raft| raft.last_applied().filter(|it| it.index >= index).map(drop);
        Box::pin(self.0.wait_within(timeout, reached))
    }
}
