//! Encodes values of every type in the RDB format, either whole or in pieces.

use std::convert::Infallible;

use super::object::{EntryId, HashField, Object, Stream};
use super::read::{RdbDialect, kind};
use super::stream::StreamLayout;
use super::string::{write_length, write_string};
use super::{decode, module, seal, stream};
use crate::hash::LATEST_DEADLINE;
use crate::types::ValueType;

/// The RDB version of Redis 2.6. A payload carries the first version that supports its value's
/// type.
const VERSION_2_6: u16 = 6;
const VERSION_4_0: u16 = 8;
const VERSION_5_0: u16 = 9;
const VERSION_7_0: u16 = 10;
const VERSION_7_2: u16 = 11;
const VERSION_7_4: u16 = 12;
const VERSION_8_6: u16 = 13;

/// The RDB format to write, named after the oldest release that can read it. Redis and Valkey
/// encode hash field deadlines incompatibly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The Redis 6 format, which omits functions, hash field deadlines and some stream counters.
    Redis6,
    /// The Redis 7.0 format, which omits hash field deadlines and is also readable by Valkey.
    Redis7,
    Redis7_4,
    /// The Redis 8.6 format, which is the only one that preserves idempotent stream producers.
    Redis8_6,
    Valkey9,
}

impl Format {
    pub fn supports_field_expiry(self) -> bool {
        matches!(self, Format::Redis7_4 | Format::Redis8_6 | Format::Valkey9)
    }

    /// Returns the magic string and version that start an RDB file in this format.
    pub fn header(self) -> &'static [u8] {
        match self {
            Format::Redis6 => b"REDIS0009",
            Format::Redis7 => b"REDIS0010",
            Format::Redis7_4 => b"REDIS0012",
            Format::Redis8_6 => b"REDIS0013",
            Format::Valkey9 => b"VALKEY080",
        }
    }
}

/// Serializes a string as a `DUMP` payload.
pub fn encode_string(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 20);
    out.push(kind::STRING);
    write_string(&mut out, value);
    seal(out, VERSION_2_6)
}

/// Serializes a value as a `DUMP` payload, using the oldest encoding that can represent it.
pub fn encode(object: &Object) -> Vec<u8> {
    encode_with_format(object, Format::Redis8_6)
}

/// Like [`encode`], but encodes hash field deadlines for Valkey 9. A stream with idempotent
/// producers keeps its Redis encoding, so Valkey rejects it instead of losing data.
pub fn encode_for_valkey(object: &Object) -> Vec<u8> {
    if object.has_idempotent_producers() {
        encode(object)
    } else {
        encode_with_format(object, Format::Valkey9)
    }
}

/// Serializes a value in `format`, dropping anything that the format cannot represent.
pub fn encode_with_format(object: &Object, format: Format) -> Vec<u8> {
    let outline = RdbValueSummary::from_object(object, format);
    let (kind, version) = outline.rdb_type_and_version();
    let mut out = vec![kind];
    outline.write_value(object, &mut out);
    seal(out, version)
}

/// Like [`encode`], but uses at least the Redis 7.2 stream encoding, which preserves each
/// consumer's last active time.
pub fn encode_lossless(object: &Object) -> Vec<u8> {
    let stream = match object {
        Object::Stream(stream) if !stream.has_idempotent_producers() => stream,
        _ => return encode(object),
    };
    let mut out = vec![kind::STREAM_3];
    let entries = &stream.entries;
    write_length(&mut out, entries.nodes().len() as u64);
    stream::write_nodes(entries, &mut out);
    stream::write_metadata(
        stream,
        (entries.len() as u64, entries.first_id()),
        StreamLayout::Third,
        &mut out,
    );
    seal(out, VERSION_7_2)
}

/// Converts a stream payload produced by [`encode`] to the encoding of Redis 5 and 6. Returns
/// `None` for other types.
pub fn convert_stream_to_redis_6(payload: &[u8]) -> Option<Vec<u8>> {
    payload.first().filter(|kind| **kind == kind::STREAM_2)?;
    Some(encode_with_format(&decode(payload, usize::MAX).ok()?, Format::Redis6))
}

/// The counts and other properties of a value that must be known before its elements can be
/// written.
pub(super) struct RdbValueSummary {
    format: Format,
    value_type: ValueType,
    /// The number of elements in a collection, bytes in a string, or nodes in a stream.
    count: u64,
    /// Number of hash fields that have a deadline.
    pub field_deadlines: u64,
    first_deadline: Option<u64>,
    /// Number of entries, if the value is a stream.
    entries: u64,
    first_id: Option<EntryId>,
    pub has_producers: bool,
}

impl RdbValueSummary {
    pub fn new(value_type: ValueType, format: Format) -> RdbValueSummary {
        let first_deadline = None;
        let first_id = None;
        let count = 0;
        let field_deadlines = 0;
        let entries = 0;
        let has_producers = false;
        RdbValueSummary {
            format,
            value_type,
            count,
            field_deadlines,
            first_deadline,
            entries,
            first_id,
            has_producers,
        }
    }

    pub fn from_object(object: &Object, format: Format) -> RdbValueSummary {
        let mut outline = RdbValueSummary::new(object.value_type(), format);
        outline.add(object);
        outline
    }

