//! Reads a value of a module type that has a [`ChunkLoader`], such as a Bloom filter, in pieces of
//! bounded size.
//!
//! ```text
//!  file     numbers │ string │ numbers │ string │ numbers
//!  pieces   Entry: creates the key │ More: fills the body │ … │ More: the deadline of the key
//! ```
//!
//! The command that creates the key needs all of the value's numeric fields, but the file
//! interleaves them with the strings that make up the body. If a value is too long to be read
//! whole, its remaining strings are therefore written to a temporary file. The module type then
//! parses the other fields, and the body is read back piece by piece.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, BufRead, Cursor, Read, Seek, Write};
use std::ops::Range;

use aryavarth_resp::cmd;

use super::{RdbEntry, RdbError, RdbReader, RdbValue, SpoolFile, Unparsed, parse_kept};
use crate::module::{ChunkLoader, MAX_BODY, ModuleValueHeader};
use crate::rdb::module::{self, DOUBLE, END, FLOAT, SIGNED, SPOOLED, STRING, UNSIGNED};
use crate::rdb::string::{Reader, write_length};
use crate::rdb::{ModuleField, Object};
use crate::types::ModuleType;

/// The part of a large module value that has not yet been returned to the caller.
pub(super) struct RemainingModuleBody {
    key: Vec<u8>,
    expires_at: Option<u64>,
    loader: ChunkLoader,
    /// For each [`ModuleField::Body`], the byte range that has not been read yet.
    ranges: VecDeque<Range<usize>>,
    bytes: Box<dyn Read + Send>,
}

/// The fields of a value that have been read from the file.
#[derive(Default)]
struct Fields {
    /// The RDB-encoded fields. Each string that was moved to the temporary file is replaced with a
    /// [`SPOOLED`] placeholder.
    encoded: Vec<u8>,
    spool: Option<Box<dyn SpoolFile>>,
    /// The total length of all strings, in bytes.
    string_bytes: u64,
}

impl Fields {
    /// Appends bytes to the current string. Runs of zeros are left as holes in the temporary file,
    /// so they take no disk space.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.spool {
            None => self.encoded.write_all(bytes),
            Some(spool) if are_zeros(bytes) => spool.seek_relative(bytes.len() as i64),
            Some(spool) => spool.write_all(bytes),
        }
    }
}

fn are_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

impl<R: BufRead> RdbReader<R> {
    /// Reads the module value that follows the type ID `id`. Returns the whole value if it is
    /// short, and otherwise its first piece.
    pub(super) fn read_first_module_chunk(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        id: u64,
        (module_type, loader): (ModuleType, ChunkLoader),
    ) -> Result<RdbEntry, RdbError> {
        let Fields { encoded, spool, .. } = match self.read_fields()? {
            Ok(fields) => fields,
            Err(why) => {
                super::module::skip_module_value(&mut self.input)?;
                return Ok(RdbEntry { key, value: why.into(), expires_at });
            }
        };
        let mut reader = Reader::new(&encoded, self.longest);
        let Some(mut spool) = spool else {
            let object = module::read(id, &mut reader).map(Object::Module);
            let value = object.map_or_else(|| RdbValue::in_other_encoding(id), RdbValue::validated);
            return Ok(RdbEntry { key, value, expires_at });
        };
        let Some((state, start, body_length)) = module::read_spooled_value(id, &mut reader) else {
            return Ok(RdbEntry { key, value: RdbValue::in_other_encoding(id), expires_at });
        };
        // Seeking past the end does not extend a file, so write one more byte in case the data ends
        // in a hole.
        spool.write_all(&[0])?;
        spool.rewind()?;
        let fields =
            module::rdb_fields(ModuleValueHeader { module_type, body_length, state: &state });
        let ranges = fields.into_iter().filter_map(|field| match field {
            ModuleField::Body(range) => Some(range),
            _ => None,
        });
        self.rest_of_body = Some(RemainingModuleBody {
            key: key.clone(),
            expires_at,
            loader,
            ranges: ranges.collect(),
            bytes: Box::new(Cursor::new(start).chain(spool)),
        });
        let value = RdbValue::Commands(vec![cmd("DEL").arg(&key), (loader.create)(&key, &state)]);
        Ok(RdbEntry { key, value, expires_at: None })
    }

