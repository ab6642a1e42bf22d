//! Tests that a leader's lease expires even while its machine is suspended.

use aryavarth::planted::{Planted, plant};

use super::recovery::{await_table, begin, expect, perform};

/// Suspends a leader, changes a key through its successor, and returns what the old leader replies
/// for that key once it resumes. The old leader stays partitioned, because any message from the new
/// term would also end its lease.
fn read_after_suspension() -> String {
    let mut session = begin("!shards 1");
    perform(&mut session, "!start 2 3");
    await_table(&mut session, |table| {
        table.matches("on 1 2 3,").count() == 2 && !table.contains("moves")
    });
    expect(&mut session, "~!admin transfer all 1", "OK");
    expect(&mut session, "~> SET name old", "OK");
    perform(&mut session, "!pause 1; !cut 1 | 2 3; @2");
    expect(&mut session, "~> SET name new", "OK");
    perform(&mut session, "!resume 1; @1");
    session.perform("> GET name")
}

#[test]
fn a_resumed_leader_serves_no_stale_value() {
    let reply = read_after_suspension();
    assert!(reply.starts_with("(error) CLUSTERDOWN"), "{reply}");
}

#[test]
fn a_lease_on_a_clock_that_stops_is_found() {
    plant(Some(Planted::LeaseOnStoppingClock));
    assert_eq!(read_after_suspension().trim_end(), "\"old\"");
}
