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

/// The client-side settings for a TLS handshake.
#[derive(Clone)]
pub struct TlsClientSettings {
    pub config: Arc<ClientConfig>,
    /// The server name to expect in the certificate, if it differs from the host name.
    pub name: Option<String>,
}

/// An error encountered while connecting to a server.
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
    /// Connects to the first reachable address of `host`, or to a Unix socket if `host` is an
    /// absolute path. `timeout` applies to connecting and to each subsequent read and write.
    pub fn connect(
        host: &str,
        port: u16,
        tls: Option<&TlsClientSettings>,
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

    /// Returns whether the server has closed the connection. Does not block.
    pub fn is_closed(&self) -> bool {
        match recv(self, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
            Ok((bytes, _)) => bytes == 0,
            Err(error) => error != Errno::AGAIN,
        }
    }

    /// Switches the stream to non-blocking mode, in which reads and writes fail instead of waiting.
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

impl TlsClientSettings {
    /// Performs the TLS handshake on a socket connected to `host`, subject to the socket's
    /// timeouts.
    pub fn handshake(&self, host: &str, mut socket: TcpStream) -> Result<Stream, ConnectError> {
        let name = self.name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let mut connection =
            ClientConnection::new(Arc::clone(&self.config), name).map_err(io::Error::other)?;
        // Complete the handshake eagerly, so that a bad certificate is reported as a handshake
        // error.
        while connection.is_handshaking() {
            connection.complete_io(&mut socket).map_err(ConnectError::Handshake)?;
        }
        Ok(Stream::Tls(Box::new(StreamOwned::new(connection, socket))))
    }
}

/// Opens a TCP connection to the first reachable address of `host`, which is never interpreted as a
/// Unix socket path.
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

/// Reads from a TLS stream without first flushing pending writes, because the server may not accept
/// more input until its replies have been read.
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
                // Retry an interrupted read, as happens after `SIGSTOP` and `SIGCONT`. Callers that
                // need to notice signals use short timeouts.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The server closed the connection without a TLS alert. Treat this as a normal end
                // of stream.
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
