//! Tests the server as a cache, which evicts keys while the data exceeds `maxmemory`.

use aryavarth_keyspace::eviction::limit::WriteAdmission;
use aryavarth_settings::{Bytes, EvictionPolicy};
use aryavarth_testkit::{eventually, sample_in_round};
use aryavarth_write_path::QueueId;

use super::admin;
use super::service::{Service, assert_reply, write};

const SEGMENT: u64 = 4 << 20;
const LIMIT: u64 = 16 << 20;
/// Length of each value, in bytes.
const LENGTH: usize = 8000;
/// Number of keys to write, which is twice as many as fit within `maxmemory`.
const KEYS: usize = 2 * LIMIT as usize / LENGTH;
const CLIENTS: usize = 2;
const PIPELINE: usize = 16;

/// Returns the data size in bytes that counts toward `maxmemory`, waiting until it has been
/// computed.
pub fn maxmemory_usage_bytes(service: &Service) -> u64 {
    let server = service.server();
    eventually("the data is counted", || !server.data.is_initial_size_scan_running());
    server.data.dataset_bytes().unwrap()
}

/// Writes keys with a TTL, asserting that none is rejected. Returns the peak data size observed
/// while writing.
fn fill(service: &Service, name: &str, keys: usize) -> u64 {
    let mut client = service.connect();
    let value = "x".repeat(LENGTH);
    let mut peak = 0;
    for first in (0..keys).step_by(PIPELINE) {
        let set = |number| {
            let key = format!("{name}:{number:08}");
            format!(
                "*4\r\n$5\r\nSETEX\r\n${}\r\n{key}\r\n$4\r\n1000\r\n${LENGTH}\r\n{value}\r\n",
                key.len()
            )
        };
        let requests: String = (first..first + PIPELINE).map(set).collect();
        assert_reply(&mut client, &requests, &"+OK\r\n".repeat(PIPELINE));
        peak = peak.max(maxmemory_usage_bytes(service));
        // If usage is far above the limit, wait for backpressure to start. Writes are accepted
        // until the eviction thread notices that the limit is exceeded, and that thread may be
        // delayed.
        eventually("a large excess makes writes wait", || {
            maxmemory_usage_bytes(service) <= LIMIT + SEGMENT / 2
                || service.server().data.write_admission() == WriteAdmission::Waiting
        });
    }
    peak
}

/// Writes more data than fits from several concurrent clients, and checks that data size and disk
/// usage stay bounded.
fn check_limits(service: &Service, policy: &str) {
    let names = (0..CLIENTS).map(|client| format!("{policy}:{client}"));
    let names: Vec<String> = names.collect();
    let peak = std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for name in &names {
            clients.push(scope.spawn(move || fill(service, name, KEYS / CLIENTS)));
        }
        clients.into_iter().map(|client| client.join().unwrap()).max().unwrap()
    });
    assert!(peak > LIMIT, "{policy}: the data never reached the limit");
    assert!(peak <= LIMIT + SEGMENT, "{policy}: {peak} bytes");
    // Disk usage must return within its bound even while clients keep writing.
    eventually(&format!("{policy}: the disk use stays"), || {
        fill(service, "more", PIPELINE);
        service.disk_usage() <= LIMIT * 3 / 2 + 2 * SEGMENT
    });
}

#[test]
fn a_large_excess_makes_writes_wait_until_it_is_evicted() {
    let limit = LIMIT.to_string();
    let service = Service::start(&[("maxmemory", &limit), ("maxmemory-policy", "allkeys-lru")]);
    let size = fill(&service, "key", 10 * PIPELINE);
    let data = &service.server().data;
    // Lock the write queue to prevent any eviction.
    let queue = data.lock_queue(QueueId::FIRST);
    data.set_limit_without_eviction(
        Bytes(size * LIMIT / (LIMIT + SEGMENT / 2)),
        EvictionPolicy::AllKeysLru,
    );
    assert_eq!(data.write_admission(), WriteAdmission::Waiting);
    drop(queue);
    eventually("writes continue", || data.write_admission() == WriteAdmission::Allowed);
}

#[test]
fn each_policy_keeps_the_data_and_the_disk_use_within_limits() {
    let segment = SEGMENT.to_string();
    let limit = LIMIT.to_string();
    let settings = [("segment-size", &*segment), ("maxmemory", &*limit)];
    let service = Service::start(&[settings[0], settings[1], ("maxmemory-policy", "allkeys-lru")]);
    check_limits(&service, "allkeys-lru");
    let others = ["allkeys-lfu", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];
    let others = Vec::from_iter(sample_in_round(others, 5, 4));
    for policy in &others {
        service.set("maxmemory-policy", policy).unwrap();
        check_limits(&service, policy);
    }
    let evicted = service.server().data.evicted_key_count();
    assert!(evicted > (others.len() * KEYS / 2) as u64);
    let (_, metrics) = admin::get(&service, "/metrics");
    let metric = |line: &str| line.starts_with("aryavarth_evicted_keys_total ");
    assert!(metrics.lines().any(|line| metric(line) && !line.ends_with(" 0")), "{metrics}");
}

