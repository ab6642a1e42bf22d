//! Tests how the server handles panics and crashes. Unless it occurs in an operation that runs with
//! panic isolation, a panic must terminate the process immediately with a dedicated exit code, and
//! a crash must be logged. The test harnesses must fail any test whose server has panicked.

#![allow(missing_docs, clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "support/embedded.rs"]
mod embedded;

use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aryavarth::disk::OsDisk;
use aryavarth::disk::sim::PanickingDisk;
use aryavarth_base::containment::{contain_panic, record_panic};
use aryavarth_node::StartupMode;
use aryavarth_os::logging;
use aryavarth_os::panics::exit_on_panic;
use aryavarth_server::{start_node, start_with_disk};
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_testkit::{Connection, TIMEOUT, TestCluster, TestServer, free_port};
use aryavarth_topology::{ReplicationFactor, Sharding};

use self::embedded::InProcessServer;

const EXIT_CODE: i32 = 15;
/// The environment variable that tells the child process which thread should panic.
const THREAD: &str = "THREAD_THAT_PANICS";
const CRASH: &str = "SIGNAL_OF_CRASH";
const HARNESS: &str = "HARNESS_OF_TEST";
const DIRECTORY: &str = "DIRECTORY_OF_SERVER";

fn ends_process(thread: &str) {
    let directory = tempfile::tempdir().unwrap();
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "child", "--ignored", "--nocapture"])
        .env(THREAD, thread)
        .env(DIRECTORY, directory.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&child.stderr);
    assert_eq!(child.status.code(), Some(EXIT_CODE), "{thread}: {log}");
    let line = log.lines().find(|line| line.contains("thread panicked")).unwrap_or_default();
    for part in ["ERROR", thread, "panicking.rs:", "injected panic in"] {
        assert!(line.contains(part), "{thread}: {part} is missing: {log}");
    }
}

#[test]
fn a_panic_in_a_thread_of_a_server_ends_the_process() {
    for thread in ["io", "sync", "job", "admin", "commit", "maint"] {
        ends_process(&format!("aryavarth-{thread}"));
    }
}

#[test]
fn a_panic_in_a_thread_of_a_node_ends_the_process() {
    for thread in ["raft", "raft-sync"] {
        ends_process(&format!("aryavarth-{thread}"));
    }
}

#[test]
fn a_crash_is_the_last_line_of_the_log_file() {
    for (crash, signal) in [("SIGSEGV", libc::SIGSEGV), ("SIGABRT", libc::SIGABRT)] {
        let directory = tempfile::tempdir().unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crashing_child", "--ignored"])
            .env(CRASH, crash)
            .current_dir(directory.path())
            .output()
            .unwrap();
        assert_eq!(child.status.signal(), Some(signal));
        let log = std::fs::read_to_string(directory.path().join("log")).unwrap();
        assert!(log.starts_with(&format!("ERROR process crashed by {crash}")), "{log}");
    }
}

#[test]
fn a_panic_that_fires_once_fails_a_test_that_asserts_nothing() {
    for (harness, report) in [
        ("server", "logged a panic"),
        ("cluster", "logged a panic"),
        ("embedded", "server thread aryavarth-admin panicked"),
    ] {
        let planted = tempfile::NamedTempFile::new().unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["careless_child", "--ignored"])
            .env(HARNESS, harness)
            .env("PLANTED_PANIC", planted.path())
            .output()
            .unwrap();
        let output = String::from_utf8([child.stdout, child.stderr].concat()).unwrap();
        assert!(!child.status.success() && output.contains(report), "{harness}: {output}");
    }
}

