//! Converts a suggestion dictionary of Redis's search module into the sorted set that
//! [represents it here](crate::suggestions).
//!
//! ```text
//!  count │ text, weight, payload │ …        module fields; each string has a terminator byte
//! ```

use super::module::{ModuleReader, module_type_id};
use super::object::Object;
use super::string::Reader;
use crate::suggestions::{MARKER, REDIS_TYPE_NAME, SuggestionText};

pub(super) const TYPE_ID: u64 = module_type_id(REDIS_TYPE_NAME, 1);

/// Reads the dictionary that follows [`TYPE_ID`].
pub(super) fn read(reader: &mut Reader<'_>) -> Option<Object> {
    let count = ModuleReader::new(TYPE_ID, reader).read_unsigned()?;
    let object = read_piece(count, true, reader)?;
    ModuleReader::new(TYPE_ID, reader).read_end_marker()?;
    Some(object)
}

/// Reads `count` suggestions. The first piece of a dictionary also receives its marker.
pub(super) fn read_piece(count: u64, is_first: bool, reader: &mut Reader<'_>) -> Option<Object> {
    let mut fields = ModuleReader::new(TYPE_ID, reader);
    let mut members = Vec::from_iter(is_first.then(|| (MARKER.to_vec(), 0.0)));
    for _ in 0..count {
        let text = fields.read_string()?;
        let weight = fields.read_double()? as f32;
        let payload = fields.read_string()?;
        let text = SuggestionText::new(text.split_last()?.1)?;
        // The reader has accounted for each string once, but the members repeat the text.
        fields.reserve_memory(2 * text.as_bytes().len() + payload.len())?;
        let encoded = text.encode(weight, payload.split_last()?.1);
        members.extend(encoded.into_iter().map(|member| (member, 0.0)));
    }
    Some(Object::SortedSet(members))
}
