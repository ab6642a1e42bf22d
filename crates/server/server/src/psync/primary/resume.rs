//! Partial resynchronization. A replica resumes from the in-memory backlog if possible, or else
//! from the change stream, which survives restarts and failovers.

use std::io::{self, Write};

use aryavarth_connections::clients::Client;
use aryavarth_connections::session::ReplconfOptions;
use aryavarth_keyspace::bookkeeping::BookkeepingBatch;
use aryavarth_keyspace::error::{CommandResult, LEADERSHIP_LOST};
use aryavarth_resp::cmd;
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::{BatchAnnotation, ReplicaSignal};

use super::ReplicaSyncRequest;
use super::feed::ReplicaPhase;
use super::modules::{FeatureCheckingWriter, FeatureScanner, ReplicaFeatures};
use super::snapshot::KeepAliveByteCounter;
use crate::rdb_files::ClientChunkWriter;
use crate::server::Server;

/// Tries to resume a replica by replying `+CONTINUE` and sending any missing changes that precede
/// the backlog. Returns the replica's offset, or `None` if it needs a snapshot.
pub(super) fn try_partial_resync(
    server: &Server,
    client: &Client,
    (announced, request): (ReplconfOptions, &ReplicaSyncRequest),
    to: &mut ClientChunkWriter<'_>,
) -> io::Result<Option<u64>> {
    let feed = &server.primary.feed;
    let &ReplicaSyncRequest::After { ref id, offset: Some(offset) } = request else {
        return join_stream(server).map(|()| None);
    };
    if let Some(new_id) = feed.try_partial_resync(client.id(), id, offset) {
        write!(to, "+CONTINUE {new_id}\r\n")?;
        return Ok(Some(offset));
    }
    join_stream(server)?;
    let Some((stream, (new_id, end))) =
        server.data.change_stream().zip(feed.retain_backlog_for_replica(client.id()))
    else {
        return Ok(None);
    };
    let keeps_deadlines = announced.format.is_some()
        || server.config.snapshot().replica_format != ReplicaFormat::Auto;
    let offered = ReplicaFeatures::for_replica(&server.config.snapshot(), announced);
    let mut checked = FeatureCheckingWriter {
        scanner: FeatureScanner::default(),
        offered,
        to: KeepAliveByteCounter::new(to),
    };
    match stream.replay(id, offset..end, &mut checked) {
        Ok(replayed) if replayed.has_field_deadlines && !keeps_deadlines => return Ok(None),
        Ok(_) => {}
        Err(why) => {
            tracing::info!(replica = client.origin().peer_address(), offset, %why, "replica needs a snapshot");
            return Ok(None);
        }
    }
    write!(to, "+CONTINUE {new_id}\r\n")?;
    stream.replay(id, offset..end, to)?;
    feed.end_snapshot(client.id(), ReplicaPhase::Online);
    Ok(Some(offset))
}

/// Attaches the feed to the end of the change stream, if there is one. If the disk is full, the
/// feed stays in memory.
///
/// # Errors
/// Fails if this node cannot currently write as the leader. The replica then retries with the same
/// offset.
fn join_stream(server: &Server) -> io::Result<()> {
    let data = &*server.data;
    let feed = &server.primary.feed;
    let Some(stream) = data.change_stream().filter(|_| feed.can_attach_to_change_stream()) else {
        return Ok(());
    };
    let join = || -> CommandResult {
        // Check again under the lock, because another replica may have attached the replication
        // feed to the change stream in the meantime.
        if !feed.can_attach_to_change_stream() {
            return Ok(());
        }
        let kind = ReplicaSignal::Start { offset: feed.status().offset };
        let notes = vec![BatchAnnotation::Signal { kind, commands: cmd("PING").to_resp_bytes() }];
        let state = feed.lock_queue(data).ok_or(LEADERSHIP_LOST)?;
        if let Err(error) = BookkeepingBatch::propose(&server.data, state, |state| {
            state.propose_change_stream_head(notes)
        })
        .commit(&server.data)
        {
            tracing::warn!(%error, "failed to store replication offsets");
            return feed.lock_queue(data).map(drop).ok_or(LEADERSHIP_LOST);
        }
        if let Some(cursor) = stream.replication_cursor()? {
            feed.attach_to_change_stream(cursor);
            server.catalog.republish_to_feed(&server.data, &server.primary);
        }
        Ok(())
    };
    data.with_all_keys_locked(join).map_err(|error| io::Error::other(error.to_string()))
}