    /// Adds the next piece of the value to the totals.
    pub fn add(&mut self, piece: &Object) {
        self.count += match piece {
            Object::String(bytes) => bytes.len(),
            Object::List(strings) | Object::Set(strings) => strings.len(),
            Object::SortedSet(members) => members.len(),
            Object::Hash(fields) => {
                let deadlines = fields.iter().filter_map(|field| field.expires_at);
                self.field_deadlines += deadlines.clone().count() as u64;
                self.first_deadline = deadlines.chain(self.first_deadline).min();
                fields.len()
            }
            Object::Stream(stream) => {
                self.has_producers |= stream.has_idempotent_producers();
                self.entries += stream.entries.len() as u64;
                self.first_id = self.first_id.or_else(|| stream.entries.first_id());
                stream.entries.nodes().len()
            }
            Object::Module(_) => 0,
        } as u64;
    }

    /// Returns the value's RDB type number and the first RDB version that supports it.
    pub fn rdb_type_and_version(&self) -> (u8, u16) {
        match (self.value_type, self.format, self.first_deadline) {
            (ValueType::String, ..) => (kind::STRING, VERSION_2_6),
            (ValueType::List, ..) => (kind::LIST, VERSION_2_6),
            (ValueType::Set, ..) => (kind::SET, VERSION_2_6),
            (ValueType::SortedSet, ..) => (kind::SORTED_SET, VERSION_4_0),
            (ValueType::Hash, Format::Redis7_4 | Format::Redis8_6, Some(_)) => {
                (kind::EXPIRING_HASH, VERSION_7_4)
            }
            // Valkey uses this type number for its own encoding of expiring hashes.
            (ValueType::Hash, Format::Valkey9, Some(_)) => {
                (kind::EXPIRING_HASH_OLD, RdbDialect::VALKEY_9)
            }
            (ValueType::Hash, ..) => (kind::HASH, VERSION_2_6),
            (ValueType::Stream, Format::Redis6, _) => (kind::STREAM_1, VERSION_5_0),
            (ValueType::Stream, Format::Redis8_6, _) if self.has_producers => {
                (kind::STREAM_4, VERSION_8_6)
            }
            (ValueType::Stream, ..) => (kind::STREAM_2, VERSION_7_0),
            (ValueType::Module(_), ..) => (kind::MODULE, VERSION_4_0),
        }
    }

    /// Writes a value that is entirely in memory.
    pub fn write_value(&self, object: &Object, out: &mut Vec<u8>) {
        match object {
            Object::String(bytes) => return write_string(out, bytes),
            Object::Module(_) => {}
            _ => self.write_header(out),
        }
        self.write_chunk(object, out);
        if let Object::Stream(stream) = object {
            self.write_stream_metadata(stream, out);
        }
    }

    pub fn write_header(&self, out: &mut Vec<u8>) {
        if let (Format::Redis7_4 | Format::Redis8_6, Some(first)) =
            (self.format, self.first_deadline)
        {
            out.extend_from_slice(&first.min(LATEST_DEADLINE).to_le_bytes());
        }
        write_length(out, self.count);
    }

    pub fn write_chunk(&self, chunk: &Object, out: &mut Vec<u8>) {
        match chunk {
            Object::String(bytes) => out.extend_from_slice(bytes),
            Object::List(strings) | Object::Set(strings) => {
                strings.iter().for_each(|string| write_string(out, string));
            }
            Object::SortedSet(members) => {
                for (member, score) in members {
                    write_string(out, member);
                    out.extend_from_slice(&score.to_le_bytes());
                }
            }
            Object::Hash(fields) => fields.iter().for_each(|field| self.write_field(field, out)),
            Object::Stream(stream) => stream::write_nodes(&stream.entries, out),
            Object::Module(value) => {
                let Ok(()) = module::write(value.header(), out, |range, out| {
                    // Reserve slack for the trailing fields, so that they do not cause the buffer
                    // to double.
                    out.reserve_exact(range.len() + 128);
                    out.extend_from_slice(&value.body()[range]);
                    Ok::<(), Infallible>(())
                });
            }
        }
    }

    /// Writes the counters, groups and producers that follow a stream's entries.
    pub fn write_stream_metadata(&self, state: &Stream, out: &mut Vec<u8>) {
        stream::write_metadata(state, (self.entries, self.first_id), self.stream_layout(), out);
    }

    /// Writes only the counters that follow a stream's entries.
    pub fn write_stream_counters(&self, counters: &Stream, out: &mut Vec<u8>) {
        stream::write_counters(counters, (self.entries, self.first_id), self.stream_layout(), out);
    }

    pub fn stream_layout(&self) -> StreamLayout {
        match self.rdb_type_and_version().0 {
            kind::STREAM_1 => StreamLayout::First,
            kind::STREAM_4 => StreamLayout::Fourth,
            _ => StreamLayout::Second,
        }
    }

    fn write_field(&self, field: &HashField, out: &mut Vec<u8>) {
        if let (Format::Redis7_4 | Format::Redis8_6, Some(first)) =
            (self.format, self.first_deadline)
        {
            let distance = |at: u64| at.min(LATEST_DEADLINE) - first.min(LATEST_DEADLINE);
            write_length(out, field.expires_at.map_or(0, |at| distance(at) + 1));
        }
        write_string(out, &field.name);
        write_string(out, &field.value);
        if let (Format::Valkey9, Some(_)) = (self.format, self.first_deadline) {
            out.extend_from_slice(&field.expires_at.unwrap_or(u64::MAX).to_le_bytes());
        }
    }
}
