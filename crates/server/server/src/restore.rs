//! Creates a store from a logical backup by running its commands on a private server that has no
//! listeners.
//!
//! No key expires during the restore, because a later command may extend its TTL. Keys whose
//! deadlines have passed expire when the store is next opened.

mod writer;

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use aryavarth_backup::{Archive, Error, RestorePlan, Result};
use aryavarth_resp::{Args, DecodeOutcome, Decoder, Limits, cmd};
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_topology::reserved::is_reserved;

pub use self::writer::RejectedKeyPolicy;
use self::writer::RestoreWriter;
use crate::backup::RESTORE_SETTINGS;
use crate::scripting::functions::Libraries;
use crate::server::Server;
use crate::startup::start_without_listeners;

/// The outcome of a restore.
pub struct RestoreSummary {
    /// Number of keys in the new store.
    pub keys: u64,
    /// A message for each key that was left out, with the reason.
    pub skipped: Vec<String>,
}

/// Restores the keys that start with `prefix` into a new directory.
///
/// # Errors
/// If the restore fails, the directory contains an incomplete store, which the caller must remove.
pub fn restore(
    archive: &Archive,
    plan: &RestorePlan,
    directory: &Path,
    prefix: &[u8],
    on_refusal: RejectedKeyPolicy,
) -> Result<RestoreSummary> {
    let settings = plan.read_saved_settings(archive)?;
    let settings = settings.lines().filter_map(|line| line.split_once(' '));
    let settings = settings.filter(|(name, _)| RESTORE_SETTINGS.contains(name));
    // Raise `max-arguments`, because the server that was backed up may have used a higher limit
    // than the default.
    let own = [("durability", "os"), ("max-arguments", "2147483647")];
    let flags = settings.chain(own).map(|(name, value)| (name.into(), value.into()));
    let sources = ConfigSources { flags: flags.collect(), ..ConfigSources::default() };
    let mut config = Config::load(&sources).map_err(failed)?;
    config.dir = directory.to_owned();
    let running = start_without_listeners(config, &sources).map_err(failed)?;
    let restored = fill(running.server(), archive, plan, prefix, on_refusal);
    running.server().shutdown();
    let closed = running.wait().map_err(failed);
    restored.and_then(|restored| closed.map(|()| restored))
}

fn fill(
    server: &Arc<Server>,
    archive: &Archive,
    plan: &RestorePlan,
    prefix: &[u8],
    on_refusal: RejectedKeyPolicy,
) -> Result<RestoreSummary> {
    let mut writer = RestoreWriter::open(server, on_refusal)?;
    plan.replay(archive, &mut |entry| writer.enqueue_command(entry.database, entry.command))?;
    let skipped = writer.delete_skipped_keys()?;
    if !prefix.is_empty() {
        keep_indexes_of(server, prefix)?;
    }
    // Filter by prefix only after the replay, because any other key may have been renamed to a
    // matching one.
    let snapshot = server.data.snapshot().map_err(failed)?;
    let mut kept = 0;
    let now = server.data.expiry_clock().unclamped_now();
    for database in server.data.databases().all() {
        let keyspace = server.data.databases().keyspace(database);
        for key in snapshot.iter(keyspace).keys() {
            let key = key.map_err(failed)?;
            if is_reserved(&key) {
                continue;
            }
            if key.starts_with(prefix) {
                let is_live = snapshot
                    .read_entry(keyspace, &key, |it| it.expires_at.is_none_or(|at| at > now));
                kept += u64::from(is_live.map_err(failed)? == Some(true));
            } else {
                writer.enqueue_command(database.0, cmd("DEL").arg(key).to_resp_bytes())?;
            }
        }
    }
    writer.flush(0)?;
    Ok(RestoreSummary { keys: kept, skipped })
}

/// Keeps only the indexes that may cover keys with `prefix`. Functions are dropped because they are
/// not tied to any key, and so are dictionaries whose names lack the prefix.
fn keep_indexes_of(server: &Server, prefix: &[u8]) -> Result<()> {
    let overlaps = |other: &Vec<u8>| other.starts_with(prefix) || prefix.starts_with(other);
    let changed = server.catalog.apply_change(&server.data, &server.primary, |catalog| {
        catalog.libraries = Libraries::default();
        catalog.indexes.retain(|_, index| index.schema.prefixes.iter().any(overlaps));
        catalog.dictionaries.retain(|name, _| name.starts_with(prefix));
        Ok(())
    });
    changed.map_err(failed)
}

/// Checks that a backup entry is exactly one complete command. The server would wait indefinitely
/// for the rest of a truncated one.
pub(crate) fn decode_single_command<'a>(
    decoder: &'a mut Decoder,
    entry: &'a [u8],
) -> Result<Args<'a>> {
    match decoder.decode(entry, &Limits::REPLAYED) {
        Ok(DecodeOutcome::Request(length))
            if length == entry.len() && !decoder.args(entry).is_empty() =>
        {
            Ok(decoder.args(entry))
        }
        _ => Err(failed("a command of the backup is malformed")),
    }
}

fn failed(error: impl Display) -> Error {
    Error::Server(format!("restore failed: {error}"))
}
