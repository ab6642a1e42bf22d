//! Decodes CBOR typed arrays (RFC 8746), which consist of a tag for the element type and the
//! little-endian bytes of all elements.

use std::fmt;

use half::{bf16, f16};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::compact::CompactJsonWriter;

/// The Redis-specific CBOR tag for an array of bfloat16 values.
const BFLOAT16: u64 = 0x10000;

/// A serde visitor that appends a CBOR typed array to a buffer as JSON.
pub(super) struct TypedArray<'t>(pub &'t mut Vec<u8>);

impl TypedArray<'_> {
    fn append<const N: usize, E: de::Error>(
        self,
        bytes: &[u8],
        element: impl Fn(CompactJsonWriter<'_>, [u8; N]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (elements, []) = bytes.as_chunks() else { return Err(E::custom("partial element")) };
        self.0.push(b'[');
        for bytes in elements {
            element(CompactJsonWriter(self.0), *bytes)?;
            self.0.push(b',');
        }
        CompactJsonWriter(self.0).close_container(b']');
        Ok(())
    }
}

impl<'de> Visitor<'de> for TypedArray<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a tag and bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let (Some(tag), Some(Bytes(bytes))) = (fields.next_element()?, fields.next_element()?)
        else {
            return Err(de::Error::custom("missing field"));
        };
        match tag {
            64 => self.append(&bytes, |to, it| to.write_scalar(u8::from_le_bytes(it))),
            69 => self.append(&bytes, |to, it| to.write_scalar(u16::from_le_bytes(it))),
            70 => self.append(&bytes, |to, it| to.write_scalar(u32::from_le_bytes(it))),
            71 => self.append(&bytes, |to, it| to.write_scalar(u64::from_le_bytes(it))),
            72 => self.append(&bytes, |to, it| to.write_scalar(i8::from_le_bytes(it))),
            77 => self.append(&bytes, |to, it| to.write_scalar(i16::from_le_bytes(it))),
            78 => self.append(&bytes, |to, it| to.write_scalar(i32::from_le_bytes(it))),
            79 => self.append(&bytes, |to, it| to.write_scalar(i64::from_le_bytes(it))),
            84 => self
                .append(&bytes, |to, it| to.write_float(shortest(f16::from_le_bytes(it).into()))),
            85 => self.append(&bytes, |to, it| to.write_float(shortest(f32::from_le_bytes(it)))),
            86 => self.append(&bytes, |to, it| to.write_float(f64::from_le_bytes(it))),
            BFLOAT16 => self
                .append(&bytes, |to, it| to.write_float(shortest(bf16::from_le_bytes(it).into()))),
            _ => Err(de::Error::custom("unknown tag")),
        }
    }
}

/// Widens an `f32` through its shortest decimal representation, giving 0.1 rather than
/// 0.10000000149011612.
fn shortest(number: f32) -> f64 {
    format!("{number:e}").parse().unwrap_or(number.into())
}

struct Bytes(Vec<u8>);

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        from.deserialize_byte_buf(Bytes(Vec::new()))
    }
}

impl Visitor<'_> for Bytes {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
        Ok(Bytes(bytes))
    }
}
