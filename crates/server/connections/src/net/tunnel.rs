//! Tunnels, through which a follower of a replicated server relays client connections to the leader
//! as raw bytes.
//!
//! All tunnels between two nodes are multiplexed over a single link. To keep a slow client from
//! stalling that link, each tunnel has its own credit-based flow control: the writer stops when its
//! window is full, and resumes when the reader reports that it has consumed some of the data.
//!
//! ```text
//!            follower                                                       leader
//!  client ═ connection ─ Tunnel ─┐                                  ┌─ Tunnel, used as a socket
//!  client ═ connection ─ Tunnel ─┴ TunnelLink ═ frames ═ TunnelLink ┴─ Tunnel
//! ```
//!
//! This module only produces and consumes frames. The server's `proxy/replicated` module carries
//! them between the nodes.
//!
//! # Invariants
//! - Bytes arrive in order and at most once. Nothing is retransmitted, so all of a link's tunnels
//!   close if it fails.
//! - Each direction of a tunnel has at most `WINDOW` unread bytes, so a slow client cannot delay
//!   others.

mod frames;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::frames::{Frame, TunnelId};
use super::transfer::ChunkPollResult;
use crate::clients::{Client, ClientId};

/// The flow control window: the maximum number of bytes written to a tunnel but not yet read at its
/// other end.
const WINDOW: usize = 256 << 10;
/// Number of bytes that a reader consumes before it returns flow control credit to the writer.
const CREDIT_THRESHOLD: usize = WINDOW / 4;
/// Size in bytes at which an outgoing message is full, so that further frames start a new one.
const TARGET_MESSAGE_SIZE: usize = 1 << 20;

/// One end of the link that multiplexes all tunnels between two nodes.
#[derive(Debug, Default)]
pub struct TunnelLink {
    state: Mutex<LinkState>,
    has_frames: Notify,
}

#[derive(Debug, Default)]
struct LinkState {
    tunnels: BTreeMap<TunnelId, TunnelState>,
    newest: TunnelId,
    /// Messages waiting to be sent to the other node, each containing one or more frames.
    outgoing: VecDeque<Vec<u8>>,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct TunnelState {
    /// The connection that uses the tunnel, or `None` until a worker has adopted it.
    owner: Option<TunnelOwner>,
    received: VecDeque<u8>,
    /// Number of bytes that this end has read but has not yet returned to the other end as flow
    /// control credit.
    uncredited: usize,
    /// Number of bytes written for which the other end has not returned credit yet.
    in_flight: usize,
    other_end: OtherEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OtherEnd {
    #[default]
    Open,
    /// The other end has finished writing, but can still read.
    Finished,
    Closed,
}

/// The connection that uses a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TunnelOwner {
    pub worker: usize,
    pub client: ClientId,
}

impl TunnelOwner {
    pub fn for_client(client: &Client) -> TunnelOwner {
        TunnelOwner { worker: client.worker, client: client.id }
    }
}

/// The work that results from processing an incoming link message.
#[derive(Debug, Default)]
pub struct LinkEvents {
    /// New tunnels, each with the state of its client's session.
    pub opened: Vec<(Tunnel, Vec<u8>)>,
    /// The connections to wake because their tunnels received a frame.
    pub ready: Vec<TunnelOwner>,
}

/// One end of a tunnel. Dropping it closes the tunnel.
#[derive(Debug)]
pub struct Tunnel {
    link: Arc<TunnelLink>,
    id: TunnelId,
    is_finished: bool,
}

impl TunnelLink {
    /// Opens a tunnel for a client and sends its encoded `session` state to the other node. Returns
    /// `None` if the link is closed.
    pub fn open(self: &Arc<TunnelLink>, owner: TunnelOwner, session: &[u8]) -> Option<Tunnel> {
        let mut state = self.state.lock();
        if state.is_closed {
            return None;
        }
        state.newest.0 = state.newest.0.checked_add(1)?;
        let id = state.newest;
        state.tunnels.insert(id, TunnelState { owner: Some(owner), ..TunnelState::default() });
        self.send(&mut state, id, Frame::Open(session));
        Some(Tunnel { link: Arc::clone(self), id, is_finished: false })
    }

    /// Waits for the next message to send to the other node. Returns `None` once the link is
    /// closed.
    pub async fn next_message(&self) -> Option<Vec<u8>> {
        while !self.is_closed() {
            if let Some(message) = self.state.lock().outgoing.pop_front() {
                return Some(message);
            }
            self.has_frames.notified().await;
        }
        None
    }

    /// Processes a message from the other node. Returns `None` if the message is malformed or the
    /// link is closed.
    pub fn receive(self: &Arc<TunnelLink>, mut message: &[u8]) -> Option<LinkEvents> {
        // Dropping a tunnel takes the link's lock, so this value must be dropped after the lock
        // guard. Declaring it first ensures that.
        let mut received = LinkEvents::default();
        let mut state = self.state.lock();
        if state.is_closed {
            return None;
        }
        while !message.is_empty() {
            let (id, frame) = Frame::decode_next(&mut message)?;
            if let Frame::Open(session) = frame {
                (id > state.newest).then_some(())?;
                state.newest = id;
                state.tunnels.insert(id, TunnelState::default());
                let tunnel = Tunnel { link: Arc::clone(self), id, is_finished: false };
                received.opened.push((tunnel, session.to_vec()));
            } else if let Some(tunnel) = state.tunnels.get_mut(&id) {
                tunnel.receive(frame)?;
                received.ready.extend(tunnel.owner);
            }
        }
        Some(received)
    }

