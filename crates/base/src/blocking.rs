//! Runs blocking work from code that may have been called by a tokio task.

use tokio::runtime::RuntimeFlavor;

/// Runs slow `work` on the current thread while other tasks, such as heartbeats, move to other
/// threads. Use this for work that must not be reordered with later work of the same task.
pub fn run_blocking_in_place<T>(work: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Handle::try_current().map(|runtime| runtime.runtime_flavor());
    match runtime {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
