//! Workloads for the crash and fault tests. They cover every kind of operation, yet are small
//! enough to be interrupted at every disk call.

use std::time::Duration;

use super::model::{Bytes, WorkloadStep};

/// Returns the key with the given number, so that different steps can refer to the same key.
pub fn numbered_key(number: usize) -> Bytes {
    format!("key-{number:02}").into_bytes()
}

/// Returns a recognizable value that starts with `name` and is padded to `length` bytes.
pub fn padded_value(name: &str, length: usize) -> Bytes {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(length.max(name.len()), b'.');
    bytes
}

/// A builder for a sequence of workload steps. Every value that the steps write is unique.
#[derive(Default)]
pub struct WorkloadBuilder {
    steps: Vec<WorkloadStep>,
    values: usize,
}

impl WorkloadBuilder {
    /// Creates a builder with no steps.
    pub fn new() -> WorkloadBuilder {
        WorkloadBuilder::default()
    }

    fn next_value(&mut self, length: usize) -> Bytes {
        self.values += 1;
        padded_value(&format!("v{:03}", self.values), length)
    }

    /// Adds a step.
    pub fn add_step(&mut self, step: WorkloadStep) -> &mut WorkloadBuilder {
        self.steps.push(step);
        self
    }

    /// Sets key `key_number` to a new value of `value_length` bytes.
    pub fn set(&mut self, key_number: usize, value_length: usize) -> &mut WorkloadBuilder {
        let value = self.next_value(value_length);
        self.add_step(WorkloadStep::Set(numbered_key(key_number), value))
    }

    /// Sets key `key_number` to a new value that expires after `ttl_millis` milliseconds.
    pub fn set_with_ttl(
        &mut self,
        key_number: usize,
        value_length: usize,
        ttl_millis: u64,
    ) -> &mut WorkloadBuilder {
        let value = self.next_value(value_length);
        self.add_step(WorkloadStep::SetExpiring(
            numbered_key(key_number),
            value,
            Duration::from_millis(ttl_millis),
        ))
    }

    /// Makes key `key_number` expire in `millis` milliseconds.
    pub fn expire(&mut self, key_number: usize, millis: u64) -> &mut WorkloadBuilder {
        self.add_step(WorkloadStep::Expire(
            numbered_key(key_number),
            Some(Duration::from_millis(millis)),
        ))
    }

    /// Removes the expiry deadline of key `key_number`.
    pub fn persist(&mut self, key_number: usize) -> &mut WorkloadBuilder {
        self.add_step(WorkloadStep::Expire(numbered_key(key_number), None))
    }

    /// Removes key `key_number`.
    pub fn remove(&mut self, key_number: usize) -> &mut WorkloadBuilder {
        self.add_step(WorkloadStep::Remove(numbered_key(key_number)))
    }

    /// Atomically sets the keys in `set` to new values of `length` bytes and removes the keys in
    /// `remove`.
    pub fn batch(
        &mut self,
        set: &[usize],
        remove: &[usize],
        length: usize,
    ) -> &mut WorkloadBuilder {
        let mut operations: Vec<_> = set
            .iter()
            .map(|number| (numbered_key(*number), Some(self.next_value(length))))
            .collect();
        operations.extend(remove.iter().map(|number| (numbered_key(*number), None)));
        self.add_step(WorkloadStep::Batch(operations))
    }

    /// Sets key `key_number` if it has no value.
    pub fn set_if_absent(
        &mut self,
        key_number: usize,
        value_length: usize,
    ) -> &mut WorkloadBuilder {
        let value = self.next_value(value_length);
        self.add_step(WorkloadStep::SetIfAbsent(numbered_key(key_number), value))
    }

    /// Sets key `key_number` if it has a value.
    pub fn set_if_present(
        &mut self,
        key_number: usize,
        value_length: usize,
    ) -> &mut WorkloadBuilder {
        let value = self.next_value(value_length);
        self.add_step(WorkloadStep::SetIfPresent(numbered_key(key_number), value))
    }

    /// Advances the simulated clock by `millis` milliseconds.
    pub fn advance_clock(&mut self, millis: u64) -> &mut WorkloadBuilder {
        self.add_step(WorkloadStep::Advance(Duration::from_millis(millis)))
    }

    /// Returns the recorded steps and leaves the builder empty.
    pub fn finish(&mut self) -> Vec<WorkloadStep> {
        std::mem::take(&mut self.steps)
    }
}

/// Returns a workload with every kind of write, spanning several segments.
pub fn mixed_write_workload() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    script.set(1, 40).set(2, 300).set(1, 7).remove(2).remove(3);
    script.batch(&[3, 4, 5], &[1], 60).set_with_ttl(6, 30, 50).set_if_absent(6, 20);
    script.set_if_present(7, 20).set_if_absent(7, 600).advance_clock(60).set_if_absent(6, 10);
    script.add_step(WorkloadStep::Swap(
        numbered_key(6),
        b"not this".to_vec(),
        Some(b"no".to_vec()),
    ));
    script.add_step(WorkloadStep::Set(numbered_key(8), b"before".to_vec()));
    script.add_step(WorkloadStep::Swap(
        numbered_key(8),
        b"before".to_vec(),
        Some(b"after".to_vec()),
    ));
    script.add_step(WorkloadStep::Swap(numbered_key(8), b"after".to_vec(), None));
    for number in 0..6 {
        script.set(number, 900);
    }
    script.batch(&[0, 1, 2, 3], &[4, 5], 1200).add_step(WorkloadStep::Sync).set(9, 5000).set(1, 3);
    script.add_step(WorkloadStep::Reopen).set(2, 100).remove(9).batch(&[1], &[2], 10).set(10, 1);
    script.finish()
}