    pub(super) fn read_next_module_chunk(
        &mut self,
        mut rest: RemainingModuleBody,
    ) -> Result<RdbEntry, RdbError> {
        while let Some(range) = rest.ranges.pop_front() {
            let mut piece =
                vec![0; range.len().min(self.next_chunk_limits().bytes.max(1) as usize)];
            rest.bytes.read_exact(&mut piece)?;
            if piece.len() < range.len() {
                rest.ranges.push_front(range.start + piece.len()..range.end);
            }
            if !are_zeros(&piece) {
                let key = rest.key.clone();
                let value = RdbValue::Commands(vec![(rest.loader.fill)(&key, range.start, &piece)]);
                self.rest_of_body = Some(rest);
                return Ok(RdbEntry { key, value, expires_at: None });
            }
        }
        Ok(RdbEntry {
            key: rest.key,
            value: RdbValue::Commands(Vec::new()),
            expires_at: rest.expires_at,
        })
    }

    /// Reads all fields of a module value. If this returns [`Unparsed`], the input is left
    /// positioned at the start of a field.
    fn read_fields(&mut self) -> Result<Result<Fields, Unparsed>, RdbError> {
        let mut fields = Fields::default();
        while fields.encoded.len() <= self.longest {
            let offset = self.input.offset();
            let kind = self.input.read_length()?;
            if kind == STRING {
                match self.read_string_field(&mut fields)? {
                    Ok(()) => continue,
                    Err(why) => return Ok(Err(why)),
                }
            }
            write_length(&mut fields.encoded, kind);
            match kind {
                END => return Ok(Ok(fields)),
                SIGNED | UNSIGNED => write_length(&mut fields.encoded, self.input.read_length()?),
                FLOAT => fields.encoded.extend(self.input.read_array::<4>()?),
                DOUBLE => fields.encoded.extend(self.input.read_array::<8>()?),
                _ => return Err(RdbError::Corrupt { offset }),
            }
        }
        Ok(Err(Unparsed::TooLong))
    }

    fn read_string_field(&mut self, fields: &mut Fields) -> Result<Result<(), Unparsed>, RdbError> {
        self.input.start_capture(self.longest);
        let limits = (self.longest, self.memory);
        // A compressed string is decompressed as a whole, so it must fit in memory. Only files
        // written by Redis contain such strings.
        let (decompressed, mut unread) = match self.input.read_string_header()? {
            Some(length) => (Vec::new(), length),
            None => {
                match parse_kept(&mut self.input, limits, |it| {
                    it.read_string().map(Cow::into_owned)
                }) {
                    Ok(bytes) => (bytes, 0),
                    Err(why) => return Ok(Err(why)),
                }
            }
        };
        let length = decompressed.len() as u64 + unread;
        fields.string_bytes = fields.string_bytes.saturating_add(length);
        if fields.string_bytes > MAX_BODY as u64 {
            self.input.start_capture(0);
            return self.input.skip_bytes(unread).map(|()| Err(Unparsed::TooLong));
        }
        if fields.spool.is_none() && fields.string_bytes > self.chunking_threshold_bytes() {
            fields.spool = Some(self.create_spool.as_ref().expect("the reader has pieces")()?);
        }
        write_length(&mut fields.encoded, if fields.spool.is_some() { SPOOLED } else { STRING });
        write_length(&mut fields.encoded, length);
        fields.append(&decompressed)?;
        while unread > 0 {
            let mut piece = vec![0; self.next_chunk_limits().bytes.clamp(1, unread) as usize];
            self.input.start_capture(0);
            self.input.read_exact(&mut piece)?;
            fields.append(&piece)?;
            unread -= piece.len() as u64;
        }
        Ok(Ok(()))
    }
}
