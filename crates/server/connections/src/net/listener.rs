//! Listening sockets: TCP, TLS and Unix.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_settings::{BindFailurePolicy, Config};
use mio::event::Source;
use mio::net::{TcpListener, TcpStream, UnixListener};
use mio::{Interest, Registry, Token};
use parking_lot::RwLock;
use rustix::fs::{FileType, Mode};
use rustls::ServerConfig;
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket as RawSocket, TcpKeepalive, Type};

use super::socket::Socket;
use super::tls_socket::TlsSocket;
use crate::clients::ConnectionOrigin;

/// The TLS configuration for new connections, which is replaced atomically when the certificates
/// change.
pub type SharedTls = Arc<RwLock<Arc<ServerConfig>>>;

/// Number of unanswered keepalive probes after which a peer is considered dead.
const PROBES: u32 = 3;

#[derive(Clone)]
pub enum Encryption {
    None,
    Tls(SharedTls),
}

pub struct Listener {
    inner: Inner,
}

enum Inner {
    Tcp(TcpListener, Encryption),
    Unix(UnixListener, PathBuf),
}

/// Returns whether `path` is a stale Unix socket left by a process that has exited.
fn is_stale_socket(path: &Path) -> bool {
    let is_socket = rustix::fs::lstat(path)
        .is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::Socket);
    let asked = std::os::unix::net::UnixStream::connect(path);
    is_socket && asked.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// An error from the operating system while trying to listen on an address.
#[derive(Debug)]
pub struct ListenError {
    pub address: SocketAddr,
    pub source: io::Error,
}

impl Listener {
    /// Listens on `port` at every address in the `bind` setting. Returns no listeners if `port`
    /// is 0.
    pub fn bind_all(
        config: &Config,
        port: u16,
        encryption: &Encryption,
    ) -> Result<Vec<Listener>, ListenError> {
        let mut listeners = Vec::new();
        for bind in config.bind.iter().filter(|_| port != 0) {
            let address = SocketAddr::new(bind.address, port);
            match Listener::bind_tcp(address, config.tcp_backlog, encryption.clone()) {
                Ok(listener) => listeners.push(listener),
                Err(error)
                    if bind.absence == BindFailurePolicy::Skipped
                        && error.kind() == io::ErrorKind::AddrNotAvailable => {}
                Err(source) => return Err(ListenError { address, source }),
            }
        }
        Ok(listeners)
    }

    pub fn bind_tcp(
        address: SocketAddr,
        backlog: u32,
        encryption: Encryption,
    ) -> io::Result<Listener> {
        let socket =
            RawSocket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        listen(&socket, backlog)?;
        let listener = TcpListener::from_std(StdListener::from(socket));
        Ok(Listener { inner: Inner::Tcp(listener, encryption) })
    }

