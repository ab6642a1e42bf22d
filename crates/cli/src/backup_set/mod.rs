//! The backup of a cluster: a directory with one file per shard, and a manifest.
//!
//! ```text
//!  DIR/
//!  ├── shard-1.blocks    "aryashd1", then blocks: the shard's records, and what was written while they were read
//!  ├── shard-22.blocks
//!  └── manifest.json     with the libraries of functions; written last: without it the backup is not complete
//! ```
//!
//! Each file contains one shard as of one moment: writing its [blocks](aryavarth_topology::block)
//! to an empty store in their order gives this state. The moments of two shards differ.
//!
//! # Invariants
//! - The files of a manifest contain every slot once.
//! - Every corrupt byte of a file or of the manifest is detected.

mod directory;
mod read;
mod write;

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use crate::cluster_backup::is_shard_file;
use crate::exit::Exit;
use crate::failure::Failure;

pub use read::{Contents, Set};
pub use write::NewSet;

const MANIFEST: &str = "manifest.json";
/// The newest version of the format. Backups without libraries of functions have version 1.
const VERSION: u32 = 2;
/// The first bytes of a shard's file.
const MAGIC: [u8; 8] = *b"aryashd1";

/// The content of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the format.
    pub version: u32,
    /// A unique id of the backup.
    pub id: String,
    /// The id of the cluster.
    pub cluster: String,
    /// When the backup began, in milliseconds since 1970, by the clock of the machine that made it.
    pub began_at: u64,
    /// When the last shard was complete.
    pub ended_at: u64,
    /// The libraries of functions as `FUNCTION DUMP` returns them, in base64. `None` if there are
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    functions: Option<String>,
    /// The shards, ordered by their slots.
    pub shards: Vec<ShardFile>,
}

/// A shard as of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMoment {
    pub shard: u16,
    pub first_slot: u16,
    pub last_slot: u16,
    /// The term of the last log entry in the backup.
    pub term: u64,
    /// The index of the last log entry in the backup.
    pub entry: u64,
    /// The expiry clock of the shard at that moment, in milliseconds since 1970.
    pub time: u64,
}

/// The file of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFile {
    pub file: String,
    #[serde(flatten)]
    pub moment: ShardMoment,
    /// Number of records: one for each key, and one for each write during the backup.
    pub records: u64,
    /// Length in bytes.
    pub bytes: u64,
    /// The CRC-32C of the file, in hexadecimal digits.
    pub checksum: String,
}

/// The manifest with its checksum.
#[derive(Debug, Serialize, Deserialize)]
struct Sealed {
    /// The CRC-32C of `backup` as compact JSON.
    checksum: String,
    backup: Manifest,
}

impl Manifest {
    /// The manifest as JSON.
    fn seal(&self) -> Vec<u8> {
        let sealed = Sealed { checksum: self.checksum(), backup: self.clone() };
        let mut text = serde_json::to_vec_pretty(&sealed).expect("our own types are always JSON");
        text.push(b'\n');
        text
    }

    fn checksum(&self) -> String {
        hexadecimal(crc32c::crc32c(crate::output::to_json(self).as_bytes()))
    }

    /// Parses and checks a manifest. The error describes what is wrong.
    fn open(bytes: &[u8]) -> std::result::Result<Manifest, String> {
        let version = serde_json::from_slice(bytes).map(|it: serde_json::Value| {
            it.pointer("/backup/version").and_then(serde_json::Value::as_u64)
        });
        match version {
            Ok(Some(version)) if version > u64::from(VERSION) => {
                return Err(format!(
                    "it was written by a newer release, in version {version} of the format"
                ));
            }
            _ => {}
        }
        let sealed: Sealed = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if sealed.backup.checksum() != sealed.checksum {
            return Err("its checksum does not match".to_owned());
        }
        sealed.backup.check_slots()?;
        Ok(sealed.backup)
    }

    /// Checks that every slot exists once.
    fn check_slots(&self) -> std::result::Result<(), String> {
        let mut next = 0;
        for ShardFile { moment: shard, .. } in &self.shards {
            if shard.first_slot != next || shard.last_slot < next {
                return Err(format!("slot {next} is missing or duplicate"));
            }
            next = shard.last_slot + 1;
        }
        match next == aryavarth_topology::Slot::COUNT {
            true => Ok(()),
            false => Err(format!("slots from {next} on are missing")),
        }
    }

    /// The libraries of functions as `FUNCTION RESTORE` reads them.
    pub fn functions(&self) -> Option<Vec<u8>> {
        BASE64.decode(self.functions.as_ref()?).ok()
    }

    /// Number of records in all files.
    pub fn records(&self) -> u64 {
        self.shards.iter().map(|shard| shard.records).sum()
    }

    /// Length of all files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.bytes).sum()
    }
}

fn hexadecimal(checksum: u32) -> String {
    format!("{checksum:08x}")
}

/// Whether a directory contains the backup of a cluster, complete or not.
pub fn is_there(directory: &Path) -> bool {
    directory::has_any(directory, is_part)
}

/// Whether a backup has files with this name.
fn is_part(name: &str) -> bool {
    name == MANIFEST || is_shard_file(name)
}

fn corrupt(path: &Path, detail: &str) -> Failure {
    Failure::new(Exit::Damage, format!("{}: {detail}", path.display()))
}

#[cfg(test)]
mod tests;
