//! Spawns tasks on the node's runtime, or on its simulated host during a simulation.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::error::NodeError;

pub fn spawn_on<T>(threads: &Handle, task: T) -> JoinHandle<T::Output>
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

/// Spawns a task on the current runtime.
pub(crate) fn spawn<T>(task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    spawn_on(&Handle::current(), task)
}

/// Runs blocking work, such as disk access, on a separate thread.
///
/// # Errors
/// Returns [`NodeError::System`] if the work panics.
pub(crate) async fn run_blocking<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let done = aryavarth_replication::run_blocking(work).await;
    done.map_err(|error| NodeError::System { operation, detail: error.to_string() })
}

/// Waits for all `tasks` to finish, discarding their results.
pub(crate) async fn join_tasks<T>(tasks: Vec<JoinHandle<T>>) {
    for task in tasks {
        // If the task panicked, the panic has already been logged.
        let _ = task.await;
    }
}
