//! Tests that after a crash at any disk call, a search index contains exactly the keys that
//! survived in the store.

use aryavarth::Durability;
use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth_settings::Bytes;
use aryavarth_testkit::sample;
use redis::Connection;

use crate::machine::{SimDiskServer, run};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const TAGS: [&str; 2] = ["old", "new"];

/// Starts a server that does not sync its writes. After a crash, the store could then be older than
/// the search index, unless a checkpoint has made the writes durable.
fn start(disk: &SimDisk) -> SimDiskServer {
    SimDiskServer::start_with(disk, |config| {
        (config.durability, config.search_buffer_size) = (Durability::Os, Bytes(1 << 10));
    })
}

/// Returns, for each tag, the keys that a search finds and the keys that actually have the tag.
fn found_and_stored(client: &mut Connection) -> [[Vec<&'static str>; 2]; 2] {
    let mut text = |line: String| format!("{:?}", run(client, &line).unwrap());
    TAGS.map(|tag| {
        let found = text(format!("FT.SEARCH i @t:{{{tag}}} NOCONTENT"));
        let found = KEYS.into_iter().filter(|key| found.contains(&format!("\"{key}\"")));
        let stored = KEYS.into_iter().filter(|key| text(format!("HGET {key} t")).contains(tag));
        [found.collect(), stored.collect()]
    })
}

#[test]
fn an_index_equals_the_store_after_a_crash_at_each_call() {
    let saved = SimDisk::new();
    let mut machine = start(&saved);
    let large = format!("HSET c t old other {}", "x".repeat(5000));
    for line in ["FT.CREATE i SCHEMA t TAG", "HSET a t old", "HSET b t old", &large, "FT.INFO i"] {
        run(&mut machine.client(), line).unwrap();
    }
    machine.stop();

    for call in sample(0.., 6) {
        let disk = saved.crashed_image(CrashPlan::LoseUnsynced);
        let mut machine = start(&disk);
        let client = &mut machine.client();
        run(client, "FT.INFO i").unwrap();
        disk.crash_at(disk.device_call_count() + call);
        for line in
            ["DEL a", "HSET c t new", "HSET d t new", "HSET b t new", "FT.INFO i", "HSET d t old"]
        {
            let _ = run(client, line);
        }
        machine.stop();
        for plan in [CrashPlan::KillProcess, CrashPlan::LoseUnsynced] {
            let restarted = start(&disk.crashed_image(plan));
            for [found, stored] in found_and_stored(&mut restarted.client()) {
                assert_eq!(found, stored, "call {call}, {plan:?}");
            }
        }
        if !disk.is_crashed() {
            return assert!(call > 30, "only {call} calls: no segment was written");
        }
    }
}
