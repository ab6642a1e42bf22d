//! Writes a value of any type.

use super::object::{Field, Object};
use super::read::kind;
use super::stream::Layout;
use super::string::{write_length, write_string};
use super::{decode, seal, stream};

/// The versions of the first releases with a type: Redis 2.6, 4.0, 5.0, 7.0 and 7.4.
const VERSION_2_6: u16 = 6;
const VERSION_4_0: u16 = 8;
const VERSION_5_0: u16 = 9;
const VERSION_7_0: u16 = 10;
const VERSION_7_4: u16 = 12;

/// Serialises a string.
pub fn encode_string(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 20);
    out.push(kind::STRING);
    write_string(&mut out, value);
    seal(out, VERSION_2_6)
}

/// Serialises a value.
pub fn encode(object: &Object) -> Vec<u8> {
    let mut out = Vec::new();
    let version = match object {
        Object::String(value) => return encode_string(value),
        Object::List(items) => write_strings(&mut out, kind::LIST, items),
        Object::Set(members) => write_strings(&mut out, kind::SET, members),
        Object::SortedSet(members) => {
            out.push(kind::SORTED_SET);
            write_length(&mut out, members.len() as u64);
            for (member, score) in members {
                write_string(&mut out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
            VERSION_4_0
        }
        Object::Hash(fields) => write_hash(&mut out, fields),
        Object::Stream(entries) => {
            out.push(kind::STREAM_2);
            stream::write(entries, Layout::Second, &mut out);
            VERSION_7_0
        }
    };
    seal(out, version)
}

/// The payload of a stream in the form of Redis 5 and 6, from what [`encode`] returns. `None` for other types.
pub fn stream_for_redis_6(payload: &[u8]) -> Option<Vec<u8>> {
    payload.first().filter(|kind| **kind == kind::STREAM_2)?;
    let Object::Stream(entries) = decode(payload, usize::MAX).ok()? else { return None };
    let mut out = vec![kind::STREAM_1];
    stream::write(&entries, Layout::First, &mut out);
    Some(seal(out, VERSION_5_0))
}

fn write_strings(out: &mut Vec<u8>, kind: u8, strings: &[Vec<u8>]) -> u16 {
    out.push(kind);
    write_length(out, strings.len() as u64);
    strings.iter().for_each(|string| write_string(out, string));
    VERSION_2_6
}

fn write_hash(out: &mut Vec<u8>, fields: &[Field]) -> u16 {
    let first = fields.iter().filter_map(|field| field.expires_at).min();
    match first {
        None => out.push(kind::HASH),
        Some(first) => {
            out.push(kind::EXPIRING_HASH);
            out.extend_from_slice(&first.to_le_bytes());
        }
    }
    write_length(out, fields.len() as u64);
    for field in fields {
        if let Some(first) = first {
            // The distance from the first deadline, plus one.
            write_length(out, field.expires_at.map_or(0, |at| (at - first).saturating_add(1)));
        }
        write_string(out, &field.name);
        write_string(out, &field.value);
    }
    if first.is_some() { VERSION_7_4 } else { VERSION_2_6 }
}
