//! Sends commands and receives replies.

use std::io::{self, BufRead, BufReader, Read, Write};

use aryavarth_resp::{Command, ReadError, ReplyDecoder, ReplyError, Value};

use crate::stream::Stream;

/// Default size of the buffer for replies, in bytes.
const READ_BUFFER: usize = 64 << 10;

/// Why a connection failed.
#[derive(Debug)]
pub enum ConnectionError {
    /// The server or the network closed it.
    Closed,
    /// The reply may still arrive: the caller can wait for it again.
    Timeout,
    /// The server sent an invalid reply.
    Invalid(ReplyError),
    /// An error of the operating system, or a reply above the limit.
    Io(io::Error),
}

/// An open connection. Replies arrive in the order of the commands. Data that is no reply, such as
/// an RDB file, is read through [`BufRead`].
pub struct Connection<S = Stream> {
    input: BufReader<S>,
    decoder: ReplyDecoder,
    /// Maximum length of a reply, in bytes.
    max_reply: u64,
    /// The bytes of an incomplete reply that were read.
    received: u64,
}

impl<S: Read + Write> Connection<S> {
    pub fn new(stream: S) -> Connection<S> {
        Connection::with_capacity(READ_BUFFER, stream)
    }

    /// A connection that reads up to `capacity` bytes at once.
    pub fn with_capacity(capacity: usize, stream: S) -> Connection<S> {
        let input = BufReader::with_capacity(capacity, stream);
        Connection { input, decoder: ReplyDecoder::default(), max_reply: u64::MAX, received: 0 }
    }

    /// Limits the length of a reply, in bytes. Push messages that are skipped before it count too.
    pub fn with_max_reply(self, max_reply: u64) -> Connection<S> {
        Connection { max_reply, ..self }
    }

    pub fn get_ref(&self) -> &S {
        self.input.get_ref()
    }

    pub fn get_mut(&mut self) -> &mut S {
        self.input.get_mut()
    }

    /// The bytes that were received and not read.
    pub fn buffer(&self) -> &[u8] {
        self.input.buffer()
    }

    /// Drops the bytes that were received and not read.
    pub fn into_inner(self) -> S {
        self.input.into_inner()
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn ask(&mut self, command: &Command) -> Result<Value, ConnectionError> {
        self.send(&command.packed())?;
        self.reply()
    }

    /// Sends encoded commands.
    pub fn send(&mut self, commands: &[u8]) -> Result<(), ConnectionError> {
        let stream = self.get_mut();
        Ok(stream.write_all(commands).and_then(|()| stream.flush())?)
    }

    /// The next reply. Skips push messages.
    pub fn reply(&mut self) -> Result<Value, ConnectionError> {
        loop {
            let value = self.decode()?;
            if !matches!(value, Value::Push { .. }) {
                self.received = 0;
                return Ok(value);
            }
        }
    }

    /// The next reply or push message.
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

    /// The outcomes of `reply`, after each part has arrived. Replies may have 10 bytes.
    fn outcomes(parts: &[&str]) -> Vec<String> {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut connection = Connection::new(ours).with_max_reply(10);
        let outcome = |part: &&str| {
            theirs.write_all(part.as_bytes()).unwrap();
            match connection.reply() {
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
