//! Applies commands from a Redis file or replication stream to this server in pipelined batches.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use aryavarth_base::containment::contain_panic;
use aryavarth_connections::net::Workers;
use aryavarth_resp::{Command, ErrorKind, Value, cmd};
use aryavarth_topology::Database;
use aryavarth_types::dump;
use aryavarth_types::rdb::{self, RdbEntry, RdbItem, UnsupportedRdbData};
use aryavarth_types::validity::{ValueValidationError, format_key_for_message};

use super::own_connection::{LoopbackConnection, connect_to_self};

/// Number of bytes of commands that are sent before their replies are read.
const BATCH: usize = 1 << 20;
/// Codes of transient errors, which are caused by the server's state (such as a full disk or a
/// leadership change) rather than by the command.
const TRANSIENT_ERRORS: [ErrorKind; 11] = [
    ErrorKind::Busy,
    ErrorKind::ClusterDown,
    ErrorKind::Io,
    ErrorKind::Loading,
    ErrorKind::DiskFull,
    ErrorKind::Moved,
    ErrorKind::NoReplicas,
    ErrorKind::OutOfMemory,
    ErrorKind::ReadOnly,
    ErrorKind::TryAgain,
    ErrorKind::OutcomeUnknown,
];

/// A replayed command that the server has rejected.
#[derive(Debug)]
pub(crate) struct RejectedCommand {
    /// The command's offset in its file or stream.
    pub offset: u64,
    pub kind: ErrorKind,
    pub error: String,
}

impl RejectedCommand {
    /// Classifies the first error in the reply to a command or transaction, if there is one.
    pub fn from_reply(offset: u64, reply: &Value) -> Option<RejectedCommand> {
        let error = first_error(reply)?;
        Some(RejectedCommand { offset, kind: ErrorKind::from_root_cause(&error), error })
    }

    /// Describes a command or value that was not sent, because the server can never accept it.
    pub fn unsupported(offset: u64, error: String) -> RejectedCommand {
        RejectedCommand { offset, kind: ErrorKind::Generic, error }
    }

    /// Returns whether the disk or the index is full. `OOM` cannot refer to `maxmemory`, which does
    /// not apply to replayed commands.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self.kind, ErrorKind::DiskFull | ErrorKind::OutOfMemory)
    }

    /// Returns whether the command would be rejected again if it were retried.
    pub fn is_permanent(&self) -> bool {
        is_permanent_error(self.kind)
    }
}

/// Returns whether an error is permanent, so that retrying the command would not help.
pub(crate) fn is_permanent_error(error: ErrorKind) -> bool {
    !TRANSIENT_ERRORS.contains(&error)
}

/// A target to which batches of commands are applied.
pub(crate) trait CommandSink {
    /// Sends a batch of commands. `offsets` gives the offset of each one in its file or stream.
    ///
    /// # Errors
    /// Fails if it is unknown which commands were applied.
    fn send(&mut self, batch: &[u8], offsets: Vec<u64>) -> io::Result<()>;

    /// Waits for batches to be applied, and returns the commands that were rejected. `in_flight` is
    /// the number of batches that may still be outstanding on return.
    fn refusals(&mut self, in_flight: usize) -> io::Result<Vec<RejectedCommand>>;
}

/// A destination that applies commands to this server, which may be the leader of a replicated
/// server.
struct ThisServer {
    connection: LoopbackConnection,
    /// For each batch whose replies have not been read yet, the offsets of its commands.
    sent: VecDeque<Vec<u64>>,
}

impl CommandSink for ThisServer {
    fn send(&mut self, batch: &[u8], offsets: Vec<u64>) -> io::Result<()> {
        self.sent.push_back(offsets);
        Ok(self.connection.send(batch)?)
    }

    fn refusals(&mut self, in_flight: usize) -> io::Result<Vec<RejectedCommand>> {
        let mut refused = Vec::new();
        while self.sent.len() > in_flight {
            for offset in self.sent.pop_front().unwrap_or_default() {
                refused.extend(RejectedCommand::from_reply(offset, &self.connection.receive()?));
            }
        }
        Ok(refused)
    }
}

pub(crate) struct CommandApplier<'d> {
    destination: Box<dyn CommandSink + 'd>,
    batch: Vec<u8>,
    /// The source offset of each command in the batch.
    offsets: Vec<u64>,
}

