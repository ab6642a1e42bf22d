//! Tests that a replica applies each write of its primary exactly once despite any local failure,
//! and requests a full resynchronization only when necessary.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Keyspace, KvStore, Options};
use aryavarth_node::StartupMode;
use aryavarth_server::start_node_with_disk;
use aryavarth_testkit::{Reply, TestServer, encode_request, eventually, sample};
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::REPLICATION_POSITION;

use crate::embedded::InProcessServer;

fn source() -> InProcessServer {
    let setup = TestServer::new().with_free_tcp_port().set("durability", "os");
    InProcessServer::start(
        setup.set("repl-backlog-size", "8mb").set("repl-ping-replica-period", 3000),
    )
}

/// A replica whose store is on a simulated disk. Shutdown errors are ignored, because that disk may
/// have failed.
struct Replica(InProcessServer);

impl Replica {
    fn start(
        disk: &SimDisk,
        dir: &Path,
        source: &InProcessServer,
        settings: &[(&str, &str)],
    ) -> Replica {
        let setup = TestServer::new().set("dir", dir.display()).set("segment-size", 64 << 10);
        let setup = setup.set("replicaof", format!("127.0.0.1 {}", source.port()));
        Replica(InProcessServer::start_with_launcher(setup.set_all(settings), |config, sources| {
            start_node_with_disk(Arc::new(disk.clone()), config, sources, StartupMode::Resume)
        }))
    }

    fn info(&self, field: &str) -> String {
        self.0.client().info_field(field)
    }

    fn has_all_of(&self, source: &InProcessServer) -> bool {
        self.info("master_link_status") == "up"
            && self.info("slave_repl_offset") == source.client().info_field("master_repl_offset")
    }

    fn catch_up(&self, source: &InProcessServer) {
        eventually("the replica has all writes", || self.has_all_of(source));
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let _ = self.0.stop();
    }
}

fn send(server: &InProcessServer, lines: &str) -> Vec<Reply> {
    let mut client = server.client();
    lines
        .split(", ")
        .map(|line| client.query(&line.split(' ').collect::<Vec<_>>()).unwrap())
        .collect()
}

fn snapshots(source: &InProcessServer) -> u64 {
    source.client().info_field("sync_full").parse().unwrap()
}

/// Starts a replica on a copy of `before` and crashes it at disk call number `call` while it
/// catches up. Returns the crashed disk, or `None` if the replica caught up first.
fn crashed_at(
    call: u64,
    before: &SimDisk,
    dir: &Path,
    source: &InProcessServer,
    settings: &[(&str, &str)],
) -> Option<SimDisk> {
    let disk = before.crashed_image(CrashPlan::KeepAll);
    // Pause the primary, so that replication does not begin until the crash point is set.
    send(source, "CLIENT PAUSE 60000 ALL");
    let replica = Replica::start(&disk, dir, source, settings);
    disk.crash_at(disk.device_call_count() + call);
    send(source, "CLIENT UNPAUSE");
    eventually("an end or a crash", || disk.is_crashed() || replica.has_all_of(source));
    disk.is_crashed().then_some(disk)
}

/// Returns whether the store has allocated any sequence numbers since it last saved its replication
/// position. The numbers of unsynced writes count too, because the manifest treats them as used.
fn has_later_sequences(disk: SimDisk, dir: &Path) -> bool {
    let store = KvStore::open_with(dir, Options::default().disk(Arc::new(disk))).unwrap();
    let changes = store.keyspace(CHANGES.name, Keyspace::ordered()).unwrap();
    let version = changes.reader().read(REPLICATION_POSITION, |entry| entry.version);
    version.unwrap().unwrap() < store.last_version()
}

