//! Segments, which store indexed documents in immutable files.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth_base::heap::HeapMeter;
use tantivy::InvertedIndexReader;
use tantivy::directory::FileHandle;
use tantivy::positions::PositionReader;
use tantivy::postings::TermInfo;

use crate::columns::{Column, ColumnTable};
use crate::error::{PostingsError, Result};
use crate::files::{ChecksummedFile, EXTENSIONS, SegmentDirectory, SegmentFilesGuard, SegmentName};
use crate::library;

/// The index of the positions file in [`EXTENSIONS`].
const POSITIONS: usize = 2;
const COLUMNS: usize = 3;

pub struct Segment {
    pub(crate) reader: Arc<InvertedIndexReader>,
    files: Vec<Arc<ChecksummedFile>>,
    table: ColumnTable,
    /// Protects the segment's files from deletion. `None` for an in-memory segment.
    claim: Option<SegmentFilesGuard>,
    is_synced: AtomicBool,
    memory: usize,
}

impl Segment {
    /// Opens a segment that was previously [synced](Segment::sync). Only the term dictionary is
    /// read up front.
    pub fn open(folder: &Arc<SegmentDirectory>, name: SegmentName) -> Result<Segment> {
        Ok(Segment {
            is_synced: true.into(),
            ..Segment::open_reserved(folder.reserve_segment(name))?
        })
    }

    pub(crate) fn open_reserved(reservation: SegmentFilesGuard) -> Result<Segment> {
        let files = EXTENSIONS
            .iter()
            .map(|it| ChecksummedFile::open(reservation.disk(), reservation.path(it)));
        let segment = Segment::from_files(files)?;
        Ok(Segment { claim: Some(reservation), ..segment })
    }

    pub(crate) fn from_files(
        files: impl Iterator<Item = Result<ChecksummedFile>>,
    ) -> Result<Segment> {
        let mut meter = HeapMeter::start();
        let files: Vec<_> = files.map(|file| file.map(Arc::new)).collect::<Result<_>>()?;
        let reader = library::open_inverted_index(&files).map_err(|error| fail(&files, error))?;
        let table = ColumnTable::read(&files[COLUMNS])?;
        Ok(Segment {
            reader,
            files,
            table,
            claim: None,
            is_synced: false.into(),
            memory: meter.used_bytes(),
        })
    }

    /// Returns the segment's name on disk, or `None` for an in-memory segment.
    pub fn name(&self) -> Option<SegmentName> {
        self.claim.as_ref().map(|claim| claim.name)
    }

    pub fn document_count(&self) -> u32 {
        self.table.documents
    }

    pub fn term_count(&self) -> usize {
        self.reader.terms().num_terms()
    }

    /// Returns the total size of the segment's files, in bytes.
    pub fn file_bytes(&self) -> usize {
        self.files.iter().map(|file| file.length()).sum()
    }

    /// Returns the heap memory used by the segment, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.memory
    }

    pub fn sync(&self) -> Result<()> {
        if !self.is_synced.load(Relaxed) {
            self.files.iter().try_for_each(|file| file.sync())?;
            self.claim
                .iter()
                .try_for_each(SegmentFilesGuard::sync)
                .map_err(|error| self.mark_corrupt(error))?;
            self.is_synced.store(true, Relaxed);
        }
        Ok(())
    }

    /// Verifies the checksums of a range of the segment's [bytes](Segment::file_bytes), even if
    /// they were verified before.
    pub fn verify(&self, mut range: Range<usize>) -> Result<()> {
        for file in &self.files {
            file.verify(range.clone())?;
            range =
                range.start.saturating_sub(file.length())..range.end.saturating_sub(file.length());
        }
        Ok(())
    }

    /// Returns the first corruption that any read encountered. The result of a read is valid only
    /// if this returns `None` afterwards.
    pub fn corruption_error(&self) -> Option<PostingsError> {
        self.files.iter().find_map(|file| file.corruption_error())
    }

    /// Marks the segment as corrupt.
    pub fn mark_corrupt(&self, detail: impl Display) -> PostingsError {
        fail(&self.files, detail)
    }

    pub(crate) fn positions(&self, term: &TermInfo) -> Result<PositionReader> {
        // The range needs no adjustment, because the segment's only field starts at the beginning
        // of the file.
        let bytes = self.files[POSITIONS].read_bytes(term.positions_range.clone());
        bytes.and_then(PositionReader::open).map_err(|error| self.mark_corrupt(error))
    }

    pub(crate) fn column_count(&self) -> usize {
        self.table.column_count()
    }

    pub(crate) fn column(&self, index: usize) -> Result<Column<'_>> {
        self.table.column(&self.files[COLUMNS], index)
    }
}

/// Returns the corruption error that has been recorded for any of `files`. If there is none, marks
/// the first file as corrupt, because tantivy's errors do not say which file caused them.
fn fail(files: &[Arc<ChecksummedFile>], detail: impl Display) -> PostingsError {
    files
        .iter()
        .find_map(|file| file.corruption_error())
        .unwrap_or_else(|| files[0].mark_corrupt(detail))
}
