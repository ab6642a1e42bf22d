//! Loads a master's snapshot into a staging area as it arrives, leaving the old data intact.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_base::containment::contain;
use aryavarth_client::RdbLength;
use aryavarth_connections::session::staging::Staging;
use aryavarth_keyspace::error::CommandError;
use aryavarth_topology::Database;
use aryavarth_types::catalog::IfExists;
use aryavarth_types::rdb::{Item, RdbReader, Unsupported};

use super::Source;
use super::follow::{Failure, check, check_flush, lacks_room};
use super::indexes;
use super::link::{Conversation, Input};
use super::room::Gauge;
use crate::rdb_files::{Flushes, RecentKeys, Refused, commands_for, memory_for_input, spools_in};
use crate::replacement::Loader;
use crate::server::Server;

/// Stages a snapshot. Returns the database selected in the stream that follows, and whether the
/// master's flushes also drop search indexes.
///
/// # Errors
/// Fails if the snapshot is incomplete, contains data that this server cannot store, or does not
/// fit on the disk.
pub(super) fn stage(
    server: &Arc<Server>,
    staging: &Staging,
    master: &Source,
    (input, length): (&mut Input, RdbLength),
) -> Result<(u64, Flushes), Failure> {
    if let RdbLength::Bytes(bytes) = length {
        server.loading.add_total(bytes);
    }
    let refused =
        |error: CommandError| Failure::Differs(format!("its snapshot is refused: {error}"));
    let mut loader = Loader::open(server, staging, Database::FIRST).map_err(refused)?;
    let snapshot = RdbReader::open_base(&mut *input, MAX_VALUE_LENGTH)?;
    let spools = spools_in(server.spool_directory());
    let mut snapshot = snapshot.within(memory_for_input()).in_pieces(spools);
    let mut counted = 0;
    let mut definitions = Vec::new();
    let mut flushes = Flushes { has_search: false };
    let mut keys = RecentKeys::default();
    let gauge = Gauge::begin(&server.data);
    let panicked = |_| Failure::Differs("its snapshot met a bug; see the log".to_owned());
    while let Some(item) = contain("RDB stream", || snapshot.read()).map_err(panicked)?? {
        let offset = snapshot.offset();
        if matches!(item, Item::Unsupported(Unsupported::SearchIndexes { .. }))
            && let Some(words) = snapshot.search_words()
        {
            flushes.has_search = true;
            for definition in indexes::ask(master, &server.config.current(), &words)? {
                match definition {
                    Ok(definition) => definitions.push(definition),
                    Err(error) => check(&server.config, &[Refused { offset, error }])?,
                }
            }
            continue;
        }
        flushes.has_search |= matches!(item, Item::Index(_));
        keys.note(offset, &item);
        match check_key(&item).and_then(|()| commands_for(item)) {
            Ok(commands) => commands
                .iter()
                .try_for_each(|it| loader.add(&it.packed(), offset))
                .map_err(refused)?,
            Err(error) => check(&server.config, &[Refused { offset, error }])?,
        }
        if loader.is_full() {
            match check_flush(&server.config, loader.flush(1).map(|it| keys.explain(it, 1))) {
                Err(Failure::Unable(error)) if lacks_room(&error) => {
                    drop(loader);
                    while contain("RDB stream", || snapshot.read()).map_err(panicked)??.is_some() {}
                    let needed = gauge.needed(&server.data, counted, snapshot.offset());
                    return Err(Failure::NoRoom { needed });
                }
                outcome => outcome?,
            }
            let added = offset - std::mem::replace(&mut counted, offset);
            server.loading.loaded_bytes.fetch_add(added, Ordering::Relaxed);
        }
    }
    // Load the index definitions last, because a Redis that once replicated from this server may
    // hold older definitions among its libraries.
    for definition in definitions {
        let load = definition.to_entry().command(IfExists::Replace);
        loader.add(&load.packed(), snapshot.offset()).map_err(refused)?;
    }
    let database = snapshot.stream_database();
    let total = snapshot.offset();
    input.snapshot_end(length)?;
    let flushed = check_flush(&server.config, loader.flush(0).map(|it| keys.explain(it, 0)));
    let completed = flushed.and_then(|()| {
        let mut removals = keys.into_removals().into_iter();
        removals.try_for_each(|it| loader.add(&it.packed(), total)).map_err(refused)?;
        check_flush(&server.config, loader.flush(0))
    });
    match completed {
        Err(Failure::Unable(error)) if lacks_room(&error) => {
            Err(Failure::NoRoom { needed: gauge.needed(&server.data, counted, total) })
        }
        outcome => outcome.map(|()| (database, flushes)),
    }
}

fn check_key(item: &Item) -> Result<(), String> {
    match item {
        Item::Entry(entry) | Item::More(entry) if entry.key.len() > MAX_KEY_LENGTH => {
            Err(format!("a key has {} bytes", entry.key.len()))
        }
        _ => Ok(()),
    }
}