    /// Closes the link and all its tunnels. Returns the tunnels' connections, which the caller must
    /// wake.
    pub fn close(&self) -> Vec<TunnelOwner> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.outgoing.clear();
        self.has_frames.notify_one();
        state.tunnels.values_mut().for_each(|tunnel| tunnel.other_end = OtherEnd::Closed);
        state.tunnels.values().filter_map(|tunnel| tunnel.owner).collect()
    }

    /// Returns whether the other node may still write to any of the tunnels.
    pub fn may_receive_more_data(&self) -> bool {
        self.state.lock().tunnels.values().any(|tunnel| tunnel.other_end == OtherEnd::Open)
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    fn send(&self, state: &mut LinkState, id: TunnelId, frame: Frame<'_>) {
        if state.is_closed {
            return;
        }
        match state.outgoing.back_mut().filter(|message| message.len() < TARGET_MESSAGE_SIZE) {
            Some(message) => frame.encode(id, message),
            None => {
                let mut message = Vec::new();
                frame.encode(id, &mut message);
                state.outgoing.push_back(message);
                self.has_frames.notify_one();
            }
        }
    }
}

impl TunnelState {
    /// Applies an incoming frame. Returns `None` on a protocol violation, such as exceeding the
    /// flow control window.
    fn receive(&mut self, frame: Frame<'_>) -> Option<()> {
        match frame {
            Frame::Data(bytes) if self.received.len() + bytes.len() <= WINDOW => {
                self.received.extend(bytes);
            }
            Frame::Credit(bytes) => self.in_flight = self.in_flight.checked_sub(bytes as usize)?,
            Frame::Finish => self.other_end = OtherEnd::Finished,
            Frame::Close => self.other_end = OtherEnd::Closed,
            Frame::Data(_) | Frame::Open(_) => return None,
        }
        Some(())
    }
}

impl Tunnel {
    /// Runs `change` on the state of the tunnel, and sends the frame that it returns.
    fn with<'b, R>(&self, change: impl FnOnce(&mut TunnelState) -> (R, Option<Frame<'b>>)) -> R {
        let mut state = self.link.state.lock();
        let tunnel = state.tunnels.get_mut(&self.id).expect("only `drop` removes the state");
        let (result, mut frame) = change(tunnel);
        if frame.is_none() && tunnel.uncredited >= CREDIT_THRESHOLD {
            frame = Some(Frame::Credit(std::mem::take(&mut tunnel.uncredited) as u32));
        }
        if let Some(frame) = frame {
            self.link.send(&mut state, self.id, frame);
        }
        result
    }

    /// Sets the connection to wake when the tunnel becomes readable or writable.
    pub fn set_owner(&self, owner: TunnelOwner) {
        self.with(|tunnel| (tunnel.owner = Some(owner), None));
    }

    /// Reads the available bytes into `buffer`. Returns 0 at end of stream.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no bytes are available yet.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.with(|tunnel| {
            if tunnel.received.is_empty() && tunnel.other_end == OtherEnd::Open {
                return (Err(io::ErrorKind::WouldBlock.into()), None);
            }
            let count = tunnel.received.len().min(buffer.len());
            let read = io::Read::read_exact(&mut tunnel.received, &mut buffer[..count]);
            tunnel.uncredited += count;
            if tunnel.received.is_empty() {
                tunnel.received = VecDeque::new();
            }
            (read.map(|()| count), None)
        })
    }

    /// Takes all available bytes.
    pub fn take_available_bytes(&self) -> ChunkPollResult {
        self.with(|tunnel| {
            tunnel.uncredited += tunnel.received.len();
            let next = match (tunnel.received.is_empty(), tunnel.other_end) {
                (false, _) => ChunkPollResult::Piece(std::mem::take(&mut tunnel.received).into()),
                (true, OtherEnd::Open) => ChunkPollResult::Later,
                (true, OtherEnd::Finished | OtherEnd::Closed) => ChunkPollResult::End,
            };
            (next, None)
        })
    }

    /// Returns the number of bytes that can be written without exceeding the flow control window.
    pub fn available_window(&self) -> usize {
        self.with(|tunnel| (WINDOW - tunnel.in_flight, None))
    }

    /// Writes bytes to the tunnel and returns how many were accepted.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the window is full, or `BrokenPipe` if the other end is closed.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.with(|tunnel| {
            let count = bytes.len().min(WINDOW - tunnel.in_flight);
            match tunnel.other_end {
                OtherEnd::Closed => (Err(io::ErrorKind::BrokenPipe.into()), None),
                _ if count == 0 => (Err(io::ErrorKind::WouldBlock.into()), None),
                _ => {
                    tunnel.in_flight += count;
                    (Ok(count), Some(Frame::Data(&bytes[..count])))
                }
            }
        })
    }

    /// Notifies the other end that no more bytes follow.
    pub fn finish(&mut self) {
        if !std::mem::replace(&mut self.is_finished, true) {
            self.with(|_| ((), Some(Frame::Finish)));
        }
    }

    /// Returns whether the other end has finished writing. Some of its bytes may still be unread.
    pub fn has_peer_finished(&self) -> bool {
        self.with(|tunnel| (tunnel.other_end != OtherEnd::Open, None))
    }

    /// Returns an upper estimate of the memory, in bytes, used by the tunnel's buffered data on
    /// this node.
    pub fn memory_usage(&self) -> usize {
        self.with(|tunnel| {
            (tunnel.received.capacity() + tunnel.in_flight.saturating_sub(CREDIT_THRESHOLD), None)
        })
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        let mut state = self.link.state.lock();
        state.tunnels.remove(&self.id);
        self.link.send(&mut state, self.id, Frame::Close);
    }
}
