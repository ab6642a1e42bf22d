//! Merges the live documents of adjacent layers into one segment, preserving their order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::sync::Arc;

use tantivy::directory::CompositeWrite;
use tantivy::postings::FieldSerializer;
use tantivy::schema::IndexRecordOption::WithFreqsAndPositions;

use crate::columns::ColumnTable;
use crate::error::{PostingsError, Result};
use crate::files::{EXTENSIONS, FileWriter, SegmentDirectory};
use crate::layer::Layer;
use crate::library::FIELD;
use crate::postings::Postings;
use crate::segment::Segment;

/// Sentinel used as the new number of a document that the merge drops.
const DROPPED: u32 = u32::MAX;

#[derive(Clone, Copy)]
pub enum SegmentDestination<'f> {
    Folder(&'f Arc<SegmentDirectory>),
    Memory,
}

pub struct SegmentMerger<'m> {
    /// The layers to merge, whose document numbers must be contiguous.
    pub layers: &'m [Layer<'m>],
    pub is_current: &'m dyn Fn(u32) -> bool,
    /// Maps an [alias term](crate::Buffer::add_term_alias) to the term that it refers to.
    pub target_of: fn(&[u8]) -> Vec<u8>,
    pub is_cancelled: &'m dyn Fn() -> bool,
}

impl SegmentMerger<'_> {
    /// Writes the merged segment without syncing its files. Returns `None` if no live documents
    /// remain.
    pub fn write(&self, destination: SegmentDestination<'_>) -> Result<Option<Segment>> {
        let mut numbers = Vec::new();
        let mut documents = 0;
        for document in self.layers.iter().flat_map(|layer| layer.document_range()) {
            let is_current = (self.is_current)(document);
            numbers.push(if is_current { documents } else { DROPPED });
            documents += u32::from(is_current);
        }
        if documents == 0 {
            return Ok(None);
        }
        let folder =
            if let SegmentDestination::Folder(folder) = destination { Some(folder) } else { None };
        let writer =
            Writer { merge: self, base: self.layers[0].document_range().start, numbers, documents };
        let written = writer.write(folder);
        if let Some(corruption) = self.segments().find_map(Segment::corruption_error) {
            return Err(corruption);
        }
        written.map(Some).map_err(|error| match (self.is_cancelled)() {
            true => PostingsError::Cancelled,
            false => PostingsError::NotWritten {
                path: folder.map(|it| it.path().to_owned()).unwrap_or_default(),
                detail: error.to_string(),
            },
        })
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.layers.iter().filter_map(|layer| layer.segment())
    }
}

impl From<PostingsError> for io::Error {
    fn from(error: PostingsError) -> io::Error {
        io::Error::other(error)
    }
}

struct Writer<'m> {
    merge: &'m SegmentMerger<'m>,
    base: u32,
    /// The new number of each input document, indexed by its old number minus `base`.
    numbers: Vec<u32>,
    documents: u32,
}

type Output<'o, 'f> = FieldSerializer<'o, &'f mut FileWriter>;

