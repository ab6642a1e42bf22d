//! Encodes requests and parses replies in the Redis protocol (RESP2 and RESP3). This is
//! deliberately independent of the server's implementation, which it is used to test.

use std::io::{self, BufRead, ErrorKind, Read};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    /// A RESP3 verbatim string, including its format prefix.
    Verbatim(String),
    Null,
    /// A floating-point number as text.
    Double(String),
    Boolean(bool),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// A RESP3 map, stored as alternating keys and values.
    Map(Vec<Reply>),
    /// A push message.
    Push(Vec<Reply>),
    /// The server closed the connection.
    Closed,
    /// No reply arrived.
    Silence,
}

impl Reply {
    /// Returns the unsigned number in an integer or bulk string reply, if there is one.
    pub fn as_u64(&self) -> Option<u64> {
        match self {
            Reply::Integer(number) => u64::try_from(*number).ok(),
            Reply::Bulk(bytes) => str::from_utf8(bytes).ok()?.parse().ok(),
            _ => None,
        }
    }

    /// Returns whether the reply is an error or an array that contains one.
    pub fn has_error(&self) -> bool {
        match self {
            Reply::Array(replies) => replies.iter().any(Reply::has_error),
            reply => matches!(reply, Reply::Error(_)),
        }
    }
}

/// Encodes a command and its arguments as a RESP array of bulk strings.
pub fn encode_request(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}

/// Parses the first reply in `bytes` and removes it from the buffer. Returns `None` if it is
/// incomplete, and panics if it is malformed.
pub fn take_reply(bytes: &mut Vec<u8>) -> Option<Reply> {
    let mut rest = &bytes[..];
    let reply = parse(&mut rest).ok()?;
    let used = bytes.len() - rest.len();
    bytes.drain(..used);
    Some(reply)
}

/// Reads one reply. Fails on an I/O error or if the input ends early, and panics if the reply is
/// malformed.
pub(crate) fn parse(reader: &mut impl BufRead) -> io::Result<Reply> {
    let line = line(reader)?;
    let text = line.get(1..).unwrap_or_else(|| panic!("no reply: {line:?}"));
    let number = || text.parse::<i64>().unwrap_or_else(|_| panic!("no number: {line:?}"));
    Ok(match &line[..1] {
        "+" => Reply::Simple(text.to_owned()),
        "-" => Reply::Error(text.to_owned()),
        ":" => Reply::Integer(number()),
        "$" | "*" if number() < 0 => Reply::Null,
        "$" => Reply::Bulk(bulk(reader, number())?),
        "=" => Reply::Verbatim(String::from_utf8_lossy(&bulk(reader, number())?).into_owned()),
        "_" => Reply::Null,
        "," => Reply::Double(text.to_owned()),
        "#" => Reply::Boolean(text == "t"),
        "*" => Reply::Array(several(reader, number())?),
        "~" => Reply::Set(several(reader, number())?),
        "%" => Reply::Map(several(reader, 2 * number())?),
        ">" => Reply::Push(several(reader, number())?),
        _ => panic!("no reply: {line:?}"),
    })
}

fn line(rest: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        if rest.read_until(b'\n', &mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(String::from_utf8_lossy(&line[..line.len() - 2]).into_owned())
}

fn bulk(rest: &mut impl Read, length: i64) -> io::Result<Vec<u8>> {
    let length = usize::try_from(length).unwrap_or_else(|_| panic!("no length: {length}"));
    let mut bytes = vec![0; length + 2];
    rest.read_exact(&mut bytes)?;
    assert_eq!(bytes.split_off(length), b"\r\n", "a string is longer than announced");
    Ok(bytes)
}

fn several(rest: &mut impl BufRead, count: i64) -> io::Result<Vec<Reply>> {
    (0..count).map(|_| parse(rest)).collect()
}

#[test]
fn replies_are_taken_one_by_one_once_they_are_whole() {
    let whole = b"+OK\r\n*3\r\n:1\r\n$2\r\nab\r\n$-1\r\n%1\r\n+a\r\n_\r\n-ERR no\r\n";
    let mut bytes = Vec::new();
    let mut taken = Vec::new();
    for byte in whole {
        bytes.push(*byte);
        taken.extend(take_reply(&mut bytes));
    }
    let array = Reply::Array(vec![Reply::Integer(1), Reply::Bulk(b"ab".to_vec()), Reply::Null]);
    let map = Reply::Map(vec![Reply::Simple("a".into()), Reply::Null]);
    assert_eq!(taken, [Reply::Simple("OK".into()), array, map, Reply::Error("ERR no".into())]);
}
