//! Tests large Bloom filters, which are stored in chunks.

use aryavarth_testkit::quick_or_full;

use super::Test;
use super::step::ModelStep;

/// Returns the total number of records ever written and the size of the log in bytes. Restarts the
/// server to read them.
fn written(test: &mut Test) -> (u64, u64) {
    test.stop();
    let store = aryavarth::KvStore::open(test.server.store_path()).unwrap();
    let written = (store.last_version().0, store.stats().log_bytes);
    store.close().unwrap();
    test.start();
    written
}

#[test]
fn an_addition_to_a_large_filter_writes_only_its_chunks() {
    let megabytes = quick_or_full(4, 100);
    let mut test = Test::new("os");
    test.run(
        &[ModelStep::expect_ok(format!("BF.RESERVE filter 0.01 {}", megabytes * 730_000))],
        "an empty filter",
    );
    assert!(written(&mut test).1 < 10_000);
    // Set one bit in every byte of the filter, so that all of its chunks are stored.
    let piece = "@".repeat(4_000_000);
    for end in (1..=megabytes / 4).map(|number| number * piece.len()) {
        test.run(
            &[ModelStep::expect_ok(format!("BF.LOADCHUNK filter {} {piece}", end + 1))],
            "its bits",
        );
    }
    let before = written(&mut test);
    assert!(before.1 > megabytes as u64 * 1_000_000);
    test.run(
        &[1, 0].map(|is_new| ModelStep::expect_integer("BF.ADD filter item".to_owned(), is_new)),
        "added",
    );
    let after = written(&mut test);
    // Expect at most 10 records: one chunk for each of the item's 8 bits, plus the filter's two
    // metadata records.
    let records = after.0 - before.0;
    let bytes = after.1 - before.1;
    assert!((3..=10).contains(&records) && bytes < 6000, "{records} records, {bytes} bytes");
    let exists = |item, count| ModelStep::expect_integer(format!("BF.EXISTS filter {item}"), count);
    test.run(&[exists("item", 1), exists("other", 0)], "after a restart");
    test.stop();
}

#[test]
fn the_chunks_of_a_deleted_filter_are_removed_and_those_of_its_copy_remain() {
    let mut test = Test::new("os");
    let one = |line: &str| ModelStep::expect_integer(line.to_owned(), 1);
    test.run(
        &[ModelStep::expect_ok("BF.RESERVE filter 0.01 73000000".to_owned())],
        "an empty filter",
    );
    test.run(&["BF.ADD filter item", "COPY filter copy", "DEL filter"].map(one), "copied");
    test.await_elements(8 + 1);
    test.start();
    test.run(&[one("BF.EXISTS copy item")], "after the sweep");
    test.stop();
}