    /// Listens on a Unix socket at `path`, replacing a stale socket file if there is one. `mode`
    /// and `group` are applied before any client can connect.
    pub fn bind_unix(
        path: &Path,
        mode: Option<u32>,
        group: Option<&str>,
        backlog: u32,
    ) -> io::Result<Listener> {
        let socket = RawSocket::new(Domain::UNIX, Type::STREAM, None)?;
        let address = SockAddr::unix(path)?;
        match socket.bind(&address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                if !is_stale_socket(path) {
                    return Err(error);
                }
                rustix::fs::unlink(path)?;
                socket.bind(&address)?;
            }
            other => other?,
        }
        // Construct the listener now, so that dropping it removes the socket file if a later step
        // fails.
        let inner = Inner::Unix(UnixListener::from_std(StdUnixListener::from(socket)), path.into());
        let listener = Listener { inner };
        if let Some(group) = group {
            aryavarth_os::files::change_group(path, group)?;
        }
        if let Some(mode) = mode {
            rustix::fs::chmod(path, Mode::from_raw_mode(mode))?;
        }
        if let Inner::Unix(socket, _) = &listener.inner {
            listen(&SockRef::from(socket), backlog)?;
        }
        Ok(listener)
    }

    /// Returns the address to which the socket is bound.
    pub fn address(&self) -> io::Result<String> {
        match &self.inner {
            Inner::Tcp(listener, _) => Ok(listener.local_addr()?.to_string()),
            Inner::Unix(_, path) => Ok(path.display().to_string()),
        }
    }

    pub fn port(&self) -> Option<u16> {
        match &self.inner {
            Inner::Tcp(listener, _) => listener.local_addr().ok().map(|address| address.port()),
            Inner::Unix(..) => None,
        }
    }

    /// Accepts a connection, or returns `None` if none is pending. `keepalive` is the idle time
    /// before the first TCP keepalive probe.
    pub fn accept(
        &mut self,
        keepalive: Option<Duration>,
    ) -> io::Result<Option<(Socket, ConnectionOrigin)>> {
        loop {
            let accepted = match &self.inner {
                Inner::Tcp(listener, encryption) => match listener.accept() {
                    Ok((stream, peer)) => prepare(stream, peer, keepalive, encryption),
                    Err(error) => Err(error),
                },
                Inner::Unix(listener, path) => listener.accept().map(|(stream, _)| {
                    (Socket::Unix(stream), ConnectionOrigin::File(path.clone()))
                }),
            };
            match accepted {
                Ok(accepted) => return Ok(Some(accepted)),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(None),
                    // The client disconnected before it could be accepted, so try the next one.
                    io::ErrorKind::ConnectionAborted
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::NotConnected
                    | io::ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
    }

    /// Registers the listener so that incoming connections are reported under `token`.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match &mut self.inner {
            Inner::Tcp(listener, _) => listener.register(registry, token, Interest::READABLE),
            Inner::Unix(listener, _) => listener.register(registry, token, Interest::READABLE),
        }
    }

    pub fn deregister(&mut self, registry: &Registry) {
        // Errors can be ignored because the listener is about to be closed.
        let _ = match &mut self.inner {
            Inner::Tcp(listener, _) => listener.deregister(registry),
            Inner::Unix(listener, _) => listener.deregister(registry),
        };
    }
}

fn listen(socket: &RawSocket, backlog: u32) -> io::Result<()> {
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)
}

fn prepare(
    stream: TcpStream,
    peer: SocketAddr,
    keepalive: Option<Duration>,
    encryption: &Encryption,
) -> io::Result<(Socket, ConnectionOrigin)> {
    stream.set_nodelay(true)?;
    if let Some(time) = keepalive {
        // Use the same probe interval as Redis. The operating system only accepts whole seconds.
        let interval = (time / PROBES).max(Duration::from_secs(1));
        let probes =
            TcpKeepalive::new().with_time(time).with_interval(interval).with_retries(PROBES);
        SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    }
    let origin = ConnectionOrigin::Network { peer, local: stream.local_addr()? };
    let socket = match encryption {
        Encryption::None => Socket::Tcp(stream),
        Encryption::Tls(config) => {
            let config = Arc::clone(&config.read());
            Socket::Tls(Box::new(TlsSocket::new(stream, config)?))
        }
    };
    Ok((socket, origin))
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Inner::Unix(_, path) = &self.inner {
            // A failure is harmless, because the next server to start removes the stale socket
            // file.
            let _ = rustix::fs::unlink(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Peer;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Accepts a connection with the given `keepalive` setting, and returns the keepalive time
    /// configured on its socket.
    fn probed_after(keepalive: Option<Duration>) -> Option<Duration> {
        let address = "127.0.0.1:0".parse().unwrap();
        let mut listener = Listener::bind_tcp(address, 8, Encryption::None).unwrap();
        let _peer = Peer::connect(("127.0.0.1", listener.port().unwrap())).unwrap();
        let (socket, _) = listener.accept(keepalive).unwrap().unwrap();
        let Socket::Tcp(stream) = &socket else { panic!("no TCP") };
        let stream = SockRef::from(stream);
        stream.keepalive().unwrap().then(|| stream.tcp_keepalive_time().unwrap())
    }

    #[test]
    fn accepted_sockets_use_the_configured_keepalive() {
        assert_eq!(probed_after(None), None);
        for seconds in [1, 300] {
            let time = Some(Duration::from_secs(seconds));
            assert_eq!(probed_after(time), time);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "sockets are no part of the store")]
    fn a_unix_socket_has_the_permissions_asked_for() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        for mode in [0o600, 0o770, 0o777] {
            let listener = Listener::bind_unix(&path, Some(mode), None, 8).unwrap();
            assert!(Listener::bind_unix(&path, None, None, 8).is_err(), "somebody listens there");
            let found = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode);
            drop(listener);
            assert!(!path.exists());
            // Leave a stale socket file, as a crash would, for the next iteration to replace.
            drop(StdUnixListener::bind(&path).unwrap());
        }
    }
}
