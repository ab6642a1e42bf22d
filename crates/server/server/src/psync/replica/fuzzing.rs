//! A fake replication source whose responses are chosen by a fuzzer.

use std::io::{self, Cursor, Read, Write};
use std::sync::Arc;

use aryavarth_keyspace::Data;
use aryavarth_settings::LiveConfig;
use aryavarth_types::append_only::AofCommandReader;
use aryavarth_types::rdb::RdbReader;

use super::discovery::{DiscoveryConnection, MasterDiscovery};
use super::expiry::BacklogDetector;
use super::link::{MasterLink, PsyncResponse, ReplicationHandshake};
use super::{Master, ReplicaOfAddress};
use crate::rdb_files::rdb_item_to_commands;

/// A transport that ignores all requests and plays back fixed bytes in short chunks.
struct Recorded(Cursor<Vec<u8>>);

impl Read for Recorded {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(61).read(into)
    }
}

impl Write for Recorded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn source() -> ReplicaOfAddress {
    ReplicaOfAddress { host: "source".to_owned(), port: 6379 }
}

/// Runs discovery against a source that sends `source_replies`, and returns the number of masters
/// found.
pub(crate) fn fuzz_discovery(config: &LiveConfig, source_replies: &[u8]) -> usize {
    let stream = Box::new(Recorded(Cursor::new(source_replies.to_vec())));
    let contact = DiscoveryConnection::from_transport(stream, source().host);
    let masters = MasterDiscovery::new(&source())
        .query_masters_with_connection(Ok(contact), &config.snapshot());
    masters.map_or(0, |masters| masters.len())
}

/// Parses `master_output` as a master's snapshot and stream. Returns the resulting encoded commands
/// and their count.
pub(crate) fn fuzz_replication_stream(
    data: &Arc<Data>,
    master_output: &[u8],
) -> Option<(Vec<u8>, u64)> {
    let stream = Box::new(Recorded(Cursor::new(master_output.to_vec())));
    let master = Arc::new(Master::new(source(), String::new()));
    let pace = BacklogDetector::new(Arc::clone(data));
    let mut input = MasterLink::from_transport(
        stream,
        &master,
        &data.config().snapshot(),
        pace,
        &Arc::default(),
    )
    .ok()?;
    let mut packed = Vec::new();
    let mut count = 0;
    let mut start = 0;
    if let PsyncResponse::Snapshot { offset, .. } = input.request_stream(None).ok()? {
        let length = input.snapshot_length().ok()?;
        let mut snapshot = RdbReader::open_aof_base(&mut input, 1 << 16).ok()?;
        while let Some(item) = snapshot.read_item().ok()? {
            for command in rdb_item_to_commands(item).ok()? {
                command.encode_into(&mut packed);
                count += 1;
            }
        }
        input.snapshot_end(length).ok()?;
        start = offset;
    }
    let mut commands = AofCommandReader::new(&mut input, start);
    while let Ok(read @ 1..) = commands.read_next_command(&mut packed) {
        count += read;
    }
    // Request the stream again, as a replica does after a broken connection.
    let position = ("id", commands.offset());
    let _ = input.request_stream(Some(position));
    Some((packed, count))
}
