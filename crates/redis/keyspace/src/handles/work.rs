//! Counts the elements and bytes that a command reads, so that long work runs on another thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_resp::Args;

use super::context::{LARGE, Mode};
use super::copies::LONG_WRITE;
use crate::error::{CommandResult, DISCONNECTED, Needs};
use crate::{ClientFlags, Context};

/// Maximum number of elements that a command or a transaction reads on its worker.
pub const MAX_ELEMENTS_ON_WORKER: usize = 10_000;
/// Maximum number of arguments of a command or a transaction that runs on its worker.
pub const MAX_ARGUMENTS_ON_WORKER: usize = 5000;
/// Number of elements after which the reader pauses, so that the store can free memory.
const REPIN_INTERVAL: usize = 1024;

/// The thread on which a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Thread {
    /// The worker of its connection.
    Worker,
    /// The worker, in a script or a transaction that can be undone and run again on another thread.
    WorkerInMovableUnit,
    /// A thread that serves no other client. Writes stay private until the end, so work can stop
    /// at any point.
    Own,
}

/// The elements of large collections that a command reads.
#[derive(Clone, Copy, Debug)]
pub struct ElementReads {
    count: usize,
    /// Number of elements that the command may read on this thread.
    most: usize,
    /// Whether it reads keys that its specification does not declare.
    pub has_other_keys: bool,
    /// `false` if its arguments say that it does not wait for keys.
    may_wait: bool,
}

impl ElementReads {
    pub const UNLIMITED: ElementReads =
        ElementReads { count: 0, most: usize::MAX, has_other_keys: false, may_wait: true };
    pub(super) const ON_WORKER: ElementReads =
        ElementReads { most: MAX_ELEMENTS_ON_WORKER, ..ElementReads::UNLIMITED };

    /// Number of elements that the command has read.
    pub fn count(&self) -> usize {
        self.count
    }
}

/// Whether requests together have too many arguments or bytes for a worker.
#[inline]
pub fn are_long<'a>(requests: impl IntoIterator<Item = Args<'a>>) -> bool {
    let add = |(words, bytes), args: Args<'_>| (words + args.len(), bytes + args.bytes());
    let (words, bytes) = requests.into_iter().fold((0, 0), add);
    words > MAX_ARGUMENTS_ON_WORKER || bytes >= LARGE
}

/// Whether a request outside of a transaction is so long that it runs on another thread. Scripts have a
/// thread of their own, and other commands that scripts cannot use change the state of the connection.
#[inline]
pub fn moves_at_once(spec: &Spec, args: Args<'_>) -> bool {
    are_long([args]) && !spec.waits_for_keys() && (spec.is_about_server || needs_only_keys(spec))
}

#[inline]
fn needs_only_keys(spec: &Spec) -> bool {
    !spec.key_specs.is_empty() && !spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI))
}

fn check_connected(client: &ClientFlags) -> CommandResult {
    if client.killed.load(Ordering::Relaxed) { Err(DISCONNECTED) } else { Ok(()) }
}

/// Counts the work of a command, and decides whether it stays on its worker.
pub struct Work<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
}