/// Crashes a replica at each disk call in turn while it applies `writes`. Returns the number of
/// full resynchronizations, excluding those needed because a power failure left a gap in the
/// sequence numbers. A quick test run samples the disk calls, and `one_in` is the sampling
/// interval.
fn crash_during(writes: &str, durability: &str, one_in: u64) -> u64 {
    const READS: &str = "DBSIZE, LLEN list, LLEN long, STRLEN text, SELECT 2, DBSIZE, LLEN list";
    let source = source();
    let dir = tempfile::tempdir().unwrap();
    let before = SimDisk::new();
    let start =
        |disk: &SimDisk| Replica::start(disk, dir.path(), &source, &[("durability", durability)]);
    send(&source, "RPUSH list a");
    start(&before).catch_up(&source);
    assert!(!send(&source, writes).iter().any(Reply::has_error));
    let expected = send(&source, READS);
    let mut crashes = 0;
    let mut after_gaps = 0;
    for call in sample(1.., one_in) {
        let Some(disk) =
            crashed_at(call, &before, dir.path(), &source, &[("durability", durability)])
        else {
            break;
        };
        crashes += 1;
        let plans = disk.crash_plans();
        let plan = plans[call as usize % plans.len()];
        let earlier = snapshots(&source);
        let replica = start(&disk.crashed_image(plan));
        replica.catch_up(&source);
        assert_eq!(send(&replica.0, READS), expected, "call {call}, {plan:?}");
        let has_gap = snapshots(&source) > earlier
            && has_later_sequences(disk.crashed_image(plan), dir.path())
            && !has_later_sequences(disk.crashed_image(CrashPlan::KeepAll), dir.path());
        after_gaps += u64::from(has_gap);
    }
    assert!(crashes > 3, "{crashes}");
    snapshots(&source) - 1 - after_gaps
}

#[test]
fn a_replica_resumes_after_a_crash_at_any_call() {
    let long = format!("RPUSH long {}", ["item"; 5001].join(" "));
    let writes = format!(
        "RPUSH list b, SELECT 2, RPUSH list c, FLUSHDB, RPUSH list d, FUNCTION FLUSH, RPUSH list e, SELECT 0, \
         {long}, MULTI, APPEND text f, RPUSH list g, EXEC, {long}, PUBLISH news h, RPUSH list i"
    );
    assert_eq!(crash_during(&writes, "always", 24), 0);
}

#[test]
fn a_crash_during_swapdb_neither_repeats_nor_skips_it() {
    crash_during("RPUSH list b, SWAPDB 0 2, RPUSH list c", "os", 2);
}

#[test]
fn a_replica_that_has_begun_a_flush_does_not_continue_a_history_without_it() {
    let old = source();
    let dir = tempfile::tempdir().unwrap();
    let before = SimDisk::new();
    let sibling = source();
    send(&sibling, &format!("REPLICAOF 127.0.0.1 {}", old.port()));
    send(&old, "SET a 1, SET b 2");
    Replica::start(&before, dir.path(), &old, &[]).catch_up(&old);
    eventually("the sibling has the keys", || send(&sibling, "DBSIZE") == [Reply::Integer(2)]);
    send(&sibling, "REPLICAOF NO ONE");
    send(&old, "FLUSHALL");
    for call in sample(1.., 2) {
        let Some(disk) = crashed_at(call, &before, dir.path(), &old, &[]) else { break };
        let image = disk.crashed_image(CrashPlan::KeepAll);
        let replica = Replica::start(&image, dir.path(), &sibling, &[]);
        replica.catch_up(&sibling);
        assert_eq!(send(&replica.0, "DBSIZE"), [Reply::Integer(2)], "call {call}");
    }
}

/// Writes `count` keys with incompressible 1 kB values.
fn fill(source: &InProcessServer, count: usize) {
    let mut requests = Vec::new();
    let mut random = fastrand::Rng::new();
    let mut value = [0; 1000];
    for key in 0..count {
        random.fill(&mut value);
        requests.extend(encode_request(&[b"SET", key.to_string().as_bytes(), &value]));
    }
    assert!(!source.client().send_and_receive(&requests, count).iter().any(Reply::has_error));
}

#[test]
fn a_replica_resumes_once_its_disk_has_room_again() {
    let source = source();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::new();
    let replica = Replica::start(&disk, dir.path(), &source, &[]);
    replica.catch_up(&source);
    disk.fill();
    fill(&source, 500);
    // These small writes would fit on the full disk, but must not overtake the earlier ones.
    send(&source, "DEL 499, MULTI, INCR 500, DEL 500, EXEC");
    eventually("the disk is full", || replica.info("aryavarth_source_error").contains("MISCONF"));
    disk.set_capacity(1 << 30);
    replica.catch_up(&source);
    assert_eq!(send(&replica.0, "DBSIZE"), [Reply::Integer(499)]);
    assert_eq!(snapshots(&source), 1);
}

