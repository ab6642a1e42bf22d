//! Proposes writes, in the order of the calls.
//!
//! A proposal can be bound to a term: it was computed from the writes in flight on the leader of
//! that term, so no later leader may append it, not even the same node in a later term. Proposals
//! that were computed from each other form a [`Chain`]. If one of them is refused, all later ones
//! are refused too.

use std::future::Future;
use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_topology::Chain;
use tokio::sync::oneshot;

use super::Group;
use crate::entry_log::{EntryId, EntryIndex, Term};
use crate::error::{Error, Result};
use crate::raft::state::{Done, STOPPED_EARLY, State};

/// What a proposal was computed from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The proposal is valid under any leader.
    Anything,
    /// The records that this node has applied as the leader of this term.
    Term(Term),
    /// Earlier proposals of the same chain, applied or not.
    Chain(Chain),
}

impl Basis {
    fn term(self) -> Option<Term> {
        match self {
            Basis::Anything => None,
            Basis::Term(term) | Basis::Chain(Chain { term, .. }) => Some(term),
        }
    }
}

impl Group {
    /// Proposes `batch`. Proposals are appended in the order of the calls. `done` is called with
    /// the outcome once `batch` is applied here or has failed; it must be quick and must not block.
    pub fn propose_then(
        &self,
        batch: Arc<WriteBatch>,
        basis: Basis,
        done: impl FnOnce(Result<EntryIndex>) + Send + 'static,
    ) {
        self.submit(|state| append(state, batch, basis), Box::new(done));
    }

    /// Proposes `batch`, and waits until it is applied here. Proposals are appended in the order of
    /// the calls, not of the awaits.
    pub fn propose(
        &self,
        batch: Arc<WriteBatch>,
        basis: Basis,
    ) -> impl Future<Output = Result<EntryIndex>> + Send + 'static + use<> {
        let (done, outcome) = outcome();
        self.submit(|state| append(state, batch, basis), done);
        outcome
    }

    /// Calls `done` with the outcome of the entry that `append` proposes.
    pub(super) fn submit(&self, append: impl FnOnce(&mut State) -> Result<EntryId>, done: Done) {
        let mut done = Some(done);
        let _ = self.0.step(|state| {
            let proposed = append(state);
            done.take().map(|done| state.await_outcome(proposed, done))
        });
        if let Some(done) = done {
            done(Err(Error::Stopped));
        }
    }
}

pub(super) fn append(state: &mut State, batch: Arc<WriteBatch>, basis: Basis) -> Result<EntryId> {
    let chain = if let Basis::Chain(chain) = basis { Some(chain) } else { None };
    let is_outdated = basis.term().is_some_and(|term| term != state.raft.term())
        || (chain.is_some() && chain == state.broken_chain);
    if let Some(watched) = &mut state.watched {
        watched.note_proposed(&batch);
    }
    let proposed = match is_outdated {
        true => Err(aryavarth_raft::Error::NotLeader),
        false => state.raft.propose(batch),
    };
    if proposed.is_err() && chain.is_some_and(|chain| chain.term == state.raft.term()) {
        state.broken_chain = chain;
    }
    proposed.map_err(|refusal| state.error(refusal))
}

/// A callback for the outcome of a proposal, and a future that waits for it.
pub(super) fn outcome() -> (Done, impl Future<Output = Result<EntryIndex>> + Send + use<>) {
    let (done, outcome) = oneshot::channel();
    // The caller may be gone.
    let done = Box::new(move |result| _ = done.send(result));
    (done, async move { outcome.await.unwrap_or(Err(STOPPED_EARLY)) })
}
