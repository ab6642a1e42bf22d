//! Writes a file with its checksums, to a disk or to memory.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use aryavarth::disk::{Access, DiskFile};
use tantivy::directory::{AntiCallToken, OwnedBytes, TerminatingWrite};

use super::{BLOCK, ChecksummedFile, SegmentFilesGuard, checksum};
use crate::error::Result;

/// Number of bytes that are buffered before each write to the disk.
const WRITE_BUFFER_BYTES: usize = 16 * BLOCK;
const MAX_LENGTH: u64 = u32::MAX as u64;

pub(crate) struct FileWriter {
    path: PathBuf,
    /// The destination file, or `None` for an in-memory file, whose content stays in `unwritten`.
    file: Option<Arc<dyn DiskFile>>,
    unwritten: Vec<u8>,
    checksums: Vec<[u8; 4]>,
    length: u64,
}

impl FileWriter {
    /// Creates one file of the segment reserved by `reservation`, or an in-memory file if
    /// `reservation` is `None`.
    pub fn create(
        reservation: Option<&SegmentFilesGuard>,
        extension: &str,
    ) -> io::Result<FileWriter> {
        let path =
            reservation.map_or_else(|| extension.into(), |reservation| reservation.path(extension));
        let file =
            reservation.map(|it| it.disk().open(&path, Access::CreateNew { capacity: MAX_LENGTH }));
        let (unwritten, checksums) = Default::default();
        Ok(FileWriter { path, file: file.transpose()?, unwritten, checksums, length: 0 })
    }

    fn add_checksums(&mut self) {
        for block in self.unwritten.chunks(BLOCK) {
            self.checksums.push(checksum(&self.path, self.checksums.len(), block));
        }
    }

    fn write_out(&mut self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let offset = file.length();
        file.allocate(offset + self.unwritten.len() as u64)?;
        file.write_at(offset, &self.unwritten)?;
        self.unwritten.clear();
        Ok(())
    }

    /// Completes the file by appending its checksums and length. Does not sync it.
    pub fn finish(&mut self) -> io::Result<()> {
        self.add_checksums();
        self.unwritten.extend(self.checksums.as_flattened());
        self.unwritten.extend(self.length.to_le_bytes());
        self.write_out()
    }

    /// Returns a readable copy of a finished in-memory file.
    pub fn to_file(&self) -> Result<ChecksummedFile> {
        ChecksummedFile::new(self.path.clone(), None, OwnedBytes::new(self.unwritten.clone()))
    }
}

impl Write for FileWriter {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        if self.file.is_some() {
            if self.unwritten.len() == WRITE_BUFFER_BYTES {
                self.add_checksums();
                self.write_out()?;
            }
            bytes = &bytes[..bytes.len().min(WRITE_BUFFER_BYTES - self.unwritten.len())];
        }
        self.unwritten.extend_from_slice(bytes);
        self.length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TerminatingWrite for &mut FileWriter {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        crate::library::write_footer(self)?;
        self.finish()
    }
}
