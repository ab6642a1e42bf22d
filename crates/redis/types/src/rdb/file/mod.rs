//! Reads and writes RDB files such as `dump.rdb`, which Redis and Valkey produce with `SAVE` and
//! `BGSAVE`.
//!
//! ```text
//!  REDIS0011 │ settings │ libraries │ database, keys … │ database, keys … │ 255 │ CRC64
//!  └ version, or VALKEY080                                          └ since version 5
//!
//!  key   [252 deadline] │ [248 idle time] │ type │ name │ value
//! ```
//!
//! The reader holds only one value in memory at a time. Because the format does not record a
//! value's length, [`extent`] first scans for the end of the value, and the `RESTORE` parser then
//! decodes those bytes.
//!
//! Oversized values, arrays and the data of unknown modules are reported and skipped, so the caller
//! can decide whether losing them is acceptable.

mod extent;
mod input;
mod module;
mod module_pieces;
mod pieces;
mod search;
mod stream_pieces;
mod stream_state_parser;
mod stream_state_writer;
mod string_pieces;
mod unsupported;
mod writer;

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead};

use aryavarth_resp::Command;

use self::extent::{LayoutPart, N, skip_parts};
use self::input::RdbInput;
use self::module_pieces::RemainingModuleBody;
use self::pieces::RemainingCollection;
use self::stream_pieces::SpooledStream;
use self::string_pieces::RemainingString;
use super::object::Object;
use super::read::{self, RdbDialect};
use super::string::Reader;
use super::suggestions;
use crate::catalog::{DictionaryEntry, IndexEntry};
use crate::validity::{self, ValueValidationError};

pub use stream_pieces::SpoolFile;
pub use unsupported::UnsupportedRdbData;
pub use writer::RdbWriter;

/// RDB opcodes, which appear where a value's type byte would otherwise be.
mod opcode {
    /// Module metadata attached to the next key (Redis 8.6).
    pub const KEY_METADATA: u8 = 243;
    /// The slots that a cluster node is importing (Valkey 9).
    pub const SLOT_IMPORT: u8 = 243;
    /// The number of keys in a cluster slot (Redis 7.4).
    pub const SLOT: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const MODULE: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const SETTING: u8 = 250;
    pub const SIZES: u8 = 251;
    pub const MILLISECONDS: u8 = 252;
    pub const SECONDS: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// The RDB type byte for arrays, which were introduced in Redis 8.8.
const ARRAY: u8 = 28;
/// Maximum number of bytes of search index definitions that the reader buffers.
const MAX_SEARCH_DATA: usize = 16 << 20;
/// Length of the header in bytes.
const HEADER: usize = 9;
/// The first RDB version that ends with a checksum (Redis 2.6).
const FIRST_WITH_CHECKSUM: u16 = 5;

/// Why the rest of an RDB file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    #[error("not an RDB file of Redis")]
    Foreign,
    #[error("truncated at offset {offset}")]
    Truncated { offset: u64 },
    #[error("corrupt at offset {offset}")]
    Corrupt { offset: u64 },
    #[error("corrupt: the checksum at offset {offset} does not match")]
    Checksum { offset: u64 },
    #[error("unknown type {number} at offset {offset}: corrupt, or written by a newer release")]
    Unknown { number: u8, offset: u64 },
    /// The file is the base of an append-only file, so later writes follow it or are in other
    /// files.
    #[error("the beginning of an append-only file, without the later writes")]
    AppendOnly,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A top-level item read from an RDB file.
#[derive(Clone, Debug, PartialEq)]
pub enum RdbItem {
    /// The next keys belong to the database with this number.
    Database(u64),
    /// The source code of a function library.
    Library(Vec<u8>),
    /// An index defined by Redis's search module. Indexes are returned after all function
    /// libraries, because a library may encode an older definition of the same index.
    Index(IndexEntry),
    /// A spelling dictionary of Redis's search module.
    Dictionary(DictionaryEntry),
    Entry(Box<RdbEntry>),
    /// A continuation of the previous entry, when reading
    /// [in pieces](RdbReader::with_chunked_reading). Only a key's last piece carries its
    /// deadline. A stream's last piece contains its counters and no entries.
    More(Box<RdbEntry>),
    Unsupported(UnsupportedRdbData),
}

#[derive(Clone, Debug, PartialEq)]
pub struct RdbEntry {
    pub key: Vec<u8>,
    pub value: RdbValue,
    /// The key's expiration time in Unix milliseconds, if it has one.
    pub expires_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RdbValue {
    Object(Object),
    /// A later piece of a long string, in an [`RdbItem::More`].
    Substring {
        offset: u64,
        bytes: Vec<u8>,
    },
    /// Part of a large module value or stream, expressed as the commands that recreate that part.
    Commands(Vec<Command>),
    /// A value whose type is not supported here. Holds the type name, such as `array` or
    /// `TSDB-TYPE`.
    Unsupported(String),
    TooLong,
    /// The value is malformed, but its end was found, so reading can continue.
    Malformed,
    /// The value was parsed, but breaks a rule of [`validity`].
    Invalid(ValueValidationError),
}

impl RdbValue {
    /// Returns the result for a module value that is well-formed RDB, but that our implementation
    /// of module type `id` cannot decode. It was probably written by a different release of the
    /// module.
    fn in_other_encoding(id: u64) -> RdbValue {
        RdbValue::Unsupported(format!(
            "{} in another encoding",
            super::module::module_type_name(id)
        ))
    }

