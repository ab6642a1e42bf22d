//! Counts the elements and bytes that a command reads, so that long-running work does not stall a
//! worker.
//!
//! A worker thread serves many connections. When a command exceeds the worker's budget before it
//! has written anything, it fails with an internal error and is restarted on another thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_resp::Args;

use super::copies::LARGE_WRITE_BYTES;
use crate::error::{CommandError, CommandResult, DISCONNECTED, RestartReason};
use crate::handles::context::{CommandMode, LARGE_VALUE_BYTES};
use crate::read_allowance::BLOCKS_WRITERS_TEXT;
use crate::{ClientFlags, Context};

/// Maximum number of elements that a command or a transaction reads on its worker.
pub const MAX_ELEMENTS_ON_WORKER: usize = 10_000;
/// Maximum number of arguments of a command or a transaction that runs on its worker.
pub const MAX_ARGUMENTS_ON_WORKER: usize = 5000;
/// Number of elements after which the store reader is briefly released, so that the store can free
/// memory.
const REPIN_INTERVAL: usize = 1024;

/// The thread on which a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutionThread {
    /// The worker thread that serves the command's connection.
    Worker,
    /// The worker thread, inside a script or transaction that can be rolled back and restarted on
    /// another thread.
    WorkerInMovableUnit,
    /// A dedicated thread that serves no other client. The request's writes are not visible to
    /// others until it finishes, so the work can be cancelled at any point.
    Own,
}

/// Counts and limits the elements of large collections that a command reads.
#[derive(Clone, Copy, Debug)]
pub struct ElementReadCounter {
    count: usize,
    /// Number of elements that the command may read on this thread.
    most: usize,
    /// Whether the command reads keys that its key specification does not declare.
    pub has_other_keys: bool,
    /// Whether the command may block while waiting for its keys. This is cleared if the command's
    /// arguments show that it will not block.
    may_wait: bool,
}

impl ElementReadCounter {
    pub const UNLIMITED: ElementReadCounter =
        ElementReadCounter { count: 0, most: usize::MAX, has_other_keys: false, may_wait: true };
    pub(in crate::handles) const ON_WORKER: ElementReadCounter =
        ElementReadCounter { most: MAX_ELEMENTS_ON_WORKER, ..ElementReadCounter::UNLIMITED };

    /// Returns the number of elements that the command has read.
    pub fn count(&self) -> usize {
        self.count
    }
}

/// Returns whether the requests together have too many arguments or bytes to run on a worker.
#[inline]
pub fn exceeds_worker_limits<'a>(requests: impl IntoIterator<Item = Args<'a>>) -> bool {
    let add = |(words, bytes), args: Args<'_>| (words + args.len(), bytes + args.total_bytes());
    let (words, bytes) = requests.into_iter().fold((0, 0), add);
    words > MAX_ARGUMENTS_ON_WORKER || bytes >= LARGE_VALUE_BYTES
}

/// Returns whether a request outside a transaction is so large that it should be offloaded to
/// another thread immediately. Always returns `false` for scripts, which have their own thread, and
/// for commands that change the connection's state.
#[inline]
pub fn should_offload_immediately(spec: &CommandSpec, args: Args<'_>) -> bool {
    exceeds_worker_limits([args])
        && !spec.waits_for_keys()
        && (spec.is_about_server || needs_only_keys(spec))
}

#[inline]
fn needs_only_keys(spec: &CommandSpec) -> bool {
    !spec.key_specs.is_empty() && !spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI))
}

/// Fails if the client has been killed, or if its reads have held up all writers for too long.
pub(in crate::handles) fn check_not_cancelled(client: &ClientFlags) -> CommandResult {
    if client.killed.load(Ordering::Relaxed) {
        Err(DISCONNECTED)
    } else if client.read_allowance.is_exhausted() {
        Err(CommandError::limit(BLOCKS_WRITERS_TEXT))
    } else {
        Ok(())
    }
}

