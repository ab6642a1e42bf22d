//! The encoding of log parts and full backup pieces. Each is a sequence of entries in the following
//! format, with big-endian integers.
//!
//! ```text
//!  position, two u64 │ last number of its batch u64 │ database u16 │ length u64 │ command
//! ```

use aryavarth_topology::ChangeStreamPosition;

/// One command in a backup, encoded in the Redis protocol, with its position in the change stream.
/// In a full backup, the position is zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupEntry {
    pub position: ChangeStreamPosition,
    /// The sequence number of the last change that was committed in the same batch as this one.
    pub batch_end: u64,
    pub database: u16,
    pub command: Vec<u8>,
}

impl BackupEntry {
    pub(crate) fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.position.encode());
        bytes.extend_from_slice(&self.batch_end.to_be_bytes());
        bytes.extend_from_slice(&self.database.to_be_bytes());
        bytes.extend_from_slice(&(self.command.len() as u64).to_be_bytes());
        bytes.extend_from_slice(&self.command);
    }

    /// Decodes all entries of a backup object, or returns `None` if the bytes are malformed.
    pub(crate) fn decode_all(mut bytes: &[u8]) -> Option<Vec<BackupEntry>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let (position, rest) = bytes.split_first_chunk()?;
            let (batch_end, rest) = rest.split_first_chunk()?;
            let (database, rest) = rest.split_first_chunk()?;
            let (length, rest) = rest.split_first_chunk()?;
            let (command, rest) =
                rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
            entries.push(BackupEntry {
                position: ChangeStreamPosition::decode(*position),
                batch_end: u64::from_be_bytes(*batch_end),
                database: u16::from_be_bytes(*database),
                command: command.to_vec(),
            });
            bytes = rest;
        }
        Some(entries)
    }
}