    fn validated(object: Object) -> RdbValue {
        validity::validate_object(&object)
            .map_or_else(RdbValue::Invalid, |()| RdbValue::Object(object))
    }
}

/// Returns whether the first bytes of a file are an RDB header.
pub fn is_rdb_file(first_bytes: &[u8]) -> bool {
    dialect(first_bytes).is_some()
}

/// Parses the dialect and version from the first bytes of an RDB file. Types and opcodes have the
/// same meaning in all versions.
fn dialect(start: &[u8]) -> Option<(RdbDialect, u16)> {
    let (dialect, version) = match start.strip_prefix(b"VALKEY") {
        Some(rest) => (RdbDialect::Valkey, rest.get(..3)?),
        None => (RdbDialect::Redis, start.strip_prefix(b"REDIS")?.get(..4)?),
    };
    let version = version.iter().try_fold(0, |number, digit| {
        digit.is_ascii_digit().then(|| 10 * number + u16::from(digit - b'0'))
    });
    Some((dialect, version?))
}

type CreateSpool = dyn Fn() -> io::Result<Box<dyn SpoolFile>> + Send;

/// Reads an RDB file.
pub struct RdbReader<R> {
    input: RdbInput<R>,
    dialect: RdbDialect,
    has_checksum: bool,
    longest: usize,
    /// Maximum memory for a value, in bytes.
    memory: u64,
    role: Role,
    stream_database: u64,
    /// Number of keys read so far that have module metadata. These keys are reported together, as a
    /// single item, when the end of the file is reached.
    keys_with_metadata: u64,
    /// The raw data written by the search module, if it was the most recent module data in the
    /// file.
    search_data: Option<Vec<u8>>,
    /// Search indexes that are held back until all function libraries have been read.
    indexes: Vec<RdbItem>,
    /// Items that have been parsed but not yet returned.
    queued: VecDeque<RdbItem>,
    /// Creates temporary files for large streams. It is set only when reading in pieces is enabled.
    create_spool: Option<Box<CreateSpool>>,
    /// The unread remainder of a collection that is being returned in pieces.
    rest: Option<RemainingCollection>,
    rest_of_string: Option<RemainingString>,
    rest_of_body: Option<RemainingModuleBody>,
    spooled: Option<Box<SpooledStream>>,
    has_ended: bool,
}

/// Whether the RDB file is read on its own or as the base of an append-only file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The file is read on its own. An AOF base file is rejected, because its later writes would be
    /// lost.
    Alone,
    /// The file is the base file of an AOF. The caller is responsible for reading the writes that
    /// follow it.
    Base,
}

impl<R: BufRead> RdbReader<R> {
    /// Opens an RDB file and reads its header. Values that occupy more than `max_length` bytes in
    /// the file are reported as [`TooLong`](RdbValue::TooLong).
    ///
    /// # Errors
    /// Returns an [`RdbError`] if the header is unreadable or is not an RDB header.
    pub fn open(source: R, max_length: usize) -> Result<RdbReader<R>, RdbError> {
        let mut input = RdbInput::new(source);
        let header = input.read_array::<HEADER>()?;
        let (dialect, version) = dialect(&header).ok_or(RdbError::Foreign)?;
        let has_checksum = version >= FIRST_WITH_CHECKSUM;
        Ok(RdbReader {
            input,
            dialect,
            has_checksum,
            longest: max_length,
            memory: u64::MAX,
            role: Role::Alone,
            stream_database: 0,
            keys_with_metadata: 0,
            search_data: None,
            indexes: Vec::new(),
            queued: VecDeque::new(),
            create_spool: None,
            rest: None,
            rest_of_string: None,
            rest_of_body: None,
            spooled: None,
            has_ended: false,
        })
    }

