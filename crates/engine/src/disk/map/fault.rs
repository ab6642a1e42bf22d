//! A `SIGBUS` handler that replaces a page that cannot be loaded with a page of zeros.
//!
//! ```text
//!  page access ──────SIGBUS──▶ handler ── find the slot whose range holds the address
//!                                │                    │ none: call the previous handler
//!                                │                    ▼
//!                                │          1. slot.faulted = true
//!                                │          2. map a page of zeros over the faulting page
//!                                ▼
//!                       the access is repeated and reads zeros
//! ```
//!
//! A signal handler can interrupt any code, so it must neither lock nor allocate. It finds the
//! affected mapping in [`TABLE`], a static array of atomics with one [`Slot`] per mapping.
//!
//! # Why the mapping cannot disappear while the handler runs
//! The handler runs on the thread that accessed the address. That thread must be borrowing the
//! `Mapping`, because there is no other way to obtain an address in it. The `Mapping` therefore
//! cannot be dropped, and its slot cannot change, until the handler returns. This has three
//! consequences:
//!
//! - The slot that the handler is looking for is stable. It was written before this thread received
//!   the borrow, and the synchronization that passed the borrow makes it visible.
//! - A slot that is being modified belongs to a *different* mapping and can be skipped.
//!   [`Slot::range`] detects this with a seqlock: `version` is odd during a change and different
//!   afterward. Without it, the start of one mapping could be combined with the end of the next and
//!   appear to contain the address.
//! - `mmap` with `MAP_FIXED` only replaces addresses that still belong to this mapping.
//!
//! A fault outside all registered mappings matches no slot. A slot is cleared *before* its range is
//! unmapped, so the range cannot be reused while it is still registered.
//!
//! # Ordering
//! The fault flag is set before the page of zeros is mapped, so a thread that accesses that page
//! and then checks the flag always finds it set.

use std::ffi::{c_int, c_void};
use std::io;
use std::mem;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous};

/// Maximum number of registered mappings. Linux allows 65,530 per process by default, and some must
/// be left for the allocator, which aborts if it cannot create one.
const CAPACITY: usize = 48 << 10;

/// Allowed access to a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Read,
    ReadWrite,
}

/// A registered mapping. All fields are zero if the slot is free.
struct Slot {
    version: AtomicUsize,
    start: AtomicUsize,
    end: AtomicUsize,
    writable: AtomicBool,
    faulted: AtomicBool,
}

/// All registered mappings. The table is zero-initialized, so it uses no physical memory until
/// slots are written.
static TABLE: [Slot; CAPACITY] = [const { Slot::new() }; CAPACITY];
/// Index of the first slot that has never been used, at which the handler stops searching.
static USED: AtomicUsize = AtomicUsize::new(0);
/// Free slots below `USED`. The handler does not access this list.
static FREE: Mutex<Vec<usize>> = Mutex::new(Vec::new());
/// The `SIGBUS` action that was in effect before this handler was installed.
static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();
/// Page size in bytes. 0 until the handler is installed.
static PAGE_SIZE: AtomicUsize = AtomicUsize::new(0);

impl Slot {
    const fn new() -> Slot {
        Slot {
            version: AtomicUsize::new(0),
            start: AtomicUsize::new(0),
            end: AtomicUsize::new(0),
            writable: AtomicBool::new(false),
            faulted: AtomicBool::new(false),
        }
    }

    /// Sets a new range. Only the owner of the slot calls this, so changes never overlap.
    fn set(&self, start: usize, end: usize, protection: Protection) {
        let version = self.version.load(Ordering::Relaxed);
        self.version.store(version.wrapping_add(1), Ordering::Relaxed);
        // This fence ensures that a thread that sees any of the stores below also sees the odd
        // version number, which marks the slot as being modified.
        fence(Ordering::Release);
        self.start.store(start, Ordering::Relaxed);
        self.end.store(end, Ordering::Relaxed);
        self.writable.store(protection == Protection::ReadWrite, Ordering::Relaxed);
        self.faulted.store(false, Ordering::Relaxed);
        self.version.store(version.wrapping_add(2), Ordering::Release);
    }

