//! The record formats of module-type values.
//!
//! ```text
//!  packed   type u8 │                        length of the body, varint │ state │ body
//!  root     type u8 │ slot tag │ number u64 │ length of the body, varint │ state
//!  chunk    512 bytes of the body, by the position of the first; zeros fill the last one
//!  patch    the bits that have changed since the chunk was written, see `patch`
//! ```
//!
//! A missing chunk reads as zeros, so a newly created body takes no space regardless of its length.

use aryavarth_resp::{Command, cmd};

use super::patch::{ChunkPatch, PATCH_OFFSET};
use crate::elements::{
    CollectionId, CollectionPart, Element, ElementRef, ElementSink, ElementSplitStatus,
    PrimaryPartRange, decode_position_suffix, encode_position_suffix, root,
};
use crate::packing::{read_length, write_varint};
use crate::rdb::{self, ModuleField};
use crate::types::ModuleType;

/// Length of a chunk, in bytes.
pub const CHUNK: usize = 512;
pub const CHUNKS: PrimaryPartRange = PrimaryPartRange::only(CollectionPart::Body);
/// Size in bytes up to which a module value's bulk data is always stored in its key's record,
/// rather than in separate chunks.
pub const MAX_INLINE_BODY_LENGTH: usize = 700;
/// Maximum length of a module value's bulk data, in bytes. It is chosen so that the encoded value
/// and its `DUMP` payload stay below 512 MiB.
pub const MAX_BODY: usize = 511 << 20;
/// Approximate size in bytes of a command that loads one chunk, excluding the key and the chunk
/// itself.
const COMMAND_OVERHEAD: usize = 64;

/// The metadata of a module-type value: its type, its encoded state and the length of its bulk
/// data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleValueHeader<'a> {
    pub module_type: ModuleType,
    pub body_length: usize,
    pub state: &'a [u8],
}

impl<'a> ModuleValueHeader<'a> {
    /// Splits a packed value into its header and body. Returns `None` if it is malformed or its
    /// type is unknown.
    pub fn from_packed(packed: &'a [u8]) -> Option<(ModuleValueHeader<'a>, &'a [u8])> {
        let all = ModuleValueHeader::read(*packed.first()?, &packed[1..])?;
        let (state, body) = all.state.split_at(all.state.len().checked_sub(all.body_length)?);
        Some((ModuleValueHeader { state, ..all }, body))
    }

    pub fn from_root(root: &'a [u8]) -> Option<ModuleValueHeader<'a>> {
        ModuleValueHeader::read(*root.first()?, root.get(root::LENGTH..)?)
    }

    fn read(number: u8, mut rest: &'a [u8]) -> Option<ModuleValueHeader<'a>> {
        let body_length = read_length(&mut rest).filter(|length| *length <= MAX_BODY)?;
        Some(ModuleValueHeader {
            module_type: ModuleType::from_number(number)?,
            body_length,
            state: rest,
        })
    }

    /// Returns whether the state is valid for its type and consistent with the body length.
    pub fn is_valid(self) -> bool {
        self.body_length <= MAX_BODY
            && (self.module_type.functions().body_length)(self.state) == Some(self.body_length)
    }

    /// Encodes the part of the packed value that precedes the body.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.module_type.info().number];
        write_varint(&mut bytes, self.body_length as u64);
        bytes.extend_from_slice(self.state);
        bytes
    }

    pub fn encode_root(self, id: CollectionId) -> Vec<u8> {
        id.encode_module_root(&self.encode())
    }

    /// Builds the packed value, calling `fill` to populate its zero-initialized body.
    pub fn pack<E>(self, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Vec<u8>, E> {
        let mut packed = self.encode();
        let start = packed.len();
        packed.resize(start + self.body_length, 0);
        fill(&mut packed[start..]).map(|()| packed)
    }

    /// Assembles the packed value from its body chunks. Returns `None` if a chunk is malformed.
    pub fn pack_from_chunks(self, mut chunks: impl Iterator<Item = Element>) -> Option<Vec<u8>> {
        self.pack(|body| {
            chunks.try_for_each(|it| copy_chunk(it.as_element_ref(), 0, body)).ok_or(())
        })
        .ok()
    }

    /// Returns whether to send this value as [commands](ModuleValueHeader::restore_commands) that
    /// each load one chunk. The type must support such commands, and together they must be smaller
    /// than the whole value. `chunks` is the number of chunks to send.
    pub fn should_restore_in_chunks(self, key: &[u8], chunks: u64) -> bool {
        let length = chunks.saturating_mul((CHUNK + key.len() + COMMAND_OVERHEAD) as u64);
        self.module_type.functions().loader.is_some() && length < self.body_length as u64
    }

    /// Returns the commands that recreate the value at `key` from its chunks, which must be in
    /// order. Returns `None` if the type has no loader or the value is malformed.
    pub fn restore_commands(self, key: &[u8], chunks: &[Element]) -> Option<Vec<Command>> {
        let loader = self.module_type.functions().loader.filter(|_| self.is_valid())?;
        let starts = chunks.iter().map(|it| chunk_start(it.as_element_ref()));
        let starts = starts.collect::<Option<Vec<usize>>>()?;
        let mut commands = vec![cmd("DEL").arg(key), (loader.create)(key, self.state)];
        for field in rdb::module::rdb_fields(self) {
            let ModuleField::Body(range) = field else { continue };
            // Search for the chunks of each field separately, because one chunk may overlap several
            // fields.
            let first = starts.partition_point(|start| *start + CHUNK <= range.start);
            let end = starts.partition_point(|start| *start < range.end);
            let have_same_start = |a: &Element, b: &Element| {
                chunk_start(a.as_element_ref()) == chunk_start(b.as_element_ref())
            };
            for patched in chunks.get(first..end)?.chunk_by(have_same_start) {
                let start = chunk_start(patched[0].as_element_ref())?;
                let mut bytes = [0; CHUNK];
                patched
                    .iter()
                    .try_for_each(|it| copy_chunk(it.as_element_ref(), start, &mut bytes))?;
                let from = start.max(range.start);
                let to = (start + CHUNK).min(range.end);
                commands.push((loader.fill)(key, from, &bytes[from - start..to - start]));
            }
        }
        Some(commands)
    }
}

/// A complete module-type value in memory, which is guaranteed to be
/// [valid](ModuleValueHeader::is_valid).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleValue {
    module_type: ModuleType,
    state: Vec<u8>,
    body: Vec<u8>,
}

impl ModuleValue {
    pub fn new(module_type: ModuleType, state: Vec<u8>, body: Vec<u8>) -> Option<ModuleValue> {
        Some(ModuleValue { module_type, state, body }).filter(|value| value.header().is_valid())
    }

