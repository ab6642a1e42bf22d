//! Tunnel tests, which pass messages between the two ends of a link by hand.

use super::*;

const OWNER: TunnelOwner = TunnelOwner { worker: 0, client: ClientId(7) };

fn carry(from: &TunnelLink, to: &Arc<TunnelLink>) -> LinkEvents {
    let messages: Vec<Vec<u8>> = from.state.lock().outgoing.drain(..).collect();
    to.receive(&messages.concat()).unwrap()
}

/// Returns a follower's link, a leader's link, and both ends of a tunnel between them.
fn connected() -> (Arc<TunnelLink>, Arc<TunnelLink>, Tunnel, Tunnel) {
    let follower = Arc::<TunnelLink>::default();
    let leader = Arc::<TunnelLink>::default();
    let near = follower.open(OWNER, b"session").unwrap();
    let (far, session) = carry(&follower, &leader).opened.pop().unwrap();
    assert_eq!(session, b"session");
    (follower, leader, near, far)
}

#[test]
fn a_writer_waits_until_the_other_end_has_read() {
    let (follower, leader, near, far) = connected();
    let bytes: Vec<u8> = (0..WINDOW + 10).map(|at| (at % 251) as u8).collect();
    assert_eq!(near.write(&bytes).unwrap(), WINDOW);
    assert_eq!(near.write(&bytes[WINDOW..]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    carry(&follower, &leader);
    let mut read = vec![0; bytes.len()];
    assert_eq!(far.read(&mut read).unwrap(), WINDOW);
    assert_eq!(carry(&leader, &follower).ready, [OWNER]);
    assert_eq!(near.write(&bytes[WINDOW..]).unwrap(), 10);
    carry(&follower, &leader);
    assert_eq!(far.read(&mut read[WINDOW..]).unwrap(), 10);
    assert_eq!(read, bytes);
}

#[test]
fn the_last_replies_arrive_after_both_ends_have_finished() {
    let (follower, leader, mut near, far) = connected();
    near.finish();
    carry(&follower, &leader);
    assert_eq!((far.has_peer_finished(), far.read(&mut [0; 4]).unwrap()), (true, 0));
    far.write(b"+OK").unwrap();
    drop(far);
    carry(&leader, &follower);
    assert!(
        matches!(near.take_available_bytes(), ChunkPollResult::Piece(piece) if piece == b"+OK")
    );
    assert!(matches!(near.take_available_bytes(), ChunkPollResult::End));
}

#[test]
fn a_closed_link_ends_its_tunnels_and_opens_none() {
    let (follower, _, near, _) = connected();
    assert_eq!(follower.close(), [OWNER]);
    assert!(matches!(near.take_available_bytes(), ChunkPollResult::End));
    assert_eq!(near.write(b"x").unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    assert!(follower.open(OWNER, b"").is_none());
}

#[test]
fn frames_that_break_the_rules_are_refused() {
    let too_much = vec![0; WINDOW + 1];
    for frame in [Frame::Data(&too_much), Frame::Credit(1), Frame::Open(b"again")] {
        let (_, leader, _near, _far) = connected();
        let mut message = Vec::new();
        frame.encode(TunnelId(1), &mut message);
        assert!(leader.receive(&message).is_none());
    }
    let mut cut = Vec::new();
    Frame::Open(b"a").encode(TunnelId(1), &mut cut);
    Frame::Data(b"abc").encode(TunnelId(1), &mut cut);
    assert!(Arc::<TunnelLink>::default().receive(&cut[..cut.len() - 1]).is_none());
}
