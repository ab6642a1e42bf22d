//! Counts calls to the device, and injects planned faults.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A call that reached the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskCall {
    /// The sequence number of the call, starting at 1.
    pub number: u64,
    /// The kind of call.
    pub kind: CallKind,
    /// The file or directory that the call operated on, or the first one if it took two paths.
    pub path: Arc<Path>,
}

/// The kinds of calls that reach the device, named after the methods of [`Disk`](crate::disk::Disk)
/// and [`DiskFile`](crate::disk::DiskFile). Queries for the time, file lengths and free space are
/// not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "named like the calls")]
pub enum CallKind {
    Open,
    Read,
    ReadCopy,
    Write,
    Allocate,
    Truncate,
    Sync,
    Rename,
    Remove,
    HardLink,
    CreateDirectory,
    List,
    SyncDirectory,
    Lock,
}

/// A failure to inject into a disk call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with the given error and has no effect.
    Error(io::ErrorKind),
    /// The call fails with a device error (`EIO`) and has no effect.
    DeviceError,
    /// A write stores only the given number of bytes and then fails.
    ShortWrite(usize),
    /// The disk is full. Nothing is written.
    StorageFull,
    /// A sync fails and makes nothing durable.
    SyncFails(SyncFailureMode),
}

/// What happens to the changes that a failed sync should have saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFailureMode {
    /// The changes are marked as clean, as on Linux, so no later sync persists them.
    Dropped,
    /// The changes remain dirty, and the next sync persists them.
    Kept,
}

impl Fault {
    /// Returns the I/O error that the caller sees for this fault.
    pub(super) fn to_io_error(self) -> io::Error {
        match self {
            Fault::Error(kind) => io::Error::new(kind, "simulated failure"),
            Fault::DeviceError | Fault::SyncFails(_) => device_error(),
            Fault::ShortWrite(_) => io::Error::other("simulated short write"),
            Fault::StorageFull => storage_full_error(),
        }
    }
}

pub(super) fn device_error() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

pub(super) fn storage_full_error() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

/// Returns the error with which every call fails after a crash.
pub(super) fn crashed_error() -> io::Error {
    io::Error::other("the simulated machine has crashed")
}

/// Whether a disk call proceeds, fails, or crashes the machine.
pub(super) enum CallOutcome {
    Proceed,
    Fail(Fault),
    /// The machine crashes. The call has no effect, except that a write stores its first `torn`
    /// bytes.
    Crash {
        torn: usize,
    },
}

#[derive(Debug, Default)]
pub(super) struct FaultInjector {
    trace: Vec<DiskCall>,
    /// The number of the call at which to crash, and how many bytes it stores if it is a write.
    crash: Option<(u64, usize)>,
    is_crashed: bool,
    by_number: BTreeMap<u64, Fault>,
    by_kind: BTreeMap<CallKind, VecDeque<Fault>>,
}

impl FaultInjector {
    pub(super) fn call_count(&self) -> u64 {
        self.trace.len() as u64
    }

    pub(super) fn trace(&self) -> &[DiskCall] {
        &self.trace
    }

    pub(super) fn is_crashed(&self) -> bool {
        self.is_crashed
    }

    pub(super) fn crash_at(&mut self, call_number: u64, torn_write_bytes: usize) {
        self.crash = Some((call_number, torn_write_bytes));
    }

    pub(super) fn fail_at(&mut self, call_number: u64, fault: Fault) {
        self.by_number.insert(call_number, fault);
    }

    pub(super) fn fail_next(&mut self, kind: CallKind, fault: Fault) {
        self.by_kind.entry(kind).or_default().push_back(fault);
    }

    /// Records a call in the trace and decides its outcome.
    pub(super) fn begin_call(&mut self, kind: CallKind, path: &Path) -> CallOutcome {
        let number = self.call_count() + 1;
        self.trace.push(DiskCall { number, kind, path: path.into() });
        if self.is_crashed {
            return CallOutcome::Crash { torn: 0 };
        }
        if let Some((call, torn)) = self.crash
            && number >= call
        {
            self.is_crashed = true;
            return CallOutcome::Crash { torn };
        }
        let planned = self.by_number.remove(&number);
        match planned.or_else(|| self.by_kind.get_mut(&kind)?.pop_front()) {
            Some(fault) => CallOutcome::Fail(fault),
            None => CallOutcome::Proceed,
        }
    }
}
