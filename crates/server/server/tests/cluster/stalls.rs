//! Tests stall detection: one thread, the disk or the log output of a real server hangs while the
//! rest of the process keeps running.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{
    Connection, Reply, TIMEOUT, TestCluster, TestServer, TimeoutPreset, eventually, free_port,
    sample, send_signal, wait_for_value,
};
use tempfile::TempDir;

use crate::full_and_slow_disks::SyscallDelay;
use crate::load::LoadGenerator;
use crate::replicated::run_command;

/// A delay long enough for both a cluster node and a standalone server to detect a stall.
const BEYOND_LIMIT: Duration = Duration::from_secs(7);
const DISK: &str = "a disk sync hangs";
const WORKER: &str = "a worker thread is stuck";
const SYNC_THREAD: &str = "the thread that syncs the log is stuck";

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port("127.0.0.1"))
}

/// Returns the whole HTTP response of an admin endpoint.
fn get(admin: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn await_ready(admin: &str) {
    eventually("/readyz succeeds", || get(admin, "/readyz").starts_with("HTTP/1.1 200"));
}

fn await_not_ready(admin: &str, symptom: &str) {
    eventually(&format!("/readyz says that {symptom}"), || {
        let response = get(admin, "/readyz");
        response.starts_with("HTTP/1.1 503") && response.contains(symptom)
    });
}

/// Returns the thread IDs of a process, grouped by thread name. The kernel truncates names to 15
/// bytes.
fn threads(process: &str) -> BTreeMap<String, Vec<String>> {
    let mut threads = BTreeMap::<String, Vec<String>>::new();
    for task in std::fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten() {
        if let Ok(name) = std::fs::read_to_string(task.path().join("comm")) {
            let id = task.file_name().into_string().unwrap();
            threads.entry(name.trim().to_owned()).or_default().push(id);
        }
    }
    threads
}

fn freeze(process: &str, thread: &str) -> SyscallDelay {
    SyscallDelay::freeze_threads(&threads(process)[thread])
}

fn hang_syncs(process: &str) -> SyscallDelay {
    SyscallDelay::delay_syncs(process, u32::MAX)
}

/// A replicated server with the default timeouts, whose nodes have admin endpoints.
struct Nodes {
    cluster: TestCluster,
    admins: [String; 3],
}

impl Nodes {
    fn start() -> Nodes {
        let cluster = TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Shipped);
        let mut cluster = cluster.with_args(&["--replicated", "--io-threads", "2"]);
        let admins = [(); 3].map(|()| free_address());
        for (node, admin) in admins.iter().enumerate() {
            cluster.configure(node, &["--admin-address", admin]);
        }
        Nodes { cluster: cluster.start_all(), admins }
    }

    /// Waits until the status is `ok` and all nodes are ready. Returns the leader.
    fn await_ok(&self) -> usize {
        self.cluster.await_status(0, "the status is ok", |status| status["state"] == "ok");
        self.admins.iter().for_each(|admin| await_ready(admin));
        self.await_leader_among(&[0, 1, 2])
    }

    fn await_leader_among(&self, nodes: &[usize]) -> usize {
        let leads = |node: &usize| {
            let metrics = get(&self.admins[*node], "/metrics");
            metrics.contains("\naryavarth_shard_leader 1")
        };
        wait_for_value("one of the nodes leads", || nodes.iter().copied().find(leads))
    }

    /// Asserts that writes succeed through each of the given nodes, using enough connections to
    /// reach every worker of the leader.
    fn assert_writes(&self, through: &[usize]) {
        for node in through {
            let address = self.cluster.address(*node).to_owned();
            let mut clients = [(); 4].map(|()| Client::pinned_to(address.clone()));
            eventually("writes complete", || {
                let mut outcomes = clients.iter_mut().map(|it| it.send_request(&["INCR", "probe"]));
                outcomes.all(|it| matches!(it, Outcome::Answered(Reply::Integer(_))))
            });
        }
    }

    /// Asserts that another node takes over from `victim`, that the victim's `/readyz` reports
    /// `symptom`, and that the cluster status reports `in_status`. The two texts differ if the
    /// stall also stops heartbeats.
    fn assert_failover(&self, victim: usize, symptom: &str, in_status: &str) {
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        self.await_leader_among(&others);
        self.assert_writes(&others);
        await_not_ready(&self.admins[victim], symptom);
        self.cluster.await_status(others[0], in_status, |status| {
            let problems = status["problems"].to_string();
            status["state"] == "at-risk"
                && problems.contains(in_status)
                && !problems.contains("network")
        });
    }
}

