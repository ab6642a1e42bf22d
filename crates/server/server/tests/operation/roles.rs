//! Tests that standalone servers can restart and change replication roles without forcing their
//! replicas into a full resynchronization.

use std::time::SystemTime;

use aryavarth::KvStore;
use aryavarth_testkit::{Reply, TestServer, eventually, free_port};

use crate::embedded::InProcessServer;

pub fn start_primary() -> InProcessServer {
    // Use a very long ping period, because a ping would advance the replication offsets.
    let setup = TestServer::new().with_free_tcp_port().set("repl-ping-replica-period", 3000);
    InProcessServer::start(setup.set("shutdown-timeout", 3000))
}

fn address(server: &InProcessServer) -> String {
    format!("127.0.0.1 {}", server.port())
}

/// Starts a server configured as a replica of `source`, and waits until it has caught up.
pub fn start_replica_of(source: &InProcessServer) -> InProcessServer {
    let setup = TestServer::new().with_free_tcp_port().set("repl-ping-replica-period", 3000);
    let replica = InProcessServer::start(setup.set("replicaof", address(source)));
    wait_for_catch_up(&replica, source);
    replica
}

/// Sends comma-separated commands and returns the last reply.
pub fn send(server: &InProcessServer, lines: &str) -> Reply {
    let mut client = server.client();
    let call = |line: &str| client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    lines.split(", ").map(call).last().unwrap()
}

pub fn info_field(server: &InProcessServer, field: &str) -> String {
    server.client().info_field(field)
}

fn follow(server: &InProcessServer, source: &InProcessServer) {
    send(server, &format!("REPLICAOF {}", address(source)));
    wait_for_catch_up(server, source);
}

pub fn wait_for_catch_up(replica: &InProcessServer, source: &InProcessServer) {
    eventually("the replica has all writes", || {
        info_field(replica, "master_link_status") == "up"
            && info_field(replica, "master_replid") == info_field(source, "master_replid")
            && info_field(replica, "slave_repl_offset") == info_field(source, "master_repl_offset")
    });
}

/// Disconnects a replica from its primary by pointing it at an unused port.
fn cut_off(replica: &InProcessServer) {
    send(replica, &format!("REPLICAOF 127.0.0.1 {}", free_port("127.0.0.1")));
}

/// Returns a Unix timestamp in milliseconds that is 1.5 seconds ahead, and a function that waits
/// until it has passed.
fn deadline() -> (u128, impl Fn()) {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let deadline = now() + 1500;
    (deadline, move || eventually("the deadline has passed", || now() > deadline + 300))
}

#[test]
fn a_restarted_replica_resumes_in_the_selected_database() {
    let primary = start_primary();
    let mut replica = start_replica_of(&primary);
    send(&primary, "SELECT 3, RPUSH list a");
    wait_for_catch_up(&replica, &primary);
    replica.stop().unwrap();
    send(&primary, "SELECT 3, RPUSH list b");
    replica.restart();
    wait_for_catch_up(&replica, &primary);
    assert_eq!(send(&replica, "SELECT 3, LLEN list"), Reply::Integer(2));
    assert_eq!(send(&replica, "DBSIZE"), Reply::Integer(0));
    assert_eq!(info_field(&primary, "sync_full"), "1");
}

#[test]
fn a_restarted_replica_reports_its_offset_without_a_source() {
    let mut primary = start_primary();
    let mut replica = start_replica_of(&primary);
    send(&primary, "SET a 1, PUBLISH news hello");
    wait_for_catch_up(&replica, &primary);
    let position = ["master_replid", "master_repl_offset"].map(|field| info_field(&primary, field));
    primary.stop().unwrap();
    for _ in 0..2 {
        replica.restart();
        assert_eq!(
            ["master_replid", "slave_repl_offset"].map(|it| info_field(&replica, it)),
            position
        );
    }
}

#[test]
fn a_key_survives_whose_life_was_extended_while_its_replica_was_down() {
    let primary = start_primary();
    let mut replica = start_replica_of(&primary);
    let (deadline, pass) = deadline();
    send(
        &primary,
        &format!(
            "MULTI, SET key 1 PXAT {deadline}, HSET h f 1 g 2, HPEXPIREAT h {deadline} FIELDS 1 f, EXEC"
        ),
    );
    wait_for_catch_up(&replica, &primary);
    replica.stop().unwrap();
    send(&primary, "PERSIST key, HPERSIST h FIELDS 1 f");
    pass();
    replica.restart();
    wait_for_catch_up(&replica, &primary);
    for read in ["GET key", "HLEN h"] {
        assert_eq!(send(&replica, read), send(&primary, read));
    }
    assert_eq!(info_field(&primary, "sync_full"), "1");
}