    /// Returns a consistent pair of start and end addresses, or `None` if the slot is being
    /// modified.
    fn range(&self) -> Option<(usize, usize)> {
        let version = self.version.load(Ordering::Acquire);
        let range = (self.start.load(Ordering::Relaxed), self.end.load(Ordering::Relaxed));
        fence(Ordering::Acquire);
        let unchanged = version == self.version.load(Ordering::Relaxed);
        (unchanged && version.is_multiple_of(2)).then_some(range)
    }

    fn protection(&self) -> ProtFlags {
        if self.writable.load(Ordering::Relaxed) {
            ProtFlags::READ | ProtFlags::WRITE
        } else {
            ProtFlags::READ
        }
    }
}

/// Keeps an address range registered with the `SIGBUS` handler until it is dropped.
#[derive(Debug)]
pub(super) struct FaultRegistration {
    index: usize,
}

impl FaultRegistration {
    /// Registers `length` bytes at `start` with the fault handler.
    ///
    /// # Errors
    /// Returns `OutOfMemory` if all slots are in use, or an operating system error if the handler
    /// cannot be installed.
    ///
    /// # Safety
    /// The range must be mapped from a single file with the given protection, and `start` must be
    /// page-aligned. It must stay mapped until the registration is dropped, and may only be
    /// accessed through a borrow of the registration's owner.
    pub(super) unsafe fn new(
        start: usize,
        length: usize,
        protection: Protection,
    ) -> io::Result<FaultRegistration> {
        install()?;
        let index = take_slot().ok_or(io::ErrorKind::OutOfMemory)?;
        TABLE[index].set(start, start + length, protection);
        Ok(FaultRegistration { index })
    }

    /// Returns whether any page in the range has been replaced with zeros.
    pub(super) fn has_faulted(&self) -> bool {
        TABLE[self.index].faulted.load(Ordering::SeqCst)
    }
}

impl Drop for FaultRegistration {
    fn drop(&mut self) {
        TABLE[self.index].set(0, 0, Protection::Read);
        FREE.lock().unwrap_or_else(PoisonError::into_inner).push(self.index);
    }
}

fn take_slot() -> Option<usize> {
    let mut free = FREE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(index) = free.pop() {
        return Some(index);
    }
    let index = USED.load(Ordering::Relaxed);
    if index == CAPACITY {
        return None;
    }
    USED.store(index + 1, Ordering::Release);
    Some(index)
}

/// Returns the slot whose range contains `address`, if any.
fn find(address: usize) -> Option<&'static Slot> {
    TABLE
        .iter()
        .take(USED.load(Ordering::Acquire))
        .find(|slot| slot.range().is_some_and(|(start, end)| (start..end).contains(&address)))
}

/// Installs the handler once per process.
fn install() -> io::Result<()> {
    static INSTALLED: Mutex<bool> = Mutex::new(false);
    let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if *installed {
        return Ok(());
    }
    PAGE_SIZE.store(page_size()?, Ordering::Relaxed);
    // Save the previous signal action before installing our handler, because the handler may need
    // it as soon as it is installed.
    let previous = current_action()?;
    let _ = PREVIOUS.set(previous);
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
    let mut action = default_action();
    action.sa_sigaction = handler as libc::sighandler_t;
    // Use the alternate signal stack if there is one, because the standard library's handler, to
    // which we may forward the signal, expects it.
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
    set_action(&action)?;
    *installed = true;
    Ok(())
}

fn page_size() -> io::Result<usize> {
    // SAFETY: `sysconf` has no preconditions.
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(size).map_err(|_| io::Error::last_os_error())
}

/// Returns the default signal action, which kills the process.
fn default_action() -> libc::sigaction {
    // SAFETY: the struct is plain data, and all zeros is a valid value: no flags, an empty mask and
    // the handler `SIG_DFL`.
    unsafe { mem::zeroed() }
}

fn current_action() -> io::Result<libc::sigaction> {
    let mut action = default_action();
    // SAFETY: a null new action only queries; `action` is writable and has the right type.
    let result = unsafe { libc::sigaction(libc::SIGBUS, ptr::null(), &mut action) };
    if result == 0 { Ok(action) } else { Err(io::Error::last_os_error()) }
}

