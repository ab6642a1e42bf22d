//! Tests that a leader's lease expires even while its machine is suspended.

use aryavarth::planted::{PlantedBug, inject_bug};

use super::recovery::{assert_reply, run_script_lines, start_with_keys, wait_for_topology};

/// Suspends the leader, changes a key through the new leader, and returns the old leader's reply
/// for that key once it resumes. The old leader stays partitioned, because a message from the new
/// term would end its lease regardless of the suspension.
fn read_after_suspension() -> String {
    let mut session = start_with_keys("!shards 1");
    run_script_lines(&mut session, "!start 2 3");
    wait_for_topology(&mut session, |table| {
        table.matches("on 1 2 3,").count() == 2 && !table.contains("moves")
    });
    assert_reply(&mut session, "~!admin transfer all 1", "OK");
    assert_reply(&mut session, "~> SET name old", "OK");
    run_script_lines(&mut session, "!pause 1; !cut 1 | 2 3; @2");
    assert_reply(&mut session, "~> SET name new", "OK");
    run_script_lines(&mut session, "!resume 1; @1");
    session.perform("> GET name")
}

#[test]
fn a_resumed_leader_serves_no_stale_value() {
    let reply = read_after_suspension();
    assert!(reply.starts_with("(error) CLUSTERDOWN"), "{reply}");
}

#[test]
fn a_lease_on_a_clock_that_stops_is_found() {
    inject_bug(Some(PlantedBug::LeaseOnStoppingClock));
    assert_eq!(read_after_suspension().trim_end(), "\"old\"");
}
