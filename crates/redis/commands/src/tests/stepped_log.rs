//! A test log that keeps batches in flight until the test advances them, and a model-checking
//! harness built on it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::client::{Client, with_client_and_log};
use aryavarth::KvStore;
use aryavarth_testkit::sample;
use aryavarth_write_path::{BatchError, BatchNumber, Log, ProposalStatus, ProposedBatch, QueueId};
use fastrand::Rng;
use parking_lot::Mutex;

/// Controls whether the test log commits a batch as soon as it is proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitTiming {
    AtOnce,
    /// The batch stays in flight until the test explicitly applies and completes it.
    Later,
}

/// A log whose batches are applied and completed step by step under the control of a test.
pub struct ManualCommitLog {
    store: KvStore,
    commit: CommitTiming,
    refuses: AtomicBool,
    in_flight: Mutex<VecDeque<InFlight>>,
}

struct InFlight {
    number: BatchNumber,
    /// The batch waiting to be applied, or `None` if it was already applied or was rejected.
    pending: Option<Arc<ProposedBatch>>,
}

impl Log for ManualCommitLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        if self.refuses.load(Ordering::Relaxed) {
            return Err(BatchError::NotLed);
        }
        if self.commit == CommitTiming::AtOnce {
            self.store.write_unsynced(&proposed.batch)?;
            return Ok(ProposalStatus::Committed);
        }
        let number = proposed.number;
        let pending = Some(Arc::clone(proposed));
        self.in_flight.lock().push_back(InFlight { number, pending });
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        self.in_flight.lock().push_back(InFlight { number, pending: None });
    }
}

impl ManualCommitLog {
    pub fn new(store: KvStore, commit: CommitTiming) -> ManualCommitLog {
        let refuses = AtomicBool::new(false);
        let in_flight = Mutex::default();
        ManualCommitLog { store, commit, refuses, in_flight }
    }

    /// Applies the next batch, if there is one.
    pub fn apply_next_batch(&self) {
        let next = self.in_flight.lock().iter_mut().find_map(|batch| batch.pending.take());
        if let Some(proposed) = next {
            self.store.write_unsynced(&proposed.batch).unwrap();
        }
    }

    /// Completes the oldest in-flight batch, provided that it has been applied or rejected.
    pub fn complete_oldest_batch(&self, client: &mut Client<'_>) {
        let mut in_flight = self.in_flight.lock();
        let Some(InFlight { number, pending: None }) = in_flight.front() else { return };
        let number = *number;
        in_flight.pop_front();
        client.access.release_queue();
        client.access.data().queues_for_tests().get(QueueId::FIRST).on_batches_completed(number);
    }

    /// Proposes the open batch and makes the log reject it.
    pub fn reject_open_batch(&self, client: &mut Client<'_>) {
        self.refuses.store(true, Ordering::Relaxed);
        propose_open_batch(client);
        self.refuses.store(false, Ordering::Relaxed);
    }

    pub fn commit_all(&self, client: &mut Client<'_>) {
        propose_open_batch(client);
        while !self.in_flight.lock().is_empty() {
            self.apply_next_batch();
            self.complete_oldest_batch(client);
        }
    }
}

pub fn propose_open_batch(client: &mut Client<'_>) {
    client.queue().flush();
}

/// A model of a large collection.
pub trait CollectionModel: Clone {
    fn create(client: &mut Client<'_>) -> Self;

    /// Makes a random change to the collection and to the model, and checks the reply.
    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng);

    /// Checks that the collection equals the model.
    fn check(&self, client: &mut Client<'_>);
}

/// Checks a collection against its model while batches are proposed, rejected, applied and
/// completed at random points, and some changes are rolled back.
pub fn check_against_model<M: CollectionModel>() {
    sample(0..8, 8).for_each(|seed| compare_with_seed::<M>(seed, CommitTiming::Later));
    sample(8..10, 2).for_each(|seed| compare_with_seed::<M>(seed, CommitTiming::AtOnce));
}

fn compare_with_seed<M: CollectionModel>(seed: u64, commit: CommitTiming) {
    with_client_and_log(
        |store| ManualCommitLog::new(store, commit),
        |client, log| {
            let mut random = Rng::with_seed(seed);
            let mut model = M::create(client);
            propose_open_batch(client);
            let mut proposed = model.clone();
            for _ in 0..2000 {
                match random.u8(..16) {
                    0..8 => model.change(client, &mut random),
                    8 => {
                        propose_open_batch(client);
                        proposed.clone_from(&model);
                    }
                    9 => log.apply_next_batch(),
                    10 => log.complete_oldest_batch(client),
                    11 => {
                        log.reject_open_batch(client);
                        model.clone_from(&proposed);
                    }
                    12 | 13 => {
                        let savepoint = client.queue().savepoint();
                        let mut changed = model.clone();
                        (0..3).for_each(|_| changed.change(client, &mut random));
                        changed.check(client);
                        client.queue().roll_back(savepoint);
                    }
                    _ => model.check(client),
                }
            }
            log.commit_all(client);
            model.check(client);
        },
    );
}
