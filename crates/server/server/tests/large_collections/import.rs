//! Tests `HIMPORT` with long values.

use super::Test;
use super::step::Step;

#[test]
fn imported_hashes_can_be_large() {
    let mut test = Test::new("os");
    let long = "x".repeat(9000);
    let steps = [
        Step::ok("HIMPORT PREPARE set name text".to_owned()),
        Step::ok(format!("HIMPORT SET hash set first {long}")),
        Step::ok(format!("HIMPORT SET hash set second {long}")),
        Step::integer("HLEN hash".to_owned(), 2),
    ];
    test.run(&steps, "at the beginning");
    // Only the owner record and two fields remain, because the elements of the overwritten hash are
    // removed.
    test.await_elements(3);
    test.start();
    let steps = [
        Step::text("HGET hash name".to_owned(), Some("second")),
        Step::text("HGET hash text".to_owned(), Some(long)),
    ];
    test.run(&steps, "after a restart");
}