#[test]
fn the_harness_sees_a_contained_panic_and_a_call_back_ends_the_process() {
    for (subject, request, report) in [
        ("json", "JSON.GET json", "thread panicked, its work fails"),
        ("uncontained", "JSON.GET json", "thread panicked, process ends"),
        ("uncontained", "SET key 1", "thread panicked, process ends"),
        ("uncontained", "FT.SEARCH index *", "thread panicked, process ends"),
        ("uncontained", "EVAL redis.pcall('PING') 0", "thread panicked, process ends"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let failure = std::panic::catch_unwind(|| {
            let prelude = format!("export PLANTED_CONTAINED_PANICS='{}'", file.path().display());
            let server = TestServer::new().start_with_shell_prelude(&prelude, &[]);
            let mut client = server.client();
            let mut ask = |line: &str| _ = client.query(&line.split(' ').collect::<Vec<_>>());
            let setup = ["JSON.SET json $ 1", "HSET hash n 1", "FT.CREATE index SCHEMA n TAG"];
            setup.into_iter().for_each(&mut ask);
            std::fs::write(file.path(), subject).unwrap();
            ask(request);
        });
        let text = failure.unwrap_err().downcast::<String>().unwrap();
        assert!(text.contains(report), "{request}: {text}");
    }
}

#[test]
fn a_panic_in_the_code_of_the_store_is_never_contained() {
    let is_fatal = |name: &str| {
        let place = file!().replace("server/server/tests/panics.rs", name);
        let source = format!("{}/../../{name}", env!("CARGO_MANIFEST_DIR"));
        assert!(std::path::Path::new(&source).is_file(), "{name} has moved: update `STORE`");
        let mut is_fatal = false;
        let _ = contain_panic("test", || is_fatal = record_panic(&place).is_none());
        is_fatal
    };
    let store = [
        "engine/src/lib.rs",
        "redis/write-path/src/lib.rs",
        "cluster/raft/src/lib.rs",
        "cluster/replication/src/lib.rs",
        "cluster/node/src/lib.rs",
        "base/src/blocking.rs",
        "cluster/topology/src/backpressure.rs",
        "cluster/topology/src/slot_owners.rs",
        "server/server/src/cluster_adapters/raft_log.rs",
    ];
    assert!(store.into_iter().all(is_fatal));
    assert!(!is_fatal("redis/types/src/lib.rs"));
}

#[test]
#[ignore = "the process that the other tests start"]
fn careless_child() {
    let write_until_closed = |mut client: Connection| {
        let begun = Instant::now();
        // Avoid `eventually`, which checks for panics, so that the harness has to detect the panic
        // when the test ends.
        while client.query(&["SET", "key", "value"]).is_ok() && begun.elapsed() < TIMEOUT {}
    };
    match std::env::var(HARNESS).unwrap().as_str() {
        "server" => write_until_closed(TestServer::new().start().client()),
        "cluster" => {
            let mut cluster = TestCluster::start(1, 1);
            write_until_closed(Connection::open(cluster.address(0)).unwrap());
            cluster.kill(0);
            cluster.start_node(0);
        }
        _ => {
            let disk = Arc::new(PanickingDisk::new(Arc::new(OsDisk::new())));
            let setup = TestServer::new().set("admin-address", "127.0.0.1:0");
            let server = InProcessServer::start_with_launcher(setup, |config, sources| {
                start_with_disk(disk.clone(), config, sources)
            });
            disk.inject_panic_in_thread("aryavarth-admin");
            let mut admin =
                TcpStream::connect(server.running_server().unwrap().admin_address().unwrap())
                    .unwrap();
            admin.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            let _ = admin.read_to_end(&mut Vec::new());
        }
    }
}

#[test]
#[ignore = "the process that the other tests start"]
fn crashing_child() {
    fn recurse(depth: u64) -> u64 {
        if black_box(depth) == 0 { 0 } else { black_box(recurse(depth + 1)) }
    }
    let mut config = Config::default();
    logging::open_log(config.logfile.insert("log".into())).unwrap();
    aryavarth_os::crashes::install_crash_handlers(&config).unwrap();
    match std::env::var(CRASH).unwrap().as_str() {
        "SIGSEGV" => _ = std::thread::spawn(|| recurse(1)).join(),
        _ => _ = black_box(Vec::<u8>::with_capacity(1 << 60)),
    }
}

#[test]
#[ignore = "the process that the other tests start"]
fn child() {
    let thread = std::env::var(THREAD).unwrap();
    let directory = std::env::var(DIRECTORY).unwrap();
    let is_node = thread.contains("raft");
    let (config, sources) = settings(Path::new(&directory), is_node);
    if is_node {
        let shards = Sharding::DEFAULT;
        let factor = ReplicationFactor::One;
        let running = start_node(config.clone(), &sources, StartupMode::Found { shards, factor });
        let running = running.unwrap();
        running.server().shutdown();
        running.wait().unwrap();
    }
    let port = config.port;
    logging::init(&config, logging::ConsoleStream::Stderr).unwrap();
    exit_on_panic(EXIT_CODE);
    let disk = PanickingDisk::new(Arc::new(OsDisk::new()));
    let running = start_with_disk(Arc::new(disk.clone()), config, &sources).unwrap();
    let client = SocketAddr::from(([127, 0, 0, 1], port));
    let admin = running.admin_address().unwrap();
    ask(client, "SET key value\r\n");
    disk.inject_panic_in_thread(&thread);
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        ask(client, &format!("SET key {}\r\nKEYS *\r\n", "x".repeat(8192)));
        ask(admin, "GET /metrics HTTP/1.0\r\n\r\n");
    }
    eprintln!("the process goes on without {thread}");
    std::process::exit(0);
}

/// Sends the given text to `address` and waits briefly for a response.
fn ask(address: SocketAddr, what: &str) {
    let Ok(mut server) = TcpStream::connect(address) else { return };
    server.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    // Ignore errors, because the server may already have stopped.
    let _ = server.write_all(what.as_bytes());
    let _ = server.read(&mut [0; 1024]);
}

fn settings(directory: &Path, is_node: bool) -> (Config, ConfigSources) {
    let peer = format!("127.0.0.1:{}", free_port("127.0.0.1"));
    let mut setup = TestServer::new()
        .unset("unixsocket")
        .with_free_tcp_port()
        .set("bind", "127.0.0.1")
        .set("dir", directory.display())
        .set("admin-address", "127.0.0.1:0")
        // Small segments fill up quickly, which gives the store's background threads work to do.
        .set("segment-size", 65536);
    if is_node {
        setup = setup.set("cluster", "yes").set("peer-address", peer);
    }
    let sources = ConfigSources { flags: setup.flags().to_vec(), ..ConfigSources::default() };
    (Config::load(&sources).unwrap(), sources)
}
