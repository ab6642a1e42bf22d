//! Tests that the pending entries of a destroyed consumer group are removed from the store.

use super::Test;
use super::step::ModelStep;

/// Number of stream entries, which is more than a sweep removes in one batch.
const ENTRIES: usize = 600;
/// Number of stored elements that do not belong to the consumer group: two metadata records for the
/// stream, and three records for each block of 100 entries.
const OTHERS: u64 = 1 + 1 + 3 * 6;

fn ids() -> impl Iterator<Item = String> {
    (1..=ENTRIES).map(|millis| format!("{millis}-0"))
}

#[test]
fn pending_entries_of_a_removed_group_are_removed() {
    let mut test = Test::new("os");
    let create = || ModelStep::expect_ok("XGROUP CREATE s g 0 MKSTREAM".to_owned());
    let all = ids().collect::<Vec<String>>().join(" ");
    let mut steps = vec![create()];
    steps.extend(ids().map(|id| ModelStep::expect_string(format!("XADD s {id} f v"), Some(id))));
    steps.push(ModelStep::expect_strings(format!("XCLAIM s g one 0 {all} FORCE JUSTID"), ids()));
    test.run(&steps, "at the beginning");
    test.stop();
    assert_eq!(test.count_elements(), OTHERS + 2 + ENTRIES as u64);
    test.start();

    let first = || ["1-0".to_owned()];
    let replaced = [
        ModelStep::expect_integer("XGROUP DESTROY s g".to_owned(), 1),
        create(),
        ModelStep::expect_strings("XCLAIM s g one 0 1 FORCE JUSTID".to_owned(), first()),
    ];
    test.run(&replaced, "with a new group");
    test.await_elements(OTHERS + 2 + 1);
    test.start();
    let remaining = [
        ModelStep::expect_integer("XLEN s".to_owned(), ENTRIES),
        ModelStep::expect_strings("XCLAIM s g two 0 1 2 JUSTID".to_owned(), first()),
        ModelStep::expect_integer("XACK s g 1 2".to_owned(), 1),
    ];
    test.run(&remaining, "after a sweep");
}
