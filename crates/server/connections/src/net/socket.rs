//! The source and the destination of a connection's bytes.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry, Token};

use super::peer_requests::PeerRequests;
use super::tls_socket::TlsSocket;
use super::tunnel::Tunnel;
#[cfg(feature = "simulated-cluster")]
use super::wire::Wire;

/// A connection's socket. Never blocks.
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsSocket>),
    /// Requests that another node forwards.
    PeerRequests(Box<PeerRequests>),
    /// A connection that a follower passes on.
    Tunnel(Tunnel),
    /// A client in a simulation.
    #[cfg(feature = "simulated-cluster")]
    Wire(Wire),
}

/// What a short read says about further bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortRead {
    /// There are none until the next event.
    Drained,
    MayHaveMore,
}

/// The event of a socket whose peer has closed its side.
#[cfg(target_os = "linux")]
const PEER_LEFT: libc::c_short = libc::POLLRDHUP;
#[cfg(not(target_os = "linux"))]
const PEER_LEFT: libc::c_short = libc::POLLHUP;

/// Whether the peer of a socket has closed its side. The socket may belong to another thread, which
/// has not received the event yet. False for -1.
pub fn has_peer_left(fd: RawFd) -> bool {
    let mut socket = libc::pollfd { fd, events: PEER_LEFT, revents: 0 };
    // SAFETY: the pointer is valid for one `pollfd`. A descriptor that is not open is no error.
    let events = unsafe { libc::poll(&raw mut socket, 1, 0) };
    events > 0 && socket.revents & (PEER_LEFT | libc::POLLHUP | libc::POLLERR) != 0
}

impl Socket {
    /// Reads available bytes.
    ///
    /// # Errors
    /// `WouldBlock` if there are none.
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
    pub fn short_read(&self) -> ShortRead {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::Tunnel(_) => ShortRead::Drained,
            Socket::Tls(_) | Socket::PeerRequests(_) => ShortRead::MayHaveMore,
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => ShortRead::Drained,
        }
    }

    /// Sends bytes. Returns how many were accepted.
    ///
    /// # Errors
    /// `WouldBlock` if none were.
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

    /// Sends bytes that the socket has buffered itself. Returns whether that buffer is empty.
    #[inline]
    pub fn flush(&mut self) -> io::Result<bool> {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::PeerRequests(_) | Socket::Tunnel(_) => {
                Ok(true)
            }
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => Ok(true),
            Socket::Tls(stream) => stream.send(),
        }
    }

    #[inline]
    pub fn is_handshaking(&self) -> bool {
        matches!(self, Socket::Tls(stream) if stream.is_handshaking())
    }

    /// Whether the socket has buffered bytes itself; `None` if it never does.
    #[inline]
    pub fn holds_back(&self) -> Option<bool> {
        match self {
            Socket::Tcp(_) | Socket::Unix(_) | Socket::PeerRequests(_) | Socket::Tunnel(_) => None,
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => None,
            Socket::Tls(stream) => Some(stream.holds_back()),
        }
    }

    /// Whether the operating system has accepted bytes that it has not sent yet. Only Linux says so.
    pub fn has_unsent_bytes(&self) -> bool {
        #[cfg(target_os = "linux")]
        if matches!(self, Socket::Tcp(_) | Socket::Tls(_)) {
            let mut bytes: libc::c_int = 0;
            // SAFETY: this request writes one `c_int`, and the pointer is valid for that.
            unsafe { libc::ioctl(self.fd(), libc::SIOCOUTQNSD as _, &raw mut bytes) };
            return bytes > 0;
        }
        false
    }

    /// Whether another node has forwarded the requests, and waits for no replies any more.
    pub fn is_abandoned(&self) -> bool {
        matches!(self, Socket::PeerRequests(peer_requests) if peer_requests.is_abandoned())
    }

    /// Memory of requests and replies that no network has, in bytes.
    #[inline]
    pub fn memory(&self) -> usize {
        match self {
            Socket::PeerRequests(peer_requests) => peer_requests.memory(),
            Socket::Tunnel(tunnel) => tunnel.memory(),
            _ => 0,
        }
    }

    /// Called after the last request was answered. `may_retry` is whether the requests had no
    /// effect and may be sent again.
    pub fn finish(&mut self, may_retry: bool) {
        if let Socket::PeerRequests(peer_requests) = self {
            peer_requests.finish(may_retry);
        }
    }

    /// Sends the closing message of TLS.
    pub fn close(&mut self) {
        if let Socket::Tls(stream) = self {
            stream.close();
        }
    }

    /// Reports events under `token`.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        match self {
            Socket::Tcp(stream) => stream.register(registry, token, interest),
            Socket::Unix(stream) => stream.register(registry, token, interest),
            Socket::Tls(stream) => stream.tcp().register(registry, token, interest),
            // All requests are in memory.
            Socket::PeerRequests(_) => Ok(()),
            // Its link wakes the worker.
            Socket::Tunnel(_) => Ok(()),
            // The worker polls it.
            #[cfg(feature = "simulated-cluster")]
            Socket::Wire(_) => Ok(()),
        }
    }

    /// The file descriptor; -1 if there is none.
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
