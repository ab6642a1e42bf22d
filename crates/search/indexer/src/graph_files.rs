//! Saves the vector graphs of indexes, so that they need not be rebuilt after a restart.
//!
//! ```text
//!  search-graphs/HASH    HASH is the hash of the index name
//!                        for each field:  length u32 │ name │ length u32 │ edges
//! ```
//!
//! The edges are checksummed, and are reused only for vectors that have not changed. A stale, torn
//! or missing file is therefore harmless, and the files are not synced.
#![allow(clippy::disallowed_methods, reason = "the files are no part of the store")]

use std::fs;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use aryavarth_query::schema::FieldNumber;
use aryavarth_search_index::SavedGraphs;
use xxhash_rust::xxh3::xxh3_128;

pub(crate) struct GraphFiles {
    folder: PathBuf,
}

impl GraphFiles {
    pub fn in_directory(directory: &Path) -> GraphFiles {
        GraphFiles { folder: directory.join("search-graphs") }
    }

    fn path(&self, index: &[u8]) -> PathBuf {
        self.folder.join(format!("{:032x}", xxh3_128(index)))
    }

    pub fn read(&self, index: &[u8]) -> SavedGraphs {
        let bytes = fs::read(self.path(index)).unwrap_or_default();
        let mut rest = &bytes[..];
        let mut part = || {
            let (length, after) = rest.split_first_chunk()?;
            let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(part.to_vec())
        };
        std::iter::from_fn(|| part().zip(part())).collect()
    }

    /// Streams an index's graphs to a file, because a server near its memory limit has no room for
    /// a serialized copy. `serialize` writes the graph of one of the `fields`. `check_space`
    /// must approve each write, given its directory and size.
    pub fn write<'f>(
        &self,
        name: &[u8],
        fields: impl Iterator<Item = (FieldNumber, &'f [u8])>,
        serialize: impl Fn(FieldNumber, &mut dyn Write) -> io::Result<()>,
        check_space: impl Fn(&Path, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        let new = self.folder.join("new");
        let write = || {
            let check = |bytes: usize| check_space(&self.folder, bytes);
            let mut file = BufWriter::new(CheckedFile { file: fs::File::create(&new)?, check });
            for (number, field) in fields {
                write_part(&mut file, |file| file.write_all(field))?;
                write_part(&mut file, |file| serialize(number, file))?;
            }
            file.flush()?;
            fs::rename(&new, self.path(name))
        };
        // Delete the partial file on failure, because the store may need the disk space.
        write().inspect_err(|_| _ = fs::remove_file(&new))
    }

    /// Deletes the graph files of all indexes except the given ones. Failed deletions are retried
    /// on the next call.
    pub fn retain<'n>(&self, indexes: impl Iterator<Item = &'n [u8]>) {
        let kept: Vec<PathBuf> = indexes.map(|index| self.path(index)).collect();
        for file in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            if !kept.contains(&file.path()) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

/// A file that passes the size of each write to `check`, which may refuse it.
struct CheckedFile<C> {
    file: fs::File,
    check: C,
}

impl<C: Fn(usize) -> io::Result<()>> Write for CheckedFile<C> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.check)(bytes.len())?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl<C> Seek for CheckedFile<C> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

/// Calls `write`, and prefixes its output with the output's length.
fn write_part<F: Write + Seek>(
    file: &mut F,
    write: impl FnOnce(&mut F) -> io::Result<()>,
) -> io::Result<()> {
    let header = file.stream_position()?;
    file.write_all(&[0; 4])?;
    write(file)?;
    let length = u32::try_from(file.stream_position()? - header - 4).map_err(io::Error::other)?;
    file.seek(SeekFrom::Start(header))?;
    file.write_all(&length.to_le_bytes())?;
    file.seek(SeekFrom::End(0)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_that_does_not_fit_leaves_only_the_previous_file() {
        let directory = std::env::temp_dir().join(format!("graph-files-{}", std::process::id()));
        let files = GraphFiles::in_directory(&directory);
        let save = |edges: &[u8]| {
            files.write(
                b"i",
                std::iter::once((0, b"v".as_slice())),
                |_, file| file.write_all(edges),
                |_, bytes| if bytes < 100 { Ok(()) } else { Err(io::Error::other("disk full")) },
            )
        };
        save(b"old").unwrap();
        save(&[0; 100]).unwrap_err();
        assert_eq!(files.read(b"i")[b"v".as_slice()], b"old");
        assert_eq!(fs::read_dir(&files.folder).unwrap().count(), 1);
        fs::remove_dir_all(directory).unwrap();
    }
}
