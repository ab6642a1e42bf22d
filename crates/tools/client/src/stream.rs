//! Connections over TCP, TLS and Unix sockets.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

pub enum Stream {
    Plain(TcpStream),
    /// TLS with a verified certificate.
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
    Unix(UnixStream),
}

/// How to begin TLS.
#[derive(Clone)]
pub struct Tls {
    pub config: Arc<ClientConfig>,
    /// The name of the server in its certificate, if it is not that of the host.
    pub name: Option<String>,
}

/// Why there is no connection.
#[derive(Debug)]
pub enum ConnectError {
    /// The server did not accept the connection.
    Tcp(io::Error),
    /// The server accepted the connection, but the TLS handshake failed.
    Handshake(io::Error),
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        ConnectError::Tcp(error)
    }
}

impl Stream {
    /// Connects to the first address of the host that answers. `timeout` applies to this, and then
    /// to each read and write. A host that is an absolute path is a Unix socket.
    pub fn connect(
        host: &str,
        port: u16,
        tls: Option<&Tls>,
        timeout: Duration,
    ) -> Result<Stream, ConnectError> {
        if host.starts_with('/') {
            let stream = UnixStream::connect(host)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.set_write_timeout(Some(timeout))?;
            return Ok(Stream::Unix(stream));
        }
        let stream = connect_tcp(host, port, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        match tls {
            Some(tls) => tls.handshake(host, stream),
            None => Ok(Stream::Plain(stream)),
        }
    }

    /// Whether the server has closed the connection, without waiting.
    pub fn is_closed(&self) -> bool {
        match recv(self, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
            Ok((bytes, _)) => bytes == 0,
            Err(error) => error != Errno::AGAIN,
        }
    }

    /// From now on, reads and writes fail instead of waiting.
    pub fn set_nonblocking(&self) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.set_nonblocking(true),
            Stream::Tls(stream) => stream.sock.set_nonblocking(true),
            Stream::Unix(stream) => stream.set_nonblocking(true),
        }
    }

    /// Sets the timeout for reads. `None` waits forever.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.set_read_timeout(timeout),
            Stream::Tls(stream) => stream.sock.set_read_timeout(timeout),
            Stream::Unix(stream) => stream.set_read_timeout(timeout),
        }
    }
}

impl Tls {
    /// Begins TLS on a socket to `host`, within the timeouts of the socket.
    pub fn handshake(&self, host: &str, mut socket: TcpStream) -> Result<Stream, ConnectError> {
        let name = self.name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let mut connection =
            ClientConnection::new(Arc::clone(&self.config), name).map_err(io::Error::other)?;
        // The handshake runs now, so that a certificate error is reported as one.
        while connection.is_handshaking() {
            connection.complete_io(&mut socket).map_err(ConnectError::Handshake)?;
        }
        Ok(Stream::Tls(Box::new(StreamOwned::new(connection, socket))))
    }
}

/// Connects to the first address of the host that answers, and never to a Unix socket.
pub fn connect_tcp(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Stream::Plain(stream) => stream.as_fd(),
            Stream::Tls(stream) => stream.sock.as_fd(),
            Stream::Unix(stream) => stream.as_fd(),
        }
    }
}

/// Reads without sending the rest of earlier writes first: the server may take it only after its replies were read.
fn read_tls(
    StreamOwned { conn, sock }: &mut StreamOwned<ClientConnection, TcpStream>,
    buffer: &mut [u8],
) -> io::Result<usize> {
    loop {
        match conn.reader().read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read,
        }
        conn.read_tls(sock)?;
        conn.process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = match self {
                Stream::Plain(stream) => stream.read(buffer),
                Stream::Tls(stream) => read_tls(stream, buffer),
                Stream::Unix(stream) => stream.read(buffer),
            };
            match read {
                // Interrupted, as after `SIGSTOP` and `SIGCONT`. Callers that check for signals use
                // short timeouts.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The server closed the connection without a TLS alert. No more data follows in
                // either case.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.write(bytes),
            Stream::Tls(stream) => stream.write(bytes),
            Stream::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.flush(),
            Stream::Tls(stream) => stream.flush(),
            Stream::Unix(stream) => stream.flush(),
        }
    }
}
