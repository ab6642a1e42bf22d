//! Writes an RDB file that Redis or Valkey loads. Only one piece of a value is in memory at a time.

use std::io::{self, Write};

use super::opcode;
use crate::catalog;
use crate::dump::{Key, Value, with_key};
use crate::rdb::string::{write_length, write_string};
use crate::rdb::write::{Format, Outline};
use crate::rdb::{DumpError, crc64, encode_functions, module, open};
use crate::types::ValueType;

/// Writes an RDB file from front to back.
pub struct RdbWriter<W> {
    to: W,
    format: Format,
    checksum: u64,
    /// The next part, which is written at once.
    part: Vec<u8>,
    lost_field_deadlines: u64,
    lost_producers: u64,
}

impl<W: Write> RdbWriter<W> {
    /// Writes the header and settings, such as `ctime`.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn begin(to: W, format: Format, settings: &[(&str, &str)]) -> io::Result<Self> {
        let part = format.header().to_vec();
        let mut writer =
            RdbWriter { to, format, checksum: 0, part, lost_field_deadlines: 0, lost_producers: 0 };
        for (name, value) in settings {
            writer.part.push(opcode::SETTING);
            write_string(&mut writer.part, name.as_bytes());
            write_string(&mut writer.part, value.as_bytes());
        }
        writer.write()?;
        Ok(writer)
    }

    /// Number of fields so far whose deadline the format cannot represent.
    pub fn lost_field_deadlines(&self) -> u64 {
        self.lost_field_deadlines
    }

    /// Number of streams so far whose idempotent producers the format cannot represent.
    pub fn lost_producers(&self) -> u64 {
        self.lost_producers
    }

    /// Adds the entries of the catalog as libraries. They come before the databases. Redis 6
    /// gets none.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn catalog(&mut self, entries: &[catalog::Entry]) -> io::Result<()> {
        if self.format == Format::Redis6 {
            return Ok(());
        }
        let payload = encode_functions(entries);
        let (body, _) = open(&payload).map_err(invalid)?;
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

    /// Adds a key. Reads a large value twice, as its length precedes its elements.
    ///
    /// # Errors
    /// Those of `to`, and of the reader of the key. Nothing was written if a collection is invalid.
    pub fn key(&mut self, key: &Key<'_>) -> io::Result<()> {
        self.write_key(key).map_err(|error| with_key(&key.name, error))
    }

    fn write_key(&mut self, key: &Key<'_>) -> io::Result<()> {
        match &key.value {
            Value::Whole(object) => {
                let outline = Outline::of(object, self.format);
                self.begin_key(key, &outline);
                outline.write_whole(object, &mut self.part);
            }
            Value::Chunked(chunked) => {
                let header = chunked.header();
                self.begin_key(
                    key,
                    &Outline::new(ValueType::Module(header.module_type), self.format),
                );
                let mut fields = Vec::new();
                module::write(header, &mut fields, |range, fields| {
                    self.part.append(fields);
                    chunked.each_piece(range, |_, piece| {
                        self.part.extend_from_slice(piece);
                        self.write()
                    })
                })?;
                self.part.append(&mut fields);
            }
            Value::Large(large) => {
                let mut outline = Outline::new(large.value_type, self.format);
                let state = large.stream_state()?;
                outline.has_producers = state.as_ref().is_some_and(|it| it.has_producers());
                for piece in large.pieces() {
                    outline.add(&piece?);
                    // The target can show that the server is alive, or end the work.
                    let _ = self.to.write(&[])?;
                }
                self.begin_key(key, &outline);
                outline.write_start(&mut self.part);
                for piece in large.pieces() {
                    outline.write_piece(&piece?, &mut self.part);
                    self.write()?;
                }
                if let Some(state) = state {
                    outline.write_stream_state(&state, &mut self.part);
                }
            }
        }
        self.write()
    }

    fn begin_key(&mut self, key: &Key<'_>, outline: &Outline) {
        if !self.format.has_field_deadlines() {
            self.lost_field_deadlines += outline.field_deadlines;
        }
        self.lost_producers += u64::from(outline.has_producers && self.format != Format::Redis8_6);
        if let Some(at) = key.expires_at {
            self.part.push(opcode::MILLISECONDS);
            self.part.extend_from_slice(&at.to_le_bytes());
        }
        self.part.push(outline.kind().0);
        write_string(&mut self.part, &key.name);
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

fn invalid(error: DumpError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