impl<'d> CommandApplier<'d> {
    /// Creates an applier that runs commands on this server.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn open(workers: &Workers) -> io::Result<CommandApplier<'d>> {
        CommandApplier::open_with_database(workers, Database::FIRST)
    }

    /// Like [`open`](CommandApplier::open), but starts with `database` selected.
    pub fn open_with_database(
        workers: &Workers,
        database: Database,
    ) -> io::Result<CommandApplier<'d>> {
        let connection = connect_to_self(workers, database)?;
        Ok(CommandApplier::with_destination(ThisServer { connection, sent: VecDeque::new() }))
    }

    pub fn with_destination(destination: impl CommandSink + 'd) -> CommandApplier<'d> {
        CommandApplier {
            destination: Box::new(destination),
            batch: Vec::new(),
            offsets: Vec::new(),
        }
    }

    pub fn add(&mut self, command: &Command, offset: u64) {
        command.encode_into(&mut self.batch);
        self.offsets.push(offset);
    }

    /// Calls `read` to append encoded commands to the batch. `read` must return the number of
    /// commands that it appended.
    ///
    /// # Errors
    /// Returns the error from `read`, which must append nothing when it fails.
    pub fn add_encoded_commands<E>(
        &mut self,
        offset: u64,
        read: impl FnOnce(&mut Vec<u8>) -> Result<u64, E>,
    ) -> Result<u64, E> {
        let count = read(&mut self.batch)?;
        self.offsets.extend((0..count).map(|_| offset));
        Ok(count)
    }

    /// Discards the unsent commands and waits for those in flight.
    pub fn discard_unsent(&mut self) {
        // The outcome of the in-flight commands no longer matters.
        let _ = self.destination.refusals(0);
        self.batch.clear();
        self.offsets.clear();
    }

    /// Returns whether the batch is large enough to be sent.
    pub fn is_full(&self) -> bool {
        self.batch.len() >= BATCH
    }

    /// Sends the batch and reads replies until at most `max_in_flight` batches are outstanding.
    /// Returns the commands that were rejected.
    ///
    /// # Errors
    /// Fails if it is unknown which commands were applied.
    pub fn flush(&mut self, max_in_flight: usize) -> io::Result<Vec<RejectedCommand>> {
        if !self.batch.is_empty() {
            let sent = self.destination.send(&self.batch, std::mem::take(&mut self.offsets));
            self.batch.clear();
            sent?;
        }
        self.destination.refusals(max_in_flight)
    }
}

/// Returns a function that creates anonymous temporary files in `directory`, for spooling the
/// entries of large streams.
pub(crate) fn spool_file_factory(directory: PathBuf) -> impl Fn() -> io::Result<File> + Send {
    move || tempfile::tempfile_in(&directory)
}

/// Converts an item of an RDB file into the commands that recreate it.
///
/// # Errors
/// Returns a description of the problem if the item cannot be loaded.
pub(crate) fn rdb_item_to_commands(item: RdbItem) -> Result<Vec<Command>, String> {
    contain_panic("RDB value", || convert(item)).map_err(|_| "a value met a bug; see the log")?
}

fn convert(item: RdbItem) -> Result<Vec<Command>, String> {
    let command = match item {
        RdbItem::More(piece) => return append(*piece),
        RdbItem::Database(number) => Ok(cmd("SELECT").number_arg(number)),
        RdbItem::Library(code) => Ok(rdb::catalog_entry_from_library(code).restore_command()),
        // Skip the empty collections saved by old Redis versions, as Redis itself does.
        RdbItem::Entry(entry)
            if entry.value == rdb::RdbValue::Invalid(ValueValidationError::Empty) =>
        {
            return Ok(Vec::new());
        }
        RdbItem::Entry(entry) if matches!(entry.value, rdb::RdbValue::Commands(_)) => {
            return append(*entry);
        }
        RdbItem::Entry(entry) => restore(*entry),
        RdbItem::Index(index) => super::indexes::create_index_command(&index),
        RdbItem::Dictionary(dictionary) => super::indexes::create_dictionary_command(dictionary),
        RdbItem::Unsupported(data @ UnsupportedRdbData::SearchIndexes { .. }) => {
            Err(format!("it has {data}; `aryavarth migrate` takes indexes from a running Redis"))
        }
        RdbItem::Unsupported(data) => Err(format!("this server cannot keep {data}")),
    };
    Ok(vec![command?])
}

