//! Leadership transfer: another voter becomes the leader without an election timeout.
//!
//! ```text
//!  term 7: this node leads ── the target has all entries ──▶ TakeOver ──▶ the target leads in term 8
//!                          └─ timeout ──▶ this node campaigns in term 8, or resigns
//! ```
//!
//! After a transfer has begun, the leader has no lease in its term any more, even after a timeout: a
//! stalled target may read the request much later, and win despite all promises.

use aryavarth::Term;
use aryavarth_topology::NodeId;

use crate::Error;
use crate::protocol::{Answer, Ballot, Body, Choice, Subject, Time, Vote};
use crate::raft::{Raft, RoleState};

/// What the leader does if the target does not take over in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTimeout {
    /// It starts an election to lead again.
    Campaign,
    /// It stops its heartbeats, so that another voter is elected.
    Resign,
}

pub(crate) struct Transfer {
    to: NodeId,
    pub deadline: Time,
    on_timeout: OnTimeout,
}

impl<D: Clone> Raft<D> {
    /// Begins to make `to` the leader. This node proposes nothing in the current term any more.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Change`] if `to` is not another voter.
    pub fn transfer(&mut self, to: NodeId, on_timeout: OnTimeout) -> Result<(), Error> {
        let is_other_voter = to != self.node && self.members().is_voter(to);
        let deadline = self.now + self.timeouts.transfer();
        let leader = self.leading_mut().ok_or(Error::NotLeader)?;
        if !is_other_voter {
            return Err(Error::Change("only another voter can become the leader"));
        }
        leader.transfer = Some(Transfer { to, deadline, on_timeout });
        self.continue_transfer(to);
        Ok(())
    }

    /// On the leader: the other voter with the most entries among those that have answered during
    /// the last lease.
    pub fn best_successor(&self) -> Option<NodeId> {
        let is_alive = |voter: &NodeId| {
            let answered = self.progress(*voter).and_then(|progress| progress.answered_at);
            answered.is_some_and(|answered| self.now < answered + self.timeouts.lease)
        };
        self.members().voters().filter(is_alive).max_by_key(|voter| self.matched(*voter))
    }

    /// On the leader: stops leading, and leaves the next election to the other voters.
    pub fn resign(&mut self) {
        if matches!(self.role, RoleState::Leader(_)) {
            self.step_down(self.vote.term);
            self.election.campaign_at = self.election.campaign_at + 2 * self.timeouts.lease;
        }
    }

    /// On a leader whose removal is committed: finds the next leader.
    pub(crate) fn leave_group(&mut self) {
        if self.leading_mut().is_some_and(|leader| leader.transfer.is_none())
            && self.best_successor().is_none_or(|to| self.transfer(to, OnTimeout::Resign).is_err())
        {
            self.resign();
        }
    }

    /// Asks `follower` to take over, if it is the target and has all entries.
    pub(crate) fn continue_transfer(&mut self, follower: NodeId) {
        let transfer = self.leading_mut().and_then(|leader| leader.transfer.as_ref());
        if transfer.is_some_and(|it| it.to == follower) && self.matched(follower) == self.log.last()
        {
            self.send(follower, self.vote.term, Subject::TakeOver, Body::TakeOver);
        }
    }

    pub(crate) fn abort_transfer(&mut self) {
        let transfer = self.leading_mut().and_then(|leader| leader.transfer.take());
        if transfer.is_some_and(|it| it.on_timeout == OnTimeout::Campaign) && self.may_lead() {
            self.begin_vote(Ballot::Transfer);
        } else {
            self.resign();
        }
    }

    pub(crate) fn take_over(&mut self, from: NodeId, term: Term) -> Answer {
        if self.vote != (Vote { term, choice: Choice::Leader(from) }) || !self.may_lead() {
            return Answer::Refused;
        }
        self.begin_vote(Ballot::Transfer);
        Answer::Accepted
    }
}
