//! Proposes writes to a Raft group, in the order in which the calls are made.
//!
//! A proposal can be bound to a term. This is necessary if the proposal depends on writes that were
//! still in flight on that term's leader. Such a proposal must not be appended in a later term,
//! even if the same node is the leader again. Proposals that depend on each other form a
//! [`ProposalChain`], in which the rejection of one causes all later ones to be rejected too.

use std::future::Future;
use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_topology::ProposalChain;
use tokio::sync::oneshot;

use super::Group;
use crate::entry_log::{EntryId, EntryIndex, Term};
use crate::error::{Error, Result};
use crate::raft::state::{ProposalCallback, ReplicaState, STOPPED_EARLY};

/// The state that a proposal depends on. It determines whether the proposal is still valid when it
/// is appended to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalPrecondition {
    /// The proposal is valid under any leader.
    Anything,
    /// The proposal is valid only while this node is the leader in the given term, because it
    /// depends on the records that the node has applied.
    Term(Term),
    /// The proposal depends on earlier proposals in the same chain, which may not have been applied
    /// yet.
    Chain(ProposalChain),
}

impl ProposalPrecondition {
    fn term(self) -> Option<Term> {
        match self {
            ProposalPrecondition::Anything => None,
            ProposalPrecondition::Term(term)
            | ProposalPrecondition::Chain(ProposalChain { term, .. }) => Some(term),
        }
    }
}

impl Group {
    /// Proposes `batch` and calls `done` once it has been applied locally or has failed. Proposals
    /// are appended in call order. `done` must return quickly and must not block.
    pub fn propose_with_callback(
        &self,
        batch: Arc<WriteBatch>,
        basis: ProposalPrecondition,
        done: impl FnOnce(Result<EntryIndex>) + Send + 'static,
    ) {
        self.submit(|state| append(state, batch, basis), Box::new(done));
    }

    /// Proposes `batch` and returns a future that resolves once it has been applied locally.
    /// Proposals are appended in call order, regardless of the order in which the futures are
    /// awaited.
    pub fn propose(
        &self,
        batch: Arc<WriteBatch>,
        basis: ProposalPrecondition,
    ) -> impl Future<Output = Result<EntryIndex>> + Send + 'static + use<> {
        let (done, outcome) = outcome_channel();
        self.submit(|state| append(state, batch, basis), done);
        outcome
    }

    /// Calls `append` to propose a log entry, and calls `done` once the outcome of the proposal is
    /// known.
    pub(super) fn submit(
        &self,
        append: impl FnOnce(&mut ReplicaState) -> Result<EntryId>,
        done: ProposalCallback,
    ) {
        let mut done = Some(done);
        let _ = self.0.step(|state| {
            let proposed = append(state);
            done.take().map(|done| state.register_proposal_callback(proposed, done))
        });
        if let Some(done) = done {
            done(Err(Error::Stopped));
        }
    }
}

pub(super) fn append(
    state: &mut ReplicaState,
    batch: Arc<WriteBatch>,
    basis: ProposalPrecondition,
) -> Result<EntryId> {
    let chain = if let ProposalPrecondition::Chain(chain) = basis { Some(chain) } else { None };
    let is_outdated = basis.term().is_some_and(|term| term != state.raft.term())
        || (chain.is_some() && chain == state.broken_chain);
    if let Some(watched) = &mut state.watched {
        watched.record_proposal(&batch);
    }
    let proposed = match is_outdated {
        true => Err(aryavarth_raft::Error::NotLeader),
        false => state.raft.propose(batch),
    };
    if proposed.is_err() && chain.is_some_and(|chain| chain.term == state.raft.term()) {
        state.broken_chain = chain;
    }
    proposed.map_err(|refusal| state.convert_raft_error(refusal))
}

/// Returns a completion callback for a proposal, and a future that resolves when the callback is
/// invoked.
pub(super) fn outcome_channel()
-> (ProposalCallback, impl Future<Output = Result<EntryIndex>> + Send + use<>) {
    let (done, outcome) = oneshot::channel();
    // Ignore send errors, because the caller may have stopped waiting.
    let done = Box::new(move |result| _ = done.send(result));
    (done, async move { outcome.await.unwrap_or(Err(STOPPED_EARLY)) })
}