fn append(RdbEntry { key, value, expires_at }: RdbEntry) -> Result<Vec<Command>, String> {
    let expire = expires_at.map(|at| cmd("PEXPIREAT").arg(&key).number_arg(at));
    let (piece, offset) = match value {
        rdb::RdbValue::Commands(commands) => {
            return Ok(commands.into_iter().chain(expire).collect());
        }
        rdb::RdbValue::Substring { offset, bytes } => (rdb::Object::String(bytes), offset),
        value => (object_of(&key, value)?, 0),
    };
    let mut commands = Vec::new();
    let added = dump::emit_append_commands(&key, &piece, offset, &mut |command| {
        commands.push(command);
        Ok(())
    });
    added.map_err(|error| error.to_string())?;
    if let rdb::Object::Stream(stream) = &piece
        && stream.last_id != rdb::EntryId::default()
    {
        commands.push(dump::xsetid_command(&key, stream));
    }
    commands.extend(expire);
    Ok(commands)
}

fn restore(RdbEntry { key, value, expires_at }: RdbEntry) -> Result<Command, String> {
    let payload = rdb::encode(&object_of(&key, value)?);
    let restore = cmd("RESTORE").arg(key).number_arg(expires_at.unwrap_or(0)).arg(payload);
    Ok(restore.arg("REPLACE").arg("ABSTTL"))
}

fn object_of(key: &[u8], value: rdb::RdbValue) -> Result<rdb::Object, String> {
    let problem = match value {
        rdb::RdbValue::Object(object) => return Ok(object),
        rdb::RdbValue::Unsupported(name) => format!("has the type {name}, which this server lacks"),
        rdb::RdbValue::TooLong => {
            "has a value that is too long, or needs more than a third of the memory".to_owned()
        }
        rdb::RdbValue::Invalid(defect) => format!("has an invalid value: {defect}"),
        rdb::RdbValue::Malformed | rdb::RdbValue::Substring { .. } | rdb::RdbValue::Commands(_) => {
            "has a corrupt or invalid value".to_owned()
        }
    };
    Err(format!("the {} {problem}", format_key_for_message(key)))
}

