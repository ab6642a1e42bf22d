//! TLS 1.2 and 1.3 over a non-blocking TCP socket.
//!
//! ```text
//!  tcp ── read ──▶ session ─▶ decrypted bytes        events are edge-triggered, so reading and
//!  tcp ◀─ send ── session ◀─ bytes to encrypt        sending stop only when tcp would block
//! ```
//!
//! # Invariants
//! - If the TLS session has unsent bytes, the last TCP write returned `WouldBlock`, which
//!   guarantees a readiness event once the socket can accept more.
//! - A short read has either drained the TCP socket or hit an error, which the next read reports.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::{ServerConfig, ServerConnection};

/// Maximum number of encrypted bytes buffered in the TLS session. Any further data stays in the
/// connection's output buffer.
const MAX_UNSENT: usize = 64 << 10;
/// Maximum number of TCP reads per call, so that one client cannot starve other connections.
const MAX_READS: usize = 256;

pub struct TlsSocket {
    tcp: TcpStream,
    session: ServerConnection,
    /// A deferred error, which is reported after the bytes that were read before it occurred.
    failure: Option<io::Error>,
}

impl TlsSocket {
    /// Starts a server-side TLS session that waits for the client's handshake on `tcp`.
    ///
    /// # Errors
    /// Fails if the TLS configuration is invalid.
    pub fn new(tcp: TcpStream, config: Arc<ServerConfig>) -> io::Result<TlsSocket> {
        let mut session = ServerConnection::new(config).map_err(io::Error::other)?;
        session.set_buffer_limit(Some(MAX_UNSENT));
        Ok(TlsSocket { tcp, session, failure: None })
    }

    pub fn tcp_stream_mut(&mut self) -> &mut TcpStream {
        &mut self.tcp
    }

    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Returns whether encrypted bytes are waiting to be written to the TCP socket.
    pub fn has_buffered_output(&self) -> bool {
        self.session.wants_write()
    }

    /// Reads decrypted bytes, and responds to any TLS protocol messages from the client.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no data is available, and `Interrupted` if more may be available but
    /// other connections should be served first. Returns `InvalidData` if the client does not speak
    /// TLS or lacks a valid certificate.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut have = 0;
        for _ in 0..MAX_READS {
            match self.session.reader().read(&mut buffer[have..]) {
                Ok(0) => return Ok(have),
                Ok(bytes) => {
                    have += bytes;
                    continue;
                }
                // The client disconnected without `close_notify`. Treating this as EOF is safe
                // because requests are length-prefixed, so truncation is still detected.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(have),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return self.defer_error(have, error),
            }
            if let Err(error) = self.receive() {
                return self.defer_error(have, error);
            }
        }
        self.defer_error(have, io::ErrorKind::Interrupted.into())
    }

    /// Returns the count of bytes already read and defers `error` to the next call. If nothing was
    /// read, returns the error immediately.
    fn defer_error(&mut self, have: usize, error: io::Error) -> io::Result<usize> {
        if have == 0 {
            return Err(error);
        }
        // `WouldBlock` and `Interrupted` need not be saved, because the next read detects them
        // again.
        if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) {
            self.failure = Some(error);
        }
        Ok(have)
    }

    /// Reads encrypted bytes from the TCP socket and processes them in the TLS session.
    fn receive(&mut self) -> io::Result<()> {
        self.session.read_tls(&mut self.tcp)?;
        let processed = self.session.process_new_packets();
        // Flush before checking for an error, because pending TLS alerts and handshake messages
        // must be sent either way.
        let sent = self.flush_encrypted();
        processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        sent.map(drop)
    }

    /// Encrypts and sends bytes, returning how many were accepted.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no bytes can be accepted yet.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Flush the TLS session's buffer first, so that `WouldBlock` is returned only if the TCP
        // socket itself is full. Otherwise no readiness event would follow, and the connection
        // would never be woken.
        if self.session.is_handshaking() || !self.flush_encrypted()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let taken = self.session.writer().write(bytes)?;
        self.flush_encrypted()?;
        Ok(taken)
    }

    /// Sends encrypted bytes. Returns whether all were sent.
    pub fn flush_encrypted(&mut self) -> io::Result<bool> {
        while self.session.wants_write() {
            match self.session.write_tls(&mut self.tcp) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    pub fn close(&mut self) {
        self.session.send_close_notify();
        // Ignore errors, because the client may already have disconnected.
        let _ = self.flush_encrypted();
    }
}

impl AsRawFd for TlsSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.tcp.as_raw_fd()
    }
}
