//! Tests that a small update causes little replication traffic, regardless of the type and size of
//! the value.

use std::process::Command;

use aryavarth_testkit::Connection;

use crate::cost_table::{MAX_BYTES, MeasuredValue, execute, sections};
use crate::replicated::{connect, leader_and_followers, run_command, start};

/// The rows of the cost table to measure, each identified by its data type and its first command.
const ROWS: [(&str, &str); 9] = [
    ("string", "EXPIRE"),
    ("string", "APPEND"),
    ("hyperloglog", "PFADD"),
    ("hash", "HINCRBY"),
    ("set", "SREM"),
    ("sorted-set", "ZINCRBY"),
    ("list", "LPUSH"),
    ("stream", "XADD"),
    ("json", "JSON.NUMINCRBY"),
];
const OPERATIONS: usize = 24;

/// Waits until the followers have all writes, then returns the total bytes received at the address
/// `peer`, including framing and heartbeats.
fn received(leader: &mut Connection, peer: &str) -> u64 {
    assert_eq!(run_command(leader, "WAIT 2 0"), "2");
    let sockets = Command::new("ss").args(["--tcp", "--info", "--numeric", "src", peer]).output();
    let sockets = String::from_utf8(sockets.expect("`ss` of iproute2").stdout).unwrap();
    let counts = sockets.split_whitespace().filter_map(|it| it.strip_prefix("bytes_received:"));
    counts.map(|bytes| bytes.parse::<u64>().unwrap()).sum()
}

#[test]
#[ignore = "long; `.ci/run full` runs it, with `ss` of iproute2"]
fn a_small_change_sends_at_most_a_kibibyte_to_a_follower() {
    let cluster = start();
    let sections = sections();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let client = &mut connect(&cluster, leader);
    let peer = cluster.peer_address(follower);
    let before = received(client, peer);
    execute(client, &[format!("SET whole {}", "x".repeat(100_000))]);
    assert!(received(client, peer) - before > 100_000, "entries arrive at another socket");

    let mut found = Vec::new();
    for (name, command) in ROWS {
        let section = sections.iter().find(|section| section.name == name).unwrap();
        let row = section.rows.iter().find(|row| row[0].starts_with(command)).unwrap();
        for &size in &section.sizes[1..] {
            let mut subject = MeasuredValue::new(client, section, size, row);
            let before = received(client, peer);
            for line in (0..OPERATIONS).flat_map(|_| subject.next_operation(row)) {
                execute(client, &[line]);
            }
            let bytes = (received(client, peer) - before) / (OPERATIONS * row.len()) as u64;
            let line = format!("{name} {size}: {bytes} B: {}", row.join(" ; "));
            eprintln!("{line}");
            if bytes > MAX_BYTES {
                found.push(line);
            }
        }
    }
    assert!(found.is_empty(), "more than {MAX_BYTES} bytes a command:\n{}", found.join("\n"));
}
