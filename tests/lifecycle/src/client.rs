//! A blocking connection to a server on this machine.

use std::io::Write;
use std::net::TcpStream;
use std::thread;

use aryavarth_client::{Connection, Info, connect_tcp};
use aryavarth_resp::{Command, Value};
use aryavarth_testkit::TIMEOUT;

use crate::failure::{Failure, Result, fail_with};

pub type CommandArgs = Vec<Vec<u8>>;

/// Error codes that indicate a temporary condition.
const TRANSIENT: [&str; 6] =
    ["LOADING", "MASTERDOWN", "TRYAGAIN", "CLUSTERDOWN", "TIMEOUT", "UNKNOWN"];

pub struct Client(Connection<TcpStream>);

/// Splits a pipeline after its first blocking command if the rest could exceed the lowest
/// `client-query-buffer-limit`. As in Redis, requests queued after a blocked command count towards
/// that limit.
fn split_after_blocking(commands: &[CommandArgs]) -> Option<(&[CommandArgs], &[CommandArgs])> {
    const MAX_QUEUED_BYTES: usize = 768 << 10;
    let blocks = |words: &CommandArgs| matches!(words[0][..], [b'B', b'L' | b'R' | b'Z', ..]);
    let (first, rest) = commands.split_at(commands.iter().position(blocks)? + 1);
    let bytes: usize = rest.iter().flatten().map(|word| word.len() + "$0000\r\n\r\n".len()).sum();
    (bytes > MAX_QUEUED_BYTES).then_some((first, rest))
}

impl Client {
    pub fn connect(port: u16) -> Result<Client> {
        let stream = connect_tcp("127.0.0.1", port, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Client(Connection::new(stream)))
    }

    /// Pipelines `commands` and returns their replies. A transient error fails the call, while
    /// other errors are returned as replies.
    pub fn pipeline(&mut self, commands: &[CommandArgs]) -> Result<Vec<Value>> {
        if let Some((first, rest)) = split_after_blocking(commands) {
            return Ok([self.pipeline(first)?, self.pipeline(rest)?].concat());
        }
        let mut bytes = Vec::new();
        for words in commands {
            words.iter().collect::<Command>().encode_into(&mut bytes);
        }
        let mut stream = self.0.get_ref().try_clone()?;
        let replies = thread::scope(|scope| {
            if commands.len() == 1 {
                stream.write_all(&bytes)?;
            } else {
                // Write from another thread, because a server may stop reading until its replies
                // have been read.
                scope.spawn(move || stream.write_all(&bytes));
            }
            let replies = commands.iter().map(|_| Ok(self.0.receive()?));
            replies.collect::<Result<Vec<Value>>>()
        })?;
        for reply in replies.iter().flat_map(|reply| reply.elements().iter().chain([reply])) {
            if matches!(reply, Value::Error(error) if TRANSIENT.contains(&error.code())) {
                return Err(Failure::Disturbed(format_reply(reply)));
            }
        }
        Ok(replies)
    }

    /// Sends one command and returns its reply, even if that is a transient error.
    pub fn send_without_retry(&mut self, command: &CommandArgs) -> Result<Value> {
        let mut bytes = Vec::new();
        command.iter().collect::<Command>().encode_into(&mut bytes);
        self.0.get_ref().write_all(&bytes)?;
        Ok(self.0.receive()?)
    }

    /// Sends commands one at a time, waiting for each reply, because Valkey 9.1 has been seen to
    /// stall in deep pipelines of writes.
    pub fn send_sequentially(&mut self, commands: &[CommandArgs]) -> Result<Vec<Value>> {
        commands.chunks(1).map(|command| Ok(self.pipeline(command)?.remove(0))).collect()
    }

    /// Pipelines `commands` and treats any error reply as a test failure.
    pub fn pipeline_checked(&mut self, commands: &[CommandArgs]) -> Result<Vec<Value>> {
        let replies = self.pipeline(commands)?;
        for (command, reply) in commands.iter().zip(&replies) {
            if let Value::Error(error) = reply {
                let shown = command.iter().take(4).map(|word| printable(word));
                return fail_with(format!("{}: {error}", shown.collect::<Vec<_>>().join(" ")));
            }
        }
        Ok(replies)
    }

    /// Sends a command that must succeed.
    pub fn call(&mut self, line: &str) -> Result<Value> {
        Ok(self.pipeline_checked(&[split_args(line)])?.remove(0))
    }

    /// Sends a command that may fail.
    pub fn try_call(&mut self, line: &str) -> Result<Value> {
        Ok(self.pipeline(&[split_args(line)])?.remove(0))
    }

    /// Returns the value of a field in `INFO`, or an empty string if the field is missing.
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

/// Fetches only the given sections of `INFO`, which is cheaper than fetching all of it.
pub fn info_sections(port: u16, sections: &str) -> Result<Info> {
    Ok(Info::from_reply(&call(port, &format!("INFO {sections}"))?).unwrap_or_default())
}

pub fn split_args(line: &str) -> CommandArgs {
    line.split_whitespace().map(Vec::from).collect()
}

/// Splits `line` into arguments, substituting `key` for each `?`.
pub fn args_with_key(line: &str, key: &[u8]) -> CommandArgs {
    line.split(' ').map(|word| if word == "?" { key.to_vec() } else { word.into() }).collect()
}

/// Formats a reply as a single line that is suitable for comparing replies.
pub fn format_reply(reply: &Value) -> String {
    match reply {
        Value::Bulk(bytes) => printable(bytes),
        Value::Simple(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Error(error) => error.to_string(),
        Value::Array(all) => {
            format!("[{}]", all.iter().map(format_reply).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// Escapes bytes for display, abbreviating a long value to its prefix, length and hash.
fn printable(bytes: &[u8]) -> String {
    if bytes.len() <= 48 {
        return bytes.escape_ascii().to_string();
    }
    let mut hasher = std::hash::DefaultHasher::new();
    std::hash::Hasher::write(&mut hasher, bytes);
    let hash = std::hash::Hasher::finish(&hasher);
    format!("{}…({} bytes, {hash:x})", bytes[..16].escape_ascii(), bytes.len())
}
