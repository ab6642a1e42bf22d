//! Fuzz targets for data that comes from Redis: RDB files, append-only files, and the replication
//! stream.
//!
//! A value that parses successfully can still break a later command. The values from each file are
//! therefore stored in a server and exercised with the commands of their type.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::thread::JoinHandle;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_resp::{Command, cmd};
use aryavarth_types::append_only::{AofCommandReader, manifest_file_names};
use aryavarth_types::rdb::{RdbEntry, RdbItem, RdbReader, RdbValue};
use aryavarth_types::types::ValueType;

use super::parse::{self, TrailingOutput};
use crate::psync::replica::fuzzing::{fuzz_discovery, fuzz_replication_stream};
use crate::rdb_files::rdb_item_to_commands;
use crate::server::Server;
use crate::startup::start_committer;
use crate::worker::{IdleReason, ManualWorker};

/// Maximum length of a value, in bytes.
const LONGEST: usize = 1 << 16;
/// Number of fuzz inputs that share one server, because starting a server takes longer than running
/// most inputs.
const INPUTS_PER_SERVER: usize = 500;

/// Loads an RDB file and returns the number of values. The checksum is verified last, so fuzz
/// inputs with a wrong checksum still exercise the parser.
pub fn fuzz_rdb_file(bytes: &[u8]) -> usize {
    let Ok(mut snapshot) = RdbReader::open_aof_base(bytes, LONGEST) else { return 0 };
    let mut packed = Vec::new();
    let mut values = 0;
    while let Ok(Some(item)) = snapshot.read_item() {
        let RdbItem::Entry(entry) = item else { continue };
        let RdbValue::Object(object) = &entry.value else { continue };
        let uses = uses_of(object.value_type());
        let restore = rdb_item_to_commands(RdbItem::Entry(Box::new(RdbEntry {
            key: b"k".to_vec(),
            ..*entry
        })));
        restore.expect("it has a value")[0].encode_into(&mut packed);
        for line in uses.split(", ").chain(["PTTL k", "DUMP k", "DEL k"]) {
            line.split(' ').collect::<Command>().encode_into(&mut packed);
        }
        values += 1;
    }
    Destination::with(|destination| destination.run(&packed));
    values
}

fn uses_of(value_type: ValueType) -> &'static str {
    match value_type {
        ValueType::String => "PFCOUNT k, PFADD k a, INCR k, APPEND k a",
        ValueType::List => "LRANGE k 0 -1, LPUSH k a, RPOP k",
        ValueType::Set => "SMEMBERS k, SADD k 1 a, SREM k 2",
        ValueType::SortedSet => "ZRANGE k 0 -1 WITHSCORES, GEOPOS k a, ZINCRBY k 1 a, ZPOPMIN k",
        ValueType::Hash => "HGETALL k, HTTL k FIELDS 1 a, HEXPIRETIME k FIELDS 1 a, HSET k a 1",
        ValueType::Stream => {
            "XINFO STREAM k FULL, XINFO CONSUMERS k g, XPENDING k g - + 9, XADD k * a 1, \
             XREADGROUP GROUP g c STREAMS k 0, XREADGROUP GROUP g c STREAMS k >, XDEL k 1-1, \
             XAUTOCLAIM k g d 0 0, XREVRANGE k + -, XTRIM k MAXLEN 1, XINFO GROUPS k"
        }
        ValueType::Module(_) if value_type.name() == "ReJSON-RL" => {
            "JSON.RESP k, JSON.GET k $..*, JSON.MERGE k $ {}, JSON.CLEAR k $.*"
        }
        ValueType::Module(_) => "MEMORY USAGE k, COPY k c REPLACE, DUMP c",
    }
}