#[test]
#[ignore = "needs root"]
fn writes_complete_or_leadership_moves_whichever_thread_of_the_leader_is_frozen() {
    let nodes = Nodes::start();
    let names = threads(&nodes.cluster.pid(nodes.await_ok())).into_keys();
    let mut failovers = 0;
    for name in names {
        let leader = nodes.await_ok();
        let begun = Instant::now();
        let _frozen = freeze(&nodes.cluster.pid(leader), &name);
        let (symptom, in_status) = match &*name {
            "aryavarth-io-0" | "aryavarth-io-1" => (WORKER, WORKER),
            "aryavarth-raft-" => (SYNC_THREAD, SYNC_THREAD),
            "aryavarth-raft" => ("a replication thread is stuck", "unreachable"),
            _ => {
                while begun.elapsed() < BEYOND_LIMIT {
                    nodes.assert_writes(&[(leader + 1) % 3]);
                    std::thread::sleep(Duration::from_millis(100));
                }
                crate::report(&format!("{name} frozen: writes complete"));
                continue;
            }
        };
        nodes.assert_failover(leader, symptom, in_status);
        crate::report(&format!("{name} frozen: replaced and reported in {:.1?}", begun.elapsed()));
        failovers += 1;
    }
    assert_eq!(failovers, 4);
    nodes.await_ok();
}

#[test]
#[ignore = "needs root"]
fn a_leader_whose_syncs_hang_is_replaced_when_idle_and_under_load() {
    let nodes = Nodes::start();
    let hang_leader = || {
        let leader = nodes.await_ok();
        let begun = Instant::now();
        let _hanging = hang_syncs(&nodes.cluster.pid(leader));
        nodes.assert_failover(leader, DISK, DISK);
        crate::report(&format!("syncs hang: replaced and reported in {:.1?}", begun.elapsed()));
    };
    hang_leader();
    nodes.await_ok();
    let load = LoadGenerator::start(&nodes.cluster);
    load.await_replies(50);
    hang_leader();
    nodes.await_ok();
    load.stop_and_verify(&nodes.cluster);
}

/// A standalone server under a service manager that expects keep-alives.
struct Supervised {
    server: TestServer,
    admin: String,
    manager: UnixDatagram,
    _directory: TempDir,
}

impl Supervised {
    fn start() -> Supervised {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("notify");
        let manager = UnixDatagram::bind(&socket).unwrap();
        let admin = free_address();
        let prelude = format!("export NOTIFY_SOCKET={} WATCHDOG_USEC=2000000", socket.display());
        let server =
            TestServer::new().set("admin-address", &admin).start_with_shell_prelude(&prelude, &[]);
        await_ready(&admin);
        Supervised { server, admin, manager, _directory: directory }
    }

    /// Discards all earlier notifications, and returns whether a keep-alive follows within
    /// `timeout`.
    fn sends_keep_alive_within(&self, timeout: Duration) -> bool {
        let mut bytes = [0; 64];
        self.manager.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        while self.manager.recv(&mut bytes).is_ok() {}
        self.manager.set_read_timeout(Some(timeout)).unwrap();
        self.manager.recv(&mut bytes).is_ok() && bytes.starts_with(b"WATCHDOG=1")
    }
}

