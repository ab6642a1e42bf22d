//! Writes a snapshot that Redis 7.0 and all later releases load.
//!
//! A value comes as a payload of `DUMP`: its type and its bytes are those of the file.

use std::io::{self, Write};

use super::opcode;
use crate::rdb::object::Object;
use crate::rdb::string::{write_length, write_string};
use crate::rdb::{DumpError, crc64, decode_any_version, encode, open};

/// The version of Redis 7.0.
const VERSION: u16 = 10;

/// Whether all of a value is in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    Whole,
    /// Redis 7.0 has no fields that expire: they stay until the hash is deleted.
    WithoutFieldExpiry,
}

/// Writes a snapshot from front to back.
pub struct SnapshotWriter<W> {
    to: W,
    checksum: u64,
    /// The next part, which is written at once.
    part: Vec<u8>,
}

impl<W: Write> SnapshotWriter<W> {
    /// Writes the header and settings, such as `ctime`.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn begin(to: W, settings: &[(&str, &str)]) -> io::Result<SnapshotWriter<W>> {
        SnapshotWriter::begin_version(to, VERSION, settings)
    }

    /// As [`begin`](SnapshotWriter::begin), for Redis 5 and 6. The caller must add no libraries, and only
    /// streams from [`stream_for_redis_6`](crate::rdb::stream_for_redis_6).
    ///
    /// # Errors
    /// Those of `to`.
    pub fn begin_for_redis_6(to: W, settings: &[(&str, &str)]) -> io::Result<SnapshotWriter<W>> {
        SnapshotWriter::begin_version(to, VERSION - 1, settings)
    }

    fn begin_version(
        to: W,
        version: u16,
        settings: &[(&str, &str)],
    ) -> io::Result<SnapshotWriter<W>> {
        let mut writer = SnapshotWriter { to, checksum: 0, part: Vec::new() };
        writer.part.extend_from_slice(format!("REDIS{version:04}").as_bytes());
        for (name, value) in settings {
            writer.part.push(opcode::SETTING);
            write_string(&mut writer.part, name.as_bytes());
            write_string(&mut writer.part, value.as_bytes());
        }
        writer.write()?;
        Ok(writer)
    }

    /// The target. What is written is complete up to the last call.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.to
    }

    /// Adds the libraries of a payload of `FUNCTION DUMP`. They come before the databases.
    ///
    /// # Errors
    /// Those of `to`, and [`io::ErrorKind::InvalidData`] if the payload is corrupt.
    pub fn libraries(&mut self, payload: &[u8]) -> io::Result<()> {
        let (body, _) = open(payload).map_err(invalid)?;
        self.part.extend_from_slice(body);
        self.write()
    }

    /// Begins a database with about this number of keys.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn database(&mut self, number: u64, keys: u64) -> io::Result<()> {
        self.part.push(opcode::DATABASE);
        write_length(&mut self.part, number);
        self.part.push(opcode::SIZES);
        write_length(&mut self.part, keys);
        write_length(&mut self.part, 0);
        self.write()
    }

    /// Adds a key with a payload of `DUMP`. `expires_at` is in milliseconds since 1970.
    ///
    /// # Errors
    /// Those of `to`, and [`io::ErrorKind::InvalidData`] if the payload is corrupt.
    pub fn entry(
        &mut self,
        key: &[u8],
        payload: &[u8],
        expires_at: Option<u64>,
    ) -> io::Result<Written> {
        let (mut body, version) = open(payload).map_err(invalid)?;
        let older;
        let mut written = Written::Whole;
        if version > VERSION {
            older = older_form(payload)?;
            (body, _) = open(&older).map_err(invalid)?;
            written = Written::WithoutFieldExpiry;
        }
        let (kind, value) = body.split_first().ok_or_else(|| invalid(DumpError::Format))?;
        if let Some(at) = expires_at {
            self.part.push(opcode::MILLISECONDS);
            self.part.extend_from_slice(&at.to_le_bytes());
        }
        self.part.push(*kind);
        write_string(&mut self.part, key);
        self.write()?;
        self.checksum = crc64::extend(self.checksum, value);
        self.to.write_all(value)?;
        Ok(written)
    }

    /// Writes the end, and returns the target.
    ///
    /// # Errors
    /// Those of the target.
    pub fn finish(mut self) -> io::Result<W> {
        self.part.push(opcode::END);
        self.write()?;
        self.to.write_all(&self.checksum.to_le_bytes())?;
        Ok(self.to)
    }

    fn write(&mut self) -> io::Result<()> {
        self.checksum = crc64::extend(self.checksum, &self.part);
        self.to.write_all(&self.part)?;
        self.part.clear();
        Ok(())
    }
}

/// The value without the expiry of fields.
fn older_form(payload: &[u8]) -> io::Result<Vec<u8>> {
    let mut object = decode_any_version(payload, usize::MAX).map_err(invalid)?;
    if let Object::Hash(fields) = &mut object {
        fields.iter_mut().for_each(|field| field.expires_at = None);
    }
    Ok(encode(&object))
}

fn invalid(error: DumpError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
