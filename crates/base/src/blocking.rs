//! Runs blocking work from code that may have been called by a tokio task.

use tokio::runtime::RuntimeFlavor;

/// Runs `work`, which takes long, on this thread. Other threads serve the other tasks meanwhile, such
/// as those that send heartbeats. For work that must not be overtaken by later work of the same task.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Handle::try_current().map(|runtime| runtime.runtime_flavor());
    match runtime {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
