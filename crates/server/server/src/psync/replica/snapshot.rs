//! Loads a master's snapshot into a staging area as it arrives, leaving the old data intact.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_base::containment::contain_panic;
use aryavarth_base::heap::BulkJob;
use aryavarth_client::RdbLength;
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::error::CommandError;
use aryavarth_topology::Database;
use aryavarth_types::catalog::ConflictPolicy;
use aryavarth_types::rdb::{RdbItem, RdbReader, UnsupportedRdbData};

use super::ReplicaOfAddress;
use super::follow::{ReplicationFailure, check_apply_result, check_rejected_commands};
use super::indexes;
use super::link::{MasterConnection, ReplicationHandshake};
use super::room::{AcceptedBytes, SpaceEstimator};
use crate::rdb_files::{
    IndexFlushDetector, RecentKeys, RejectedCommand, input_memory_limit, rdb_item_to_commands,
    spool_file_factory,
};
use crate::replacement::StagingLoader;
use crate::server::Server;

/// Loads a snapshot into the staging databases. Returns the database that is selected at the start
/// of the subsequent replication stream, and a detector that tells whether the master's flush
/// commands also drop search indexes.
///
/// # Errors
/// Fails if the snapshot is incomplete, contains data that this server cannot store, or does not
/// fit on the disk.
pub(super) fn stage_snapshot(
    server: &Arc<Server>,
    staging: &StagedDataset,
    master: &ReplicaOfAddress,
    (input, length): (&mut MasterConnection, RdbLength),
) -> Result<(u64, IndexFlushDetector), ReplicationFailure> {
    if let RdbLength::Bytes(bytes) = length {
        server.loading.add_total_bytes(bytes);
    }
    let refused = |error: CommandError| {
        ReplicationFailure::Differs(format!("its snapshot is refused: {error}"))
    };
    let mut loader = StagingLoader::open(server, staging, Database::FIRST).map_err(refused)?;
    let snapshot = RdbReader::open_aof_base(&mut *input, MAX_VALUE_LENGTH)?;
    let spools = spool_file_factory(server.spool_directory());
    let mut snapshot =
        snapshot.with_memory_limit(input_memory_limit()).with_chunked_reading(spools);
    let mut counted = 0;
    let mut accepted = AcceptedBytes::default();
    let mut definitions = Vec::new();
    let mut flushes = IndexFlushDetector { has_search: false };
    let mut keys = RecentKeys::default();
    let gauge = SpaceEstimator::begin(&server.data);
    let panicked =
        |_| ReplicationFailure::Differs("its snapshot met a bug; see the log".to_owned());
    let mut step = BulkJob::SyncReceive.begin_step();
    while let Some(item) =
        contain_panic("RDB stream", || snapshot.read_item()).map_err(panicked)??
    {
        let offset = snapshot.offset();
        if matches!(item, RdbItem::Unsupported(UnsupportedRdbData::SearchIndexes { .. }))
            && let Some(words) = snapshot.strings_in_unsupported_indexes()
        {
            flushes.has_search = true;
            for definition in indexes::fetch_definitions(master, &server.config.snapshot(), &words)?
            {
                match definition {
                    Ok(definition) => definitions.push(definition),
                    Err(error) => check_rejected_commands(
                        &server.config,
                        &[RejectedCommand::unsupported(offset, error)],
                    )?,
                }
            }
            continue;
        }
        flushes.has_search |= matches!(item, RdbItem::Index(_) | RdbItem::Dictionary(_));
        keys.record_item(offset, &item);
        accepted.record_item(offset);
        match check_key(&item).and_then(|()| rdb_item_to_commands(item)) {
            Ok(commands) => commands
                .iter()
                .try_for_each(|it| loader.add(&it.to_resp_bytes(), offset))
                .map_err(refused)?,
            Err(error) => check_rejected_commands(
                &server.config,
                &[RejectedCommand::unsupported(offset, error)],
            )?,
        }
        step.advance();
        if loader.is_full() {
            match check_apply_result(
                &server.config,
                loader
                    .flush(1)
                    .inspect(|it| accepted.record_rejections(it))
                    .map(|it| keys.annotate_rejections(it, 1)),
            ) {
                Err(ReplicationFailure::Unable(command)) if command.is_out_of_space() => {
                    // Another batch is still in flight, and any part of it may be stored.
                    let rejected = loader
                        .flush(0)
                        .map_err(|error| refused(CommandError::from_reason(error)))?;
                    accepted.record_rejections(&rejected);
                    drop(loader);
                    while contain_panic("RDB stream", || snapshot.read_item())
                        .map_err(panicked)??
                        .is_some()
                    {}
                    let needed = gauge.estimate(&server.data, accepted.total(), snapshot.offset());
                    return Err(ReplicationFailure::NoRoom { needed });
                }
                outcome => outcome?,
            }
            accepted.settle(counted);
            let added = offset - std::mem::replace(&mut counted, offset);
            server.loading.loaded_bytes.fetch_add(added, Ordering::Relaxed);
        }
    }
    // Load the index definitions last, so that they take precedence. If the source is a Redis
    // server that once replicated from this server, its function libraries may contain older index
    // definitions.
    for definition in definitions {
        let load = definition.to_entry().restore_command(ConflictPolicy::Replace);
        loader.add(&load.to_resp_bytes(), snapshot.offset()).map_err(refused)?;
    }
    let database = snapshot.replication_stream_database();
    let total = snapshot.offset();
    input.snapshot_end(length)?;
    let flushed = check_apply_result(
        &server.config,
        loader
            .flush(0)
            .inspect(|it| accepted.record_rejections(it))
            .map(|it| keys.annotate_rejections(it, 0)),
    );
    let completed = flushed.and_then(|()| {
        let mut removals = keys.into_delete_commands().into_iter();
        removals.try_for_each(|it| loader.add(&it.to_resp_bytes(), total)).map_err(refused)?;
        check_apply_result(&server.config, loader.flush(0))
    });
    match completed {
        Err(ReplicationFailure::Unable(command)) if command.is_out_of_space() => {
            Err(ReplicationFailure::NoRoom {
                needed: gauge.estimate(&server.data, accepted.total(), total),
            })
        }
        outcome => outcome.map(|()| (database, flushes)),
    }
}

fn check_key(item: &RdbItem) -> Result<(), String> {
    match item {
        RdbItem::Entry(entry) | RdbItem::More(entry) if entry.key.len() > MAX_KEY_LENGTH => {
            Err(format!("a key has {} bytes", entry.key.len()))
        }
        _ => Ok(()),
    }
}
