//! Ensures that a replica that is removed and later re-added votes as its predecessor would have.
//!
//! ```text
//!  node 3:  votes in term 5, has entries up to 90 ─▶ is removed ─▶ is re-added with an empty log
//!  node 2:  missed the removal, has entries up to 80 ─▶ asks node 3 for a vote ─▶ denied: 80 < 90
//! ```
//!
//! The new replica does not have the entries that the old one acknowledged, but a candidate that is
//! unaware of the removal still treats it as the old voter. With the new replica's vote, the
//! candidate could win a majority of an outdated configuration and roll back committed entries. To
//! prevent this, the engine retains a [`PriorReplicaState`] containing the old replica's last vote
//! and last entry id.

use aryavarth::PriorReplicaState;
use aryavarth_raft::{RequestBody, Response, Vote, VoteChoice};

use crate::entry_log::{EntryLog, Term};
use crate::raft::entry::Request;
use crate::raft::vote;

/// Returns a rejection if this node's previous replica of the shard would have rejected `request`.
pub(crate) fn rejection_for_request(
    pledge: &PriorReplicaState,
    request: &Request,
) -> Option<Response> {
    let RequestBody::Vote { last, .. } = request.body else {
        return rejection_for_stale_term(pledge, request.term);
    };
    let given = vote::decode(&pledge.vote).unwrap_or_default();
    if !given.can_vote_for(request.term, request.from) {
        return Some(Response::Outdated(given.term));
    }
    (last < pledge.last).then_some(Response::Refused)
}

/// Rejects a leader of `term` if this node's previous replica of the shard had seen a later term.
/// Without this check, a stale leader could form a quorum under an outdated configuration.
pub(crate) fn rejection_for_stale_term(
    prior_state: &PriorReplicaState,
    term: Term,
) -> Option<Response> {
    let given = vote::decode(&prior_state.vote)?;
    (term < given.term).then_some(Response::Outdated(given.term))
}

/// Ensures that `log` records the newest vote that this node has cast for the shard, even if an
/// earlier replica on this node cast it. Call this before removing a replica.
pub(crate) fn carry_forward_vote(log: &dyn EntryLog) -> aryavarth::Result<()> {
    let state = log.state();
    let own = state.vote.as_deref().and_then(vote::decode);
    let earlier = state.pledge.and_then(|pledge| vote::decode(&pledge.vote));
    let rank = |vote: Vote| (vote.term, vote.choice != VoteChoice::Open);
    match earlier {
        Some(earlier) if own.is_none_or(|own| rank(own) < rank(earlier)) => {
            log.save_vote(&vote::encode(earlier))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::EntryId;
    use aryavarth_raft::ElectionKind;

    use super::*;
    use crate::security::identity::NodeId;

    fn request(term: u64, node: u64, last: Option<(u64, u64)>) -> Request {
        let last = last.map(|(term, index)| EntryId::new(term, index));
        let body = RequestBody::Vote { ballot: ElectionKind::Vote, last, committed: None };
        Request { from: NodeId(node), term: Term(term), lease: std::time::Duration::ZERO, body }
    }

    #[test]
    fn a_new_replica_votes_as_the_old_one_would_have() {
        let vote = Vote { term: Term(5), choice: VoteChoice::Candidate(NodeId(1)) };
        let vote = vote::encode(vote).to_vec();
        let pledge = PriorReplicaState {
            vote,
            last: Some(EntryId::new(5, 90)),
            until: aryavarth::Sequence(0),
        };
        let forbidden = |request| rejection_for_request(&pledge, &request).is_some();
        assert!(forbidden(request(6, 2, Some((5, 89)))), "it has less");
        assert!(forbidden(request(6, 2, None)), "it has nothing");
        assert!(forbidden(request(4, 1, Some((5, 90)))), "the term is over");
        assert!(forbidden(request(5, 2, Some((5, 90)))), "another one was voted for");
        assert!(!forbidden(request(5, 1, Some((5, 90)))));
        assert!(!forbidden(request(6, 2, Some((5, 90)))));
        assert!(!forbidden(request(6, 2, Some((6, 3)))), "what it has is of a later leader");
        assert_eq!(
            rejection_for_request(&PriorReplicaState::default(), &request(1, 2, None)),
            None
        );
        assert_eq!(rejection_for_stale_term(&pledge, Term(4)), Some(Response::Outdated(Term(5))));
        assert_eq!(rejection_for_stale_term(&pledge, Term(5)), None);
    }
}
