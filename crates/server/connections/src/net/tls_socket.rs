//! TLS 1.2 and 1.3 over a socket that does not block.
//!
//! ```text
//!  tcp ── read ──▶ session ─▶ decrypted bytes        events are edge-triggered, so reading and
//!  tcp ◀─ send ── session ◀─ bytes to encrypt        sending stop only when tcp would block
//! ```
//!
//! # Invariants
//! - If the session has unsent bytes, the last write to tcp would have blocked. So an event follows
//!   when tcp accepts more.
//! - A read that is not full has drained tcp, or has failed. The next read reports the failure.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::{ServerConfig, ServerConnection};

/// Maximum number of encrypted bytes that wait here. Further bytes stay in the connection's output.
const MAX_UNSENT: usize = 64 << 10;
/// Maximum number of reads from tcp at once, so that other connections are served, too.
const MAX_READS: usize = 256;

pub struct TlsSocket {
    tcp: TcpStream,
    session: ServerConnection,
    /// An error to report after the bytes that were read before it.
    failure: Option<io::Error>,
}

impl TlsSocket {
    /// Expects a handshake on `tcp`.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn new(tcp: TcpStream, config: Arc<ServerConfig>) -> io::Result<TlsSocket> {
        let mut session = ServerConnection::new(config).map_err(io::Error::other)?;
        session.set_buffer_limit(Some(MAX_UNSENT));
        Ok(TlsSocket { tcp, session, failure: None })
    }

    pub fn tcp(&mut self) -> &mut TcpStream {
        &mut self.tcp
    }

    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Whether encrypted bytes wait until tcp accepts them.
    pub fn holds_back(&self) -> bool {
        self.session.wants_write()
    }

    /// Reads decrypted bytes, and answers TLS messages of the client.
    ///
    /// # Errors
    /// `WouldBlock`; `Interrupted` if there may be more, but other connections come first;
    /// `InvalidData` if the client does not speak TLS or has no valid certificate.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut have = 0;
        for _ in 0..MAX_READS {
            match self.session.reader().read(&mut into[have..]) {
                Ok(0) => return Ok(have),
                Ok(bytes) => {
                    have += bytes;
                    continue;
                }
                // The client left without a closing message. A truncated request is still detected:
                // requests contain their length.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(have),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return self.later(have, error),
            }
            if let Err(error) = self.receive() {
                return self.later(have, error);
            }
        }
        self.later(have, io::ErrorKind::Interrupted.into())
    }

    /// Returns the bytes that were read, and keeps the error for the next call.
    fn later(&mut self, have: usize, error: io::Error) -> io::Result<usize> {
        if have == 0 {
            return Err(error);
        }
        // The next read finds these two out by itself.
        if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) {
            self.failure = Some(error);
        }
        Ok(have)
    }

    /// Reads from tcp into the session.
    fn receive(&mut self) -> io::Result<()> {
        self.session.read_tls(&mut self.tcp)?;
        let processed = self.session.process_new_packets();
        // Alerts and handshake messages are sent even after an error.
        let sent = self.send();
        processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        sent.map(drop)
    }

    /// Encrypts and sends bytes.
    ///
    /// # Errors
    /// `WouldBlock` if no more are accepted.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Buffered bytes go first. If tcp does not accept them, an event follows. A full session
        // alone must not cause `WouldBlock`: no event would follow.
        if self.session.is_handshaking() || !self.send()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let taken = self.session.writer().write(bytes)?;
        self.send()?;
        Ok(taken)
    }

    /// Sends encrypted bytes. Returns whether all were sent.
    pub fn send(&mut self) -> io::Result<bool> {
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
        // The client may have left.
        let _ = self.send();
    }
}

impl AsRawFd for TlsSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.tcp.as_raw_fd()
    }
}
