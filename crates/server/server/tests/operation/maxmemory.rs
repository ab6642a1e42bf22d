//! Tests what counts toward `maxmemory`, and which keys each eviction policy keeps.

use std::ops::Range;
use std::time::Duration;

use aryavarth_testkit::eventually;
use redis::{Connection, FromRedisValue};

use super::eviction::maxmemory_usage_bytes;
use super::service::{Service, TIMEOUT};

fn client(service: &Service) -> Connection {
    let url = format!("redis://127.0.0.1:{}/", service.port);
    let client = redis::Client::open(url).unwrap().get_connection().unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

fn start(limit: &str, policy: &str) -> (Service, Connection) {
    let service =
        Service::start(&[("maxmemory", limit), ("maxmemory-policy", policy), ("durability", "os")]);
    let client = client(&service);
    (service, client)
}

fn run<T: FromRedisValue>(client: &mut Connection, line: &str) -> T {
    let reply = redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).query(client);
    reply.unwrap_or_else(|error| panic!("{line:.60}: {error}"))
}

/// Sends `line` once for each number in the range, with `#` replaced by the number.
fn each(client: &mut Connection, numbers: Range<usize>, line: &str) {
    for numbers in numbers.collect::<Vec<_>>().chunks(100) {
        let mut pipeline = redis::pipe();
        for line in numbers.iter().map(|number| line.replace('#', &number.to_string())) {
            let (name, arguments) = line.split_once(' ').unwrap();
            pipeline.cmd(name).arg(arguments.split(' ').collect::<Vec<_>>()).ignore();
        }
        pipeline.exec(client).unwrap();
    }
}

fn count(client: &mut Connection, prefix: &str) -> usize {
    run::<Vec<String>>(client, &format!("KEYS {prefix}*")).len()
}

fn text(length: usize) -> String {
    "x".repeat(length)
}

/// Returns the sum of `MEMORY USAGE` over all keys.
fn usage(client: &mut Connection) -> u64 {
    let mut bytes = 0;
    for database in [3, 0] {
        run::<()>(client, &format!("SELECT {database}"));
        for key in run::<Vec<String>>(client, "KEYS *") {
            bytes += run::<u64>(client, &format!("MEMORY USAGE {key} SAMPLES 0"));
        }
    }
    bytes
}

#[test]
fn the_count_is_the_sum_of_all_keys_after_each_change_and_after_a_new_count() {
    let (service, mut client) = start("1gb", "noeviction");
    for line in
        ["RPUSH l #-item-of-a-list", "HSET h f# #", "SADD s m#", "ZADD z #.5 m#", "XADD x * f #"]
    {
        each(&mut client, 0..700, line);
    }
    let long = format!("SET long {}", text(300_000));
    let changes = format!(
        "SET n 12345,SADD few 1 2 70000,{long},EXPIRE long 1000,PERSIST long,SETBIT b 9000000 1,\
         PFADD p a b,HEXPIRE h 1000 FIELDS 1 f1,XGROUP CREATE x g 0,XREADGROUP GROUP g c STREAMS x >,\
         LTRIM l 5 600,COPY z z2,RENAME z s,MOVE h 3,SWAPDB 0 3,SWAPDB 0 3,SET z2 1,PEXPIRE l 1,\
         FUNCTION FLUSH,DEL long,FLUSHDB,FLUSHALL"
    );
    for change in changes.split(',') {
        run::<redis::Value>(&mut client, change);
        eventually(&format!("{change:.30}"), || {
            maxmemory_usage_bytes(&service) == usage(&mut client)
        });
        let size = maxmemory_usage_bytes(&service);
        service.set("maxmemory", "0").unwrap();
        service.set("maxmemory", "1gb").unwrap();
        assert_eq!(maxmemory_usage_bytes(&service), size, "counted again after {change:.30}");
        assert!(
            run::<String>(&mut client, "INFO memory").contains(&format!("used_memory:{size}\r"))
        );
    }
    assert_eq!(maxmemory_usage_bytes(&service), 0);
}

#[test]
fn a_count_beside_writers_and_compaction_is_exact() {
    let service = Service::start(&[("segment-size", "4mb"), ("durability", "os")]);
    let mut client = client(&service);
    let mut writer = self::client(&service);
    each(&mut client, 0..1500, &format!("SET k# {}", text(3000)));
    each(&mut client, 0..6000, "HSET h # #");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            each(&mut writer, 0..1000, "SET k# short");
            each(&mut writer, 0..3000, "HDEL h #");
        });
        scope.spawn(|| service.server().data.store_for_tests().compact().unwrap());
        service.set("maxmemory", "1gb").unwrap();
    });
    assert_eq!(maxmemory_usage_bytes(&service), usage(&mut client));
}

#[test]
fn lists_count_no_more_than_in_redis() {
    // Each list item must count toward `maxmemory` with the 12 bytes that Redis needs for it,
    // rather than the 64 bytes of a record.
    let (service, mut client) = start("300kb", "allkeys-lru");
    let items: Vec<String> = (0..1200).map(|number| format!("item:{number:05}")).collect();
    each(&mut client, 0..20, &format!("RPUSH list# {}", items.join(" ")));
    assert_eq!(maxmemory_usage_bytes(&service), 20 * (16 + 1200 * 12) + 110);
    assert_eq!(count(&mut client, "list"), 20);
}

