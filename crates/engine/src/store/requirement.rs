//! Conditions of a batch. They are checked on the newest state, together with the write: see
//! [`newest`](super::newest).

use std::sync::MutexGuard;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::log::append::claim_of;
use crate::log::{Appender, Operation};
use crate::reclaim::pin;
use crate::store::comparison::{Comparison, Verdict};
use crate::store::conditional::Expected;
use crate::store::contents::retry_if_file_gone;
use crate::store::newest::{Current, Newest};
use crate::store::write::BatchWriter;

/// A condition on one key.
#[derive(Clone, Debug)]
pub struct Requirement {
    /// `None`: the keyspace through which the batch is written.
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

/// As [`Expected`], but owns the value.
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
    /// The key of condition `number`.
    fn key(&self, number: usize) -> (KeyspaceNumber, &[u8]) {
        let Requirement { keyspace, key, .. } = &self.all[number];
        (keyspace.unwrap_or(self.home), key)
    }
}

/// The last comparison for each condition of a batch, by the number of the condition. Those at the
/// end may be missing.
#[derive(Debug, Default)]
struct Comparisons(Vec<Comparison>);

impl Comparisons {
    fn get(&self, number: usize) -> Comparison {
        self.0.get(number).copied().unwrap_or_default()
    }

    fn get_mut(&mut self, number: usize) -> &mut Comparison {
        if self.0.len() <= number {
            self.0.resize(number + 1, Comparison::default());
        }
        &mut self.0[number]
    }
}

/// Why a batch cannot be written yet, or at all.
enum Obstacle {
    /// Condition `number` does not hold, because the key has this value.
    Unmet { number: usize, current: Option<Current> },
    /// The values for these conditions must be compared first.
    Unknown { numbers: Vec<usize> },
}

/// The result of checking the conditions of a batch. It is valid as long as the appender is locked.
pub struct Checked<'a> {
    pub appender: MutexGuard<'a, Appender>,
    /// The result of a batch that writes nothing. `None` if the batch must be written.
    pub answer: Option<Result<Sequence>>,
    /// Whether the answer is based on writes that are not durable yet. Then the caller returns it
    /// after they are.
    may_be_lost: bool,
}

impl Newest<'_> {
    /// The first condition that does not hold. If values for earlier ones must be compared first,
    /// returns these instead.
    fn first_obstacle(
        &self,
        requirements: Requirements<'_>,
        comparisons: &Comparisons,
    ) -> Result<Option<Obstacle>> {
        let mut numbers = Vec::new();
        for (number, requirement) in requirements.all.iter().enumerate() {
            let (keyspace, key) = requirements.key(number);
            let current = self.get(keyspace, key)?;
            match self.matches(current, requirement.expected(), comparisons.get(number))? {
                Verdict::Met => {}
                Verdict::Unmet if numbers.is_empty() => {
                    return Ok(Some(Obstacle::Unmet { number, current }));
                }
                Verdict::Unmet => break,
                Verdict::Unknown => numbers.push(number),
            }
        }
        Ok((!numbers.is_empty()).then_some(Obstacle::Unknown { numbers }))
    }
}

impl BatchWriter {
    /// Writes a batch if all conditions hold.
    ///
    /// # Errors
    /// [`Error::Mismatch`]; see [`Keyspace::write`](crate::Keyspace::write).
    pub fn write_if_met(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
    ) -> Result<Sequence> {
        if requirements.all.is_empty() {
            return self.write(operations);
        }
        self.admitted(
            || claim_of(operations),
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
        let seen = self.look_up(&guard, operations)?;
        let Checked { appender, answer, may_be_lost } =
            self.check_requirements(requirements, operations)?;
        let Some(answer) = answer else {
            return self.write_looked_up(appender, operations, seen, guard);
        };
        drop((seen, guard));
        if may_be_lost {
            self.committer.await_earlier(appender)?;
        }
        answer
    }

    /// Locks the appender and checks the conditions of a batch. Long values are read without the
    /// lock.
    ///
    /// # Errors
    /// [`Error::Mismatch`] if that can be returned at once; [`Error::Closed`], [`Error::Corrupt`],
    /// [`Error::Io`].
    pub fn check_requirements(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
    ) -> Result<Checked<'_>> {
        if requirements.all.is_empty() {
            return Ok(Checked { appender: self.log_end.lock(), answer: None, may_be_lost: false });
        }
        let mut comparisons = Comparisons::default();
        loop {
            let appender = self.log_end.lock();
            // Checked under the lock, as nothing is committed after the store was closed.
            self.contents.check_open()?;
            let newest = Newest::new(&self.contents, &appender);
            let find = || newest.first_obstacle(requirements, &comparisons);
            let obstacle = retry_if_file_gone(find)?;
            let may_be_lost = newest.saw_in_flight();
            drop(newest);
            let Some(obstacle) = obstacle else {
                let answer =
                    operations.is_empty().then(|| Ok(self.contents.segments.last_sequence()));
                return Ok(Checked { appender, answer, may_be_lost });
            };
            drop(appender);
            let unmet = match obstacle {
                Obstacle::Unmet { number, current } => {
                    self.mismatch(requirements.key(number), current)?
                }
                Obstacle::Unknown { numbers } => {
                    // Compares all of them before the next round, because each round searches for
                    // all keys while the lock is held.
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
                    return Ok(Checked { appender, answer: Some(Err(unmet)), may_be_lost });
                }
                Some(unmet) => return Err(unmet),
                None => {}
            }
        }
    }

    /// The error for a condition that does not hold, with the current entry of its key. `None` if
    /// the key has changed since.
    fn mismatch(
        &self,
        (keyspace, key): (KeyspaceNumber, &[u8]),
        current: Option<Current>,
    ) -> Result<Option<Error>> {
        let Some(Current { sequence, .. }) = current else {
            return Ok(Some(Error::Mismatch { key: key.to_vec(), current: None }));
        };
        let entry = self.read_newest(keyspace, key, |record| self.contents.entry(record))?;
        let entry = entry.filter(|entry| entry.version == sequence);
        Ok(entry.map(|entry| Error::Mismatch { key: key.to_vec(), current: Some(Box::new(entry)) }))
    }
}
