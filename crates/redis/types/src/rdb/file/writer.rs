//! Writes RDB files that Redis or Valkey can load, holding only one piece of a value in memory at a
//! time.

use std::io::{self, Write};

use super::opcode;
use super::stream_state_writer::StreamStateWriter;
use crate::catalog;
use crate::dump::{DumpedKey, DumpedValue, LargeValueReader, StreamState, add_key_to_error};
use crate::rdb::string::{write_length, write_string};
use crate::rdb::write::{Format, RdbValueSummary};
use crate::rdb::{DumpError, crc64, encode_functions, module, open};
use crate::types::ValueType;

/// Writes an RDB file sequentially.
pub struct RdbWriter<W> {
    to: W,
    format: Format,
    checksum: u64,
    /// Buffers the bytes for the next write to the output.
    part: Vec<u8>,
    lost_field_deadlines: u64,
    lost_producers: u64,
    has_validation_pass: bool,
}

impl<W: Write> RdbWriter<W> {
    /// Starts an RDB file by writing its header and auxiliary fields, such as `ctime`.
    ///
    /// # Errors
    /// Fails if writing to `output` fails.
    pub fn begin(output: W, format: Format, settings: &[(&str, &str)]) -> io::Result<Self> {
        let part = format.header().to_vec();
        let mut writer = RdbWriter {
            to: output,
            format,
            checksum: 0,
            part,
            lost_field_deadlines: 0,
            lost_producers: 0,
            has_validation_pass: true,
        };
        for (name, value) in settings {
            writer.part.push(opcode::SETTING);
            write_string(&mut writer.part, name.as_bytes());
            write_string(&mut writer.part, value.as_bytes());
        }
        writer.write()?;
        Ok(writer)
    }

    /// Skips the extra pass that validates the consumer groups of a large stream before its key is
    /// written. The caller must then discard the file after any error.
    pub fn without_validation_pass(self) -> Self {
        RdbWriter { has_validation_pass: false, ..self }
    }

    /// Returns how many hash field deadlines have been dropped because the target format cannot
    /// represent them.
    pub fn dropped_field_expiry_count(&self) -> u64 {
        self.lost_field_deadlines
    }

    /// Returns how many streams have lost their idempotent producers because the target format
    /// cannot represent them.
    pub fn dropped_producer_state_count(&self) -> u64 {
        self.lost_producers
    }

    /// Writes the catalog entries as function libraries, which must precede the databases. Nothing
    /// is written for Redis 6.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn write_catalog(&mut self, entries: &[catalog::CatalogEntry]) -> io::Result<()> {
        if self.format == Format::Redis6 {
            return Ok(());
        }
        let payload = encode_functions(entries);
        let (body, _) = open(&payload).map_err(invalid)?;
        self.part.extend_from_slice(body);
        self.write()
    }

    /// Starts database `number`, with `estimated_key_count` as an estimate of its key count.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn begin_database(&mut self, number: u64, estimated_key_count: u64) -> io::Result<()> {
        self.part.push(opcode::DATABASE);
        write_length(&mut self.part, number);
        self.part.push(opcode::SIZES);
        write_length(&mut self.part, estimated_key_count);
        write_length(&mut self.part, 0);
        self.write()
    }

    /// Writes a key and its value. A large value is read twice, because its length must be written
    /// before its elements.
    ///
    /// # Errors
    /// Fails if the value cannot be read or the output cannot be written. If a collection is
    /// invalid, nothing is written for it.
    pub fn append_key(&mut self, key: &DumpedKey<'_>) -> io::Result<()> {
        self.write_key(key).map_err(|error| add_key_to_error(&key.name, error))
    }

    fn write_key(&mut self, key: &DumpedKey<'_>) -> io::Result<()> {
        match &key.value {
            DumpedValue::Whole(object) => {
                let outline = RdbValueSummary::from_object(object, self.format);
                self.begin_key(key, &outline);
                outline.write_value(object, &mut self.part);
            }
            DumpedValue::Chunked(chunked) => {
                let header = chunked.header();
                self.begin_key(
                    key,
                    &RdbValueSummary::new(ValueType::Module(header.module_type), self.format),
                );
                let mut fields = Vec::new();
                module::write(header, &mut fields, |range, fields| {
                    self.part.append(fields);
                    chunked.for_each_piece(range, |_, piece| {
                        self.part.extend_from_slice(piece);
                        self.write()
                    })
                })?;
                self.part.append(&mut fields);
            }
            DumpedValue::Large(large) => self.write_large_value(key, large)?,
        }
        self.write()
    }

    fn write_large_value(
        &mut self,
        key: &DumpedKey<'_>,
        large: &LargeValueReader<'_>,
    ) -> io::Result<()> {
        let mut outline = RdbValueSummary::new(large.value_type, self.format);
        let state = large.stream_state()?;
        outline.has_producers = state.is_some() && large.has_idempotent_producers()?;
        let layout = outline.stream_layout();
        for piece in large.pieces() {
            outline.add(&piece?);
            self.keep_alive()?;
        }
        // An export may continue after an invalid key, so find any defect before writing the key.
        if let Some(StreamState::Stored(stored)) = &state
            && self.has_validation_pass
        {
            StreamStateWriter::write(stored, layout, &mut |_| Ok(()))?;
        }
        self.begin_key(key, &outline);
        outline.write_header(&mut self.part);
        for piece in large.pieces() {
            outline.write_chunk(&piece?, &mut self.part);
            self.write()?;
        }
        match &state {
            None => {}
            Some(StreamState::Loaded(state)) => {
                outline.write_stream_metadata(state, &mut self.part)
            }
            Some(StreamState::Stored(stored)) => {
                outline.write_stream_counters(&stored.counters, &mut self.part);
                StreamStateWriter::write(stored, layout, &mut |bytes| {
                    self.part.extend_from_slice(bytes);
                    if bytes.is_empty() { self.keep_alive() } else { self.write() }
                })?;
            }
        }
        Ok(())
    }

    /// Makes an empty write, which lets the destination send a keep-alive or cancel the dump.
    fn keep_alive(&mut self) -> io::Result<()> {
        let _ = self.to.write(&[])?;
        Ok(())
    }

    fn begin_key(&mut self, key: &DumpedKey<'_>, outline: &RdbValueSummary) {
        if !self.format.supports_field_expiry() {
            self.lost_field_deadlines += outline.field_deadlines;
        }
        self.lost_producers += u64::from(outline.has_producers && self.format != Format::Redis8_6);
        if let Some(at) = key.expires_at {
            self.part.push(opcode::MILLISECONDS);
            self.part.extend_from_slice(&at.to_le_bytes());
        }
        self.part.push(outline.rdb_type_and_version().0);
        write_string(&mut self.part, &key.name);
    }

    /// Writes the end marker and checksum, and returns the underlying writer.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn finish(mut self) -> io::Result<W> {
        self.part.push(opcode::END);
        self.write()?;
        self.to.write_all(&self.checksum.to_le_bytes())?;
        Ok(self.to)
    }

    fn write(&mut self) -> io::Result<()> {
        self.checksum = crc64::update_checksum(self.checksum, &self.part);
        self.to.write_all(&self.part)?;
        self.part.clear();
        Ok(())
    }
}

fn invalid(error: DumpError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