    /// Like [`open`](RdbReader::open), but for the RDB base of an append-only file. The caller must
    /// read the later writes, which may follow in the same file.
    ///
    /// # Errors
    /// Returns an [`RdbError`] if the header is unreadable or is not an RDB header.
    pub fn open_aof_base(source: R, max_length: usize) -> Result<RdbReader<R>, RdbError> {
        Ok(RdbReader { role: Role::Base, ..RdbReader::open(source, max_length)? })
    }

    /// Makes the reader report a value as [`TooLong`](RdbValue::TooLong) if decoding it would need
    /// more than `max_bytes` bytes. The limit is needed because compressed elements can expand to
    /// 2,000 times their size in the file.
    pub fn with_memory_limit(self, max_bytes: u64) -> RdbReader<R> {
        let longest = self.longest.min(usize::try_from(max_bytes).unwrap_or(usize::MAX));
        RdbReader { memory: max_bytes, longest, ..self }
    }

    /// Makes the reader return oversized collections and strings in pieces, using
    /// [`RdbItem::More`]. `create_spool` must provide an empty temporary file for each oversized
    /// stream.
    pub fn with_chunked_reading<S: SpoolFile + 'static>(
        self,
        create_spool: impl Fn() -> io::Result<S> + Send + 'static,
    ) -> RdbReader<R> {
        let create = move || create_spool().map(|spool| Box::new(spool) as Box<dyn SpoolFile>);
        RdbReader { create_spool: Some(Box::new(create)), ..self }
    }

    /// Returns the underlying reader, for reading whatever follows the RDB data.
    pub fn into_inner(self) -> R {
        self.input.into_inner()
    }

    /// Returns the database that is initially selected in the replication stream following this
    /// file. It is available once the first item has been read.
    ///
    /// The file has to record this because a chained replica forwards its primary's stream
    /// unchanged, and cannot insert a `SELECT`.
    pub fn replication_stream_database(&self) -> u64 {
        self.stream_database
    }

    /// Returns the names and other strings found in the most recently read unsupported [search
    /// indexes](UnsupportedRdbData::SearchIndexes), or `None` if that data is too large. The order
    /// and meaning of the strings depend on the Redis release.
    pub fn strings_in_unsupported_indexes(&self) -> Option<BTreeSet<Vec<u8>>> {
        let mut room = MAX_SEARCH_DATA;
        let mut take = |bytes| room.checked_sub(bytes).map(|left| room = left).is_some();
        module::collect_c_strings(Reader::with_memory_accounting(
            self.search_data.as_ref()?,
            MAX_SEARCH_DATA,
            &mut take,
        ))
    }

