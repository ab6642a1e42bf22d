//! Leadership goes only to nodes that can take it: shards whose leader lives go on when another node dies or freezes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TestCluster};

/// A handover takes some milliseconds. One to a node that does not answer takes an election at least.
const MAX_GAP: Duration = Duration::from_millis(900);
/// Longer than a node is taken for reachable after its death, and than leaderships rest after an election.
const WATCHED: Duration = Duration::from_secs(6);

/// A key of each shard that a node other than `victim` leads.
fn keys_led_by_others(cluster: &TestCluster, victim: usize) -> Vec<String> {
    let witness = (victim + 1) % 3;
    let status = cluster.status(witness).unwrap();
    let id = cluster.id(victim);
    let mut asked = Connection::open(cluster.address(witness)).unwrap();
    let mut keys = BTreeMap::new();
    for number in 0..200 {
        let key = format!("key:{number}");
        let Ok(Reply::Integer(slot)) = asked.ask(&["CLUSTER", "KEYSLOT", &key]) else { continue };
        let has_slot = |shard: &&serde_json::Value| {
            let slots = shard["slots"].as_str().and_then(|slots| slots.split_once('-'));
            slots.is_some_and(|(first, last)| {
                (first.parse().unwrap()..=last.parse().unwrap()).contains(&slot)
            })
        };
        let shard = status["shards"].as_array().unwrap().iter().find(has_slot).unwrap();
        if shard["leader"] != id {
            keys.entry(shard["shard"].as_u64().unwrap()).or_insert(key);
        }
    }
    keys.into_values().collect()
}

/// Writes a key without a pause until `stop`; the longest time without an answer.
fn longest_gap(mut client: Client, key: &str, stop: &AtomicBool) -> Duration {
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    while !stop.load(Ordering::SeqCst) {
        if matches!(client.ask(&["SET", key, "value"]), Outcome::Answered(_)) {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    longest.max(last.elapsed())
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn shards_whose_leader_lives_go_on_when_another_node_dies_or_freezes() {
    let mut cluster = TestCluster::start(3, 6);
    for (round, signal) in ["-KILL", "-STOP", "-KILL", "-STOP"].into_iter().enumerate() {
        cluster.await_whole();
        cluster.await_spread();
        let victim = round % 3;
        let keys = keys_led_by_others(&cluster, victim);
        assert!(keys.len() >= 3, "{keys:?}");
        let others: Vec<String> = (0..3)
            .filter(|node| *node != victim)
            .map(|node| cluster.address(node).to_owned())
            .collect();
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = keys
            .into_iter()
            .map(|key| {
                let (client, stop) = (Client::new(others.clone()), Arc::clone(&stop));
                std::thread::spawn(move || (longest_gap(client, &key, &stop), key))
            })
            .collect();
        std::thread::sleep(Duration::from_millis(300));
        match signal {
            "-KILL" => cluster.kill(victim),
            _ => cluster.signal(victim, signal),
        }
        std::thread::sleep(WATCHED);
        stop.store(true, Ordering::SeqCst);
        for writer in writers {
            let (gap, key) = writer.join().unwrap();
            assert!(gap < MAX_GAP, "{signal} of node {victim}: {key} stood still for {gap:?}");
        }
        match signal {
            "-KILL" => cluster.run(victim),
            _ => cluster.signal(victim, "-CONT"),
        }
    }
}