#[test]
fn a_filter_that_alone_exceeds_the_limit_is_refused() {
    let (_service, mut client) = start("5mb", "allkeys-lru");
    run::<()>(&mut client, "BF.RESERVE grows 0.01 1000 EXPANSION 32768");
    let items: Vec<String> = (0..1100).map(|number| number.to_string()).collect();
    let growth = format!("BF.MADD grows {}", items.join(" "));
    for line in ["BF.INSERT f CAPACITY 76000000 ITEMS a", "BF.RESERVE f 0.01 76000000", &growth] {
        let refused = redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).exec(&mut client);
        assert_eq!(refused.unwrap_err().code(), Some("OOM"), "{line:.60}");
    }
    assert_eq!(run::<Vec<String>>(&mut client, "KEYS *"), ["grows"]);
    assert_eq!(run::<u32>(&mut client, "BF.CARD grows"), 0);
}

#[test]
fn deleted_collections_evict_nothing() {
    let (_service, mut client) = start("2mb", "allkeys-lru");
    each(&mut client, 0..2000, &format!("SET other# {}", text(100)));
    for _ in 0..8 {
        each(&mut client, 0..750, &format!("HSET hash # {}", text(1000)));
        assert_eq!(run::<u32>(&mut client, "DEL hash"), 1);
    }
    assert_eq!(count(&mut client, "other"), 2000);
}

/// To make it as hard as possible to evict the right keys, the keys that must be kept are the
/// oldest ones, are stored next to each other, and are in a different database from the rest.
#[test]
fn each_policy_keeps_what_its_name_promises() {
    let value = text(500);
    for (policy, deadline) in [
        ("volatile-ttl", " EX 100000"),
        ("volatile-random", ""),
        ("volatile-lru", " EX 900"),
        ("allkeys-lru", ""),
        ("allkeys-lfu", ""),
    ] {
        let (service, mut client) = start("1mb", policy);
        let mut keeper = self::client(&service);
        run::<()>(&mut keeper, "SELECT 3");
        each(&mut keeper, 0..600, &format!("SET keep# {value}{deadline}"));
        each(&mut keeper, 0..100, &format!("HSET keep-large # {value}"));
        for round in 0..8 {
            if policy.ends_with("lru") || (policy.ends_with("lfu") && round == 0) {
                each(&mut keeper, 0..600, "STRLEN keep#");
                run::<u32>(&mut keeper, "HLEN keep-large");
                std::thread::sleep(Duration::from_millis(20));
            }
            each(&mut client, round * 400..(round + 1) * 400, &format!("SET k# {value} EX 1000"));
        }
        eventually(policy, || maxmemory_usage_bytes(&service) <= 1 << 20);
        assert_eq!(count(&mut keeper, "keep"), 601, "{policy}");
        assert!(
            maxmemory_usage_bytes(&service) > (1 << 20) - 600,
            "{policy}: a key too many was evicted"
        );
    }
}

#[test]
fn after_a_restart_a_collection_is_as_young_as_its_last_write() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut before = client(&service);
    let value = text(500);
    each(&mut before, 0..100, &format!("HSET large # {value}"));
    each(&mut before, 0..400, &format!("SET k# {value}"));
    run::<u32>(&mut before, "HSET large new 1");
    service.stop().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    service.set("maxmemory-policy", "allkeys-lru").unwrap();
    service.set("maxmemory", "150kb").unwrap();
    eventually("keys are evicted", || maxmemory_usage_bytes(&service) <= 150 << 10);
    let mut after = client(&service);
    assert_eq!(run::<u32>(&mut after, "EXISTS large k399 k300"), 3);
    assert_eq!(run::<u32>(&mut after, "EXISTS k0 k100"), 0);
}

#[test]
fn a_replica_ignores_its_limit_until_it_is_promoted() {
    let source = Service::start(&[]);
    let mut writer = client(&source);
    let value = text(100);
    each(&mut writer, 0..20, &format!("RPUSH list# {}", [&*value; 100].join(" ")));
    let (replica, mut reader) = start("100kb", "allkeys-lru");
    run::<()>(&mut reader, &format!("REPLICAOF 127.0.0.1 {}", source.port));
    eventually("the link is up", || run::<String>(&mut reader, "INFO").contains("link_status:up"));
    each(&mut writer, 0..20, "RPUSH list# last");
    let whole = |reader: &mut Connection| {
        (0..20).filter(|number| run::<u32>(reader, &format!("LLEN list{number}")) == 101).count()
    };
    eventually("all lists are whole", || whole(&mut reader) == 20);
    run::<()>(&mut reader, "REPLICAOF NO ONE");
    eventually("keys are evicted", || maxmemory_usage_bytes(&replica) <= 100 << 10);
    assert_eq!((whole(&mut reader), count(&mut reader, "list")), (10, 10));
}