    /// Returns the number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// Reads the next item. Returns `None` at the end of the file, after verifying the checksum if
    /// there is one.
    ///
    /// # Errors
    /// Returns an [`RdbError`] if the file is unreadable or corrupt. The reader is unusable
    /// afterwards.
    pub fn read_item(&mut self) -> Result<Option<RdbItem>, RdbError> {
        if let Some(item) = self.queued.pop_front() {
            return Ok(Some(item));
        }
        if self.has_ended {
            return self.read_end();
        }
        if let Some(rest) = self.rest.take() {
            return Ok(Some(RdbItem::More(Box::new(self.read_next_collection_chunk(rest)?))));
        }
        if let Some(rest) = self.rest_of_string.take() {
            return Ok(Some(RdbItem::More(Box::new(self.read_next_string_chunk(rest)?))));
        }
        if let Some(rest) = self.rest_of_body.take() {
            return Ok(Some(RdbItem::More(Box::new(self.read_next_module_chunk(rest)?))));
        }
        if let Some(spooled) = self.spooled.take() {
            return Ok(Some(RdbItem::More(Box::new(self.read_next_stream_chunk(spooled)?))));
        }
        let mut expires_at = None;
        loop {
            let offset = self.input.offset();
            match self.input.read_byte()? {
                opcode::END => {
                    self.has_ended = true;
                    self.queued.extend(self.indexes.drain(..));
                    return self.read_item();
                }
                opcode::DATABASE => {
                    let database = RdbItem::Database(self.input.read_length()?);
                    self.queued.extend(self.indexes.drain(..).chain([database]));
                    return self.read_item();
                }
                opcode::LIBRARY => return Ok(Some(RdbItem::Library(self.string()?))),
                opcode::SECONDS => {
                    let seconds = i32::from_le_bytes(self.input.read_array()?);
                    expires_at = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
                }
                opcode::MILLISECONDS => {
                    let millis = i64::from_le_bytes(self.input.read_array()?);
                    expires_at = Some(u64::try_from(millis).unwrap_or(0));
                }
                opcode::SETTING => self.setting()?,
                opcode::SIZES => skip_parts(&[N, N], &mut self.input)?,
                opcode::SLOT => skip_parts(&[N, N, N], &mut self.input)?,
                opcode::IDLE => skip_parts(&[N], &mut self.input)?,
                opcode::FREQUENCY => self.input.skip_bytes(1)?,
                opcode::MODULE => {
                    if let Some(item) = self.module_data()? {
                        return Ok(Some(item));
                    }
                }
                opcode::SLOT_IMPORT if self.dialect == RdbDialect::Valkey => {
                    skip_parts(&[LayoutPart::Text, LayoutPart::Each(&[N, N])], &mut self.input)?;
                    return Ok(Some(RdbItem::Unsupported(UnsupportedRdbData::SlotImport)));
                }
                opcode::KEY_METADATA if self.dialect == RdbDialect::Redis => {
                    let classes = self.input.read_length()?;
                    self.keys_with_metadata += u64::from(classes > 0);
                    for _ in 0..classes {
                        self.input.skip_bytes(4)?;
                        module::skip_module_value(&mut self.input)?;
                    }
                }
                number => {
                    let entry = self.entry(number, offset, expires_at)?;
                    return Ok(Some(RdbItem::Entry(Box::new(entry))));
                }
            }
        }
    }

    /// Reads module data that does not belong to a key. Returns its first dictionary, or a
    /// description of anything that cannot be loaded.
    fn module_data(&mut self) -> Result<Option<RdbItem>, RdbError> {
        let id = self.input.read_length()?;
        skip_parts(&[N, N], &mut self.input)?;
        self.input.start_capture(MAX_SEARCH_DATA);
        let outline = module::skip_module_value(&mut self.input)?;
        let name = super::module::module_type_name(id);
        let captured = self.input.finish_capture();
        if name == search::DICTIONARIES
            && let Some(items) = captured.and_then(|bytes| search::decode_dictionaries(id, bytes))
        {
            self.queued.extend(items);
            return Ok(self.queued.pop_front());
        }
        let kept = captured.filter(|_| name == unsupported::SEARCH_INDEXES);
        // Decode only the first list of indexes, so that memory use stays bounded. Redis saves all
        // indexes in one list.
        if self.indexes.is_empty()
            && let Some(indexes) = kept.and_then(|bytes| search::decode_indexes(id, bytes))
        {
            self.indexes = indexes;
            return Ok(None);
        }
        self.search_data = kept.map(Vec::from);
        let data = UnsupportedRdbData::for_module(id, outline.first_number);
        Ok(outline.has_content.then_some(RdbItem::Unsupported(data)))
    }

    /// Verifies the checksum at the end of the file. If any keys had unsupported metadata, the
    /// first call returns an item with their count instead.
    fn read_end(&mut self) -> Result<Option<RdbItem>, RdbError> {
        if let keys @ 1.. = std::mem::take(&mut self.keys_with_metadata) {
            return Ok(Some(RdbItem::Unsupported(UnsupportedRdbData::KeyMetadata(keys))));
        }
        self.finish().map(|()| None)
    }

    fn entry(
        &mut self,
        number: u8,
        offset: u64,
        expires_at: Option<u64>,
    ) -> Result<RdbEntry, RdbError> {
        if number == read::kind::MODULE {
            let key = self.string()?;
            let id = self.input.read_length()?;
            if self.create_spool.is_some() && id == suggestions::TYPE_ID {
                return self.read_first_suggestion_chunk((key, expires_at));
            }
            if self.create_spool.is_some()
                && let Some(module_type) = super::module::find_module_type(id)
                && let Some(loader) = module_type.functions().loader
            {
                return self.read_first_module_chunk((key, expires_at), id, (module_type, loader));
            }
            return Ok(RdbEntry { key, value: self.module_value(id)?, expires_at });
        }
        if number == ARRAY && self.dialect == RdbDialect::Redis {
            let key = self.string()?;
            extent::skip_array(&mut self.input)?;
            return Ok(RdbEntry {
                key,
                value: RdbValue::Unsupported("array".to_owned()),
                expires_at,
            });
        }
        let kind = self.dialect.internal_type_code(number);
        let parts = kind.and_then(|kind| Some((kind, extent::layout_for_type(kind)?)));
        let (kind, parts) = parts.ok_or(RdbError::Unknown { number, offset })?;
        let key = self.string()?;
        self.read_first_chunk((key, expires_at), kind, parts)
    }

