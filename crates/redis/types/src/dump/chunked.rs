//! Reads the body of a module-type value, such as a Bloom filter, in bounded pieces.

use std::io;
use std::ops::Range;

use super::{PIECE, Reader, Value, malformed};
use crate::elements::{CollectionId, Part, position_suffix};
use crate::module::{CHUNK, Header, ModuleValue, copy_chunk};
use crate::rdb::Object;

/// A value of a module type whose body is stored in chunks.
pub struct Chunked<'r> {
    reader: &'r Reader,
    id: CollectionId,
    root: Vec<u8>,
}

impl<'r> Chunked<'r> {
    pub(super) fn of(reader: &'r Reader, root: Vec<u8>) -> io::Result<Chunked<'r>> {
        let is_valid = Header::of_root(&root).is_some_and(Header::is_valid);
        let id = CollectionId::of_root(&root).filter(|_| is_valid).ok_or_else(malformed)?;
        Ok(Chunked { reader, id, root })
    }

    pub(crate) fn header(&self) -> Header<'_> {
        Header::of_root(&self.root).expect("the root was checked")
    }

    /// Loads the value immediately if it fits in one piece, and otherwise leaves it to be read
    /// lazily.
    pub(super) fn into_value(self) -> io::Result<Value<'r>> {
        let is_short = self.header().body_length <= PIECE;
        Ok(if is_short { Value::Whole(self.whole()?) } else { Value::Chunked(self) })
    }

    pub(super) fn whole(&self) -> io::Result<Object> {
        ModuleValue::unpack(&self.pack()?).map(Object::Module).ok_or_else(malformed)
    }

    pub(super) fn pack(&self) -> io::Result<Vec<u8>> {
        self.header().pack(|body| self.fill(0, body))
    }

    /// Reads `range` of the body piece by piece, calling `take` with each piece's offset and bytes.
    pub(crate) fn each_piece(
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
        let key = |at: usize| self.id.key(Part::Body, &position_suffix(at as u64));
        let end = (at + part.len()).next_multiple_of(CHUNK);
        let mut chunks = self.reader.elements(key(at - at % CHUNK)..key(end));
        chunks.try_for_each(|chunk| copy_chunk(chunk?.borrowed(), at, part).ok_or_else(malformed))
    }
}
