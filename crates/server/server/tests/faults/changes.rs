//! Tests that the change stream either contains exactly the changes applied to the data or reports
//! a gap.

use std::time::Duration;

use aryavarth::disk::sim::SimDisk;
use aryavarth_settings::{Bytes, EvictionPolicy, TimeSpan};
use redis::{Connection, RedisResult, Value};

use crate::machine::{SimDiskServer, error_code, run};

const HOUR: Duration = Duration::from_secs(3600);

fn start(disk: &SimDisk, keep: Duration) -> SimDiskServer {
    SimDiskServer::start_with(disk, |config| config.changes_keep = TimeSpan(keep))
}

fn words(value: &Value) -> String {
    match value {
        Value::Array(words) => words.iter().map(self::words).collect::<Vec<_>>().join(" "),
        other => redis::from_redis_value_ref(other).unwrap(),
    }
}

/// Reads the change stream after `position`. Returns the commands, and either the final position or
/// the error that stopped the read.
fn read(client: &mut Connection, position: &str) -> (Vec<String>, RedisResult<String>) {
    let mut commands = Vec::new();
    let mut position = position.to_owned();
    loop {
        let page = match run(client, &format!("CHANGES {position} COUNT 7")) {
            Ok(page) => page.into_sequence().unwrap(),
            Err(error) => return (commands, Err(error)),
        };
        let changes = page[5].as_sequence().unwrap().iter();
        commands.extend(changes.map(|change| words(&change.as_sequence().unwrap()[9])));
        position = words(&page[1]);
        if page[3] == Value::Int(0) {
            return (commands, Ok(position));
        }
    }
}

fn changes(client: &mut Connection, position: &str) -> RedisResult<(Vec<String>, String)> {
    let (commands, end) = read(client, position);
    Ok((commands, end?))
}

fn now(client: &mut Connection) -> String {
    changes(client, "$").unwrap().1
}

#[track_caller]
fn assert_lost(client: &mut Connection, position: &str) {
    assert_eq!(error_code(&changes(client, position).unwrap_err()), "CHANGESLOST");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn data_and_changes_agree_after_a_crash_at_any_call() {
    let lines = ["INCR a", "INCR a", "SWAPDB 0 1", "INCR a", "SWAPDB 0 1", "INCR a"];
    let all = ["SET a 1", "SET a 2", "SWAPDB 0 1", "SET a 1", "SWAPDB 0 1", "SET a 3"];
    // The expected values of the key in databases 0 and 1, indexed by the number of changes
    // applied.
    let states = [(0, 0), (1, 0), (2, 0), (0, 2), (1, 2), (2, 1), (3, 1)];
    for call in 1.. {
        let disk = SimDisk::new();
        let mut machine = start(&disk, HOUR);
        disk.crash_at(disk.device_call_count() + call);
        let mut client = machine.client();
        let acknowledged = lines.iter().take_while(|line| run(&mut client, line).is_ok()).count();
        let has_crashed = disk.is_crashed();
        machine.stop();
        if !has_crashed {
            return assert!(call > 10);
        }
        for plan in disk.crash_plans() {
            let machine = start(&disk.crashed_image(plan), HOUR);
            let mut client = machine.client();
            let what = format!("call {call}, {plan:?}");
            let (found, end) = read(&mut client, "0");
            assert_eq!(found, all[..found.len()], "{what}");
            if let Err(error) = end {
                // Only `SWAPDB` may leave a gap in the change stream, because it is not part of an
                // atomic write batch.
                assert_eq!(
                    (&*error_code(&error), all[found.len()]),
                    ("CHANGESLOST", all[2]),
                    "{what}"
                );
                continue;
            }
            let mut number = |database| {
                run(&mut client, &format!("SELECT {database}")).unwrap();
                redis::cmd("GET").arg("a").query::<Option<u8>>(&mut client).unwrap().unwrap_or(0)
            };
            assert_eq!((number(0), number(1)), states[found.len()], "{what}");
            assert!(found.len() >= acknowledged, "{what}");
        }
    }
}

#[test]
fn a_new_deadline_of_a_field_is_the_same_change_in_a_hash_of_any_size() {
    let machine = start(&SimDisk::new(), HOUR);
    let mut client = machine.client();
    for (key, length) in [("small", 3), ("large", 3000)] {
        let fields: String = (0..length).map(|number| format!(" f{number} value")).collect();
        run(&mut client, &format!("HSET {key}{fields}")).unwrap();
        run(&mut client, &format!("PEXPIREAT {key} 9500000000000")).unwrap();
        for (command, expected) in [
            (
                "HPEXPIREAT k 9000000000000 FIELDS 1 f1",
                "HSET k f1 value, HPEXPIREAT k 9000000000000 FIELDS 1 f1",
            ),
            // The recorded change sets the field and the key's TTL again. On a lagging replica the
            // field may already have expired, which could have deleted the whole key.
            ("HPERSIST k FIELDS 3 f1 f1 none", "HSET k f1 value, PEXPIREAT k 9500000000000"),
            ("HGETDEL k FIELDS 2 f1 none", "HDEL k f1"),
            // A field is recorded only once, no matter how often the command names it.
            ("HSET k f2 a f2 b f2 last", "HSET k f2 last"),
        ] {
            let position = now(&mut client);
            let named = format!(" {key} ");
            run(&mut client, &command.replace(" k ", &named)).unwrap();
            let found = changes(&mut client, &position).unwrap().0.join(", ");
            assert_eq!(found, expected.replace(" k ", &named));
        }
    }
    // The time at which a hash's last field expires must not be reported as the expiration time of
    // the key itself.
    run(&mut client, "HSETEX all PXAT 9000000000000 FIELDS 1 f value").unwrap();
    let position = now(&mut client);
    run(&mut client, "HPERSIST all FIELDS 1 f").unwrap();
    assert_eq!(changes(&mut client, &position).unwrap().0, ["HSET all f value"]);
}

#[test]
fn writes_of_a_run_that_recorded_nothing_are_reported_as_a_gap() {
    let disk = SimDisk::new();
    let machine = start(&disk, HOUR);
    let position = now(&mut machine.client());
    drop(machine);
    let machine = start(&disk, Duration::ZERO);
    assert!(
        run(&mut machine.client(), "CHANGES 0").unwrap_err().to_string().contains("changes-keep")
    );
    run(&mut machine.client(), "SET a 2").unwrap();
    drop(machine);
    let machine = start(&disk, HOUR);
    let mut client = machine.client();
    assert_lost(&mut client, &position);
    let after_gap = now(&mut client);
    run(&mut client, "SET a 3").unwrap();
    assert_lost(&mut client, &position);
    assert_lost(&mut client, "1-0");
    assert_eq!(changes(&mut client, &after_gap).unwrap().0, ["SET a 3"]);
    assert_lost(&mut client, "99999999999999-1");
}

#[test]
fn unrecorded_commands_on_whole_databases_are_reported_as_a_gap() {
    for line in ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"] {
        let disk = SimDisk::new();
        let machine = start(&disk, HOUR);
        run(&mut machine.client(), "SET a 1").unwrap();
        let position = now(&mut machine.client());
        drop(machine);
        let machine = start(&disk, Duration::ZERO);
        run(&mut machine.client(), line).unwrap();
        drop(machine);
        let machine = start(&disk, HOUR);
        assert_lost(&mut machine.client(), &position);
    }
}

