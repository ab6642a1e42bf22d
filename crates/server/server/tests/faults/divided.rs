//! Tests how values behave after a crash and on a full disk if their elements are stored in blocks,
//! which are records shared by several elements.

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_testkit::{is_exhaustive, sample_in_round};
use redis::{Connection, Value};

use crate::full_disk::fill_disk;
use crate::machine::{SimDiskServer, run};

/// Read commands that check both the index (lengths and ranks) and the records (contents).
const READS: [&str; 12] = [
    "LLEN list",
    "LRANGE list 0 -1",
    "LINDEX list 37",
    "HLEN hash",
    "HGETALL hash",
    "ZCOUNT zset 20 70",
    "ZRANGE zset 15 -1 WITHSCORES",
    "XLEN stream",
    "XRANGE stream - +",
    "GET string",
    "PFCOUNT counter",
    "JSON.GET json",
];

fn many(numbers: std::ops::Range<u32>, template: &str) -> String {
    numbers.map(|number| template.replace('#', &number.to_string())).collect()
}

/// Returns commands that spread each value over several records, and then split, merge and remove
/// those records.
fn writes() -> Vec<String> {
    let long = "x".repeat(300);
    let mut lines = vec![
        format!("RPUSH list{}", many(0..80, " a-longer-item-#")),
        format!("LPUSH list{}", many(80..120, " a-longer-item-#")),
        format!("LINSERT list AFTER a-longer-item-9 {long}"),
        "LTRIM list 45 -20".to_owned(),
        format!("HSET hash{}", many(0..80, " field-# value-#")),
        "HINCRBY hash count 1".to_owned(),
        format!("HSET hash{}", many(70..140, " field-# other-#")),
        format!("HDEL hash{}", many(5..135, " field-#")),
        format!("ZADD zset{}", many(0..90, " # member-#")),
        "ZINCRBY zset 50 member-3".to_owned(),
        "ZREMRANGEBYSCORE zset 25 65".to_owned(),
        format!("SET string {}", many(0..900, "#")),
        "APPEND string end".to_owned(),
        "SETRANGE string 1020 across".to_owned(),
        format!("PFADD counter{}", many(0..700, " #")),
        "PFADD counter one more".to_owned(),
        format!("JSON.SET json $ [{}0]", many(0..900, "#,")),
        format!("JSON.ARRINSERT json $ 400{}", many(0..150, " #")),
        "JSON.ARRTRIM json $ 300 600".to_owned(),
    ];
    lines.extend((1..7).map(|id| format!("XADD stream MAXLEN 5 {id} field {long}")));
    lines
}

fn contents(client: &mut Connection) -> [Value; READS.len()] {
    READS.map(|line| run(client, line).unwrap())
}

#[test]
fn a_crash_leaves_each_value_as_before_or_after_its_command() {
    let writes = writes();
    let whole = SimDiskServer::start(&SimDisk::new(), Durability::Always);
    let client = &mut whole.client();
    let mut states = vec![contents(client)];
    for line in &writes {
        run(client, line).unwrap();
        states.push(contents(client));
    }
    let step = if is_exhaustive() { 1 } else { 5 };
    for call in (1..).step_by(step) {
        let disk = SimDisk::new();
        let mut machine = SimDiskServer::start(&disk, Durability::Always);
        let client = &mut machine.client();
        disk.crash_at(disk.device_call_count() + call);
        let Some(acknowledged) = writes.iter().position(|line| run(client, line).is_err()) else {
            assert!(call > writes.len() as u64, "only {call} calls");
            return;
        };
        machine.stop();
        for plan in sample_in_round(disk.crash_plans(), 31, call) {
            let restarted = SimDiskServer::start(&disk.crashed_image(plan), Durability::Always);
            let found = contents(&mut restarted.client());
            assert!(
                states[acknowledged..][..2].contains(&found),
                "call {call}, {plan:?}: {found:?}"
            );
        }
    }
}

/// Removing an element rewrites the rest of its block, but must still be allowed on a full disk.
#[test]
fn elements_are_removed_on_a_full_disk() {
    let disk = SimDisk::new();
    disk.set_capacity(600 << 10);
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let client = &mut machine.client();
    for (start, element) in
        [("RPUSH list", " an-item-#"), ("HSET hash", " field-# #"), ("ZADD zset", " # member-#")]
    {
        run(client, &format!("{start}{}", many(0..600, element))).unwrap();
    }
    fill_disk(client, 100);
    for number in 0..600 {
        for line in [
            format!("LREM list 1 an-item-{number}"),
            format!("HDEL hash field-{number}"),
            format!("ZREM zset member-{number}"),
        ] {
            assert_eq!(run(client, &line).unwrap(), Value::Int(1), "{line}");
        }
    }
}
