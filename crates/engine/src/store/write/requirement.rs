//! The preconditions of a batch. They are checked against the latest state, atomically with the
//! write; see [`newest`](crate::store::write::newest).

use std::sync::MutexGuard;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::log::append::space_claim_for_batch;
use crate::log::{Appender, Operation};
use crate::reclaim::pin;
use crate::store::contents::retry_if_file_missing;
use crate::store::write::BatchWriter;
use crate::store::write::comparison::{CachedComparison, ConditionResult};
use crate::store::write::conditional::Expected;
use crate::store::write::newest::{CurrentValue, LatestState};

/// A condition on one key.
#[derive(Clone, Debug)]
pub struct Requirement {
    /// The keyspace that contains the key. `None` means the keyspace whose handle is used to write
    /// the batch.
    keyspace: Option<KeyspaceNumber>,
    key: Box<[u8]>,
    expected: OwnedExpected,
}

/// The conditions of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Requirements<'a> {
    /// The keyspace through which the batch is written.
    pub home: KeyspaceNumber,
    pub all: &'a [Requirement],
}

/// An owned version of [`Expected`].
#[derive(Clone, Debug)]
enum OwnedExpected {
    Absent,
    Present,
    Value(Box<[u8]>),
    Version(Sequence),
}

impl Requirement {
    pub fn new(
        keyspace: Option<KeyspaceNumber>,
        key: &[u8],
        expected: Expected<'_>,
    ) -> Requirement {
        let expected = match expected {
            Expected::Absent => OwnedExpected::Absent,
            Expected::Present => OwnedExpected::Present,
            Expected::Value(value) => OwnedExpected::Value(value.into()),
            Expected::Version(version) => OwnedExpected::Version(version),
        };
        Requirement { keyspace, key: key.into(), expected }
    }

    fn expected(&self) -> Expected<'_> {
        match &self.expected {
            OwnedExpected::Absent => Expected::Absent,
            OwnedExpected::Present => Expected::Present,
            OwnedExpected::Value(value) => Expected::Value(value),
            OwnedExpected::Version(version) => Expected::Version(*version),
        }
    }
}

impl Requirements<'_> {
    /// Returns the keyspace and key of the condition at index `number`.
    fn key(&self, number: usize) -> (KeyspaceNumber, &[u8]) {
        let Requirement { keyspace, key, .. } = &self.all[number];
        (keyspace.unwrap_or(self.home), key)
    }
}

/// The cached value comparison for each condition of a batch, by condition index. The list grows on
/// demand.
#[derive(Debug, Default)]
struct Comparisons(Vec<CachedComparison>);

impl Comparisons {
    fn get(&self, number: usize) -> CachedComparison {
        self.0.get(number).copied().unwrap_or_default()
    }

    fn get_mut(&mut self, number: usize) -> &mut CachedComparison {
        if self.0.len() <= number {
            self.0.resize(number + 1, CachedComparison::default());
        }
        &mut self.0[number]
    }
}

/// The reason why a batch's conditions do not currently allow it to be written.
enum RequirementFailure {
    /// The condition at index `number` does not hold. `current` is the key's actual value.
    Unmet { number: usize, current: Option<CurrentValue> },
    /// These conditions involve long values, which must first be compared outside the lock.
    Unknown { numbers: Vec<usize> },
}

/// The result of checking the conditions of a batch. It is valid as long as the appender is locked.
pub struct RequirementCheckResult<'a> {
    pub appender: MutexGuard<'a, Appender>,
    /// The result to return without writing anything, or `None` if the batch should be written.
    pub answer: Option<Result<Sequence>>,
    /// Whether `answer` depends on writes that are not durable yet. If so, the caller must wait for
    /// them before returning it.
    may_be_lost: bool,
}

impl LatestState<'_> {
    /// Returns the first condition that does not hold. If any earlier conditions still need a value
    /// comparison, returns those instead.
    fn first_obstacle(
        &self,
        requirements: Requirements<'_>,
        comparisons: &Comparisons,
    ) -> Result<Option<RequirementFailure>> {
        let mut numbers = Vec::new();
        for (number, requirement) in requirements.all.iter().enumerate() {
            let (keyspace, key) = requirements.key(number);
            let current = self.get(keyspace, key)?;
            match self.matches(current, requirement.expected(), comparisons.get(number))? {
                ConditionResult::Met => {}
                ConditionResult::Unmet if numbers.is_empty() => {
                    return Ok(Some(RequirementFailure::Unmet { number, current }));
                }
                ConditionResult::Unmet => break,
                ConditionResult::Unknown => numbers.push(number),
            }
        }
        Ok((!numbers.is_empty()).then_some(RequirementFailure::Unknown { numbers }))
    }
}

