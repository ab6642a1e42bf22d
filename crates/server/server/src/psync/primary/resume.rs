//! Partial resynchronization. A replica resumes from the in-memory backlog if possible, or else
//! from the change stream, which survives restarts and failovers.

use std::io::{self, Write};

use aryavarth_connections::clients::Client;
use aryavarth_connections::session::Announced;
use aryavarth_keyspace::bookkeeping::Bookkeeping;
use aryavarth_keyspace::error::{CommandResult, LOST};
use aryavarth_resp::cmd;
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::{Note, Signal};

use super::Request;
use super::feed::Phase;
use super::modules::{Checked, Features, Scanner};
use super::snapshot::Counter;
use crate::rdb_files::Pieces;
use crate::server::Server;

/// Tries to resume a replica by replying `+CONTINUE` and sending any missing changes that precede
/// the backlog. Returns the replica's offset, or `None` if it needs a snapshot.
pub(super) fn resume(
    server: &Server,
    client: &Client,
    (announced, request): (Announced, &Request),
    to: &mut Pieces<'_>,
) -> io::Result<Option<u64>> {
    let feed = &server.primary.feed;
    let &Request::After { ref id, offset: Some(offset) } = request else {
        return join_stream(server).map(|()| None);
    };
    if let Some(new_id) = feed.resume(client.id(), id, offset) {
        write!(to, "+CONTINUE {new_id}\r\n")?;
        return Ok(Some(offset));
    }
    join_stream(server)?;
    let Some((stream, (new_id, end))) = server.data.change_stream().zip(feed.hold(client.id()))
    else {
        return Ok(None);
    };
    let keeps_deadlines =
        announced.format.is_some() || server.config.current().replica_format != ReplicaFormat::Auto;
    let offered = Features::of_replica(&server.config.current(), announced);
    let mut checked = Checked { scanner: Scanner::default(), offered, to: Counter::new(to) };
    match stream.replay(id, offset..end, &mut checked) {
        Ok(replayed) if replayed.has_field_deadlines && !keeps_deadlines => return Ok(None),
        Ok(_) => {}
        Err(why) => {
            tracing::info!(replica = client.origin().peer(), offset, %why, "replica needs a snapshot");
            return Ok(None);
        }
    }
    write!(to, "+CONTINUE {new_id}\r\n")?;
    stream.replay(id, offset..end, to)?;
    feed.end_snapshot(client.id(), Phase::Online);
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
    let Some(stream) = data.change_stream().filter(|_| feed.may_join()) else {
        return Ok(());
    };
    let join = || -> CommandResult {
        // Check again under the lock, because another replica may have attached the feed first.
        if !feed.may_join() {
            return Ok(());
        }
        let kind = Signal::Start { offset: feed.status().offset };
        let notes = vec![Note::Signal { kind, commands: cmd("PING").packed() }];
        let state = feed.lock_queue(data).ok_or(LOST)?;
        if let Err(error) =
            Bookkeeping::propose(&server.data, state, |state| state.propose_head(notes))
                .commit(&server.data)
        {
            tracing::warn!(%error, "failed to store replication offsets");
            return feed.lock_queue(data).map(drop).ok_or(LOST);
        }
        if let Some(cursor) = stream.cursor()? {
            feed.join(cursor);
            server.catalog.describe_again(&server.data, &server.primary);
        }
        Ok(())
    };
    data.exclusively(join).map_err(|error| io::Error::other(error.to_string()))
}
