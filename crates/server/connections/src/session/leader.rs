//! A client of a replicated server: its tie to a leadership of this node, or its tunnel to the leader.

use aryavarth::Term;

use super::Session;
use crate::net::Next;
use crate::net::tunnel::Tunnel;

/// What binds a client of a replicated server to a leadership of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tie {
    #[default]
    None,
    /// The client has only sent commands that every node answers. It may have seen that this node leads.
    Greeted(Term),
    /// The client has used the leader.
    Served(Term),
    /// The client operates the cluster, and stays connected when the leader changes.
    Operator,
}

impl Session {
    /// The term at whose end the connection is closed.
    #[inline]
    pub fn tied_term(&self) -> Option<Term> {
        match self.tie {
            Tie::Greeted(term) | Tie::Served(term) => Some(term),
            Tie::None | Tie::Operator => None,
        }
    }

    #[inline]
    pub fn has_used_leader(&self) -> bool {
        matches!(self.tie, Tie::Served(_))
    }

    /// Records a command that needs the leader, which this node is in `term`.
    #[inline]
    pub fn use_leader(&mut self, term: Term) {
        self.tie = Tie::Served(term);
    }

    /// Records a command that every node answers. `led_term` returns `None` on a follower.
    pub fn greet(&mut self, led_term: impl FnOnce() -> Option<Term>) {
        if self.tie == Tie::None {
            self.tie = led_term().map_or(Tie::None, Tie::Greeted);
        }
    }

    /// Records a command of an operator, who outlasts the leadership unless it has used the leader.
    pub fn operate_cluster(&mut self) {
        if !self.has_used_leader() {
            self.tie = Tie::Operator;
        }
    }

    /// Whether the client is not tied to this node, and a handover would carry all of its state.
    pub fn can_be_handed_over(&self) -> bool {
        let has_state = self.is_receiver() || self.is_in_transaction() || !self.watched.is_empty();
        !has_state && self.tied_term().is_none()
    }

    /// On the leader: whether the client is connected to a follower.
    #[inline]
    pub fn is_tunnelled(&self) -> bool {
        self.is_tunnelled
    }

    /// On a follower: the leader serves the client from now on.
    pub fn enter_tunnel(&mut self, tunnel: Tunnel) {
        self.tunnel = Some(tunnel);
    }

    #[inline]
    pub fn tunnel(&self) -> Option<&Tunnel> {
        self.tunnel.as_ref()
    }

    /// More of the leader's replies, if any have arrived. The end of the tunnel closes the session.
    pub fn next_from_tunnel(&mut self) -> Option<Vec<u8>> {
        match self.tunnel.as_ref()?.take() {
            Next::Piece(piece) => Some(piece),
            Next::Later => None,
            Next::End => {
                self.tunnel = None;
                self.close();
                None
            }
        }
    }

    /// Sends no more requests. The leader answers what it has received, and then closes the tunnel.
    pub fn finish_tunnel(&mut self) {
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.finish();
        }
    }
}