#[test]
fn the_old_data_makes_room_for_a_snapshot_only_if_that_fits_then() {
    for (keys, load, refusal) in [
        (5000, "disabled", None),
        (5000, "swapdb", Some("does not fit beside the old data")),
        (10_000, "disabled", Some("enlarge the volume")),
    ] {
        let old = source();
        let new = source();
        let dir = tempfile::tempdir().unwrap();
        let disk = SimDisk::new();
        disk.set_capacity(9 << 20);
        fill(&old, 4999);
        fill(&new, keys);
        let replica = Replica::start(&disk, dir.path(), &old, &[("repl-diskless-load", load)]);
        replica.catch_up(&old);
        send(&replica.0, &format!("REPLICAOF 127.0.0.1 {}", new.port()));
        let Some(refusal) = refusal else {
            eventually("the new data is there", || {
                send(&replica.0, "DBSIZE") == [Reply::Integer(5000)]
            });
            assert_eq!(replica.info("slave_priority"), "100");
            continue;
        };
        eventually("it is refused", || replica.info("aryavarth_source_error").contains(refusal));
        assert_eq!(send(&replica.0, "DBSIZE"), [Reply::Integer(4999)]);
        assert_eq!(
            replica.info("slave_repl_offset"),
            old.client().info_field("master_repl_offset")
        );
    }
}

/// Starts a TCP proxy for `source` and returns its port. The proxy accepts no new connections once
/// the source has started a snapshot.
fn link_for_one_snapshot(source: &InProcessServer) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let source_port = source.port();
    let mut observer = source.client();
    std::thread::spawn(move || {
        for near in listener.incoming().map(Result::unwrap) {
            if observer.info_field("sync_full") != "0" {
                return;
            }
            let far = TcpStream::connect(("127.0.0.1", source_port)).unwrap();
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), back] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
    port
}

#[test]
fn a_replica_that_has_removed_its_data_serves_nothing_after_a_restart() {
    let old = source();
    let new = source();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::new();
    disk.set_capacity(9 << 20);
    fill(&old, 4999);
    fill(&new, 5000);
    let replica = Replica::start(&disk, dir.path(), &old, &[]);
    replica.catch_up(&old);
    let link = format!("127.0.0.1 {}", link_for_one_snapshot(&new));
    send(&replica.0, &format!("REPLICAOF {link}"));
    eventually("the old data is removed", || {
        let error = replica.info("aryavarth_source_error");
        assert!(!error.contains("its snapshot"), "the only snapshot was refused: {error}");
        replica.info("slave_repl_offset") == "0" && replica.info("slave_priority") == "0"
    });
    // `SHUTDOWN SAVE` must not wait for the new data to arrive.
    let reply = replica.0.client().query(&["SHUTDOWN", "SAVE"]);
    assert!(reply.is_err(), "{reply:?}");
    drop(replica);

    let disk = disk.crashed_image(CrashPlan::KeepAll);
    let replica = Replica::start(&disk, dir.path(), &new, &[("replicaof", &link)]);
    let replies = send(&replica.0, "GET 1");
    assert!(
        matches!(&replies[0], Reply::Error(text) if text.starts_with("LOADING")),
        "{replies:?}"
    );
    assert_eq!(replica.info("slave_priority"), "0");
    send(&replica.0, &format!("REPLICAOF 127.0.0.1 {}", new.port()));
    eventually("the new data is there", || send(&replica.0, "DBSIZE") == [Reply::Integer(5000)]);
    assert_eq!(replica.info("slave_priority"), "100");
}

#[test]
fn wait_counts_a_replica_that_connects_later() {
    let source = source();
    let mut writer = source.client();
    writer.send_all(&[vec!["SET", "a", "1"], vec!["WAIT", "1", "0"]]).unwrap();
    assert!(!writer.read_reply().unwrap().has_error());
    let dir = tempfile::tempdir().unwrap();
    let replica = Replica::start(&SimDisk::new(), dir.path(), &source, &[]);
    assert_eq!(writer.read_reply().unwrap(), Reply::Integer(1));
    let replies = send(&replica.0, "EXISTS a, WAIT 1 0");
    assert!(replies[0] == Reply::Integer(1) && replies[1].has_error(), "{replies:?}");
}

#[test]
fn wait_ends_when_its_server_becomes_a_replica() {
    let server = source();
    let mut writer = server.client();
    writer.send_all(&[vec!["SET", "a", "1"], vec!["WAIT", "1", "0"]]).unwrap();
    assert!(!writer.read_reply().unwrap().has_error());
    let primary = source();
    send(&server, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    assert_eq!(writer.read_reply().unwrap(), Reply::Integer(0));
}
