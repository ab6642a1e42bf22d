//! Sends commands and receives replies.

use std::io::{self, BufRead, BufReader, Read, Write};

use aryavarth_resp::{Command, ReadError, ReplyDecoder, ReplyError, Value};

use crate::stream::Stream;

/// Default size of the buffer for replies, in bytes.
const READ_BUFFER: usize = 64 << 10;

/// Why a connection failed.
#[derive(Debug)]
pub enum ConnectionError {
    /// The server or the network closed the connection.
    Closed,
    /// The operation timed out. The reply may still arrive, so the caller can wait for it again.
    Timeout,
    /// The server sent an invalid reply.
    Invalid(ReplyError),
    /// An I/O error occurred, or a reply exceeded the size limit.
    Io(io::Error),
}

/// An open connection to a server. Replies arrive in the order in which the commands were sent. Raw
/// data, such as an RDB file, can be read through [`BufRead`].
pub struct Connection<S = Stream> {
    input: BufReader<S>,
    decoder: ReplyDecoder,
    /// Maximum length of a reply, in bytes.
    max_reply: u64,
    /// Number of bytes read so far for the current, incomplete reply.
    received: u64,
}

impl<S: Read + Write> Connection<S> {
    pub fn new(stream: S) -> Connection<S> {
        Connection::with_capacity(READ_BUFFER, stream)
    }

    /// Creates a connection with a read buffer of `capacity` bytes.
    pub fn with_capacity(capacity: usize, stream: S) -> Connection<S> {
        let input = BufReader::with_capacity(capacity, stream);
        Connection { input, decoder: ReplyDecoder::default(), max_reply: u64::MAX, received: 0 }
    }

    /// Limits each reply to `max_reply` bytes, including any push messages skipped before it.
    pub fn with_max_reply_size(self, max_reply: u64) -> Connection<S> {
        Connection { max_reply, ..self }
    }

    pub fn get_ref(&self) -> &S {
        self.input.get_ref()
    }

    pub fn get_mut(&mut self) -> &mut S {
        self.input.get_mut()
    }

    /// Returns the buffered bytes that have been received but not yet consumed.
    pub fn buffer(&self) -> &[u8] {
        self.input.buffer()
    }

    /// Returns the underlying stream, discarding any buffered input.
    pub fn into_inner(self) -> S {
        self.input.into_inner()
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn request(&mut self, command: &Command) -> Result<Value, ConnectionError> {
        self.send(&command.to_resp_bytes())?;
        self.read_reply()
    }

    /// Sends encoded commands.
    pub fn send(&mut self, commands: &[u8]) -> Result<(), ConnectionError> {
        let stream = self.get_mut();
        Ok(stream.write_all(commands).and_then(|()| stream.flush())?)
    }

    /// Reads the next reply, skipping push messages.
    pub fn read_reply(&mut self) -> Result<Value, ConnectionError> {
        loop {
            let value = self.decode()?;
            if !matches!(value, Value::Push { .. }) {
                self.received = 0;
                return Ok(value);
            }
        }
    }

    /// Reads the next reply or push message.
    pub fn receive(&mut self) -> Result<Value, ConnectionError> {
        self.decode().inspect(|_| self.received = 0)
    }

    fn decode(&mut self) -> Result<Value, ConnectionError> {
        let mut input = (&mut self.input).take(self.max_reply.saturating_sub(self.received));
        let value = self.decoder.read(&mut input);
        self.received = self.max_reply - input.limit();
        value.map_err(|error| match error {
            ReadError::Closed if self.received == self.max_reply => {
                io::Error::other(format!("a reply exceeds {} bytes", self.max_reply)).into()
            }
            ReadError::Closed => ConnectionError::Closed,
            ReadError::Io(error) => error.into(),
            ReadError::Reply(error) => ConnectionError::Invalid(error),
        })
    }
}

impl<S: Read> Read for Connection<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.input.read(into)
    }

    fn read_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(into)
    }
}

impl<S: Read> BufRead for Connection<S> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        self.input.consume(length);
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ConnectionError::Timeout,
            io::ErrorKind::BrokenPipe
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::UnexpectedEof => ConnectionError::Closed,
            _ => ConnectionError::Io(error),
        }
    }
}

impl From<ConnectionError> for io::Error {
    fn from(error: ConnectionError) -> io::Error {
        match error {
            ConnectionError::Closed => io::ErrorKind::ConnectionAborted.into(),
            ConnectionError::Timeout => io::ErrorKind::TimedOut.into(),
            ConnectionError::Invalid(error) => io::Error::other(error),
            ConnectionError::Io(error) => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Feeds each of `parts` to a connection, calling `read_reply` after each one, and returns the
    /// results. Replies are limited to 10 bytes.
    fn outcomes(parts: &[&str]) -> Vec<String> {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut connection = Connection::new(ours).with_max_reply_size(10);
        let outcome = |part: &&str| {
            theirs.write_all(part.as_bytes()).unwrap();
            match connection.read_reply() {
                Ok(value) => value.text().unwrap().to_owned(),
                Err(error) => io::Error::from(error).to_string(),
            }
        };
        parts.iter().map(outcome).collect()
    }

    #[test]
    fn a_reply_continues_after_a_timeout_and_each_may_reach_the_limit() {
        assert_eq!(
            outcomes(&["$4\r\nab", "cd\r\n", "$4\r\nefgh\r\n"]),
            ["timed out", "abcd", "efgh"]
        );
    }

    #[test]
    fn neither_pauses_nor_push_messages_extend_the_limit() {
        let refused = "a reply exceeds 10 bytes";
        assert_eq!(outcomes(&["$5\r\nab", "cde\r\n"]), ["timed out", refused]);
        assert_eq!(outcomes(&[">1\r\n+a\r\n>1\r\n+a\r\n"]), [refused]);
    }
}
