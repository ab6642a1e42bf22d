//! The RDB encoding of module-type values.
//!
//! ```text
//!  id │ kind, field │ kind, field │ … │ 0        id: a name of 9 × 6 bits, and a version of 10 bits
//! ```

use std::borrow::Cow;
use std::ops::Range;

use super::string::{Reader, write_length, write_string};
use crate::module::{ModuleValue, ModuleValueHeader};
use crate::types::ModuleType;

/// The field type code that terminates a module value.
pub(super) const END: u64 = 0;
pub(super) const SIGNED: u64 = 1;
pub(super) const UNSIGNED: u64 = 2;
pub(super) const FLOAT: u64 = 3;
pub(super) const DOUBLE: u64 = 4;
pub(super) const STRING: u64 = 5;
/// An internal field type for a string that was moved to a temporary file. The string's length
/// follows it. Only [`read_spooled_value`] accepts this type, which is invalid in real files and
/// payloads.
pub(super) const SPOOLED: u64 = 63;

/// The alphabet of module type names, whose characters are encoded in 6 bits each.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_LENGTH: usize = 9;
const VERSION_BITS: usize = 10;

/// One field of a module value in the RDB format.
#[derive(Clone, Debug, PartialEq)]
pub enum ModuleField {
    /// An unsigned integer. Redis uses this field type for signed integers too.
    Unsigned(u64),
    Double(f64),
    String(Vec<u8>),
    /// A string field that holds this byte range of the value's body.
    Body(Range<usize>),
}

/// Reads the [fields](ModuleField) of a module value. Each method returns `None` if the next field
/// has a different type or exceeds a limit.
pub struct ModuleReader<'r, 'a> {
    reader: &'r mut Reader<'a>,
    version: u16,
    body: Vec<u8>,
    /// The total length of the [`SPOOLED`] strings read so far, or `None` if this reader does not
    /// accept such strings.
    spooled: Option<usize>,
}

impl<'r, 'a> ModuleReader<'r, 'a> {
    pub(super) fn new(id: u64, reader: &'r mut Reader<'a>) -> ModuleReader<'r, 'a> {
        ModuleReader { reader, version: encoding_version(id), body: Vec::new(), spooled: None }
    }

    /// Returns the encoding version with which the value was written.
    pub fn version(&self) -> u16 {
        self.version
    }

    pub fn read_unsigned(&mut self) -> Option<u64> {
        self.field(UNSIGNED)?.read_length()
    }

    pub fn read_double(&mut self) -> Option<f64> {
        self.field(DOUBLE)?.read_array().map(f64::from_le_bytes)
    }

    pub fn read_string(&mut self) -> Option<Cow<'a, [u8]>> {
        self.field(STRING)?.read_string()
    }

    /// Reserves memory for an allocation other than the strings being read. Call this before
    /// allocating.
    pub fn reserve_memory(&mut self, bytes: usize) -> Option<()> {
        self.reader.reserve_memory(bytes)
    }

    /// Reads a string field, appends it to the value's body, and returns its length.
    pub fn read_string_into_body(&mut self) -> Option<usize> {
        let bytes = match (self.reader.read_length()?, &mut self.spooled) {
            (STRING, _) => self.reader.read_string()?,
            (SPOOLED, Some(total)) => {
                let length = usize::try_from(self.reader.read_length()?).ok()?;
                *total += length;
                return Some(length);
            }
            _ => return None,
        };
        // Reserve memory for the copy that is appended to `body`. The reader has only accounted for
        // the original string.
        self.reader.reserve_memory(bytes.len())?;
        self.body.reserve_exact(bytes.len());
        self.body.extend_from_slice(&bytes);
        Some(bytes.len())
    }

    pub(super) fn read_end_marker(&mut self) -> Option<()> {
        self.field(END).map(drop)
    }

    fn field(&mut self, kind: u64) -> Option<&mut Reader<'a>> {
        (self.reader.read_length()? == kind).then_some(self.reader)
    }
}