impl BatchWriter {
    /// Writes a batch if all of its conditions hold.
    ///
    /// # Errors
    /// Returns [`Error::Mismatch`] if a condition does not hold, and can otherwise fail like
    /// [`Keyspace::write`](crate::Keyspace::write).
    pub fn write_if_requirements_met(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
    ) -> Result<Sequence> {
        if requirements.all.is_empty() {
            return self.write(operations);
        }
        self.with_write_admission(
            || space_claim_for_batch(operations),
            || self.try_to_write_if_met(requirements, operations),
        )
    }

    fn try_to_write_if_met(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
    ) -> Result<Sequence> {
        self.check_operations(operations)?;
        let guard = pin();
        let seen = self.look_up_previous_records(&guard, operations)?;
        let RequirementCheckResult { appender, answer, may_be_lost } =
            self.check_requirements(requirements, operations)?;
        let Some(answer) = answer else {
            return self.write_with_lookup(appender, operations, seen, guard);
        };
        drop((seen, guard));
        if may_be_lost {
            self.committer.wait_for_earlier_commits(appender)?;
        }
        answer
    }

    /// Locks the appender and checks a batch's conditions. The lock is released while long values
    /// are read.
    ///
    /// # Errors
    /// Returns [`Error::Mismatch`] if a condition is not met and that result does not depend on any
    /// in-flight write. Reading the keys can fail with [`Error::Closed`], [`Error::Corrupt`] or
    /// [`Error::Io`].
    pub fn check_requirements(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
    ) -> Result<RequirementCheckResult<'_>> {
        if requirements.all.is_empty() {
            return Ok(RequirementCheckResult {
                appender: self.log_end.lock(),
                answer: None,
                may_be_lost: false,
            });
        }
        let mut comparisons = Comparisons::default();
        loop {
            let appender = self.log_end.lock();
            // Check that the store is open while holding the appender lock, because nothing is
            // committed once the store is closed.
            self.contents.check_open()?;
            let newest = LatestState::new(&self.contents, &appender);
            let find = || newest.first_obstacle(requirements, &comparisons);
            let obstacle = retry_if_file_missing(find)?;
            let may_be_lost = newest.has_observed_in_flight_write();
            drop(newest);
            let Some(obstacle) = obstacle else {
                let answer =
                    operations.is_empty().then(|| Ok(self.contents.segments.last_sequence()));
                return Ok(RequirementCheckResult { appender, answer, may_be_lost });
            };
            drop(appender);
            let unmet = match obstacle {
                RequirementFailure::Unmet { number, current } => {
                    self.mismatch(requirements.key(number), current)?
                }
                RequirementFailure::Unknown { numbers } => {
                    // Compare all long values now, so that a single retry suffices. Retries are
                    // expensive, because each one looks up all keys while holding the lock.
                    for number in numbers {
                        let expected = requirements.all[number].expected();
                        comparisons.get_mut(number).compare(
                            self,
                            requirements.key(number),
                            expected,
                        )?;
                    }
                    None
                }
            };
            match unmet {
                Some(unmet) if may_be_lost => {
                    let appender = self.log_end.lock();
                    self.contents.check_open()?;
                    return Ok(RequirementCheckResult {
                        appender,
                        answer: Some(Err(unmet)),
                        may_be_lost,
                    });
                }
                Some(unmet) => return Err(unmet),
                None => {}
            }
        }
    }

    /// Builds the error for a failed condition, including the key's current entry. Returns `None`
    /// if the key has changed since the condition was checked.
    fn mismatch(
        &self,
        (keyspace, key): (KeyspaceNumber, &[u8]),
        current: Option<CurrentValue>,
    ) -> Result<Option<Error>> {
        let Some(CurrentValue { sequence, .. }) = current else {
            return Ok(Some(Error::Mismatch { key: key.to_vec(), current: None }));
        };
        let entry = self.read_newest_record(keyspace, key, |record| {
            self.contents.copy_record_to_entry(record)
        })?;
        let entry = entry.filter(|entry| entry.version == sequence);
        Ok(entry.map(|entry| Error::Mismatch { key: key.to_vec(), current: Some(Box::new(entry)) }))
    }
}
