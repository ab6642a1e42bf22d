//! Tests the expiration of fields in a large hash.

use std::time::Duration;

use super::Test;
use super::step::{ExpectedReply, ModelStep};

/// Number of expiring fields in the hash. It has the same number of persistent fields.
const FIELDS: usize = 300;

fn names(kind: &str) -> Vec<String> {
    (0..FIELDS).map(|number| format!("{kind}{number}")).collect()
}

/// Gives the fields a TTL of one millisecond and waits until they have expired.
fn expire(test: &mut Test, names: &[String]) {
    let line = format!("HPEXPIRE hash 1 FIELDS {} {}", names.len(), names.join(" "));
    test.run(&[ModelStep::expect_integers(line, vec![1; names.len()])], "an expiry");
    std::thread::sleep(Duration::from_millis(50));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn expired_fields_are_invisible_and_then_removed() {
    let mut test = Test::new("os");
    let fields = FIELDS as u64;
    let brief = names("brief");
    let lasting = names("lasting");
    let long = "x".repeat(9000);
    let mut steps = vec![ModelStep::expect_integer(format!("HSET hash {} {long}", lasting[0]), 1)];
    steps.extend(
        lasting[1..].iter().map(|name| ModelStep::expect_integer(format!("HSET hash {name} 1"), 1)),
    );
    let set = |name: &String| {
        ModelStep::expect_integer(format!("HSETEX hash EX 1000 FIELDS 1 {name} 2"), 1)
    };
    steps.extend(brief.iter().map(set));
    steps.push(ModelStep::expect_integer("HLEN hash".to_owned(), 2 * FIELDS));
    test.run(&steps, "at the beginning");

    // Expect one metadata record for the hash, one element for each persistent field, and two for
    // each field with a TTL.
    test.stop();
    assert_eq!(test.count_elements(), 1 + fields + 2 * fields);
    test.start();

    expire(&mut test, &brief);
    let is_lasting = |count| ExpectedReply::Different(count, lasting.iter().cloned().collect());
    let visible = [
        ModelStep::expect_integer("HLEN hash".to_owned(), FIELDS),
        ModelStep::expect_integer(format!("HEXISTS hash {}", brief[0]), 0),
        ModelStep::new("HKEYS hash".to_owned(), is_lasting(FIELDS)),
        ModelStep::new("HRANDFIELD hash 100".to_owned(), is_lasting(100)),
        ModelStep::new(format!("HRANDFIELD hash {FIELDS}"), is_lasting(FIELDS)),
        ModelStep::expect_integers(
            format!("HTTL hash FIELDS 2 {} {}", brief[1], lasting[1]),
            [-2, -1],
        ),
        // `HSET` counts an expired field as newly added.
        ModelStep::expect_integer(format!("HSET hash {} 3", brief[2]), 1),
        ModelStep::expect_integer(format!("HDEL hash {} {}", brief[2], brief[3]), 1),
    ];
    test.run(&visible, "after the expiry");
    test.await_elements(1 + fields);
    test.start();
    test.run(&visible, "after a sweep");

    // The key itself expires when its last field does.
    expire(&mut test, &lasting);
    let missing = [
        ModelStep::expect_integer("EXISTS hash".to_owned(), 0),
        ModelStep::expect_integer("HSET hash new 1".to_owned(), 1),
        ModelStep::expect_integer("HLEN hash".to_owned(), 1),
    ];
    test.run(&missing, "after the last field");
    test.await_elements(0);
}
