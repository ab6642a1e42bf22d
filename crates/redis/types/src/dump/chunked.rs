//! Reads the bulk data (the *body*) of a module-type value, such as the bit arrays of a Bloom
//! filter, in pieces of bounded size.

use std::io;
use std::ops::Range;

use super::{DumpReader, DumpedValue, PIECE, malformed};
use crate::elements::{CollectionId, CollectionPart, encode_position_suffix};
use crate::module::{CHUNK, ModuleValue, ModuleValueHeader, copy_chunk};
use crate::rdb::Object;

/// A module-type value whose bulk data, such as a Bloom filter's bit arrays, is stored in chunks.
pub struct ChunkedModuleValue<'r> {
    reader: &'r DumpReader,
    id: CollectionId,
    root: Vec<u8>,
}

impl<'r> ChunkedModuleValue<'r> {
    pub(super) fn from_root(
        reader: &'r DumpReader,
        root: Vec<u8>,
    ) -> io::Result<ChunkedModuleValue<'r>> {
        let is_valid = ModuleValueHeader::from_root(&root).is_some_and(ModuleValueHeader::is_valid);
        let id = CollectionId::from_root(&root).filter(|_| is_valid).ok_or_else(malformed)?;
        Ok(ChunkedModuleValue { reader, id, root })
    }

    pub(crate) fn header(&self) -> ModuleValueHeader<'_> {
        ModuleValueHeader::from_root(&self.root).expect("the root was checked")
    }

    /// Loads the value immediately if it is small enough to be read in one step. A larger value is
    /// read lazily.
    pub(super) fn into_value(self) -> io::Result<DumpedValue<'r>> {
        let is_short = self.header().body_length <= PIECE;
        Ok(if is_short {
            DumpedValue::Whole(self.read_object()?)
        } else {
            DumpedValue::Chunked(self)
        })
    }

    pub(super) fn read_object(&self) -> io::Result<Object> {
        ModuleValue::unpack(&self.read_packed_value()?).map(Object::Module).ok_or_else(malformed)
    }

    pub(super) fn read_packed_value(&self) -> io::Result<Vec<u8>> {
        self.header().pack(|body| self.fill(0, body))
    }

    /// Reads `range` of the body piece by piece, calling `take` with each piece's offset and bytes.
    pub(crate) fn for_each_piece(
        &self,
        range: Range<usize>,
        mut take: impl FnMut(usize, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        range.clone().step_by(PIECE).try_for_each(|at| {
            let mut piece = vec![0; PIECE.min(range.end - at)];
            self.fill(at, &mut piece)?;
            take(at, &piece)
        })
    }

    /// Copies the stored chunks into `part`, which begins at byte `at` of the body.
    fn fill(&self, at: usize, part: &mut [u8]) -> io::Result<()> {
        let key = |at: usize| {
            self.id.element_key(CollectionPart::Body, &encode_position_suffix(at as u64))
        };
        let end = (at + part.len()).next_multiple_of(CHUNK);
        let mut chunks = self.reader.elements(key(at - at % CHUNK)..key(end));
        chunks.try_for_each(|chunk| {
            copy_chunk(chunk?.as_element_ref(), at, part).ok_or_else(malformed)
        })
    }
}
