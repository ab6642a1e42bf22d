//! The JSON document type. A document is stored as compact text, so reading all of it requires no
//! parsing. A large document is stored as a [`tree`].
//!
//! In an RDB file, a document is a single string, which contains JSON text in encoding version 3
//! and CBOR in version 4.

mod compact;
#[cfg(test)]
mod tests;
pub mod tree;
mod typed_array;

use aryavarth::ValueTag;

use crate::module::{DataType, ModuleValueHeader};
use crate::rdb::{ModuleField, ModuleReader};
use crate::types::{TypeInfo, is_module, is_root};

const CBOR_VERSION: u16 = 4;
/// Upper bound on the bytes of JSON text produced per byte of CBOR. The worst case is 16-bit
/// floats.
const MAX_CBOR_EXPANSION: usize = 10;
/// Upper bound on the factor by which JSON text can grow when it is normalized.
const MAX_JSON_EXPANSION: usize = 4;

/// A JSON document, held as compact text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json(pub Vec<u8>);

impl Json {
    /// Encodes a document's text as a stored record. The header consists of the type number and a
    /// body length of 0.
    pub fn encode_record(text: &[u8]) -> Vec<u8> {
        [&[Json::INFO.number, 0], text].concat()
    }

    /// Returns the length of the longest JSON document that can be loaded from an RDB file or a
    /// `RESTORE` payload using at most `memory` bytes.
    pub fn max_loadable_text_length(memory: u64) -> u64 {
        // `read_rdb` needs memory for the input, its normalized text and the encoded value.
        // Subtract a margin, because the reader rounds small reservations up to 1 MiB.
        memory.saturating_sub(2 << 20) / (MAX_JSON_EXPANSION as u64 + 2)
    }

    pub fn record_length(text_length: usize) -> usize {
        2 + text_length
    }
}

impl DataType for Json {
    const INFO: TypeInfo = TypeInfo::new(9, "ReJSON-RL").with_summary_command("JSON.GET");
    const RDB_VERSION: u16 = 3;

    fn decode(state: &[u8]) -> Option<Json> {
        // Accept input that differs from its normalized form, because it may have been written by a
        // release that formats floats differently.
        compact::from_text(state).map(Json)
    }

    fn decode_stored(state: &[u8]) -> Option<Json> {
        Some(Json(state.to_vec()))
    }

    fn encode(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn read_rdb(from: &mut ModuleReader<'_, '_>) -> Option<Json> {
        let bytes = from.read_string()?;
        let text = match from.version() {
            // Normalizing can expand the text. The worst case is `1e15`, which becomes
            // `1000000000000000.0`.
            Json::RDB_VERSION => from
                .reserve_memory(MAX_JSON_EXPANSION * bytes.len())
                .and_then(|()| compact::from_text(&bytes)),
            CBOR_VERSION => {
                from.reserve_memory(MAX_CBOR_EXPANSION * bytes.len())?;
                compact::from_cbor(&bytes)
            }
            _ => None,
        }?;
        // Also charge for the memory needed to encode and validate the state.
        from.reserve_memory(text.len()).map(|()| Json(text))
    }

    fn write_rdb(&self) -> Vec<ModuleField> {
        vec![ModuleField::String(self.encode())]
    }
}

/// Returns the compact JSON text if this record holds an entire document.
pub fn document_text(tag: ValueTag, value: &[u8]) -> Option<&[u8]> {
    if !is_module(tag) || is_root(tag) || value.first() != Some(&Json::INFO.number) {
        return None;
    }
    ModuleValueHeader::from_packed(value).map(|(header, _)| header.state)
}