pub(crate) const fn module_type_id(name: &str, version: u16) -> u64 {
    assert!(name.len() == NAME_LENGTH, "the name of a module type has 9 characters: add `-`");
    assert!(version >> VERSION_BITS == 0, "the version is too high");
    let mut id = 0;
    let mut place = 0;
    while place < NAME_LENGTH {
        let mut letter = 0;
        while LETTERS[letter] != name.as_bytes()[place] {
            letter += 1;
            assert!(letter < LETTERS.len(), "a name has only letters, digits, `-` and `_`");
        }
        (id, place) = (id << 6 | letter as u64, place + 1);
    }
    id << VERSION_BITS | version as u64
}

/// Extracts the type name, such as `ReJSON-RL`, from a module type ID.
pub(super) fn module_type_name(id: u64) -> String {
    let letter = |place| LETTERS[(id >> (VERSION_BITS + 6 * place)) as usize & 63];
    (0..NAME_LENGTH).rev().map(|place| char::from(letter(place))).collect()
}

pub(super) fn encoding_version(id: u64) -> u16 {
    (id % (1 << VERSION_BITS)) as u16
}

/// Returns the supported module type named by `id`, ignoring its version.
pub(super) fn find_module_type(id: u64) -> Option<ModuleType> {
    ModuleType::all().find(|it| (it.functions().rdb_id ^ id) >> VERSION_BITS == 0)
}

/// Reads the module value that follows its type ID. Returns `None` if it is malformed or its type
/// or version is unknown.
pub(super) fn read(id: u64, reader: &mut Reader<'_>) -> Option<ModuleValue> {
    let module_type = find_module_type(id)?;
    let mut fields = ModuleReader::new(id, reader);
    let state = (module_type.functions().read_rdb)(&mut fields)?;
    fields.read_end_marker()?;
    ModuleValue::new(module_type, state, fields.body)
}

/// Reads a module value whose trailing strings were moved to a temporary file (see [`SPOOLED`]).
/// Returns the validated state, the body bytes that precede those strings, and the total body
/// length.
pub(super) fn read_spooled_value(
    id: u64,
    reader: &mut Reader<'_>,
) -> Option<(Vec<u8>, Vec<u8>, usize)> {
    let module_type = find_module_type(id)?;
    let mut fields = ModuleReader { spooled: Some(0), ..ModuleReader::new(id, reader) };
    let state = (module_type.functions().read_rdb)(&mut fields)?;
    fields.read_end_marker()?;
    let body_length = fields.body.len() + fields.spooled?;
    let is_valid = ModuleValueHeader { module_type, body_length, state: &state }.is_valid();
    is_valid.then_some((state, fields.body, body_length))
}

/// Returns the RDB fields of a module value, whose header must be
/// [valid](ModuleValueHeader::is_valid).
pub(crate) fn rdb_fields(header: ModuleValueHeader<'_>) -> Vec<ModuleField> {
    (header.module_type.functions().write_rdb)(header.state).expect("the state is valid")
}

/// Writes a module value, whose header must be valid. `append` adds a range of the body to `out`
/// and may also drain that buffer.
pub(super) fn write<E>(
    header: ModuleValueHeader<'_>,
    out: &mut Vec<u8>,
    mut append: impl FnMut(Range<usize>, &mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    write_length(out, header.module_type.functions().rdb_id);
    for field in rdb_fields(header) {
        match field {
            ModuleField::Unsigned(number) => {
                write_length(out, UNSIGNED);
                write_length(out, number);
            }
            ModuleField::Double(number) => {
                write_length(out, DOUBLE);
                out.extend_from_slice(&number.to_le_bytes());
            }
            ModuleField::String(bytes) => {
                write_length(out, STRING);
                write_string(out, &bytes);
            }
            ModuleField::Body(range) => {
                write_length(out, STRING);
                write_length(out, range.len() as u64);
                append(range, out)?;
            }
        }
    }
    write_length(out, END);
    Ok(())
}