#[test]
#[ignore = "needs root"]
fn a_stalled_standalone_server_is_not_ready_and_sends_no_keep_alives() {
    let supervised = Supervised::start();
    let Supervised { server, admin, .. } = &supervised;
    let process = server.process_id().to_string();
    for (thread, symptom, cause) in [
        (Some("aryavarth-io-0"), WORKER, "worker"),
        (Some("aryavarth-sync"), SYNC_THREAD, "sync-thread"),
        (None, DISK, "disk"),
    ] {
        assert!(supervised.sends_keep_alive_within(TIMEOUT));
        let frozen = thread.map_or_else(|| hang_syncs(&process), |name| freeze(&process, name));
        await_not_ready(admin, symptom);
        assert!(!supervised.sends_keep_alive_within(Duration::from_secs(2)), "{symptom}");
        let metric = format!("aryavarth_stalled{{cause=\"{cause}\"}} 1");
        assert!(get(admin, "/metrics").contains(&metric));
        drop(frozen);
        await_ready(admin);
    }
    assert_eq!(server.client().info_field("aryavarth_stalls"), "3");
    // A job intended for a frozen thread is picked up by another thread of the pool.
    for name in ["aryavarth-job-0", "aryavarth-job-1", "aryavarth-job-2"] {
        let _frozen = freeze(&process, name);
        (0..4).for_each(|_| assert_eq!(run_command(&mut server.client(), "KEYS *"), "[]"));
    }
}

#[test]
#[ignore = "long; it waits until a stall would have been reported"]
fn neither_an_endless_script_nor_a_pause_of_the_process_is_a_stall() {
    let supervised = Supervised::start();
    let server = &supervised.server;
    let mut scripting = server.client();
    scripting.send(&["EVAL", "while true do end", "0"]).unwrap();
    std::thread::sleep(BEYOND_LIMIT);
    assert_eq!(run_command(&mut server.client(), "SCRIPT KILL"), "OK");
    let process = server.process_id().to_string();
    send_signal(&process, "-STOP");
    std::thread::sleep(BEYOND_LIMIT);
    send_signal(&process, "-CONT");
    assert!(supervised.sends_keep_alive_within(TIMEOUT));
    assert_eq!(server.client().info_field("aryavarth_stalls"), "0");
}

/// Starts a server that logs to a pipe, through either its standard error or its `logfile` setting.
/// Also returns the read end of the pipe, which nothing is reading from yet.
fn start_with_log_pipe(is_logfile: bool) -> (TestServer, std::fs::File) {
    let server = TestServer::new();
    let path = server.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    // Open the FIFO for writing as well, so that `open` does not block waiting for the other end.
    let pipe = std::fs::File::options().read(true).write(true).open(&path).unwrap();
    match is_logfile {
        true => (server.set("logfile", path.display()).start(), pipe),
        false => {
            (server.start_with_shell_prelude(&format!("exec 2>{}", path.display()), &[]), pipe)
        }
    }
}

/// Makes the server log until it starts dropping lines, asserting that writes keep succeeding
/// throughout.
fn overflow_log(client: &mut Connection) {
    let script =
        "redis.log(redis.LOG_WARNING, string.rep('x', 1000)) return redis.call('INCR', 'n')";
    let before = client.info_field("aryavarth_log_dropped_lines");
    eventually("lines are dropped", || {
        for _ in 0..200 {
            assert!(matches!(client.query(&["EVAL", script, "0"]).unwrap(), Reply::Integer(_)));
        }
        client.info_field("aryavarth_log_dropped_lines") != before
    });
}

#[test]
fn a_blocked_log_stops_neither_writes_nor_the_shutdown_and_reports_its_losses() {
    for is_logfile in sample([false, true], 2) {
        let (server, pipe) = start_with_log_pipe(is_logfile);
        let mut client = server.client();
        overflow_log(&mut client);
        let dropped = client.info_field("aryavarth_log_dropped_lines");
        let mut lines = BufReader::new(&pipe).lines().map(Result::unwrap);
        let report = lines.find(|line| line.contains("log lines dropped")).unwrap();
        assert!(report.ends_with(&format!("lines={dropped}")), "{dropped}: {report}");
        overflow_log(&mut client);
        assert_eq!(server.terminate(), Some(0));
    }
}
