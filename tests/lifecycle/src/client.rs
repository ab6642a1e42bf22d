//! A blocking connection to a server on this machine.

use std::io::Write;
use std::net::TcpStream;
use std::thread;

use aryavarth_client::{Connection, Info, connect_tcp};
use aryavarth_resp::{Command, Value};
use aryavarth_testkit::TIMEOUT;

use crate::failure::{Failure, Result, fault};

pub type Words = Vec<Vec<u8>>;

/// Codes of errors that pass by themselves.
const TRANSIENT: [&str; 6] =
    ["LOADING", "MASTERDOWN", "TRYAGAIN", "CLUSTERDOWN", "TIMEOUT", "UNKNOWN"];

pub struct Client(Connection<TcpStream>);

/// The requests behind a blocked command count towards `client-query-buffer-limit`, as in Redis. So a
/// pipeline is split if they could exceed its lowest value.
fn split_after_blocking(commands: &[Words]) -> Option<(&[Words], &[Words])> {
    const MAX_BEHIND: usize = 768 << 10;
    let blocks = |words: &Words| matches!(words[0][..], [b'B', b'L' | b'R' | b'Z', ..]);
    let (first, rest) = commands.split_at(commands.iter().position(blocks)? + 1);
    let bytes: usize = rest.iter().flatten().map(|word| word.len() + "$0000\r\n\r\n".len()).sum();
    (bytes > MAX_BEHIND).then_some((first, rest))
}

impl Client {
    pub fn connect(port: u16) -> Result<Client> {
        let stream = connect_tcp("127.0.0.1", port, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Client(Connection::new(stream)))
    }

    /// Sends all commands without waiting for a reply. Lasting errors are among the replies.
    pub fn pipeline(&mut self, commands: &[Words]) -> Result<Vec<Value>> {
        if let Some((first, rest)) = split_after_blocking(commands) {
            return Ok([self.pipeline(first)?, self.pipeline(rest)?].concat());
        }
        let mut bytes = Vec::new();
        for words in commands {
            words.iter().collect::<Command>().pack_into(&mut bytes);
        }
        let mut stream = self.0.get_ref().try_clone()?;
        let replies = thread::scope(|scope| {
            if commands.len() == 1 {
                stream.write_all(&bytes)?;
            } else {
                // A server may stop reading until its replies are read.
                scope.spawn(move || stream.write_all(&bytes));
            }
            let replies = commands.iter().map(|_| Ok(self.0.receive()?));
            replies.collect::<Result<Vec<Value>>>()
        })?;
        for reply in replies.iter().flat_map(|reply| reply.elements().iter().chain([reply])) {
            if matches!(reply, Value::Error(error) if TRANSIENT.contains(&error.code())) {
                return Err(Failure::Disturbed(text(reply)));
            }
        }
        Ok(replies)
    }

    /// Sends one command. Even an error that passes by itself is its reply.
    pub fn exchange(&mut self, command: &Words) -> Result<Value> {
        let mut bytes = Vec::new();
        command.iter().collect::<Command>().pack_into(&mut bytes);
        self.0.get_ref().write_all(&bytes)?;
        Ok(self.0.receive()?)
    }

    /// Waits for each reply. Valkey 9.1 has stalled in the middle of deep pipelines of writes.
    pub fn one_by_one(&mut self, commands: &[Words]) -> Result<Vec<Value>> {
        commands.chunks(1).map(|command| Ok(self.pipeline(command)?.remove(0))).collect()
    }

    /// As `pipeline`, but each error is a fault.
    pub fn require(&mut self, commands: &[Words]) -> Result<Vec<Value>> {
        let replies = self.pipeline(commands)?;
        for (command, reply) in commands.iter().zip(&replies) {
            if let Value::Error(error) = reply {
                let shown = command.iter().take(4).map(|word| printable(word));
                return fault(format!("{}: {error}", shown.collect::<Vec<_>>().join(" ")));
            }
        }
        Ok(replies)
    }

    /// Sends a command that must succeed.
    pub fn call(&mut self, line: &str) -> Result<Value> {
        Ok(self.require(&[words(line)])?.remove(0))
    }

    /// Sends a command that may fail.
    pub fn attempt(&mut self, line: &str) -> Result<Value> {
        Ok(self.pipeline(&[words(line)])?.remove(0))
    }

    /// A field of `INFO`; empty if it is missing.
    pub fn info(&mut self, field: &str) -> Result<String> {
        let info = Info::from_reply(&self.call("INFO")?).unwrap_or_default();
        Ok(info.get(field).unwrap_or_default().to_owned())
    }
}

/// Sends a command that must succeed, on a new connection.
pub fn call(port: u16, line: &str) -> Result<Value> {
    Client::connect(port)?.call(line)
}

pub fn info(port: u16, field: &str) -> Result<String> {
    Client::connect(port)?.info(field)
}

/// Only these sections of `INFO`, which is cheaper.
pub fn info_sections(port: u16, sections: &str) -> Result<Info> {
    Ok(Info::from_reply(&call(port, &format!("INFO {sections}"))?).unwrap_or_default())
}

pub fn words(line: &str) -> Words {
    line.split_whitespace().map(Vec::from).collect()
}

/// The words of `line`, with `key` instead of each `?`.
pub fn words_with(line: &str, key: &[u8]) -> Words {
    line.split(' ').map(|word| if word == "?" { key.to_vec() } else { word.into() }).collect()
}

/// A reply in one line. Different replies have different texts.
pub fn text(reply: &Value) -> String {
    match reply {
        Value::Bulk(bytes) => printable(bytes),
        Value::Simple(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Error(error) => error.to_string(),
        Value::Array(all) => format!("[{}]", all.iter().map(text).collect::<Vec<_>>().join(" ")),
        other => format!("{other:?}"),
    }
}

/// Long values are shown as their beginning, their length and a hash.
fn printable(bytes: &[u8]) -> String {
    if bytes.len() <= 48 {
        return bytes.escape_ascii().to_string();
    }
    let mut hasher = std::hash::DefaultHasher::new();
    std::hash::Hasher::write(&mut hasher, bytes);
    let hash = std::hash::Hasher::finish(&hasher);
    format!("{}…({} bytes, {hash:x})", bytes[..16].escape_ascii(), bytes.len())
}