#[test]
fn changes_expire_and_an_idle_consumer_keeps_its_position() {
    let disk = SimDisk::new();
    let machine = start(&disk, HOUR);
    let mut client = machine.client();
    let beginning = now(&mut client);
    run(&mut client, "SET a 1").unwrap();
    let first = now(&mut client);
    run(&mut client, "SET a 2").unwrap();
    let second = now(&mut client);
    disk.advance_clocks(HOUR / 2);
    assert_eq!(changes(&mut client, &beginning).unwrap().0.len(), 2);
    disk.advance_clocks(HOUR);
    for _ in 0..2 {
        assert_lost(&mut client, &beginning);
        assert_lost(&mut client, &first);
        let (later, _) = changes(&mut client, &second).unwrap();
        assert_eq!(later, changes(&mut client, "0").unwrap().0);
        run(&mut client, "SET a 3").unwrap();
    }
}

#[test]
fn a_full_disk_accepts_removals_and_reports_their_gap() {
    let disk = SimDisk::new();
    disk.set_capacity(600 << 10);
    let machine = start(&disk, HOUR);
    let mut client = machine.client();
    let value = "x".repeat(1000);
    let stored =
        (0..).take_while(|n| run(&mut client, &format!("SET k{n} {value}")).is_ok()).count();
    let (found, position) = changes(&mut client, "0").unwrap();
    assert_eq!(found.len(), stored);
    // Delete many keys with a single command. If they were deleted one by one, compaction might
    // free space fast enough for every deletion to be recorded in the change stream.
    let keys: String = (0..100).map(|number| format!(" k{number}")).collect();
    disk.fill();
    assert_eq!(run(&mut client, &format!("DEL{keys}")).unwrap(), Value::Int(100));
    for number in 100..stored {
        assert_eq!(run(&mut client, &format!("DEL k{number}")).unwrap(), Value::Int(1));
    }
    disk.set_capacity(100 << 20);
    assert_lost(&mut client, &position);
}

#[test]
fn changes_do_not_count_for_maxmemory() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start_with(&disk, |config| {
        config.changes_keep = TimeSpan(HOUR);
        (config.maxmemory, config.maxmemory_policy) =
            (Bytes(200 << 10), EvictionPolicy::AllKeysLru);
    });
    let mut client = machine.client();
    for number in 0..1000 {
        run(&mut client, &format!("SET k{} {number:01000}", number % 20)).unwrap();
    }
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(run(&mut client, "DBSIZE").unwrap(), Value::Int(20));
    assert_eq!(changes(&mut client, "0").unwrap().0.len(), 1000);
}