#[test]
fn a_server_that_was_a_replica_by_command_resumes_unless_its_data_has_changed() {
    for (change, snapshots) in
        [("GET a", "1"), ("SET b 2", "2"), ("SWAPDB 0 1", "2"), ("FLUSHALL", "2")]
    {
        let source = start_primary();
        let mut replica = start_primary();
        send(&source, "SET a 1");
        follow(&replica, &source);
        replica.restart();
        send(&replica, change);
        replica.restart();
        send(&source, "INCR a");
        follow(&replica, &source);
        assert_eq!(send(&replica, "MGET a b"), send(&source, "MGET a b"), "{change}");
        assert_eq!(info_field(&source, "sync_full"), snapshots, "{change}");
    }
}

#[test]
fn a_write_of_another_program_leads_to_a_snapshot() {
    let primary = start_primary();
    let mut replica = start_replica_of(&primary);
    replica.stop().unwrap();
    let store = KvStore::open(replica.store_path()).unwrap();
    store.set("foreign", "1").unwrap();
    store.close().unwrap();
    replica.restart();
    wait_for_catch_up(&replica, &primary);
    assert_eq!(send(&replica, "DBSIZE"), Reply::Integer(0));
}

#[test]
fn replicas_resume_after_a_restart_of_their_primary() {
    let mut primary = start_primary();
    let replica = start_replica_of(&primary);
    let (deadline, pass) = deadline();
    send(&primary, &format!("SELECT 3, SET brief 1 PXAT {deadline}, RPUSH list a"));
    assert!(primary.client().query(&["SHUTDOWN"]).is_err());
    primary.stop().unwrap();
    pass();
    primary.restart();
    send(&primary, "RPUSH list b");
    // A replica includes an expired key in its key count until the primary removes the key.
    eventually("the expired key is removed", || {
        info_field(&replica, "db3").starts_with("keys=1,")
            && info_field(&replica, "db0").starts_with("keys=1,")
    });
    assert_eq!(info_field(&primary, "sync_full"), "0");
}

#[test]
fn after_a_failover_only_a_replica_with_other_writes_needs_a_snapshot() {
    let old = start_primary();
    let [behind, promoted, ahead] = [(); 3].map(|()| start_replica_of(&old));
    for (replica, item) in [(&behind, "a"), (&promoted, "b"), (&ahead, "c")] {
        send(&old, &format!("SELECT 3, RPUSH list {item}"));
        wait_for_catch_up(replica, &old);
        cut_off(replica);
    }
    let offset: u64 = info_field(&promoted, "slave_repl_offset").parse().unwrap();
    send(&promoted, "REPLICAOF NO ONE, SELECT 3, RPUSH list longer-than-c");
    assert_eq!(info_field(&promoted, "master_replid2"), info_field(&old, "master_replid"));
    assert_eq!(info_field(&promoted, "second_repl_offset"), (offset + 1).to_string());
    for (replica, snapshots) in [(&behind, "0"), (&ahead, "1"), (&old, "2")] {
        follow(replica, &promoted);
        let read = "SELECT 3, LRANGE list 0 -1";
        assert_eq!(send(replica, read), send(&promoted, read));
        assert_eq!(info_field(&promoted, "sync_full"), snapshots);
    }
}

#[test]
fn the_old_primary_resumes_as_a_replica() {
    let mut old = start_primary();
    let new = start_primary();
    follow(&new, &old);
    for round in 0..2 {
        send(&old, "RPUSH list old");
        wait_for_catch_up(&new, &old);
        send(&new, "REPLICAOF NO ONE, RPUSH list new");
        if round == 1 {
            old.restart();
        }
        follow(&old, &new);
        assert_eq!(send(&old, "LLEN list"), Reply::Integer(2 * round + 2));
        send(&old, "REPLICAOF NO ONE");
        follow(&new, &old);
    }
    assert_eq!(info_field(&new, "sync_full"), "0");
}

#[test]
fn the_old_primary_gets_a_key_back_that_has_expired_there() {
    let mut old = start_primary();
    let new = start_replica_of(&old);
    let (deadline, pass) = deadline();
    send(&old, &format!("SET key 1 PXAT {deadline}"));
    wait_for_catch_up(&new, &old);
    old.stop().unwrap();
    send(&new, "REPLICAOF NO ONE, PERSIST key");
    pass();
    old.restart();
    follow(&old, &new);
    assert_eq!(send(&old, "GET key"), send(&new, "GET key"));
}

#[test]
fn a_chain_has_one_history() {
    let top = start_primary();
    let mut middle = start_replica_of(&top);
    send(&top, "SELECT 3, RPUSH list a");
    wait_for_catch_up(&middle, &top);
    // The replication stream will not repeat its `SELECT`, so the new replica must learn the
    // current database when it synchronizes.
    let last = start_replica_of(&middle);
    let push = |server: &InProcessServer| {
        let length = send(server, "SELECT 3, RPUSH list b");
        wait_for_catch_up(&last, server);
        assert_eq!(send(&last, "SELECT 3, LLEN list"), length);
    };
    push(&top);
    middle.restart();
    push(&top);
    follow(&last, &top);
    follow(&last, &middle);
    send(&middle, "REPLICAOF NO ONE");
    push(&middle);
    assert_eq!([&top, &middle].map(|it| info_field(it, "sync_full")), ["1", "0"]);
}