/// Reads an append-only file, or a manifest. Returns the number of commands or files.
pub fn fuzz_aof(bytes: &[u8]) -> usize {
    let files = manifest_file_names(&String::from_utf8_lossy(bytes)).unwrap_or_default();
    assert!(files.iter().all(|name| !name.contains('/')));
    let mut commands = AofCommandReader::new(bytes, 0);
    let mut packed = Vec::new();
    let mut count = 0;
    while let Ok(read @ 1..) = commands.read_next_command(&mut packed) {
        count += read;
    }
    assert_request_count(&packed, count);
    Destination::with(|destination| destination.run(&destination.writes_among(&packed)));
    files.len() + count as usize
}

/// Parses `bytes` as the responses of a `REPLICAOF` source. Returns the number of masters or
/// commands found.
pub fn fuzz_replication(bytes: &[u8]) -> usize {
    Destination::with(|Destination { server, .. }| {
        let (packed, count) = fuzz_replication_stream(&server.data, bytes).unwrap_or_default();
        assert_request_count(&packed, count);
        fuzz_discovery(&server.config, bytes) + count as usize
    })
}

/// Asserts that `packed` decodes to exactly `count` requests. A loader waits for one reply per
/// command, so the counts must agree.
pub(super) fn assert_request_count(packed: &[u8], count: u64) {
    let mut found = (0, 0);
    aryavarth_write_path::EncodedCommands::for_each_command(packed, |words, packed| {
        found = (found.0 + u64::from(!words.is_empty()), found.1 + packed.len());
    });
    assert_eq!(found, (count, packed.len()), "{}", packed.escape_ascii());
}

/// A server that is reused across fuzz inputs and is empty before each one.
struct Destination {
    server: Arc<Server>,
    connection: ManualWorker,
    committer: JoinHandle<()>,
    inputs_left: usize,
}

impl Destination {
    fn with<R>(work: impl FnOnce(&mut Destination) -> R) -> R {
        thread_local! {
            // The server must not be dropped at thread exit, because dropping a store needs other
            // thread-local variables.
            static KEPT: ManuallyDrop<Cell<Option<Destination>>> = ManuallyDrop::default();
        }
        let mut destination = KEPT.with(|kept| kept.take()).unwrap_or_else(Destination::start);
        let result = work(&mut destination);
        match destination.inputs_left {
            0 => destination.stop(),
            _ => KEPT.with(|kept| kept.set(Some(destination))),
        }
        result
    }

    fn start() -> Destination {
        let server = super::server();
        let connection = ManualWorker::new(&server).expect("the system has sockets");
        let committer = start_committer(&server).expect("the system has threads");
        Destination { server, connection, committer, inputs_left: INPUTS_PER_SERVER }
    }

    fn stop(self) {
        self.connection.finish();
        super::stop(&self.server.data, &self.server.log, self.committer);
    }

    /// Selects the commands in `packed` that write keys, and appends new commands that read and
    /// delete those keys. All other commands in `packed` are dropped, because they could reach the
    /// real disk or network.
    fn writes_among(&self, packed: &[u8]) -> Vec<u8> {
        let mut writes = Vec::new();
        let mut keys = BTreeSet::new();
        aryavarth_write_path::EncodedCommands::for_each_command(packed, |words, packed| {
            let Some(spec) = self.server.acl.commands.find_for_request(words) else { return };
            if spec.flags.contains(Flags::WRITE) && spec.accessed_keys(&words).next().is_some() {
                writes.extend_from_slice(packed);
                keys.extend(words.iter().skip(1).take(2).map(<[u8]>::to_vec));
            }
        });
        for key in keys {
            cmd("DUMP").arg(&key).encode_into(&mut writes);
            cmd("DEL").arg(&key).encode_into(&mut writes);
        }
        writes
    }

    fn run(&mut self, packed: &[u8]) {
        if packed.is_empty() {
            return;
        }
        let is_listening = self.connection.send(packed) == IdleReason::Listening;
        let output = self.connection.take_output();
        assert_ne!(
            parse::count_replies(&output).1,
            TrailingOutput::Malformed,
            "{}",
            output.escape_ascii()
        );
        let is_as_new = is_listening && self.server.data.databases().key_count() == 0;
        self.inputs_left = if is_as_new { self.inputs_left - 1 } else { 0 };
    }
}
