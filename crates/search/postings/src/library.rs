//! Opens tantivy's postings reader on this crate's segment files.
//!
//! Tantivy exposes that reader only through a complete index. This module therefore emulates an
//! index directory with one field and one segment, and supplies empty files for the components that
//! we do not use.

use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, LazyLock};

use tantivy::columnar::ColumnarWriter;
use tantivy::directory::error::{DeleteError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    CompositeWrite, FileHandle, ManagedDirectory, RamDirectory, TerminatingWrite, WatchCallback,
    WatchHandle, WritePtr,
};
use tantivy::schema::{Field, Schema, TEXT};
use tantivy::{Directory, Index, IndexSettings, InvertedIndexReader, SegmentReader};

use crate::files::{ChecksummedFile, EXTENSIONS};

pub(crate) const FIELD: Field = Field::from_field_id(0);

/// Empty placeholder files for the segment components that tantivy requires but this crate does not
/// use. Each file is named after its component's file extension.
static EMPTY: LazyLock<RamDirectory> =
    LazyLock::new(|| empty_parts().expect("writing to memory cannot fail"));

fn empty_parts() -> tantivy::Result<RamDirectory> {
    let files = RamDirectory::create();
    let with_footers = ManagedDirectory::wrap(Box::new(files.clone()))?;
    let create = |name| with_footers.open_write(Path::new(name));
    create("store")?.terminate()?;
    CompositeWrite::wrap(create("fieldnorm")?).close()?;
    let mut fast = create("fast")?;
    ColumnarWriter::default().serialize(0, None, &mut fast)?;
    fast.terminate()?;
    Ok(files)
}

/// Appends tantivy's file footer, which records the format version. The checksum in that footer is
/// not used.
pub(crate) fn write_footer(file: &mut impl Write) -> io::Result<()> {
    file.write_all(&EMPTY.atomic_read(Path::new("store")).map_err(io::Error::other)?)
}

/// Opens tantivy's inverted index reader on `files`, which must be in the order of [`EXTENSIONS`].
pub(crate) fn open_inverted_index(
    files: &[Arc<ChecksummedFile>],
) -> tantivy::Result<Arc<InvertedIndexReader>> {
    let mut schema = Schema::builder();
    schema.add_text_field("terms", TEXT);
    let index =
        Index::create(OneSegment(files.to_vec()), schema.build(), IndexSettings::default())?;
    SegmentReader::open(&index.new_segment())?.inverted_index(FIELD)
}

/// A read-only tantivy directory that serves the files of one segment and discards metadata writes.
#[derive(Clone, Debug)]
struct OneSegment(Vec<Arc<ChecksummedFile>>);

impl Directory for OneSegment {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        let extension = path.extension().unwrap_or_default();
        match EXTENSIONS.iter().position(|known| *known == extension) {
            Some(place) => Ok(Arc::clone(&self.0[place]) as Arc<dyn FileHandle>),
            None => EMPTY.get_file_handle(Path::new(extension)),
        }
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        Ok(self.get_file_handle(path).is_ok())
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        Err(OpenReadError::FileDoesNotExist(path.to_owned()))
    }

    fn atomic_write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        Err(OpenWriteError::FileAlreadyExists(path.to_owned()))
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        Err(DeleteError::FileDoesNotExist(path.to_owned()))
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn watch(&self, _: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(WatchHandle::empty())
    }
}
