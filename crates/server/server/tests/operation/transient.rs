//! Tests a server that runs without persistence (`--save "" --appendonly no`).

use std::fs;
use std::path::Path;
use std::sync::Arc;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;
use aryavarth_node::StartupMode;
use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use super::redis_data_files::{APPEND_ONLY, DUMP, directory_with_fixtures};
use crate::embedded::InProcessServer;

fn durable(directory: &Path) -> TestServer {
    TestServer::new().set("dir", directory.display())
}

fn transient(directory: &Path) -> TestServer {
    durable(directory).set_all(&[("save", ""), ("appendonly", "no")])
}

fn client(server: &TestServer) -> Connection {
    let mut client = server.client();
    eventually("the data is loaded", || client.info_field("loading") == "0");
    client
}

fn ask(server: &TestServer, line: &str) -> Reply {
    client(server).query(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn run(server: &TestServer, lines: &[&str]) {
    for line in lines {
        let reply = ask(server, line);
        assert!(!reply.has_error(), "{line}: {reply:?}");
    }
}

#[track_caller]
fn refusal(server: &TestServer, line: &str) -> String {
    let Reply::Error(text) = ask(server, line) else { panic!("{line} has succeeded") };
    text
}

fn keys(server: &TestServer) -> u64 {
    ask(server, "DBSIZE").as_u64().unwrap()
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn nothing_is_left_after_any_end() {
    let directory = directory_with_fixtures(&[]);
    let ends: [fn(TestServer); 2] =
        [TestServer::kill, |server| assert_eq!(server.terminate(), Some(0))];
    for end in ends.iter().cycle().take(3) {
        let server = transient(directory.path()).start();
        assert_eq!(keys(&server), 0);
        run(&server, &["SET a 1", "FLUSHALL", "SET b 1", "SETRANGE long 3000000 x"]);
        end(server);
        assert_eq!(names(directory.path()), [""; 0]);
    }
}

#[test]
fn the_log_and_info_say_that_nothing_is_kept_and_nothing_is_synced() {
    let directory = directory_with_fixtures(&[]);
    let server = transient(directory.path()).start();
    run(&server, &["CONFIG SET appendfsync everysec", "CONFIG SET appendfsync always", "SET a 1"]);
    let mut client = client(&server);
    let place = directory.path().to_str().unwrap();
    for text in [server.log().text(), client.info_field("aryavarth_durability")] {
        assert!(
            text.lines().any(|it| it.contains("nothing is kept") && it.contains(place)),
            "{text}"
        );
    }
    assert_eq!(
        ["aof_enabled", "aryavarth_syncs"].map(|field| client.info_field(field)),
        ["0", "0"]
    );
    assert!(refusal(&server, "WAITAOF 1 0 0").contains("appendonly is disabled"));
}

#[test]
fn one_option_alone_keeps_the_data() {
    for option in ["save", "appendonly"] {
        let directory = directory_with_fixtures(&[]);
        let start = || transient(directory.path()).unset(option).start();
        run(&start(), &["SET a 1"]);
        assert_eq!(keys(&start()), 1);
    }
}

#[test]
fn several_run_in_one_directory_and_lose_no_file_of_each_other() {
    let directory = directory_with_fixtures(&[]);
    let [one, other] = [(); 2].map(|()| transient(directory.path()).start());
    // Wait for the second server to finish starting, because a server listens before it looks for
    // an RDB file to load.
    assert_eq!(keys(&other), 0);
    run(&one, &["SET a 1", "SAVE", "SAVE"]);
    assert_eq!(names(directory.path()), DUMP);
    run(&other, &["MSET b 1 c 1", "SAVE"]);
    assert_eq!((keys(&one), keys(&other)), (1, 2));
    assert_eq!(names(&directory.path().join("redis-originals")).len(), 1);
    assert_eq!(keys(&transient(directory.path()).start()), 2);
}

#[test]
fn each_start_has_the_data_of_the_last_save() {
    let directory = directory_with_fixtures(DUMP);
    let start = || transient(directory.path()).start();
    let server = start();
    let loaded = keys(&server);
    assert!(loaded > 0);
    run(&server, &["SET saved 1", "SAVE", "FLUSHALL"]);
    server.terminate();
    let mut server = start();
    assert_eq!(keys(&server), loaded + 1);
    run(&server, &["SET last 1"]);
    server.client().send(&["SHUTDOWN", "SAVE"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    assert_eq!(names(directory.path()), DUMP);
    assert_eq!(keys(&start()), loaded + 2);
}

#[test]
fn append_only_files_are_neither_loaded_nor_changed() {
    let directory = directory_with_fixtures(APPEND_ONLY);
    let contents = || APPEND_ONLY.iter().map(|it| fs::read(directory.path().join(it)).unwrap());
    let before: Vec<_> = contents().collect();
    let server = transient(directory.path()).start();
    assert_eq!(keys(&server), 0);
    server.terminate();
    assert!(contents().eq(before));
}

#[test]
fn an_existing_store_is_served() {
    let directory = directory_with_fixtures(&[]);
    run(&durable(directory.path()).start(), &["SET a 1"]);
    let server = transient(directory.path()).start();
    aryavarth_testkit::eventually("the store is mentioned", || {
        server.log().text().contains("the directory has a store")
    });
    run(&server, &["SET b 1"]);
    server.kill();
    assert_eq!(keys(&durable(directory.path()).start()), 2);
}

#[test]
fn the_store_of_a_server_with_another_file_is_left_alone() {
    let directory = directory_with_fixtures(&[]);
    let other = durable(directory.path()).start();
    run(&other, &["SET a 1"]);
    run(
        &transient(directory.path()).set("dbfilename", "own.rdb").start(),
        &["FLUSHALL", "SET b 1"],
    );
    other.kill();
    assert_eq!(keys(&transient(directory.path()).set("dbfilename", "own.rdb").start()), 0);
    assert_eq!(ask(&durable(directory.path()).start(), "EXISTS a"), Reply::Integer(1));
}

#[test]
fn turning_persistence_on_keeps_earlier_and_later_writes() {
    for (name, value) in [("appendonly", "yes"), ("save", "3600 1")] {
        let directory = directory_with_fixtures(DUMP);
        let server = transient(directory.path()).start();
        let loaded = keys(&server);
        run(&server, &["SETRANGE long 3000000 x"]);
        client(&server).call(&[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()]);
        run(&server, &["SET afterwards 1", "WAITAOF 1 0 0"]);
        assert!(client(&server).info_field("aryavarth_durability").starts_with("always"));
        server.kill();
        let server = durable(directory.path()).set(name, value).start();
        assert_eq!(keys(&server), loaded + 2);
        assert_eq!(ask(&server, "GETRANGE long -1 -1"), Reply::Bulk(b"x".to_vec()));
    }
}

#[test]
fn persistence_stays_off_beside_another_store_or_a_wrong_value() {
    let directory = directory_with_fixtures(&[]);
    let [one, other] = [(); 2].map(|()| transient(directory.path()).start());
    refusal(&one, "CONFIG SET appendonly yes timeout never");
    assert_eq!(names(directory.path()), [""; 0]);
    run(&one, &["SET a 1", "CONFIG SET appendonly yes"]);
    assert!(refusal(&other, "CONFIG SET appendonly yes").contains("store of another server"));
    assert_eq!(client(&other).info_field("aof_enabled"), "0");
    one.kill();
    assert_eq!(keys(&durable(directory.path()).start()), 1);
}

#[test]
fn a_store_whose_copy_was_interrupted_is_not_served() {
    let directory = directory_with_fixtures(&[]);
    run(&transient(directory.path()).start(), &["SET a 1", "CONFIG SET appendonly yes"]);
    fs::write(directory.path().join("loading-redis-data"), "").unwrap();
    let server = transient(directory.path()).start();
    assert_eq!((keys(&server), client(&server).info_field("aof_enabled")), (0, "0".to_owned()));
}

/// Uses `/proc/sys` as the data directory, because not even root can create files there.
#[cfg(target_os = "linux")]
#[test]
fn a_directory_that_cannot_be_written_fails_only_persistence() {
    let server = transient(Path::new("/proc/sys")).start();
    run(&server, &["SET a 1"]);
    refusal(&server, "SAVE");
    assert!(refusal(&server, "CONFIG SET appendonly yes").contains("cannot keep the data"));
    assert_eq!(keys(&server), 1);
}

#[test]
fn a_replica_follows_a_primary_in_the_same_directory() {
    let directory = directory_with_fixtures(&[]);
    let primary = transient(directory.path()).with_free_tcp_port().start();
    run(&primary, &["SET a 1"]);
    let source = format!("127.0.0.1 {}", primary.port());
    let replica = transient(directory.path()).with_free_tcp_port().set("replicaof", source).start();
    run(&primary, &["SET b 1"]);
    eventually("the replica has both keys", || ask(&replica, "DBSIZE") == Reply::Integer(2));
    replica.terminate();
    primary.terminate();
    assert_eq!(names(directory.path()), [""; 0]);
}

/// Starts a server whose store is on a simulated disk, which the test can fill.
fn start_on_simulated_disk(setup: TestServer) -> (InProcessServer, SimDisk) {
    let disk = SimDisk::new();
    disk.create_directory(&setup.store_path()).unwrap();
    let server = InProcessServer::start_with_launcher(setup, |config, sources| {
        aryavarth_server::start_node_with_disk(
            Arc::new(disk.clone()),
            config,
            sources,
            StartupMode::Resume,
        )
    });
    (server, disk)
}

const CONTINUE_WRITES: &str = "CONFIG SET stop-writes-on-bgsave-error no";

#[test]
fn no_write_is_refused_while_another_program_keeps_the_disk_full() {
    for policy in ["allkeys-lru", "noeviction"] {
        let directory = directory_with_fixtures(&[]);
        let setup = transient(directory.path()).set("maxmemory", "100mb");
        let (server, disk) = start_on_simulated_disk(setup.set("maxmemory-policy", policy));
        let mut client = server.client();
        let value = |key: u32| format!("{key:10000}").into_bytes();
        for key in 0..300_u32 {
            client.call(&[b"SET", key.to_string().as_bytes(), &value(key)]);
            disk.fill();
        }
        run(&server, &[CONTINUE_WRITES]);
        for key in 0..300_u32 {
            assert_eq!(client.call(&[b"GET", key.to_string().as_bytes()]), Reply::Bulk(value(key)));
        }
    }
}

#[test]
fn a_server_that_keeps_its_data_does_not_promise_writes_on_a_full_disk() {
    let directory = directory_with_fixtures(&[]);
    let setup = durable(directory.path()).set("stop-writes-on-bgsave-error", "no");
    let (server, disk) = start_on_simulated_disk(setup);
    run(&server, &["SET a 1", CONTINUE_WRITES]);
    disk.fill();
    assert!(refusal(&server, &format!("SET b {}", "x".repeat(200_000))).starts_with("MISCONF"));
    assert!(refusal(&server, CONTINUE_WRITES).contains("the disk is full"));
    run(&server, &["CONFIG SET stop-writes-on-bgsave-error yes"]);
    disk.set_capacity(1 << 30);
    run(&server, &[CONTINUE_WRITES]);
}
