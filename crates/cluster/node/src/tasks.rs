//! Starts tasks: on the threads of the node, or on its host in a simulation.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::error::NodeError;

pub fn begin<T>(threads: &Handle, task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    #[cfg(feature = "simulated-cluster")]
    if let Some(host) = aryavarth_replication::simulation::Host::current() {
        return host.spawn(task);
    }
    threads.spawn(task)
}

/// Starts a task on the same threads as the current one.
pub(crate) fn spawn<T>(task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    begin(&Handle::current(), task)
}

/// Runs blocking work, such as disk access, on a thread of its own.
///
/// # Errors
/// [`NodeError::System`] if it panicked.
pub(crate) async fn blocking<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let done = aryavarth_replication::blocking(work).await;
    done.map_err(|error| NodeError::System { operation, detail: error.to_string() })
}

/// Waits until all tasks have ended.
pub(crate) async fn all<T>(tasks: Vec<JoinHandle<T>>) {
    for task in tasks {
        // A panic has been logged.
        let _ = task.await;
    }
}
