//! One entry in the table of types: a type's metadata and its functions for working on stored
//! bytes.

use super::value_type::{ModuleType, ValueType};
use super::{Collection, RedisConvertible, ValueSplitOutcome, encode_expiring_hash};
use crate::elements::{CompactEncoding, Element, ElementSink, PrimaryPartRange};
use crate::module::{ChunkLoader, DataType};
use crate::rdb::{self, ModuleField, ModuleReader, Object};
use crate::validity::{ValueValidationError, ensure_valid};

/// Descriptive metadata about a value type, for use by commands and tools.
#[derive(Clone, Copy, Debug)]
pub struct TypeInfo {
    pub number: u8,
    /// The name that `TYPE` returns. A module type's name also identifies it in RDB files, so it
    /// must be exactly 9 characters from letters, digits, `-` and `_`.
    pub name: &'static str,
    pub length: Option<LengthCommand>,
    /// The command whose reply the console displays as the summary of a module-type value. The key
    /// must be its only argument.
    pub summary_command: Option<&'static str>,
    /// The encoding that `OBJECT ENCODING` reports for this type. It does not apply to strings or
    /// to small collections.
    pub encoding: &'static str,
}

/// The command with which clients query the length of a value of this type.
#[derive(Clone, Copy, Debug)]
pub struct LengthCommand {
    /// The name of a command that takes only the key and returns the length, such as `LLEN`.
    pub command: &'static str,
    /// The plural noun for what the length counts, such as "items" or "bytes".
    pub unit: &'static str,
}

impl TypeInfo {
    pub const fn new(number: u8, name: &'static str) -> TypeInfo {
        TypeInfo { number, name, length: None, summary_command: None, encoding: "raw" }
    }

    pub const fn with_length_command(self, command: &'static str, unit: &'static str) -> TypeInfo {
        TypeInfo { length: Some(LengthCommand { command, unit }), ..self }
    }

    pub const fn with_summary_command(self, command: &'static str) -> TypeInfo {
        TypeInfo { summary_command: Some(command), ..self }
    }

    pub const fn with_encoding(self, encoding: &'static str) -> TypeInfo {
        TypeInfo { encoding, ..self }
    }
}

pub struct TypeDescriptor {
    pub value_type: ValueType,
    pub info: TypeInfo,
    pub(super) functions: TypeFunctions,
}

pub(super) enum TypeFunctions {
    String,
    Collection(CollectionFunctions),
    Module(ModuleFunctions),
}

/// Type-erased versions of the [`RedisConvertible`] methods, which operate on packed bytes.
pub(super) struct CollectionFunctions {
    pub encoding: fn(&[u8]) -> Option<&'static str>,
    pub admit: fn(Vec<u8>) -> Result<Vec<u8>, ValueValidationError>,
    pub scatter: fn(&[u8], &mut ElementSink<'_>) -> Option<ValueSplitOutcome>,
    pub unpack: fn(&[u8]) -> Option<Object>,
    pub pack: fn(Object) -> Option<Vec<u8>>,
    pub parts: PrimaryPartRange,
    pub gather: Gather,
}

type Gather = fn(&mut dyn Iterator<Item = Element>, Option<CompactEncoding>) -> Option<Vec<u8>>;

type Normalize = fn(&[u8]) -> Option<(Vec<u8>, usize)>;

/// Type-erased versions of the [`DataType`] methods, which operate on an encoded state.
pub(crate) struct ModuleFunctions {
    /// The module type ID in RDB files, which encodes the type's name and version.
    pub rdb_id: u64,
    pub body_length: fn(&[u8]) -> Option<usize>,
    /// Converts the encoded state of a module-type value to its canonical form. Returns the new
    /// encoding and the length of the value's body.
    pub normalize: Normalize,
    pub read_rdb: fn(&mut ModuleReader<'_, '_>) -> Option<Vec<u8>>,
    pub write_rdb: fn(&[u8]) -> Option<Vec<ModuleField>>,
    pub loader: Option<ChunkLoader>,
}

impl TypeDescriptor {
    pub const fn string(info: TypeInfo) -> TypeDescriptor {
        TypeDescriptor { value_type: ValueType::String, info, functions: TypeFunctions::String }
    }

    pub const fn collection<C: RedisConvertible>(info: TypeInfo) -> TypeDescriptor {
        assert!(C::TYPE.number() == info.number);
        let functions = TypeFunctions::Collection(CollectionFunctions {
            encoding: |bytes| C::decode(bytes).map(|value| value.encoding()),
            admit: |mut bytes| {
                let value = C::decode(&bytes).ok_or(ValueValidationError::Malformed)?;
                ensure_valid(is_canonical(&value, &bytes), ValueValidationError::Malformed)?;
                bytes.clear();
                value.admit()?.encode(&mut bytes);
                Ok(bytes)
            },
            scatter: |bytes, put| Some(ValueSplitOutcome::from_collection(&C::decode(bytes)?, put)),
            unpack: |bytes| C::decode(bytes).map(C::into_object),
            pack: |object| {
                let mut bytes = Vec::new();
                C::from_object(object)?.encode(&mut bytes);
                Some(bytes)
            },
            parts: PrimaryPartRange { main: C::MAIN, last: C::LAST },
            gather: |elements, encoding| {
                let mut bytes = Vec::new();
                encoding.into_iter().fold(C::gather(elements)?, C::into_compact).encode(&mut bytes);
                Some(bytes)
            },
        });
        TypeDescriptor { value_type: C::TYPE, info, functions }
    }

    pub const fn module<T: DataType>() -> TypeDescriptor {
        assert!(T::INFO.number >= ModuleType::FIRST_NUMBER, "numbers of module types begin at 8");
        let functions = TypeFunctions::Module(ModuleFunctions {
            rdb_id: rdb::module::module_type_id(T::INFO.name, T::RDB_VERSION),
            body_length: |state| T::decode(state).map(|value| value.body_length()),
            normalize: |state| T::decode(state).map(|value| (value.encode(), value.body_length())),
            read_rdb: |reader| T::read_rdb(reader).map(|value| value.encode()),
            write_rdb: |state| T::decode_stored(state).map(|value| value.write_rdb()),
            loader: T::LOADER,
        });
        TypeDescriptor {
            value_type: ValueType::Module(ModuleType(T::INFO.number)),
            info: T::INFO,
            functions,
        }
    }
}

/// Returns whether `bytes` is the canonical encoding of `value`, ignoring any embedded key
/// deadline.
fn is_canonical<C: Collection>(value: &C, bytes: &[u8]) -> bool {
    let mut again = Vec::with_capacity(bytes.len());
    value.encode(&mut again);
    match encode_expiring_hash(C::TYPE.tag(), bytes, None) {
        Some((bytes, _)) => bytes == again,
        None => bytes == again,
    }
}
