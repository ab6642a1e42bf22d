//! Reads the preamble that a master sends to a replica before the RDB file. It is read line by
//! line, because the file's header is not a valid RESP reply.
//!
//! ```text
//!  +FULLRESYNC id offset\r\n   \n \n …   $<length>\r\n <RDB>
//!                             heartbeats  or $EOF:<mark>\r\n <RDB> <mark>
//! ```

use std::io::{self, BufRead, Read, Write};

use aryavarth_resp::Command;

use crate::connection::Connection;

/// Maximum length of a line in bytes. Longer lines are truncated.
const MAX_LINE: u64 = 4096;

/// How the end of an RDB transfer is determined: by a byte count or by an end marker.
#[derive(Debug, PartialEq, Eq)]
pub enum RdbLength {
    Bytes(u64),
    /// The RDB file is terminated by this end marker.
    Until(Vec<u8>),
}

impl RdbLength {
    pub fn parse(header: &str) -> Option<RdbLength> {
        let header = header.strip_prefix('$')?;
        match header.strip_prefix("EOF:") {
            Some(mark) => Some(RdbLength::Until(mark.as_bytes().to_vec())),
            None => header.parse().ok().map(RdbLength::Bytes),
        }
    }
}

impl<S: Read + Write> Connection<S> {
    /// Sends a command whose reply is one line, and returns the line.
    pub fn request_line(&mut self, command: &Command) -> io::Result<String> {
        self.send(&command.to_resp_bytes())?;
        self.read_nonempty_line()
    }

    /// Reads the next line, skipping the empty lines that the master sends as heartbeats.
    pub fn read_nonempty_line(&mut self) -> io::Result<String> {
        loop {
            let mut line = Vec::new();
            if self.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let line = line.trim_ascii();
            if !line.is_empty() {
                return Ok(String::from_utf8_lossy(line).into_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_follow_heartbeats() {
        let mut connection =
            Connection::new(io::Cursor::new(b"\n\n$12\r\n$EOF:abc\r\n-ERR\r\n".to_vec()));
        let mut next = || RdbLength::parse(&connection.read_nonempty_line().unwrap());
        assert_eq!(next(), Some(RdbLength::Bytes(12)));
        assert_eq!(next(), Some(RdbLength::Until(b"abc".to_vec())));
        assert_eq!(next(), None);
    }
}
