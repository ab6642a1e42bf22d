//! Tests starting and creating a cluster with the program names and options of Redis
//! (`redis-server` and `redis-cli`).

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use aryavarth_testkit::{Connection, Log, Process, TimeoutPreset, free_port, is_port_free};

/// A loopback address that no other test uses.
const HOST: &str = "127.0.70.1";

fn redis_cli(words: &[&str]) -> (bool, String) {
    let output = Command::new(crate::program()).arg0("redis-cli").args(words).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn redis_cli_creates_a_cluster_of_redis_servers() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let logs = tempfile::tempdir().unwrap();
    let has_peer_port = |port: &u16| is_port_free(HOST, port + 10_000);
    let ports = std::iter::repeat_with(|| free_port(HOST)).filter(has_peer_port);
    let mut nodes = Vec::new();
    let mut addresses = Vec::new();
    for (directory, port) in directories.iter().zip(ports) {
        let mut server = Command::new(env!("CARGO_BIN_EXE_aryavarth-server"));
        server.arg0("redis-server");
        server.env("ARYAVARTH_CLUSTER_TIMEOUT", format!("{}s", TimeoutPreset::Medium as u8));
        server.args(["--cluster-enabled", "yes", "--bind", HOST, "--port", &port.to_string()]);
        let log = Log(logs.path().join(port.to_string()));
        let mut node = Process::spawn(server.arg("--dir").arg(directory.path()), &log).unwrap();
        let address = format!("{HOST}:{port}");
        let is_started = || {
            let reply = Connection::open(&address).and_then(|mut it| it.query(&["GET", "a"]));
            format!("{reply:?}").contains("CLUSTERDOWN")
        };
        node.await_ready(&log, is_started);
        nodes.push(node);
        addresses.push(address);
    }
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let options = ["--cluster-replicas", "1", "--cluster-yes"];
    let create = [&["--cluster", "create"], &addresses[..], &options].concat();
    let (is_done, said) = redis_cli(&create);
    assert!(is_done && said.ends_with("[OK] All 16384 slots covered.\n"), "{said}");
    let port = addresses[2].rsplit(':').next().unwrap();
    assert!(redis_cli(&["-c", "-h", HOST, "-p", port, "set", "a", "1"]).1.ends_with("OK\n"));
    let (is_done, said) = redis_cli(&create);
    assert!(!is_done && said.contains("is not empty"), "{said}");
}