    fn module_value(&mut self, id: u64) -> Result<RdbValue, RdbError> {
        let name = super::module::module_type_name(id);
        if super::module::find_module_type(id).is_none() && id != suggestions::TYPE_ID {
            return module::skip_module_value(&mut self.input).map(|_| RdbValue::Unsupported(name));
        }
        self.input.start_capture(self.longest);
        module::skip_module_value(&mut self.input)?;
        Ok(match self.kept_value(|reader| read::read_module_object(id, reader)) {
            RdbValue::Malformed => RdbValue::in_other_encoding(id),
            value => value,
        })
    }

    /// Parses and validates a value from the bytes in the input's capture buffer.
    fn kept_value(&mut self, parse: impl FnOnce(&mut Reader<'_>) -> Option<Object>) -> RdbValue {
        let limits = (self.longest, self.memory);
        parse_kept(&mut self.input, limits, parse).map_or_else(RdbValue::from, RdbValue::validated)
    }

    fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        let offset = self.input.offset();
        self.input.start_capture(self.longest);
        self.input.skip_string()?;
        let bytes = self.input.finish_capture();
        let string = bytes.and_then(|bytes| Reader::new(bytes, self.longest).read_string());
        string.map(Cow::into_owned).ok_or(RdbError::Corrupt { offset })
    }

    /// Reads an auxiliary field. Unknown fields are ignored, because they do not affect the keys.
    fn setting(&mut self) -> Result<(), RdbError> {
        let name = self.string()?;
        let value = self.string()?;
        if name == b"repl-stream-db" {
            let number = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
            self.stream_database = number.unwrap_or(0);
        }
        let is_base = matches!(&name[..], b"aof-preamble" | b"aof-base") && value != b"0";
        let has_more = is_base && self.role == Role::Alone;
        if has_more { Err(RdbError::AppendOnly) } else { Ok(()) }
    }

    fn finish(&mut self) -> Result<(), RdbError> {
        if !self.has_checksum {
            let offset = self.input.offset();
            return match self.input.read_byte() {
                Err(RdbError::Truncated { .. }) => Ok(()),
                // According to its version number, the file has no checksum. Trailing bytes mean
                // that it does have one, so the version number must be corrupt.
                Ok(_) => Err(RdbError::Corrupt { offset }),
                Err(error) => Err(error),
            };
        }
        let offset = self.input.offset();
        let expected = self.input.checksum();
        let checksum = u64::from_le_bytes(self.input.read_array()?);
        // Redis writes a checksum of 0 when configured with `rdbchecksum no`.
        let matches = checksum == expected || checksum == 0;
        if matches { Ok(()) } else { Err(RdbError::Checksum { offset }) }
    }
}

/// Parses the bytes that `input` has captured, enforcing the length and memory limits for a value.
fn parse_kept<T>(
    input: &mut RdbInput<impl BufRead>,
    (longest, mut room): (usize, u64),
    parse: impl FnOnce(&mut Reader<'_>) -> Option<T>,
) -> Result<T, Unparsed> {
    let bytes = input.finish_capture().ok_or(Unparsed::TooLong)?;
    let mut take = |bytes| room.checked_sub(bytes as u64).map(|left| room = left).is_some();
    // Double the length limit, because compressed strings expand when decoded.
    let mut reader = Reader::with_memory_accounting(bytes, longest.saturating_mul(2), &mut take);
    let parsed = parse(&mut reader);
    if reader.ran_out_of_memory() {
        Err(Unparsed::TooLong)
    } else {
        parsed.ok_or(Unparsed::Malformed)
    }
}

#[derive(Clone, Copy)]
enum Unparsed {
    TooLong,
    Malformed,
}

impl From<Unparsed> for RdbValue {
    fn from(why: Unparsed) -> RdbValue {
        match why {
            Unparsed::TooLong => RdbValue::TooLong,
            Unparsed::Malformed => RdbValue::Malformed,
        }
    }
}
