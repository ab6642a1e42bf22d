//! The follower's side of a tunnelled connection. The leader serves the client, so this worker only
//! copies bytes.

use aryavarth_connections::net::tunnel::Tunnel;

use super::connection::{Connection, ReadOutcome};
use crate::dispatch::WaitCondition;

impl Connection {
    /// Forwards as much of the client's input to the leader as the tunnel accepts. Returns the
    /// number of bytes read from the socket.
    pub(super) fn forward_input_to_tunnel(&mut self, scratch: &mut [u8]) -> usize {
        let Some(tunnel) = self.session.tunnel() else { return 0 };
        // Write errors are ignored here, because `refill_output` detects a closed tunnel.
        self.input_passed += tunnel.write(&self.input[self.input_passed..]).unwrap_or(0);
        if self.input_passed == self.input.len() {
            (self.input, self.input_passed) = (Vec::new(), 0);
        }
        let mut received = 0;
        let mut room = tunnel.available_window();
        while room > 0 && self.input.is_empty() && self.readable && !self.session.is_closing() {
            let most = room.min(scratch.len());
            match self.read(&mut scratch[..most]) {
                ReadOutcome::Bytes(bytes) if self.pass(&scratch[..bytes]) => {
                    (received, room) = (received + bytes, room - bytes);
                }
                ReadOutcome::Nothing => {}
                ReadOutcome::Bytes(_) | ReadOutcome::End => break,
            }
        }
        if self.session.is_closing() || (self.half_closed && self.input.is_empty()) {
            self.session.finish_tunnel();
        }
        received
    }

    /// Writes `bytes` to the tunnel. Returns `false` if it is closed.
    fn pass(&self, bytes: &[u8]) -> bool {
        self.session.tunnel().is_some_and(|tunnel| tunnel.write(bytes).is_ok())
    }

    /// Returns whether the leader has closed the tunnel, so that only the replies buffered on this
    /// node remain to be sent.
    pub(super) fn has_tunnel_ended(&self) -> bool {
        self.blocked_on == Some(WaitCondition::Tunnel)
            && self.session.tunnel().is_none_or(Tunnel::has_peer_finished)
    }
}
