//! A queue of work, and a pool of threads that grows as work arrives.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use parking_lot::{Condvar, Mutex};

/// A queue for several threads. Each piece of work wakes at most one of them.
pub(super) struct JobQueue<T>(Arc<Shared<T>>);

struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    waiting: VecDeque<T>,
    is_closed: bool,
}

impl<T> Default for JobQueue<T> {
    fn default() -> JobQueue<T> {
        let state = Mutex::new(State { waiting: VecDeque::new(), is_closed: false });
        JobQueue(Arc::new(Shared { state, changed: Condvar::new() }))
    }
}

impl<T: Send + 'static> JobQueue<T> {
    /// Adds work, unless the queue is closed: all connections have ended then.
    pub fn send(&self, work: T) {
        let mut state = self.0.state.lock();
        if !state.is_closed {
            state.waiting.push_back(work);
        }
        drop(state);
        self.0.changed.notify_one();
    }

    /// Starts a thread that calls `perform` for each piece of work.
    pub fn serve(
        &self,
        thread: Builder,
        perform: impl Fn(T) + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let shared = Arc::clone(&self.0);
        thread.spawn(move || std::iter::from_fn(|| shared.next()).for_each(perform))
    }

    #[cfg(feature = "simulation")]
    pub fn try_next(&self) -> Option<T> {
        self.0.state.lock().waiting.pop_front()
    }
}

impl<T> JobQueue<T> {
    /// Ends the threads once the queue is empty.
    pub fn close(&self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl<T> Drop for JobQueue<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Shared<T> {
    fn next(&self) -> Option<T> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |it| it.waiting.is_empty() && !it.is_closed);
        state.waiting.pop_front()
    }
}

/// The threads of a [`Pool`].
pub(super) struct PoolKind {
    /// The name of each thread, before its number.
    pub name: &'static str,
    pub most: usize,
    /// In bytes.
    pub stack_size: usize,
}

/// A queue that gets another thread with each piece of work, up to a limit. A server that never needs
/// it pays nothing.
pub(super) struct Pool<T> {
    pub queue: JobQueue<T>,
    /// `None` while no thread may start.
    threads: Mutex<Option<Vec<JoinHandle<()>>>>,
}

impl<T> Default for Pool<T> {
    fn default() -> Pool<T> {
        Pool { queue: JobQueue::default(), threads: Mutex::new(None) }
    }
}

impl<T: Send + 'static> Pool<T> {
    pub fn allow_threads(&self) {
        *self.threads.lock() = Some(Vec::new());
    }

    /// Starts another thread, if one may start. Returns whether the pool has any.
    pub fn grow<P>(&self, kind: &PoolKind, perform: impl FnOnce() -> P) -> bool
    where
        P: Fn(T) + Send + 'static,
    {
        let mut threads = self.threads.lock();
        let Some(threads) = &mut *threads else { return false };
        if threads.len() < kind.most {
            let name = format!("{}-{}", kind.name, threads.len());
            let thread = Builder::new().name(name).stack_size(kind.stack_size);
            match self.queue.serve(thread, perform()) {
                Ok(thread) => threads.push(thread),
                Err(error) => tracing::warn!(%error, pool = kind.name, "cannot start a thread"),
            }
        }
        !threads.is_empty()
    }

    /// Ends the threads once the queue is empty, and returns them.
    pub fn close(&self) -> Vec<JoinHandle<()>> {
        self.queue.close();
        self.threads.lock().take().unwrap_or_default()
    }
}
