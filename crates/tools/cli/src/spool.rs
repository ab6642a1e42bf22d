//! Standard output that holds back what its reader does not take yet, so that a command can close its
//! store.
//!
//! ```text
//!  aryavarth list │ xargs aryavarth rm
//!       └─ xargs does not read while `rm` runs, and `rm` waits for the store that `list` has open
//! ```
//!
//! While the reader takes bytes, writes wait for it as usual. Only if it takes none for
//! [`STALL`] are they kept: in memory, then in a temporary file without a name.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use tempfile::SpooledTempFile;

/// After this time without progress, the reader counts as stalled.
const STALL: Duration = Duration::from_millis(100);
/// A pipe that is ready takes so many bytes without blocking (`PIPE_BUF`).
const STEP: usize = 4096;
/// Bytes that are kept in memory.
const MEMORY: usize = 8 << 20;
/// Maximum number of bytes that are kept. Further writes wait for the reader.
const LIMIT: u64 = 1 << 30;

pub struct Spool {
    /// Whether writes can block for long: not those to a file.
    may_stall: bool,
    progress: Instant,
    kept: SpooledTempFile,
    /// The kept bytes that are not sent yet are between these offsets.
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

    /// Waits until the reader can take bytes, or counts as stalled. Returns whether it can.
    fn is_ready(&self) -> io::Result<bool> {
        is_writable(Some(STALL.saturating_sub(now().duration_since(self.progress))))
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = rustix::io::retry_on_intr(|| rustix::io::write(io::stdout(), bytes))?;
        self.progress = now();
        Ok(sent)
    }

    /// Sends some of the kept bytes.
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
        // If the temporary file cannot grow, the reader must be waited for.
        if self.end < LIMIT && self.keep(bytes).is_ok() {
            return Ok(bytes.len());
        }
        self.flush()?;
        self.send(&bytes[..bytes.len().min(STEP)])
    }

    /// Waits until the reader has taken everything.
    fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.end {
            is_writable(None)?;
            self.send_kept()?;
        }
        Ok(())
    }
}

/// Waits until standard output can be written to, has an error, or the time is over.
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