#[test]
fn the_policy_of_the_file_is_followed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("aryavarth.toml");
    let limits = format!("segment-size = {SEGMENT}\nmaxmemory = {LIMIT}\n");
    write(&file, &format!("{limits}maxmemory-policy = 'allkeys-random'\n"));
    check_limits(&Service::start_with_config_file(&file), "allkeys-random");
}

/// Eviction must not judge a key's size by its newest record, which is short for a large collection
/// or after a TTL change.
#[test]
fn no_more_is_evicted_than_necessary() {
    let values = "redis.call('SET', i, string.rep('x', 100000))";
    let hashes = "for j = 1, 100 do redis.call('HSET', i, j, string.rep('x', 1000)) end";
    let deadlines = "redis.call('EXPIRE', i, 1000)";
    for scripts in [&[values, deadlines][..], &[hashes]] {
        let service = Service::start(&[("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-lru")]);
        let mut client = service.connect();
        for script in scripts {
            let script = format!("for i = 1, 20 do {script} end return 1");
            let length = script.len();
            assert_reply(
                &mut client,
                &format!("*3\r\n$4\r\nEVAL\r\n${length}\r\n{script}\r\n$1\r\n0\r\n"),
                ":1\r\n",
            );
        }
        let server = service.server();
        let size = maxmemory_usage_bytes(&service);
        assert!(size > 2_000_000);
        let limit = size - 50_000;
        service.set("maxmemory", &limit.to_string()).unwrap();
        eventually("the data is within the limit", || maxmemory_usage_bytes(&service) <= limit);
        let evicted = || server.data.evicted_key_count();
        eventually("a key is evicted", || evicted() > 0);
        assert!(evicted() <= 2, "{} keys", evicted());
    }
}

/// If the temporary copies made by compaction counted toward `maxmemory`, each compaction would
/// evict as much data as it copies.
#[test]
fn copies_of_compaction_do_not_count_towards_the_limit() {
    let service = Service::start(&[("maxmemory", "1gb")]);
    let store = service.server().data.store_for_tests();
    fill(&service, "key", KEYS / 2);
    let keys: String = (0..100).map(|number| format!(" key:{number:08}")).collect();
    assert_reply(&mut service.connect(), &format!("DEL{keys}\r\n"), ":100\r\n");
    let size = maxmemory_usage_bytes(&service);
    let mut peak = 0;
    std::thread::scope(|scope| {
        let compaction = scope.spawn(|| store.compact().unwrap());
        while !compaction.is_finished() {
            peak = peak.max(maxmemory_usage_bytes(&service));
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert!(compaction.join().unwrap().segments > 0);
    });
    assert!(peak <= size, "{peak} bytes instead of {size}");
    assert_eq!(maxmemory_usage_bytes(&service), size);
}

#[test]
fn a_cache_survives_a_restart_without_what_was_evicted() {
    let directory = tempfile::tempdir().unwrap();
    let keys = |service: &Service| -> Vec<Vec<u8>> {
        let mut keys: Vec<_> = service
            .server()
            .data
            .store_for_tests()
            .iter()
            .map(|entry| entry.unwrap().key)
            .collect();
        keys.sort();
        keys
    };
    let service = Service::start_in(directory.path()).unwrap();
    service.set("maxmemory-policy", "allkeys-lru").unwrap();
    service.set("maxmemory", "1mb").unwrap();
    fill(&service, "key", 320);
    eventually("keys are evicted", || maxmemory_usage_bytes(&service) <= 1 << 20);
    service.set("maxmemory", "0").unwrap();
    let before = keys(&service);
    assert!((64..160).contains(&before.len()), "{} keys", before.len());
    service.stop().unwrap();
    assert_eq!(keys(&Service::start_in(directory.path()).unwrap()), before);
}

#[test]
fn outdated_victims_do_not_make_a_cache_refuse_writes() {
    let service = Service::start(&[("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-lru")]);
    let server = service.server();
    // The first round selects all keys as eviction candidates and evicts one. The second finds that
    // the remaining candidates have been rewritten.
    for _ in 0..2 {
        fill(&service, "key", 320);
        let limit = maxmemory_usage_bytes(&service) - 1;
        service.set("maxmemory", &limit.to_string()).unwrap();
        eventually("a key is evicted", || {
            assert!(!server.data.exceeds_limit(), "writes are refused");
            maxmemory_usage_bytes(&service) <= limit
        });
        service.set("maxmemory", "1gb").unwrap();
    }
}
