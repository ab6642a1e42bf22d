//! Sends a snapshot to a replica, in a format that it can load.

use std::io::{self, Write};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::Client;
use aryavarth_connections::session::ReplconfOptions;
use aryavarth_keyspace::Data;
use aryavarth_settings::ReplicaFormat;
use aryavarth_types::rdb::Format;

use super::modules;
use crate::psync::primary::feed::ReplicaPhase;
use crate::psync::primary::state::Primary;
use crate::rdb_files::{ClientChunkWriter, Dump, FeatureCounts};
use crate::server::build::random_id;

/// Interval between heartbeats to the replica while a snapshot's size is being computed.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Time allowed for an error reply to reach the replica before its connection is closed.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// Returns the oldest RDB format that preserves all data, or the format that the operator has
/// configured.
///
/// # Errors
/// If the replica might not be able to load that format, this sends the reason to the replica and
/// fails.
pub(super) fn choose_format(
    data: &Data,
    announced: ReplconfOptions,
    dump: &Dump,
    to: &mut ClientChunkWriter<'_>,
) -> io::Result<Format> {
    let config = data.config().snapshot();
    let mut heartbeat = KeepAliveByteCounter::new(to);
    let FeatureCounts { field_deadlines: count, module_values, producers } =
        dump.count_features(|| heartbeat.beat())?;
    if module_values > 0 && !modules::accepts_module_types(&config, announced) {
        let text = format!(
            "the replica may lose values of module types such as Bloom filters (count: {module_values}). If it \
             has the modules, set `replicas-have-modules yes` on the primary; otherwise remove these keys"
        );
        return refuse(data, text, to);
    }
    let newest = match config.replica_format {
        ReplicaFormat::Redis6 => return Ok(Format::Redis6),
        ReplicaFormat::Redis7 => return Ok(Format::Redis7),
        ReplicaFormat::Redis7_4 | ReplicaFormat::Redis8_6 => {
            announced.format.or(Some(Format::Redis7_4))
        }
        ReplicaFormat::Auto => announced.format,
    };
    if producers > 0 {
        if modules::ReplicaFeatures::for_replica(&config, announced).producers {
            return Ok(Format::Redis8_6);
        }
        let text = format!(
            "the replica may lose idempotent producers (streams: {producers}). On the primary, set \
             `replica-format redis-8.6` if all replicas are Redis 8.6 or later, or `replica-format redis-7` to \
             accept the loss"
        );
        return refuse(data, text, to);
    }
    if let Some(format) = if count == 0 { Some(Format::Redis7) } else { newest } {
        return Ok(format);
    }
    let text = format!(
        "the replica may lose deadlines of hash fields (count: {count}), as only Redis 8 and Valkey 9 announce \
         that they keep them. On the primary, set `replica-format redis-7.4` if the replica is Redis 7.4, or \
         `replica-format redis-7` to accept the loss"
    );
    refuse(data, text, to)
}

fn refuse(data: &Data, text: String, to: &mut ClientChunkWriter<'_>) -> io::Result<Format> {
    write!(to, "-ERR {text}\r\n")?;
    to.flush()?;
    data.shutdown_signal().wait_timeout(REFUSAL_DELAY);
    Err(io::Error::other(text))
}

/// Sends the snapshot to a replica and returns the number of keys sent. `database` is the database
/// that is selected at the start of the replication stream that follows the snapshot.
pub(super) fn send(
    primary: &Primary,
    client: &Client,
    announced: ReplconfOptions,
    (dump, format, database): (&Dump, Format, u64),
    to: &mut ClientChunkWriter<'_>,
) -> io::Result<u64> {
    let database = database.to_string();
    let settings = [("repl-stream-db", database.as_str())];
    if !announced.finds_end {
        let mut counter = KeepAliveByteCounter::new(to);
        dump.write_rdb(&mut counter, format, &settings)?;
        let length = counter.bytes;
        write!(to, "${length}\r\n")?;
        let written = dump.write_rdb(&mut *to, format, &settings)?;
        primary.feed.end_snapshot(client.id(), ReplicaPhase::Online);
        return Ok(written.keys);
    }
    let mark = random_id().map_err(io::Error::other)?;
    write!(to, "$EOF:{mark}\r\n")?;
    let written = dump.write_rdb(&mut *to, format, &settings)?;
    // The replica recognizes the EOF marker only if it forms the last bytes of a socket read.
    // Nothing more may therefore be sent until the replica has acknowledged the snapshot.
    primary.feed.end_snapshot(client.id(), ReplicaPhase::Loading);
    to.write_all(mark.as_bytes())?;
    Ok(written.keys)
}

/// A writer that counts and discards bytes, while sending the replica empty lines as heartbeats.
pub(super) struct KeepAliveByteCounter<'r, W> {
    bytes: u64,
    replica: &'r mut W,
    last_beat: Duration,
}

impl<'r, W: Write> KeepAliveByteCounter<'r, W> {
    pub fn new(replica: &'r mut W) -> Self {
        KeepAliveByteCounter { bytes: 0, replica, last_beat: clock::monotonic_now() }
    }

    fn beat(&mut self) -> io::Result<()> {
        let now = clock::monotonic_now();
        if now.saturating_sub(self.last_beat) >= HEARTBEAT {
            self.last_beat = now;
            self.replica.write_all(b"\n")?;
            self.replica.flush()?;
        }
        Ok(())
    }
}

impl<W: Write> Write for KeepAliveByteCounter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        self.beat().map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
