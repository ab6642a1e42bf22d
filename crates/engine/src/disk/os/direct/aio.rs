//! Issues concurrent direct reads from one thread, using Linux asynchronous I/O (`io_submit(2)`).
//!
//! Unlike `io_uring`, these system calls are allowed by default in container runtimes.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::Arc;

use libc::{c_long, c_ulong};

use super::AlignedBlocks;

/// Maximum number of reads in flight for each thread.
const DEPTH: usize = 32;

type Request = (Arc<File>, AlignedBlocks);

thread_local! {
    static CONTEXT: Cell<Option<Context>> = const { Cell::new(None) };
}

/// Mirrors `struct iocb` from `linux/aio_abi.h`. Opcode 0, the default, is a read.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    number: u64,
    key_and_flags: u64,
    operation_and_priority: u32,
    descriptor: u32,
    buffer: u64,
    length: u64,
    offset: u64,
    unused: [u64; 2],
}

/// Mirrors `struct io_event` from `linux/aio_abi.h`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Completion {
    number: u64,
    control_block: u64,
    /// Bytes read, or a negative error number.
    result: i64,
    unused: i64,
}

/// Fills each request's buffer from its file. A failed read leaves its buffer empty, and all
/// buffers stay empty if asynchronous I/O is unavailable.
pub(super) fn read(requests: &mut [&mut Request]) {
    let kept = CONTEXT.try_with(Cell::take).ok().flatten();
    let Some(context) = kept.or_else(Context::new) else { return };
    if requests.chunks_mut(DEPTH).try_for_each(|requests| context.read(requests)).is_ok() {
        let _ = CONTEXT.try_with(|kept| kept.set(Some(context)));
    }
}

/// A kernel AIO context. No reads are in flight between calls to [`read`](Context::read).
struct Context(c_ulong);

impl Context {
    fn new() -> Option<Context> {
        let mut id: c_ulong = 0;
        // SAFETY: the call writes only to `id`, which has the type that it expects.
        let result = unsafe { libc::syscall(libc::SYS_io_setup, DEPTH as c_long, &raw mut id) };
        (result == 0).then(|| Context(id))
    }

    /// Submits the reads and waits for them to complete. The context must not be reused after an
    /// error.
    fn read(&self, requests: &mut [&mut Request]) -> io::Result<()> {
        let describe = |(number, (file, blocks)): (u64, &mut &mut Request)| ControlBlock {
            number,
            descriptor: file.as_raw_fd() as u32,
            length: blocks.buffer().len() as u64,
            offset: blocks.offset,
            buffer: blocks.buffer().as_mut_ptr().expose_provenance() as u64,
            ..ControlBlock::default()
        };
        let mut controls: Vec<_> = (0..).zip(requests.iter_mut()).map(describe).collect();
        let pointers: Vec<_> = controls.iter_mut().map(ptr::from_mut).collect();
        // SAFETY: each pointer refers to a live control block, which specifies an open file and an
        // exclusive buffer of the stated length. The kernel may write to a buffer until its read
        // completes, so the code below either leaves the buffer untouched until then or leaks it.
        let submitted = unsafe {
            libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr())
        };
        let mut left = usize::try_from(submitted).unwrap_or(0);
        while left > 0 {
            let mut completions = [Completion::default(); DEPTH];
            let count = self.wait(&mut completions[..left]).inspect_err(|_| {
                let memory = requests.iter_mut().map(|(_, it)| std::mem::take(&mut it.memory));
                memory.for_each(std::mem::forget);
                requests.iter_mut().for_each(|(_, blocks)| blocks.filled = 0);
            })?;
            for Completion { number, result, .. } in &completions[..count] {
                requests[*number as usize].1.filled = usize::try_from(*result).unwrap_or(0);
            }
            left -= count;
        }
        Ok(())
    }

    /// Waits until `completions` is full or a signal arrives. Returns the number of completions
    /// received.
    fn wait(&self, completions: &mut [Completion]) -> io::Result<usize> {
        let count = completions.len();
        let start = completions.as_mut_ptr();
        let no_timeout = ptr::null_mut::<libc::timespec>();
        // SAFETY: the call writes at most `count` completions to `start`, which points to a slice
        // of that length.
        let result = unsafe {
            libc::syscall(libc::SYS_io_getevents, self.0, count, count, start, no_timeout)
        };
        usize::try_from(result).or_else(|_| match io::Error::last_os_error() {
            error if error.kind() == io::ErrorKind::Interrupted => Ok(0),
            error => Err(error),
        })
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the context exists, and is not used afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}