/// Returns the first error in a reply, including errors nested in a transaction's reply.
pub(crate) fn first_error(reply: &Value) -> Option<String> {
    match reply {
        Value::Error(error) => Some(error.to_string()),
        Value::Array(replies) => replies.iter().find_map(first_error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_types::bloom::{Bloom, Parameters};
    use aryavarth_types::module::{DataType, ModuleValue};
    use aryavarth_types::rdb::{HashField, Object, RdbReader};
    use aryavarth_types::types::ModuleType;

    use super::*;

    const COUNT: u64 = 2500;
    const DEADLINE: u64 = 4_102_444_800_000;

    /// Returns the commands that load a file with one expiring key, whose value exceeds the
    /// reader's length limit.
    fn commands_of(object: &Object) -> Vec<Vec<Vec<u8>>> {
        let payload = rdb::encode_lossless(object);
        // Strip the version and the checksum from the end of the `DUMP` payload.
        let (kind, value) = payload[..payload.len() - 10].split_at(1);
        let deadline = DEADLINE.to_le_bytes();
        let file =
            [b"REDIS0012\xfc", &deadline[..], kind, b"\x01k", value, b"\xff", &[0; 8]].concat();
        let reader = || RdbReader::open(&file[..], value.len() * 3 / 4).unwrap();
        assert!(rdb_item_to_commands(reader().read_item().unwrap().unwrap()).is_err());
        let mut reader = reader().with_chunked_reading(tempfile::tempfile);
        let mut commands = Vec::new();
        while let Some(item) = reader.read_item().unwrap() {
            for command in rdb_item_to_commands(item).unwrap() {
                aryavarth_write_path::EncodedCommands::for_each_command(
                    &command.to_resp_bytes(),
                    |words, _| {
                        commands.push(words.iter().map(Vec::from).collect());
                    },
                );
            }
        }
        commands
    }

    #[test]
    fn a_stream_that_is_too_long_for_one_value_is_loaded_in_pieces() {
        let id = |number| rdb::EntryId::new(number, 1);
        let entry = |number| rdb::StreamEntry {
            id: id(number),
            fields: vec![(b"f".to_vec(), format!("value {number}").into_bytes())],
        };
        let groups = vec![rdb::ConsumerGroup {
            name: b"group".to_vec(),
            last_id: id(7),
            entries_read: Some(7),
            consumers: vec![rdb::Consumer { name: b"c".to_vec(), seen_at: 5, active_at: Some(4) }],
            // This pending ID refers to an entry that has been deleted.
            pending: vec![rdb::PendingEntry {
                id: id(0),
                consumer: 0,
                delivered_at: 3,
                deliveries: 2,
            }],
        }];
        let commands = commands_of(&Object::Stream(rdb::Stream {
            entries: (1..=COUNT).map(entry).collect(),
            last_id: id(9000),
            max_deleted_id: id(8000),
            entries_added: 7000,
            groups: groups.clone(),
            producers: None,
        }));
        let Ok(Object::Stream(first)) = rdb::decode(&commands[0][3], usize::MAX) else { panic!() };
        assert!(first.entries.is_empty() && first.groups[0].pending == groups[0].pending);
        let added = (1..=COUNT).map(|number| format!("XADD k {number}-1 f value {number}"));
        let last = [
            "XSETID k 9000-1 ENTRIESADDED 7000 MAXDELETEDID 8000-1".to_owned(),
            format!("PEXPIREAT k {DEADLINE}"),
        ];
        let lines = commands[1..].iter().map(|it| String::from_utf8(it.join(&b' ')).unwrap());
        assert!(lines.eq(added.chain(last)));
    }

    #[test]
    fn a_string_that_is_too_long_for_one_value_is_loaded_in_pieces() {
        let string = [&b"start"[..], &[0; 5000], b"end", &[0; 5000]].concat();
        let commands = commands_of(&Object::String(string.clone()));
        let Ok(Object::String(mut loaded)) = rdb::decode(&commands[0][3], usize::MAX) else {
            panic!()
        };
        let (last, pieces) = commands[1..].split_last().unwrap();
        for piece in pieces {
            assert_eq!(piece[0], b"SETRANGE");
            loaded.resize(str::from_utf8(&piece[2]).unwrap().parse().unwrap(), 0);
            loaded.extend(&piece[3]);
        }
        assert!(loaded == string);
        assert_eq!(last.join(&b' '), format!("PEXPIREAT k {DEADLINE}").as_bytes());
    }

    #[test]
    fn a_filter_that_is_too_long_for_one_value_is_loaded_in_pieces() {
        let filter = Bloom::new(Parameters { capacity: 10_000, ..Parameters::default() }).unwrap();
        let mut body = vec![0; filter.body_length()];
        body[filter.body_length() / 2] = 1;
        let value = ModuleValue::new(ModuleType::of::<Bloom>(), filter.encode(), body.clone());
        let commands = commands_of(&Object::Module(value.unwrap()));
        let [delete, create, fill, expire] = &commands[..] else { panic!("{}", commands.len()) };
        assert_eq!(delete.join(&b' '), b"DEL k");
        assert_eq!(create[3], filter.encode());
        let end = str::from_utf8(&fill[2]).unwrap().parse::<usize>().unwrap() - 1;
        assert!(fill[3].contains(&1) && body[..end].ends_with(&fill[3]));
        assert_eq!(expire.join(&b' '), format!("PEXPIREAT k {DEADLINE}").as_bytes());
    }

    #[test]
    fn a_collection_that_is_too_long_for_one_value_is_loaded_in_pieces() {
        let names = || (0..COUNT).map(|number| format!("name {number:04}").into_bytes());
        let field = |name| HashField { name, value: b"v".to_vec(), expires_at: Some(DEADLINE - 1) };
        for (object, write) in [
            (Object::List(names().collect()), "RPUSH"),
            (Object::Set(names().collect()), "SADD"),
            (Object::SortedSet(names().map(|name| (name, 0.5)).collect()), "ZADD"),
            (Object::Hash(names().map(field).collect()), "HSET"),
        ] {
            let commands = commands_of(&object);
            let first = &commands[0];
            let last = &commands[commands.len() - 1];
            assert_eq!(first[..3], [&b"RESTORE"[..], b"k", b"0"]);
            assert_eq!(last.join(&b' '), format!("PEXPIREAT k {DEADLINE}").as_bytes());
            let mut found = match rdb::decode(&first[3], usize::MAX).unwrap() {
                Object::List(names) | Object::Set(names) => names,
                Object::SortedSet(members) => members.into_iter().map(|it| it.0).collect(),
                Object::Hash(fields) => fields.into_iter().map(|it| it.name).collect(),
                other => panic!("{other:?}"),
            };
            let words = commands.iter().filter(|it| it[0] == write.as_bytes()).flatten();
            found.extend(words.filter(|word| word.starts_with(b"name")).cloned());
            assert!(found.into_iter().eq(names()), "{write}");
            let mut deadlines = commands.iter().filter(|it| it[0] == b"HPEXPIREAT").peekable();
            assert_eq!(deadlines.peek().is_some(), write == "HSET");
            assert!(deadlines.all(|it| it[2] == (DEADLINE - 1).to_string().as_bytes()));
        }
    }
}
