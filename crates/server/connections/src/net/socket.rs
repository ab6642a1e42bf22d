//! A common interface to the transports that a connection can use.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry, Token};

use super::peer_requests::PeerRequests;
use super::tls_socket::TlsSocket;
use super::tunnel::Tunnel;
#[cfg(feature = "simulated-cluster")]
use super::wire::SimulatedSocket;

/// The non-blocking transport of a connection.
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsSocket>),
    /// Requests forwarded by another node.
    PeerRequests(Box<PeerRequests>),
    /// A client connection tunneled through a follower.
    Tunnel(Tunnel),
    /// A client in a simulation.
    #[cfg(feature = "simulated-cluster")]
    Wire(SimulatedSocket),
}

/// Whether a read that does not fill its buffer means that the socket has been drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortReadBehavior {
    /// No more bytes are available until the next readiness event.
    Drained,
    MayHaveMore,
}

/// The `poll` event that indicates that the peer has closed its end of the connection.
#[cfg(target_os = "linux")]
const PEER_LEFT: libc::c_short = libc::POLLRDHUP;
#[cfg(not(target_os = "linux"))]
const PEER_LEFT: libc::c_short = libc::POLLHUP;

/// Returns whether the peer has closed its end of the socket `fd`, or `false` if `fd` is -1. This
/// works from any thread, even before the owning worker has seen the event.
pub fn has_peer_closed(fd: RawFd) -> bool {
    let mut socket = libc::pollfd { fd, events: PEER_LEFT, revents: 0 };
    // SAFETY: The pointer is valid for one `pollfd`, and `poll` tolerates descriptors that are not
    // open.
    let events = unsafe { libc::poll(&raw mut socket, 1, 0) };
    events > 0 && socket.revents & (PEER_LEFT | libc::POLLHUP | libc::POLLERR) != 0
}

impl Socket {
    /// Reads the available bytes into `into`.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no bytes are available.
    #[inline]
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.read(into),
            Socket::Unix(stream) => stream.read(into),
            Socket::Tls(stream) => stream.read(into),
            Socket::PeerRequests(peer_requests) => Ok(peer_requests.read(into)),
            Socket::Tunnel(tunnel) => tunnel.read(into),
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(wire) => wire.read(into),
        }
    }

    #[inline]
    pub fn short_read_behavior(&self) -> ShortReadBehavior {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::Tunnel(_) => ShortReadBehavior::Drained,
            Socket::Tls(_) | Socket::PeerRequests(_) => ShortReadBehavior::MayHaveMore,
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => ShortReadBehavior::Drained,
        }
    }

    /// Writes bytes to the socket and returns how many were accepted.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the socket cannot accept any bytes.
    #[inline]
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.write(bytes),
            Socket::Unix(stream) => stream.write(bytes),
            Socket::Tls(stream) => stream.write(bytes),
            Socket::PeerRequests(peer_requests) => peer_requests.write(bytes),
            Socket::Tunnel(tunnel) => tunnel.write(bytes),
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(wire) => wire.write(bytes),
        }
    }

    /// Sends the socket's internally buffered output, and returns whether all of it was sent.
    #[inline]
    pub fn flush(&mut self) -> io::Result<bool> {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::PeerRequests(_) | Socket::Tunnel(_) => {
                Ok(true)
            }
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => Ok(true),
            Socket::Tls(stream) => stream.flush_encrypted(),
        }
    }

    #[inline]
    pub fn is_handshaking(&self) -> bool {
        matches!(self, Socket::Tls(stream) if stream.is_handshaking())
    }

    /// Returns whether the socket has internally buffered output, or `None` for transports that
    /// never buffer.
    #[inline]
    pub fn has_buffered_output(&self) -> Option<bool> {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::PeerRequests(_) | Socket::Tunnel(_) => None,
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => None,
            Socket::Tls(stream) => Some(stream.has_buffered_output()),
        }
    }

    /// Returns whether the kernel's send buffer contains unsent bytes. Always returns `false` on
    /// platforms other than Linux.
    pub fn has_unsent_bytes(&self) -> bool {
        #[cfg(target_os = "linux")]
        if matches!(self, Socket::Tcp(_) | Socket::Tls(_)) {
            let mut bytes: libc::c_int = 0;
            // SAFETY: `SIOCOUTQNSD` writes a single `c_int`, and the pointer is valid for that
            // write.
            unsafe { libc::ioctl(self.fd(), libc::SIOCOUTQNSD as _, &raw mut bytes) };
            return bytes > 0;
        }
        false
    }

    /// Returns whether the requests were forwarded by a node that has stopped waiting for their
    /// replies.
    pub fn is_abandoned(&self) -> bool {
        matches!(self, Socket::PeerRequests(peer_requests) if peer_requests.is_abandoned())
    }

    /// Returns the memory, in bytes, that forwarded requests or a tunnel hold in this process.
    /// Network sockets report 0.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        match self {
            Socket::PeerRequests(peer_requests) => peer_requests.memory_usage(),
            Socket::Tunnel(tunnel) => tunnel.memory_usage(),
            _ => 0,
        }
    }

    /// If the requests were forwarded by another node, sends the replies back to that node. Called
    /// after the last request has been answered. `may_retry` indicates that the requests had no
    /// effect and are safe to retry.
    pub fn finish(&mut self, may_retry: bool) {
        if let Socket::PeerRequests(peer_requests) = self {
            peer_requests.finish(may_retry);
        }
    }

    /// Sends `close_notify` if this is a TLS connection.
    pub fn close(&mut self) {
        if let Socket::Tls(stream) = self {
            stream.close();
        }
    }

    /// Registers the socket for read and write readiness events under `token`.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        match self {
            Socket::Tcp(stream) => stream.register(registry, token, interest),
            Socket::Unix(stream) => stream.register(registry, token, interest),
            Socket::Tls(stream) => stream.tcp_stream_mut().register(registry, token, interest),
            // Forwarded requests are already in memory, so no readiness events are needed.
            Socket::PeerRequests(_) => Ok(()),
            // A tunnel needs no registration because its link wakes the worker.
            Socket::Tunnel(_) => Ok(()),
            // The worker polls simulated connections directly.
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => Ok(()),
        }
    }

    /// Returns the socket's file descriptor, or -1 if it has none.
    pub fn fd(&self) -> RawFd {
        match self {
            Socket::Tcp(stream) => stream.as_raw_fd(),
            Socket::Unix(stream) => stream.as_raw_fd(),
            Socket::Tls(stream) => stream.as_raw_fd(),
            Socket::PeerRequests(_) | Socket::Tunnel(_) => -1,
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => -1,
        }
    }
}