/// Tracks how much work a command does, and decides whether the command can stay on its worker
/// thread or must move to another thread.
pub struct WorkBudget<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
}

impl WorkBudget<'_, '_, '_> {
    /// Declares that the command is about to read `count` elements.
    ///
    /// # Errors
    /// Fails if that is too many for a worker, in which case the command is restarted on another
    /// thread.
    #[inline]
    pub(crate) fn declare_element_reads(&mut self, count: u64) -> CommandResult {
        let reads = self.cx.access.element_reads();
        if reads.count.saturating_add(count as usize) <= reads.most {
            return Ok(());
        }
        if !self.is_command_offloadable()
            && self.cx.access.execution_thread() != ExecutionThread::WorkerInMovableUnit
        {
            return Ok(());
        }
        Err(RestartReason::OtherThread.into())
    }

    /// Declares that the command is about to copy `bytes` bytes. This must be called before the
    /// command writes anything.
    ///
    /// # Errors
    /// Fails if the copy is too large to make on a worker, in which case the command is restarted
    /// on another thread. Also fails if the copy would exceed the client memory budget.
    #[inline]
    pub fn declare_bytes_to_copy(&mut self, bytes: usize) -> CommandResult {
        if bytes < LARGE_WRITE_BYTES {
            self.cx.check_memory_budget()
        } else {
            self.expect_many_bytes(bytes)
        }
    }

    #[cold]
    fn expect_many_bytes(&mut self, bytes: usize) -> CommandResult {
        if bytes >= LARGE_VALUE_BYTES {
            self.declare_slow_operation()?;
        }
        if self.cx.spec.may_write() {
            self.cx.charge_write(bytes)
        } else {
            self.cx.check_memory_budget()
        }
    }

    /// Declares that the command is about to process the whole record of `key`.
    ///
    /// # Errors
    /// Fails if the record is too long for a worker or cannot be read.
    pub fn declare_full_value_read(&mut self, key: &[u8]) -> CommandResult {
        let length = self.cx.find_value_prefix(key, |_, length| length)?;
        self.declare_bytes_to_copy(length.unwrap_or(0))
    }

    /// Returns whether the command is running on a worker and can still be restarted on another
    /// thread.
    #[inline]
    pub(in crate::handles) fn can_be_offloaded(&self) -> bool {
        self.cx.access.element_reads().most != usize::MAX
            && (self.cx.access.execution_thread() == ExecutionThread::WorkerInMovableUnit
                || self.is_command_offloadable() && needs_only_keys(self.cx.spec))
    }

    /// Declares that a potentially blocking command will not block with its current arguments.
    pub fn mark_non_blocking(&mut self) {
        self.cx.access.element_reads_mut().may_wait = false;
    }

    /// Declares work that is too slow for a worker. Call this before the work and between its
    /// steps.
    ///
    /// # Errors
    /// On a worker, fails if the command can be restarted on another thread. On that thread, fails
    /// if the client has disconnected.
    #[cold]
    pub fn declare_slow_operation(&mut self) -> CommandResult {
        self.check_client_alive()?;
        self.declare_element_reads(u64::MAX)
    }

    /// Fails if the command is running on a dedicated thread and its client has been killed or its
    /// user revoked, or its [read allowance](crate::read_allowance) is exhausted.
    #[inline]
    pub fn check_client_alive(&self) -> CommandResult {
        if self.is_cancellable() { check_not_cancelled(self.cx.caller.flags) } else { Ok(()) }
    }

    /// Returns a closure that a job can call between its steps to perform
    /// [`check_client_alive`](WorkBudget::check_client_alive). Whether the job can be cancelled
    /// depends on where it runs: a single command's job has its own thread, whereas a job inside a
    /// transaction runs on the current thread.
    pub fn disconnect_checker(&self) -> impl Fn() -> CommandResult + Send + use<> {
        let thread = if self.cx.mode == CommandMode::Single {
            ExecutionThread::Own
        } else {
            self.cx.access.execution_thread()
        };
        let client = self.may_stop_on(thread).then(|| Arc::clone(self.cx.caller.flags));
        move || client.as_deref().map_or(Ok(()), check_not_cancelled)
    }

    /// Lets the request keep running after its client is killed. Requests that run on a worker
    /// thread always behave this way.
    pub fn ignore_client_kill(&mut self) {
        self.cx.access.ignore_client_kill();
    }

    /// Returns whether the work may be cancelled when its connection closes. Replayed writes may
    /// not, because they have already been acknowledged.
    #[inline]
    pub fn is_cancellable(&self) -> bool {
        self.may_stop_on(self.cx.access.execution_thread())
    }

    fn may_stop_on(&self, thread: ExecutionThread) -> bool {
        thread == ExecutionThread::Own
            && !self.cx.access.outlives_client()
            && !self.cx.caller.sender.is_trusted()
    }

    /// Returns whether this individual command can be moved to another thread. A command in a
    /// transaction cannot, because a transaction only moves as a whole. Neither can a command that
    /// may block, because blocking requires holding the write queue lock.
    pub fn is_command_offloadable(&self) -> bool {
        self.cx.mode == CommandMode::Single
            && !(self.cx.spec.waits_for_keys() && self.cx.access.element_reads().may_wait)
    }

    /// Returns whether the request is so large that the command must be offloaded from its worker
    /// to another thread.
    #[inline]
    pub fn is_large_request(&self, args: Args<'_>) -> bool {
        should_offload_immediately(self.cx.spec, args) && self.is_command_offloadable()
    }

    /// Records that the command has read one element, and checks the command's memory usage.
    #[inline]
    pub fn record_element_read(&mut self) -> CommandResult {
        self.record_element_reads(1)
    }

    /// Like [`record_element_read`](WorkBudget::record_element_read), but for `count` elements that
    /// were read together.
    pub(in crate::handles) fn record_element_reads(&mut self, count: usize) -> CommandResult {
        self.declare_element_reads(count as u64)?;
        let before = self.cx.access.element_reads().count;
        self.cx.access.element_reads_mut().count += count;
        if before % REPIN_INTERVAL + count >= REPIN_INTERVAL {
            self.cx.access.with_paused_reader(|| ());
            self.check_client_alive()?;
        }
        self.cx.check_element_memory()
    }

    /// Prevents the command from being restarted on another thread. Call this before writing
    /// elements in separate batches, because a restart would write them all again.
    pub(crate) fn pin_to_current_thread(&mut self) {
        self.cx.access.element_reads_mut().most = usize::MAX;
    }

    /// Marks the command as having written, after which it can no longer be restarted on another
    /// thread.
    #[inline]
    pub(crate) fn mark_not_restartable(&mut self) {
        self.cx.access.element_reads_mut().most = usize::MAX;
        self.cx.access.mark_written();
        self.begin_write();
    }

    /// Sets a rollback point, and records how much of the reserved disk space the command may use.
    /// Must be called before adding anything to the open batch, even elements that no key refers to
    /// yet.
    #[inline]
    pub(crate) fn begin_write(&mut self) {
        self.cx.access.begin_write(self.cx.call.queue_id, self.cx.spec.disk_reserve_claim());
    }

    /// Like [`begin_write`](Self::begin_write), but for writing the elements of a new collection.
    /// Such a write needs extra disk space even if the command only removes data, because the old
    /// collection stays on disk until it is cleaned up.
    pub(crate) fn begin_new_collection_write(&mut self) {
        let claim = self.cx.spec.disk_reserve_claim().min(aryavarth::SpaceClaim::Remainder);
        self.cx.access.begin_write(self.cx.call.queue_id, claim);
    }

    /// Declares that the command reads keys that its key specification does not list. If such a
    /// command writes while running outside its worker thread, it locks all keys.
    pub fn declare_extra_key_reads(&mut self) {
        self.cx.access.element_reads_mut().has_other_keys = true;
    }
}
