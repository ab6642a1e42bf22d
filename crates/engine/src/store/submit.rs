//! Writes that do not block the caller: with a callback, or as a future.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::error::Result;
use crate::ids::Sequence;
use crate::store::Keyspace;
use crate::store::batch::WriteBatch;

/// The result of [`Keyspace::write_async`]. It needs no particular runtime. The batch is written
/// even if this is dropped.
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

/// Writes without blocking.
impl Keyspace {
    /// Writes a batch without blocking. `done` is called when the batch is applied and as durable
    /// as the options require, or when it has failed. `done` runs on a thread of the store, or on
    /// this one if there is nothing to wait for. It must not block. Batches submitted by one thread
    /// take effect in order.
    pub fn submit(&self, batch: &WriteBatch, done: impl FnOnce(Result<Sequence>) + Send + 'static) {
        if batch.does_nothing() {
            return done(Ok(self.contents().segments.last_sequence()));
        }
        if let Err(error) = batch.check_store(self.open.identity) {
            return done(Err(error));
        }
        let operations = self.operations(batch);
        self.core().writer.submit(batch.requirements(self.number()), &operations, Box::new(done));
    }

    /// Writes a batch, and returns a future for its result. The batch is in the log when this
    /// returns, so batches of one thread take effect in order, whether the futures are awaited or
    /// not. The future resolves when the batch is applied and as durable as the options require.
    ///
    /// ```
    /// use aryavarth::{KvStore, WriteBatch};
    ///
    /// async fn rename(store: &KvStore, from: &str, to: &str) -> aryavarth::Result<()> {
    ///     let Some(value) = store.get(from)? else { return Ok(()) };
    ///     let mut batch = WriteBatch::new();
    ///     batch.remove(from).set(to, value);
    ///     store.write_async(&batch).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// The future has the errors of [`write`](Keyspace::write).
    pub fn write_async(&self, batch: &WriteBatch) -> PendingWrite {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        self.submit(batch, move |outcome| {
            let mut state = lock(&shared);
            state.outcome = Some(outcome);
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        });
        PendingWrite { state }
    }

    /// Waits until everything that was submitted before is applied and as durable as the options
    /// require. Callbacks may still run.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown),
    /// [`Error::Fenced`](crate::Error::Fenced), [`Error::Closed`](crate::Error::Closed).
    pub fn flush(&self) -> Result<()> {
        self.core().committer.flush()
    }
}