    pub fn header(&self) -> ModuleValueHeader<'_> {
        ModuleValueHeader {
            module_type: self.module_type,
            body_length: self.body.len(),
            state: &self.state,
        }
    }

    pub fn body(&self) -> &[u8] {
        &self.body
    }

    pub(crate) fn unpack(packed: &[u8]) -> Option<ModuleValue> {
        let (header, body) = ModuleValueHeader::from_packed(packed)?;
        ModuleValue::new(header.module_type, header.state.to_vec(), body.to_vec())
    }

    pub(crate) fn pack(&self) -> Vec<u8> {
        [&self.header().encode(), self.body()].concat()
    }
}

/// Calls `put` for each non-zero chunk of `body`, unless the body is short enough to stay inline.
pub(crate) fn split_body_into_chunks(body: &[u8], put: &mut ElementSink<'_>) -> ElementSplitStatus {
    if body.len() <= MAX_INLINE_BODY_LENGTH {
        return ElementSplitStatus::No;
    }
    nonzero_chunks(body).for_each(|(at, chunk)| {
        put(CollectionPart::Body, &encode_position_suffix(at as u64), &chunk)
    });
    ElementSplitStatus::Yes
}

/// Iterates over the non-zero chunks of `body`, together with their offsets.
pub(super) fn nonzero_chunks(body: &[u8]) -> impl Iterator<Item = (usize, [u8; CHUNK])> {
    let chunks = body.chunks(CHUNK).map(|bytes| {
        let mut chunk = [0; CHUNK];
        chunk[..bytes.len()].copy_from_slice(bytes);
        chunk
    });
    (0..).step_by(CHUNK).zip(chunks).filter(|(_, chunk)| *chunk != [0; CHUNK])
}

/// Returns the body offset of the chunk that this element stores or patches, or `None` if the
/// element is malformed.
pub(crate) fn chunk_start(chunk: ElementRef<'_>) -> Option<usize> {
    let start = usize::try_from(decode_position_suffix(chunk.suffix())?).ok()?;
    let is_valid = match start % CHUNK {
        0 => chunk.value.len() == CHUNK,
        PATCH_OFFSET => ChunkPatch::decode(chunk.value).is_some(),
        _ => false,
    };
    (is_valid && start < MAX_BODY).then_some(start - start % CHUNK)
}

/// Copies a stored chunk into `destination`, which holds the value's bulk data starting at
/// `body_offset`. Only the overlapping bytes are copied.
///
/// The element may also be a patch, which is a list of bits to flip. In that case, its chunk must
/// already have been copied. Returns `None` if the element is malformed or does not overlap
/// `destination`.
pub(crate) fn copy_chunk(
    chunk: ElementRef<'_>,
    body_offset: usize,
    destination: &mut [u8],
) -> Option<()> {
    let start = chunk_start(chunk)?;
    let from = start.max(body_offset);
    let to = (start + CHUNK).min(body_offset + destination.len());
    (from < to).then(|| match ChunkPatch::decode(chunk.value) {
        Some(patch) => {
            let bits =
                patch.flipped_bits().filter(|(byte, _)| (from..to).contains(&(start + byte)));
            bits.for_each(|(byte, mask)| destination[start + byte - body_offset] ^= mask);
        }
        None => destination[from - body_offset..to - body_offset]
            .copy_from_slice(&chunk.value[from - start..to - start]),
    })
}
