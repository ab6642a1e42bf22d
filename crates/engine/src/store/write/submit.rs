//! The future returned by asynchronous writes.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::error::Result;
use crate::ids::Sequence;

/// The future returned by [`Keyspace::write_async`](crate::Keyspace::write_async). It works with
/// any async runtime. Dropping it does not cancel the write.
#[derive(Debug)]
#[must_use = "the batch may fail, and is durable only after this resolves"]
pub struct PendingWrite {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    outcome: Option<Result<Sequence>>,
    waker: Option<Waker>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PendingWrite {
    /// Creates a future and the callback that resolves it.
    pub(in crate::store) fn new() -> (PendingWrite, impl FnOnce(Result<Sequence>) + Send + 'static)
    {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let done = move |outcome| {
            let mut state = lock(&shared);
            state.outcome = Some(outcome);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        };
        (PendingWrite { state }, done)
    }
}

impl Future for PendingWrite {
    type Output = Result<Sequence>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<Sequence>> {
        let mut state = lock(&self.state);
        if let Some(outcome) = &state.outcome {
            return Poll::Ready(outcome.clone());
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}
