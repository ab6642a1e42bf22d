//! A blocking client connection that parses replies independently of the server's protocol code.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use socket2::Socket;

use crate::reply::{Reply, encode_request, parse};
use crate::wait::TIMEOUT;

/// A short connect timeout for nodes that may be frozen or partitioned.
const NODE_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

pub struct Connection {
    input: BufReader<Socket>,
}

impl Connection {
    /// Connects to `IP:PORT`. Replies must arrive within [`TIMEOUT`].
    pub fn open(address: &str) -> io::Result<Connection> {
        Connection::open_with_short_timeout(address)?.with_timeout(TIMEOUT)
    }

    /// Connects with timeouts of only a few seconds, for callers that will retry or try another
    /// node.
    pub fn open_with_short_timeout(address: &str) -> io::Result<Connection> {
        let address = address.parse().map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, NODE_CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        Connection { input: BufReader::new(stream.into()) }.with_timeout(NODE_TIMEOUT)
    }

    /// Connects to a Unix socket. Replies must arrive within [`TIMEOUT`].
    pub fn open_unix(path: &Path) -> io::Result<Connection> {
        Connection { input: BufReader::new(UnixStream::connect(path)?.into()) }
            .with_timeout(TIMEOUT)
    }

    /// Changes the timeout for requests and replies.
    pub fn with_timeout(self, timeout: Duration) -> io::Result<Connection> {
        self.input.get_ref().set_read_timeout(Some(timeout))?;
        self.input.get_ref().set_write_timeout(Some(timeout))?;
        Ok(self)
    }

    /// Sends a request and returns its reply, which may be an error reply.
    pub fn query(&mut self, words: &[&str]) -> io::Result<Reply> {
        self.send(words)?;
        self.read_reply()
    }

    /// Sends a request that must succeed, and returns its reply.
    #[track_caller]
    pub fn call(&mut self, words: &[&[u8]]) -> Reply {
        self.send_bytes(&encode_request(words)).unwrap();
        let reply = self.read_reply().unwrap();
        assert!(!reply.has_error(), "{}: {reply:?}", words[0].escape_ascii());
        reply
    }

    /// Returns the value of a field in `INFO`, or an empty string if the field is missing.
    pub fn info_field(&mut self, field: &str) -> String {
        let Reply::Bulk(info) = self.call(&[b"INFO"]) else { panic!("INFO is no string") };
        let info = String::from_utf8_lossy(&info);
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap_or_default().to_owned()
    }

    pub fn send(&mut self, words: &[&str]) -> io::Result<()> {
        self.send_bytes(&encode_request(words))
    }

    /// Sends several pipelined requests in a single write.
    pub fn send_all(&mut self, requests: &[Vec<&str>]) -> io::Result<()> {
        self.send_bytes(
            &requests.iter().map(|words| encode_request(words)).collect::<Vec<_>>().concat(),
        )
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.input.get_mut().write_all(bytes)
    }

    /// Sends encoded requests and reads the given number of replies. Sending and reading happen
    /// concurrently, because both the requests and the replies may be too large for the socket
    /// buffers.
    pub fn send_and_receive(&mut self, requests: &[u8], reply_count: usize) -> Vec<Reply> {
        let mut writer = self.input.get_ref().try_clone().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || writer.write_all(requests).unwrap());
            (0..reply_count).map(|_| self.read_reply().unwrap()).collect()
        })
    }

    /// Reads the next reply or push message.
    pub fn read_reply(&mut self) -> io::Result<Reply> {
        parse(&mut self.input)
    }

    /// Reads the next reply, returning [`Reply::Silence`] on a timeout or [`Reply::Closed`] if the
    /// connection is closed.
    pub fn read_reply_or_eof(&mut self) -> Reply {
        self.read_reply().unwrap_or_else(|error| end(&error))
    }

    /// Reads raw bytes until the connection has been idle for `idle_timeout` or is closed. The wait
    /// for the first byte is twice as long.
    ///
    /// Returns the bytes, together with [`Reply::Silence`] if the connection went idle or
    /// [`Reply::Closed`] if it was closed.
    pub fn read_until_idle(&mut self, idle_timeout: Duration) -> (Vec<u8>, Reply) {
        let usual = self.input.get_ref().read_timeout().unwrap();
        let mut bytes = Vec::new();
        let read = [(2 * idle_timeout, 1), (idle_timeout, u64::MAX)].into_iter().try_for_each(
            |(timeout, most)| {
                self.input.get_ref().set_read_timeout(Some(timeout))?;
                (&mut self.input).take(most).read_to_end(&mut bytes).map(drop)
            },
        );
        self.input.get_ref().set_read_timeout(usual).unwrap();
        (bytes, read.map_or_else(|error| end(&error), |()| Reply::Closed))
    }
}

fn end(error: &io::Error) -> Reply {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Reply::Silence,
        _ => Reply::Closed,
    }
}
