//! Tracks how a client of a replicated server reaches the leader: it is either bound to a term in
//! which this node leads, or tunneled to another node.

use aryavarth::Term;

use super::Session;
use crate::net::ChunkPollResult;
use crate::net::tunnel::Tunnel;

/// Whether a client's connection depends on this node remaining the leader in a particular term.
/// This determines whether the client is disconnected on failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LeaderBinding {
    #[default]
    None,
    /// The client has only sent commands that any node can answer, but may have learned that this
    /// node is the leader.
    Greeted(Term),
    /// The client has run a command that requires the leader.
    Served(Term),
    /// The client is administering the cluster, and stays connected when the leader changes.
    Operator,
}

impl Session {
    /// Returns the leadership term to which the connection is bound, if any. The connection is
    /// closed when that term ends.
    #[inline]
    pub fn bound_term(&self) -> Option<Term> {
        match self.tie {
            LeaderBinding::Greeted(term) | LeaderBinding::Served(term) => Some(term),
            LeaderBinding::None | LeaderBinding::Operator => None,
        }
    }

    #[inline]
    pub fn has_run_leader_command(&self) -> bool {
        matches!(self.tie, LeaderBinding::Served(_))
    }

    /// Binds the session to the Raft term `term`. Called after the session has run a command that
    /// requires this node to be the leader.
    #[inline]
    pub fn bind_to_leader_term(&mut self, term: Term) {
        self.tie = LeaderBinding::Served(term);
    }

    /// Records that the session has run a command that any node can answer. If this node is the
    /// leader and the session is not yet bound to a term, binds it to the current one.
    /// `term_if_leader` returns that term, or `None` on a follower.
    pub fn record_local_command(&mut self, term_if_leader: impl FnOnce() -> Option<Term>) {
        if self.tie == LeaderBinding::None {
            self.tie = term_if_leader().map_or(LeaderBinding::None, LeaderBinding::Greeted);
        }
    }

    /// Marks the client as an operator, whose connection survives a leader change. Has no effect if
    /// it has already run a command that requires the leader.
    pub fn mark_as_operator(&mut self) {
        if !self.has_run_leader_command() {
            self.tie = LeaderBinding::Operator;
        }
    }

    /// Returns whether this follower can hand the session over to the leader. The session must not
    /// be bound to this node, and must have no state that the handover would lose.
    pub fn can_be_handed_over(&self) -> bool {
        let has_state =
            self.receives_push_messages() || self.is_in_transaction() || !self.watched.is_empty();
        !has_state && self.bound_term().is_none()
    }

    /// Returns whether the client reaches this leader through a follower's tunnel.
    #[inline]
    pub fn is_tunnelled(&self) -> bool {
        self.is_tunnelled
    }

    /// Switches a follower's session to `tunnel`, so that the leader serves all its further
    /// requests.
    pub fn attach_tunnel(&mut self, tunnel: Tunnel) {
        self.tunnel = Some(tunnel);
    }

    #[inline]
    pub fn tunnel(&self) -> Option<&Tunnel> {
        self.tunnel.as_ref()
    }

    /// Takes any reply bytes that have arrived from the leader. Closes the session if the tunnel
    /// has ended.
    pub fn take_tunnel_replies(&mut self) -> Option<Vec<u8>> {
        match self.tunnel.as_ref()?.take_available_bytes() {
            ChunkPollResult::Piece(piece) => Some(piece),
            ChunkPollResult::Later => None,
            ChunkPollResult::End => {
                self.tunnel = None;
                self.close();
                None
            }
        }
    }

    /// Closes the tunnel for writing. The leader answers the requests that it has received, and
    /// then closes its end.
    pub fn finish_tunnel(&mut self) {
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.finish();
        }
    }
}
