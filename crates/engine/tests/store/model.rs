//! A model-based test that applies random operations to both the store and an in-memory map, which
//! must agree after every step.
//!
//! ```text
//!            ┌─▶ KvStore on a disk  ─┐
//!  operation ┤                       ├─ same answer? same content? same versions?
//!            └─▶ ReferenceStore     ─┘
//! ```
//!
//! A small set of keys is overwritten constantly and segments are as small as possible, so that
//! rotation, compaction, checkpoints and recovery encounter every kind of record. Most runs use the
//! simulated disk, where time only advances on request and killing a process is cheap. A few use
//! the real disk.

mod harness;
mod operation;
mod reference;
mod snapshots;

use aryavarth::disk::sim::SimReadMode;
use aryavarth::{Compression, Durability, Maintenance};
use aryavarth_testkit::quick_or_full;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRunner};
use std::cell::Cell;
use std::time::Duration;

use harness::{Harness, StoreSetup, TestDisk};
use operation::Operation;

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![
        Just(Durability::Always),
        Just(Durability::Os),
        Just(Durability::Interval(Duration::from_millis(10))),
    ]
}

fn maintenance() -> impl Strategy<Value = Maintenance> {
    prop_oneof![3 => Just(Maintenance::Manual), 1 => Just(Maintenance::Background)]
}

fn reads() -> impl Strategy<Value = SimReadMode> {
    prop_oneof![Just(SimReadMode::Borrowed), Just(SimReadMode::Copied)]
}

fn setup() -> impl Strategy<Value = StoreSetup> {
    let segment_size = prop_oneof![Just(4u64 << 10), Just(64 << 10)];
    // The small budgets leave room for only a few records in the record cache.
    let memory_budget = prop_oneof![2 => Just(u64::MAX), 1 => Just(1 << 10), 1 => Just(8 << 10)];
    let compression = prop_oneof![Just(Compression::Auto), Just(Compression::Always)];
    (durability(), maintenance(), reads(), segment_size, memory_budget, compression).prop_map(
        |(durability, maintenance, reads, segment_size, memory_budget, compression)| StoreSetup {
            durability,
            maintenance,
            reads,
            segment_size,
            memory_budget,
            compression,
            collides: false,
        },
    )
}

fn runner(cases: u32) -> TestRunner {
    let mut config = Config { failure_persistence: None, ..Config::default() };
    // The default generator is slow without optimisation.
    config.rng_algorithm = RngAlgorithm::XorShift;
    // Let the standard `PROPTEST_CASES` variable override the number of cases used in routine test
    // runs.
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = quick_or_full(cases.min(15), cases);
    }
    TestRunner::new(config)
}

fn run(
    machine: fn(SimReadMode) -> TestDisk,
    adjust: fn(StoreSetup) -> StoreSetup,
    cases: u32,
    operations: usize,
) {
    let operations = prop::collection::vec(operation::operation_strategy(), 1..operations);
    runner(cases)
        .run(&(setup(), operations), |(setup, operations)| {
            let mut harness = Harness::open(machine(setup.reads), adjust(setup));
            for operation in &operations {
                harness.apply_and_check(operation);
            }
            harness.apply_and_check(&Operation::Reopen);
            harness.apply_and_check(&Operation::Compact);
            harness.apply_and_check(&Operation::Kill);
            Ok(())
        })
        .unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn agrees_with_a_map_on_the_simulated_disk() {
    run(TestDisk::simulated, |setup| setup, 150, 120);
}

#[test]
fn agrees_with_a_map_if_hashes_collide_and_sets_are_blind() {
    run(
        TestDisk::simulated,
        |setup| StoreSetup { collides: true, memory_budget: 0, ..setup },
        150,
        120,
    );
}

#[test]
fn agrees_with_a_map_on_the_real_disk() {
    run(|_| TestDisk::real(), |setup| setup, 15, 60);
}

/// Checks the store's count of live bytes, using only operations whose effect on it is known. The
/// other tests cannot check it for long, because the model loses track of the count after a write
/// with an expiry or a cleared keyspace.
#[test]
fn counts_the_live_bytes_of_compressed_values() {
    let operations = prop::collection::vec(operation::known_size_operation_strategy(), 60);
    let has_compressed = Cell::new(false);
    let outcome = runner(30).run(&(setup(), operations), |(setup, operations)| {
        let setup = StoreSetup {
            compression: Compression::Always,
            maintenance: Maintenance::Manual,
            ..setup
        };
        let mut harness = Harness::open(TestDisk::simulated(setup.reads), setup);
        operations.iter().for_each(|operation| harness.apply_and_check(operation));
        harness.apply_and_check(&Operation::Iterate);
        has_compressed.set(has_compressed.get() || harness.has_compressed_values());
        Ok(())
    });
    outcome.unwrap_or_else(|error| panic!("{error}"));
    assert!(has_compressed.get(), "no run has compressed a value");
}
