//! Runs the commands of a Redis on this server, many at once.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use aryavarth_resp::{Command, Value, cmd};

use super::own_connection::OwnConnection;
use crate::server::Server;
use crate::value::rdb::{self, Entry, Item};

/// Number of bytes of commands that are sent before their replies are read.
const BATCH: usize = 1 << 20;
/// Codes of errors that a command gets again whenever it is repeated. Others are for a full disk and the like.
const LASTING: [&str; 3] = ["ERR ", "EXECABORT ", "WRONGTYPE "];

/// A command that the server has refused.
pub(crate) struct Refused {
    /// Where it is in the file or stream.
    pub offset: u64,
    pub error: String,
}

impl Refused {
    /// Whether the command would be refused again.
    pub fn is_lasting(&self) -> bool {
        LASTING.iter().any(|code| self.error.starts_with(code))
    }
}

pub(crate) struct Applier {
    connection: OwnConnection,
    batch: Vec<u8>,
    /// Where each command of the batch is.
    offsets: Vec<u64>,
    /// The same of the batches whose replies were not read yet.
    sent: VecDeque<Vec<u64>>,
}

impl Applier {
    /// # Errors
    /// If there are too many open files.
    pub fn open(server: &Arc<Server>) -> io::Result<Applier> {
        let connection = OwnConnection::open(server)?;
        Ok(Applier { connection, batch: Vec::new(), offsets: Vec::new(), sent: VecDeque::new() })
    }

    pub fn add(&mut self, command: &Command, offset: u64) {
        command.pack_into(&mut self.batch);
        self.offsets.push(offset);
    }

    /// Adds the commands that `read` appends. It returns their number.
    ///
    /// # Errors
    /// That of `read`, which then must append nothing.
    pub fn add_packed<E>(
        &mut self,
        offset: u64,
        read: impl FnOnce(&mut Vec<u8>) -> Result<u64, E>,
    ) -> Result<u64, E> {
        let count = read(&mut self.batch)?;
        self.offsets.extend((0..count).map(|_| offset));
        Ok(count)
    }

    /// Whether the batch is long enough to be sent.
    pub fn is_full(&self) -> bool {
        self.batch.len() >= BATCH
    }

    /// Sends the batch, and reads replies until at most `in_flight` batches have none. Returns the commands that
    /// were refused.
    ///
    /// # Errors
    /// If the server stops.
    pub fn flush(&mut self, in_flight: usize) -> io::Result<Vec<Refused>> {
        if !self.batch.is_empty() {
            self.connection.send(&self.batch)?;
            self.batch.clear();
            self.sent.push_back(std::mem::take(&mut self.offsets));
        }
        let mut refused = Vec::new();
        while self.sent.len() > in_flight {
            for offset in self.sent.pop_front().unwrap_or_default() {
                let error = first_error(&self.connection.reply()?);
                refused.extend(error.map(|error| Refused { offset, error }));
            }
        }
        Ok(refused)
    }
}

/// The command that adds a part of a snapshot, or why there is none.
///
/// # Errors
/// What is wrong with the value.
pub(crate) fn command_for(item: Item) -> Result<Command, String> {
    match item {
        Item::Database(number) => Ok(cmd("SELECT").number(number)),
        Item::Library(code) => Ok(cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(code)),
        Item::Entry(entry) => restore(entry),
    }
}

fn restore(entry: Entry) -> Result<Command, String> {
    let Entry { key, value, expires_at } = entry;
    let payload = match value {
        rdb::Value::Object(object) => rdb::encode(&object),
        rdb::Value::OfModule(name) => return Err(format!("a key has the type {name} of a module")),
        rdb::Value::TooLong => return Err("a value is too long".to_owned()),
        rdb::Value::Malformed => return Err("a value is corrupt".to_owned()),
    };
    let restore = cmd("RESTORE").arg(key).number(expires_at.unwrap_or(0)).arg(payload);
    Ok(restore.arg("REPLACE").arg("ABSTTL"))
}

/// The error in a reply, which may be that of a transaction.
fn first_error(reply: &Value) -> Option<String> {
    match reply {
        Value::Error(error) => Some(error.to_string()),
        Value::Array(replies) => replies.iter().find_map(first_error),
        _ => None,
    }
}