impl Work<'_, '_, '_> {
    /// Called before a command reads `count` elements.
    ///
    /// # Errors
    /// If it reads too many for its worker. It then runs again on another thread.
    #[inline]
    pub(crate) fn expect_elements(&mut self, count: u64) -> CommandResult {
        let reads = &self.cx.access.element_reads;
        if reads.count.saturating_add(count as usize) <= reads.most {
            return Ok(());
        }
        if !self.is_movable() && self.cx.access.thread != Thread::WorkerInMovableUnit {
            return Ok(());
        }
        Err(Needs::OtherThread.into())
    }

    /// Called before the command copies so many bytes, and before it writes.
    ///
    /// # Errors
    /// If they are too many for its worker: it then runs again on another thread. Also if the command
    /// needs more memory than is left for clients.
    #[inline]
    pub fn expect_bytes(&mut self, bytes: usize) -> CommandResult {
        if bytes < LONG_WRITE { self.cx.check_memory() } else { self.expect_many_bytes(bytes) }
    }

    #[cold]
    fn expect_many_bytes(&mut self, bytes: usize) -> CommandResult {
        if bytes >= LARGE {
            self.expect_much()?;
        }
        if self.cx.spec.may_write() { self.cx.charge_write(bytes) } else { self.cx.check_memory() }
    }

    /// Called before the command processes the whole record of `key`.
    ///
    /// # Errors
    /// If the record is too long for its worker, or cannot be read.
    pub fn expect_value(&mut self, key: &[u8]) -> CommandResult {
        let length = self.cx.find_start(key, |_, length| length)?;
        self.expect_bytes(length.unwrap_or(0))
    }

    /// Whether the command is on a worker, and can still run again on another thread.
    #[inline]
    pub(super) fn may_leave_worker(&self) -> bool {
        self.cx.access.element_reads.most != usize::MAX
            && (self.cx.access.thread == Thread::WorkerInMovableUnit
                || self.is_movable() && needs_only_keys(self.cx.spec))
    }

    /// Called by a command that could wait for its keys, but will not with these arguments.
    pub fn never_wait(&mut self) {
        self.cx.access.element_reads.may_wait = false;
    }

    /// Called before work that is too long for a worker, and between its steps.
    ///
    /// # Errors
    /// On a worker, if the command can run again on another thread. There, if its client is gone.
    #[cold]
    pub fn expect_much(&mut self) -> CommandResult {
        self.check_client()?;
        self.expect_elements(u64::MAX)
    }

    /// Ends work on another thread if its client was killed, or its user revoked.
    #[inline]
    pub fn check_client(&self) -> CommandResult {
        if self.may_stop() { check_connected(self.cx.caller.flags) } else { Ok(()) }
    }

    /// [`check_client`](Work::check_client) for the steps of a job. That of a single command has its own
    /// thread; in a transaction, it runs at once.
    pub fn client_check(&self) -> impl Fn() -> CommandResult + Send + use<> {
        let thread = if self.cx.mode == Mode::Single { Thread::Own } else { self.cx.access.thread };
        let client = self.may_stop_on(thread).then(|| Arc::clone(self.cx.caller.flags));
        move || client.as_deref().map_or(Ok(()), check_connected)
    }

    /// Lets the unit continue after its client was killed. One on a worker does so anyway.
    pub fn outlive_client(&mut self) {
        self.cx.access.outlives_client = self.cx.access.thread == Thread::Own;
    }

    /// Whether the work may end with its connection. A replay has acknowledged its writes.
    #[inline]
    pub(crate) fn may_stop(&self) -> bool {
        self.may_stop_on(self.cx.access.thread)
    }

    fn may_stop_on(&self, thread: Thread) -> bool {
        thread == Thread::Own
            && !self.cx.access.outlives_client
            && !self.cx.caller.sender.is_trusted()
    }

    /// Whether the command can run on another thread by itself. A transaction moves only as a whole,
    /// and a command can wait for its keys only while it holds their queue.
    pub fn is_movable(&self) -> bool {
        self.cx.mode == Mode::Single
            && !(self.cx.spec.waits_for_keys() && self.cx.access.element_reads.may_wait)
    }

    /// Whether the command leaves its worker because of the length of its request.
    #[inline]
    pub fn has_long_request(&self, args: Args<'_>) -> bool {
        moves_at_once(self.cx.spec, args) && self.is_movable()
    }

    /// Called for each element that a command reads. Also checks the memory of the command.
    #[inline]
    pub fn count_element(&mut self) -> CommandResult {
        self.count_elements(1)
    }

    /// As [`count_element`](Work::count_element), for many that it has read at once.
    pub(super) fn count_elements(&mut self, count: usize) -> CommandResult {
        self.expect_elements(count as u64)?;
        let before = self.cx.access.element_reads.count;
        self.cx.access.element_reads.count += count;
        if before % REPIN_INTERVAL + count >= REPIN_INTERVAL {
            self.cx.access.reader.interrupted(|| ());
            self.check_client()?;
        }
        self.cx.check_elements()
    }

    /// Called before a command writes ahead. A new start on another thread would write all again.
    pub(crate) fn finish_on_thread(&mut self) {
        self.cx.access.element_reads.most = usize::MAX;
    }

    /// Called before a command writes. From then on, it cannot start again on another thread.
    #[inline]
    pub(crate) fn stay_on_thread(&mut self) {
        self.cx.access.element_reads.most = usize::MAX;
        self.cx.access.has_written = true;
        self.note_write();
    }

    /// Called before a command adds anything to the open batch, also elements that no key has yet.
    #[inline]
    pub(crate) fn note_write(&mut self) {
        self.cx.access.note_write(self.cx.call.queue_id, self.cx.spec.claim());
    }

    /// As [`note_write`](Self::note_write), for the elements of a new collection. Even if the command
    /// only removes, they are additional data until the old collection has been swept.
    pub(crate) fn note_new_elements(&mut self) {
        let claim = self.cx.spec.claim().min(aryavarth::Claim::Remainder);
        self.cx.access.note_write(self.cx.call.queue_id, claim);
    }

    /// Called by a command that reads keys besides those of its specification. If it writes on
    /// another thread, it locks all keys.
    pub fn read_other_keys(&mut self) {
        self.cx.access.element_reads.has_other_keys = true;
    }
}
