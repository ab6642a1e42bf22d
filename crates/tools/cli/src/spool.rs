//! Buffers standard output when its reader stalls, so that a command can still finish and release
//! the store's lock. Without this, a pipeline like the following would block on itself:
//!
//! ```text
//!  aryavarth list │ xargs aryavarth rm
//!       └─ xargs does not read while `rm` runs, and `rm` waits for the store that `list` has open
//! ```
//!
//! As long as the reader makes progress, writes block as usual. Only after it has accepted nothing
//! for [`STALL`] is output buffered, first in memory and then in an unnamed temporary file.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use tempfile::SpooledTempFile;

/// After this time without progress, the reader counts as stalled.
const STALL: Duration = Duration::from_millis(100);
/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF`).
const STEP: usize = 4096;
/// Number of bytes buffered in memory before spilling to a temporary file.
const MEMORY: usize = 8 << 20;
/// Maximum number of buffered bytes. Beyond this, writes block until the reader catches up.
const LIMIT: u64 = 1 << 30;

pub struct Spool {
    /// Whether writes can block indefinitely. This is false if standard output is a regular file.
    may_stall: bool,
    progress: Instant,
    kept: SpooledTempFile,
    /// Offset of the first buffered byte that has not been sent. The unsent data extends to `end`.
    sent: u64,
    end: u64,
}

impl Spool {
    pub fn new() -> Spool {
        let is_file =
            fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
        let kept = SpooledTempFile::new(MEMORY);
        Spool { may_stall: !is_file, progress: now(), kept, sent: 0, end: 0 }
    }

    /// Waits until standard output is writable. Returns `false` if the reader stalls first.
    fn is_ready(&self) -> io::Result<bool> {
        is_writable(Some(STALL.saturating_sub(now().duration_since(self.progress))))
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = rustix::io::retry_on_intr(|| rustix::io::write(io::stdout(), bytes))?;
        self.progress = now();
        Ok(sent)
    }

    /// Writes the next chunk of buffered data to standard output.
    fn send_kept(&mut self) -> io::Result<()> {
        let mut step = [0; STEP];
        self.kept.seek(SeekFrom::Start(self.sent))?;
        let length = self.kept.read(&mut step)?;
        self.sent += self.send(&step[..length])? as u64;
        if self.sent == self.end {
            (self.kept, self.sent, self.end) = (SpooledTempFile::new(MEMORY), 0, 0);
        }
        Ok(())
    }

    fn keep(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.kept.seek(SeekFrom::Start(self.end))?;
        self.kept.write_all(bytes)?;
        self.end += bytes.len() as u64;
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.may_stall {
            return self.send(bytes);
        }
        while self.is_ready()? {
            if self.sent == self.end {
                return self.send(&bytes[..bytes.len().min(STEP)]);
            }
            self.send_kept()?;
        }
        // Buffer the data if possible. If the buffer cannot grow, block until the process that
        // reads the output has caught up.
        if self.end < LIMIT && self.keep(bytes).is_ok() {
            return Ok(bytes.len());
        }
        self.flush()?;
        self.send(&bytes[..bytes.len().min(STEP)])
    }

    /// Blocks until all buffered data has been written to standard output.
    fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.end {
            is_writable(None)?;
            self.send_kept()?;
        }
        Ok(())
    }
}

/// Waits until standard output is writable or has an error. Returns `false` if the timeout expires
/// first.
fn is_writable(within: Option<Duration>) -> io::Result<bool> {
    let stdout = io::stdout();
    let within = within.and_then(|within| Timespec::try_from(within).ok());
    let mut descriptors = [PollFd::new(&stdout, PollFlags::OUT)];
    Ok(rustix::io::retry_on_intr(|| poll(&mut descriptors, within.as_ref()))? > 0)
}

#[expect(clippy::disallowed_methods, reason = "a timeout for a reader is no part of the store")]
fn now() -> Instant {
    Instant::now()
}
