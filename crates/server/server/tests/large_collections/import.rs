//! Tests `HIMPORT` with long values.

use super::Test;
use super::step::ModelStep;

#[test]
fn imported_hashes_can_be_large() {
    let mut test = Test::new("os");
    let long = "x".repeat(9000);
    let steps = [
        ModelStep::expect_ok("HIMPORT PREPARE set name text".to_owned()),
        ModelStep::expect_ok(format!("HIMPORT SET hash set first {long}")),
        ModelStep::expect_ok(format!("HIMPORT SET hash set second {long}")),
        ModelStep::expect_integer("HLEN hash".to_owned(), 2),
    ];
    test.run(&steps, "at the beginning");
    // Only the new hash's two fields and its metadata record remain, because the elements of the
    // overwritten hash are removed.
    test.await_elements(3);
    test.start();
    let steps = [
        ModelStep::expect_string("HGET hash name".to_owned(), Some("second")),
        ModelStep::expect_string("HGET hash text".to_owned(), Some(long)),
    ];
    test.run(&steps, "after a restart");
}