impl Writer<'_> {
    fn write(&self, folder: Option<&Arc<SegmentDirectory>>) -> io::Result<Segment> {
        let bytes: usize = self.merge.segments().map(Segment::file_bytes).sum();
        let bytes = bytes as u64 * u64::from(self.documents) / self.numbers.len() as u64;
        let claim = folder.map(|folder| folder.reserve_new_segment(bytes)).transpose()?;
        // Verify the input segments again. If they have been corrupted since they were first
        // verified, the merge would otherwise write the corrupt bytes with a new, valid checksum.
        self.merge.segments().try_for_each(|segment| segment.verify(0..usize::MAX))?;

        let [a, b, c, d] =
            EXTENSIONS.map(|extension| FileWriter::create(claim.as_ref(), extension));
        let mut files = [a?, b?, c?, d?];
        let [inverted @ .., columns] = &mut files;
        let mut parts = inverted.each_mut().map(CompositeWrite::wrap);
        let [terms, postings, positions] = parts.each_mut().map(|part| part.for_field(FIELD));
        self.write_terms(Output::create(
            WithFreqsAndPositions,
            0,
            terms,
            postings,
            positions,
            None,
        )?)?;
        parts.into_iter().try_for_each(CompositeWrite::close)?;
        self.write_columns(columns)?;
        Ok(match claim {
            Some(claim) => Segment::open_reserved(claim)?,
            None => Segment::from_files(files.iter().map(FileWriter::to_file))?,
        })
    }

    fn number(&self, document: u32) -> Option<u32> {
        Some(self.numbers[(document - self.base) as usize]).filter(|it| *it != DROPPED)
    }

    fn check(&self) -> Result<()> {
        if (self.merge.is_cancelled)() { Err(PostingsError::Cancelled) } else { Ok(()) }
    }

    fn write_terms(&self, mut output: Output<'_, '_>) -> io::Result<()> {
        // Perform a k-way merge: `queue` holds the next term of each layer, and `streams` holds its
        // postings.
        let mut queue = BinaryHeap::new();
        let mut streams = Vec::new();
        for layer in self.merge.layers {
            let mut terms = layer.terms_from(b"")?;
            let Some((term, postings)) = terms.next_with_prefix(b"") else { continue };
            queue.push(Reverse((term.to_vec(), streams.len())));
            streams.push((*layer, terms, postings));
        }
        let mut is_open = false;
        let mut positions = Vec::new();
        let mut gaps = Vec::new();
        while let Some(Reverse((mut term, place))) = queue.pop() {
            self.check()?;
            let (layer, terms, postings) = &mut streams[place];
            if !is_open && self.is_needed(*layer, &term, postings)? {
                output.new_term(&term, 0, true)?;
                is_open = true;
            }
            if is_open && postings.document_count() > 0 {
                postings.for_each_with_positions(&mut positions, |document, positions| {
                    let Some(number) = self.number(document) else { return };
                    let mut last = 0;
                    gaps.clear();
                    gaps.extend(positions.iter().map(|at| at - std::mem::replace(&mut last, *at)));
                    output.write_doc(number, gaps.len() as u32, &gaps);
                })?;
            }
            if queue.peek().is_none_or(|Reverse((next, _))| *next != term) {
                output.close_term()?;
                is_open = false;
            }
            if let Some((next, of_next)) = terms.next_with_prefix(b"") {
                next.clone_into(&mut term);
                *postings = of_next;
                queue.push(Reverse((term, place)));
            }
        }
        output.close()
    }

    /// Returns whether any live document contains `term`. If the term is an alias of another term,
    /// that other term is checked instead.
    fn is_needed(&self, layer: Layer<'_>, term: &[u8], postings: &Postings<'_>) -> Result<bool> {
        let dropped = self.numbers.len() - self.documents as usize;
        if dropped == 0 || postings.document_count() > dropped {
            return Ok(true);
        }
        let mut is_needed = false;
        let note = |document| is_needed |= self.number(document).is_some();
        if postings.document_count() > 0 {
            postings.for_each_document(note)?;
        } else if let Some(target) = layer.find_postings(&(self.merge.target_of)(term))? {
            target.for_each_document(note)?;
        }
        Ok(is_needed)
    }

    fn write_columns(&self, file: &mut FileWriter) -> io::Result<()> {
        let layers = self.merge.layers;
        let mut table = ColumnTable::default();
        table.documents = self.documents;
        for number in 0..layers.iter().map(|layer| layer.column_count()).max().unwrap_or(0) {
            self.check()?;
            let mut parts: Vec<_> =
                layers.iter().map(|it| it.column(number)).collect::<Result<_>>()?;
            if parts.iter().all(|part| part.is_empty()) {
                parts.clear();
            }
            let values = parts.iter().zip(layers).flat_map(|(part, layer)| {
                layer
                    .document_range()
                    .filter(|it| self.number(*it).is_some())
                    .map(|it| part.get(it))
            });
            table.write_column(file, values)?;
        }
        table.write(file)?;
        file.finish()
    }
}