/// Returns a workload that interleaves writes with compactions, checkpoints, backups and reopening.
pub fn maintenance_workload() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    for number in 0..8 {
        script.set(number, 700);
    }
    script.remove(0).set_with_ttl(1, 200, 20).set(2, 100).add_step(WorkloadStep::Checkpoint);
    script.batch(&[3, 8], &[4], 300).remove(5).add_step(WorkloadStep::Compact).set(0, 30);
    script
        .advance_clock(30)
        .add_step(WorkloadStep::Compact)
        .remove(2)
        .add_step(WorkloadStep::Backup("/first"));
    script
        .set(2, 50)
        .add_step(WorkloadStep::Compact)
        .add_step(WorkloadStep::Checkpoint)
        .set(6, 60)
        .remove(7);
    script
        .add_step(WorkloadStep::Reopen)
        .set(7, 70)
        .batch(&[1, 5], &[0, 6], 500)
        .add_step(WorkloadStep::Compact);
    script
        .add_step(WorkloadStep::Checkpoint)
        .add_step(WorkloadStep::Backup("/second"))
        .remove(1)
        .set(4, 20);
    script.add_step(WorkloadStep::Compact).add_step(WorkloadStep::Reopen).set(9, 9);
    script.finish()
}

/// Returns a workload in which tombstones, and expired values that act as tombstones, are compacted
/// before the older values that they shadow.
pub fn tombstone_workload() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    // Fill a segment that stays mostly live, so that it is compacted late.
    for number in 0..4 {
        script.set(number, 900);
    }
    // Fill a segment that becomes mostly stale, so that it is compacted first.
    script.set(5, 900).set(5, 900).set(5, 900).remove(0).set_with_ttl(1, 100, 10).advance_clock(20);
    script
        .add_step(WorkloadStep::Compact)
        .set(6, 800)
        .add_step(WorkloadStep::Compact)
        .set(0, 10)
        .remove(0);
    script
        .add_step(WorkloadStep::Checkpoint)
        .add_step(WorkloadStep::Compact)
        .add_step(WorkloadStep::Reopen)
        .set(7, 10);
    script.finish()
}

/// Returns a workload that changes expiry deadlines without rewriting the values, interleaved with
/// maintenance that moves those values.
pub fn deadline_workload() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    for number in 0..6 {
        script.set(number, 700);
    }
    // Overwrite some keys, so that the first segments contain stale records and get compacted.
    script.set(1, 20).set(4, 20).expire(0, 50).persist(0).expire(0, 40).expire(2, 30);
    script
        .add_step(WorkloadStep::Compact)
        .expire(0, 60)
        .add_step(WorkloadStep::Checkpoint)
        .expire(3, 20)
        .persist(2);
    script.advance_clock(45).set(2, 10).add_step(WorkloadStep::Compact).persist(0).expire(5, 500);
    script
        .add_step(WorkloadStep::Reopen)
        .expire(5, 600)
        .set_with_ttl(7, 900, 30)
        .persist(7)
        .set(8, 900)
        .remove(8);
    script
        .add_step(WorkloadStep::Compact)
        .expire(7, 10)
        .remove(5)
        .advance_clock(20)
        .add_step(WorkloadStep::Compact);
    script
        .expire(0, 90)
        .add_step(WorkloadStep::Backup("/deadlines"))
        .add_step(WorkloadStep::Reopen)
        .persist(0)
        .set(9, 9);
    script.finish()
}

/// Returns a workload for stores with colliding hashes. It sets new and existing keys, each time
/// followed by an operation that must handle displaced index entries.
pub fn collision_workload() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    for number in 0..5 {
        script.set(number, 800);
    }
    script.add_step(WorkloadStep::Checkpoint).set(5, 30).set(6, 30).set(0, 30).set(7, 30).remove(5);
    script.add_step(WorkloadStep::Checkpoint).set(8, 30).set_with_ttl(9, 30, 10).remove(1).batch(
        &[2, 10],
        &[6],
        30,
    );
    script
        .add_step(WorkloadStep::Reopen)
        .set(11, 30)
        .set(3, 30)
        .advance_clock(20)
        .add_step(WorkloadStep::Compact)
        .set(4, 30);
    script.finish()
}

/// Returns a random mix of `step_count` operations of all kinds, determined by `seed`.
pub fn random_workload(step_count: usize, seed: u64) -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    let mut random = fastrand::Rng::with_seed(seed);
    let mut below = |end: usize| random.usize(..end);
    for _ in 0..step_count {
        let number = below(12);
        let length = [3, 40, 200, 900][below(4)];
        match below(27) {
            0..9 => script.set(number, length),
            9..13 => script.remove(number),
            13..15 => script.batch(&[number, below(12)], &[below(12)], length),
            15 => script.set_with_ttl(number, length, 1 + below(40) as u64),
            16 => script.advance_clock(1 + below(20) as u64),
            17 => script.set_if_absent(number, length),
            18 => script.set_if_present(number, length),
            19 => script.add_step(WorkloadStep::Sync),
            20 | 21 => script.add_step(WorkloadStep::Compact),
            22 => script.add_step(WorkloadStep::Checkpoint),
            23 | 24 => script.expire(number, 1 + below(40) as u64),
            25 => script.persist(number),
            _ => script.add_step(WorkloadStep::Reopen),
        };
    }
    script.finish()
}