fn set_action(action: &libc::sigaction) -> io::Result<()> {
    // SAFETY: `action` is initialized. Its handler is a predefined one or `on_bus_error`, which is
    // async-signal-safe and has the type required by `SA_SIGINFO`.
    let result = unsafe { libc::sigaction(libc::SIGBUS, action, ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Handles `SIGBUS`. This runs in signal context, so it must not lock, allocate or panic.
extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: with `SA_SIGINFO` the system passes a valid pointer that is not shared.
    let details = unsafe { &*info };
    if is_fault(details.si_code) {
        // SAFETY: the signal was caused by a memory fault rather than sent by a process, so its
        // `si_addr` field is valid.
        let address = unsafe { details.si_addr() } as usize;
        if let Some(slot) = find(address)
            && put_zeros(slot, address)
        {
            return;
        }
    }
    forward_signal(signal, info, context, details.si_code);
}

/// Returns whether the signal was caused by a memory access on the current thread.
fn is_fault(code: c_int) -> bool {
    // Linux can also report a hardware memory error before the page is accessed. Exclude such
    // reports, because handling a fault is only safe if an actual access caused it.
    #[cfg(target_os = "linux")]
    if code == libc::BUS_MCEERR_AO {
        return false;
    }
    code > 0
}

/// Flags the mapping in `slot` as faulted and replaces the page at `address` with zeros. Returns
/// `false` if the page cannot be replaced.
fn put_zeros(slot: &Slot, address: usize) -> bool {
    slot.faulted.store(true, Ordering::SeqCst);
    let Some((start, end)) = slot.range() else { return false };
    let page_size = PAGE_SIZE.load(Ordering::Relaxed);
    let page = address & !(page_size - 1);
    // Replacing one page splits the mapping in three, which can exceed the limit on mappings. In
    // that case, replace the whole mapping. The data is still in the file, and the fault flag makes
    // readers fetch it from there.
    map_zeros(page, page_size, slot.protection())
        || map_zeros(start, end - start, slot.protection())
}

fn map_zeros(start: usize, length: usize, protection: ProtFlags) -> bool {
    let address = ptr::without_provenance_mut(start);
    let flags = MapFlags::PRIVATE | MapFlags::FIXED;
    // SAFETY: the pages belong to a registered mapping, which stays mapped while the handler runs
    // (see the top of this file). They contain plain bytes, for which zeros are valid, and keep
    // their protection. The call is one system call, and does not change `errno` if it succeeds.
    unsafe { mmap_anonymous(address, length, protection, flags) }.is_ok()
}

/// Passes a signal that this module does not handle to the previous action.
fn forward_signal(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void, code: c_int) {
    let previous = PREVIOUS.get().copied().unwrap_or_else(default_action);
    match previous.sa_sigaction {
        libc::SIG_IGN if code <= 0 => {}
        // Terminate even if the signal was set to be ignored, because an ignored memory fault would
        // repeat forever.
        libc::SIG_DFL | libc::SIG_IGN => die(code),
        handler if previous.sa_flags & libc::SA_SIGINFO != 0 => {
            // SAFETY: the system accepted this address as a handler with three arguments.
            let handler = unsafe {
                mem::transmute::<
                    libc::sighandler_t,
                    extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void),
                >(handler)
            };
            handler(signal, info, context);
        }
        handler => {
            // SAFETY: this address was registered with the operating system as a signal handler
            // that takes one argument.
            let handler =
                unsafe { mem::transmute::<libc::sighandler_t, extern "C" fn(c_int)>(handler) };
            handler(signal);
        }
    }
}

/// Restores the default action, so that the signal kills the process once the handler returns. A
/// faulting access is retried automatically, but a signal sent by a process must be raised again.
fn die(code: c_int) {
    let _ = set_action(&default_action());
    if code <= 0 {
        // SAFETY: `raise` is async-signal-safe and has no preconditions.
        unsafe { libc::raise(libc::SIGBUS) };
    }
}

/// Returns the peak number of slots that were in use simultaneously.
#[cfg(test)]
pub(super) fn peak_slot_count() -> usize {
    USED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests;
