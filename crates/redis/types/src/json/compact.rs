//! Converts JSON or CBOR to compact JSON text in a streaming fashion. Building a syntax tree could
//! take a hundred times as much memory.

use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::typed_array::TypedArray;

/// Normalizes JSON to compact text. Returns `None` if it is malformed or nested too deeply.
pub(super) fn from_text(text: &[u8]) -> Option<Vec<u8>> {
    let mut compact = Vec::with_capacity(text.len());
    let mut parser = serde_json::Deserializer::from_slice(text);
    CompactJsonWriter(&mut compact).deserialize(&mut parser).ok()?;
    parser.end().ok().map(|()| compact)
}

/// Converts CBOR to compact JSON text. The caller must validate the result, because CBOR allows
/// deeper nesting and non-string keys.
pub(super) fn from_cbor(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let Compact(text) = ciborium::de::from_reader_with_recursion_limit(&mut bytes, 128).ok()?;
    bytes.is_empty().then_some(text)
}

struct Compact(Vec<u8>);

impl<'de> Deserialize<'de> for Compact {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Compact, D::Error> {
        let mut text = Vec::new();
        CompactJsonWriter(&mut text).deserialize(from).map(|()| Compact(text))
    }
}

/// A serde visitor that appends one value to a buffer as compact JSON.
pub(super) struct CompactJsonWriter<'t>(pub &'t mut Vec<u8>);

impl CompactJsonWriter<'_> {
    pub fn write_scalar<E: de::Error>(self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(self.0, &value).map_err(E::custom)
    }

    /// Appends a float, omitting the `+` from its exponent as Redis does.
    pub fn write_float<E: de::Error>(self, number: f64) -> Result<(), E> {
        let start = self.0.len();
        CompactJsonWriter(self.0).write_scalar(number)?;
        if let Some(at) = self.0[start..].iter().position(|byte| *byte == b'+') {
            self.0.remove(start + at);
        }
        Ok(())
    }

    /// Closes an array or object, removing the trailing comma after its last element.
    pub fn close_container(self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for CompactJsonWriter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for CompactJsonWriter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.write_scalar(())
    }

    fn visit_none<E: de::Error>(self) -> Result<(), E> {
        self.write_scalar(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<(), E> {
        self.write_scalar(number)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<(), E> {
        self.write_scalar(number)
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<(), E> {
        self.write_float(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.write_scalar(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while elements.next_element_seed(CompactJsonWriter(self.0))?.is_some() {
            self.0.push(b',');
        }
        self.close_container(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while members.next_key_seed(CompactJsonWriter(self.0))?.is_some() {
            self.0.push(b':');
            members.next_value_seed(CompactJsonWriter(self.0))?;
            self.0.push(b',');
        }
        self.close_container(b'}');
        Ok(())
    }

    /// Handles a tagged CBOR value, which `ciborium` presents as an enum variant holding the tag
    /// and the value.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        let (_, fields) = tagged.variant::<String>()?;
        fields.tuple_variant(2, TypedArray(self.0))
    }
}
