//! Fuzz target for the tunnel frames exchanged by the nodes of a replicated server.

use std::sync::Arc;

use aryavarth_connections::clients::ClientId;
use aryavarth_connections::net::tunnel::{TunnelLink, TunnelOwner};
use aryavarth_connections::session::handover::SessionHandover;
use futures_util::FutureExt;

/// Splits `bytes` into messages at each 0xFE byte and feeds them to a `TunnelLink`. Data that
/// arrives on a tunnel is echoed back. Returns the number of sessions decoded.
pub fn fuzz_tunnel(bytes: &[u8]) -> usize {
    let link = Arc::<TunnelLink>::default();
    let owner = TunnelOwner { worker: 0, client: ClientId(1) };
    let mut tunnels = Vec::new();
    let mut sessions = 0;
    for message in bytes.split(|byte| *byte == 0xFE) {
        // Open a tunnel locally, as a follower does whenever a client connects.
        if message.is_empty() {
            tunnels.extend(link.open(owner, b""));
        }
        let Some(received) = link.receive(message) else { break };
        for (tunnel, session) in received.opened {
            sessions += usize::from(SessionHandover::decode(&session).is_some());
            tunnel.set_owner(owner);
            tunnels.push(tunnel);
        }
        tunnels.retain(|tunnel| {
            let mut data = [0; 16];
            match tunnel.read(&mut data) {
                Ok(length) => length > 0 && tunnel.write(&data[..length]).is_ok(),
                Err(_) => !tunnel.has_peer_finished(),
            }
        });
        while link.next_message().now_or_never().flatten().is_some() {}
    }
    assert_eq!(link.close().len(), tunnels.len());
    sessions
}
