//! Writes a snapshot that Redis 7.0 loads, beside running writes.
//!
//! All keys are written as they were when the save began. The file replaces the old one when it is complete
//! and on the disk.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::found::sync_directory;
use super::moment::Moment;
use crate::clock;
use crate::server::Server;
use crate::value::rdb::{SnapshotWriter, Written};
use crate::version::REDIS_VERSION;

/// What a snapshot has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Everything,
    /// Only the libraries of functions.
    Functions,
}

/// Why there is no new snapshot. The old file is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", path.display())]
pub struct SaveError {
    path: PathBuf,
    source: io::Error,
}

/// Writes all databases to `path`. Returns the number of keys.
///
/// # Errors
/// [`SaveError`].
pub(crate) fn save(server: &Arc<Server>, path: &Path) -> Result<u64, SaveError> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(format!(".{}.tmp", std::process::id()));
    let unfinished = PathBuf::from(unfinished);
    let saved = write(server, &unfinished).and_then(|keys| {
        fs::rename(&unfinished, path)?;
        sync_directory(path)?;
        Ok(keys)
    });
    saved.map_err(|source| {
        // It may not exist.
        let _ = fs::remove_file(&unfinished);
        SaveError { path: path.to_owned(), source }
    })
}

fn write(server: &Arc<Server>, path: &Path) -> io::Result<u64> {
    let file = BufWriter::with_capacity(1 << 20, File::create(path)?);
    let (mut file, keys) = write_snapshot(server, file, Content::Everything)?;
    file.flush()?;
    file.get_ref().sync_all()?;
    Ok(keys)
}

/// Writes all databases, or only functions, to `to`. Returns it with the number of keys.
pub(super) fn write_snapshot<W: Write>(
    server: &Arc<Server>,
    to: W,
    content: Content,
) -> io::Result<(W, u64)> {
    let moment = Moment::now(server)?;
    let now = clock::wall().as_secs().to_string();
    let settings = [("redis-ver", REDIS_VERSION), ("redis-bits", "64"), ("ctime", &now)];
    let mut writer = SnapshotWriter::begin(to, &settings)?;
    writer.libraries(&moment.libraries.dump())?;
    let (mut keys, mut hashes) = (0, 0_u64);
    for (database, keyspace) in moment.databases.iter().filter(|_| content == Content::Everything) {
        let count = moment.count(keyspace)?;
        if count == 0 {
            continue;
        }
        writer.database(u64::from(database.0), count)?;
        for key in moment.keys(keyspace) {
            if server.is_ending() {
                return Err(io::Error::other("the server is shutting down"));
            }
            let key = key?;
            let Some(value) = moment.dump(keyspace, &key)? else { continue };
            let written = writer.entry(&key, &value.payload, value.expires_at)?;
            hashes += u64::from(written == Written::WithoutFieldExpiry);
            keys += 1;
        }
    }
    if hashes > 0 {
        tracing::warn!(
            hashes,
            "snapshot: fields of hashes no longer expire, as Redis 7.0 has no such fields"
        );
    }
    Ok((writer.finish()?, keys))
}
