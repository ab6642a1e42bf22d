//! A cluster that is started and created with the programs and options of Redis.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::client::Connection;
use crate::nodes::TIMEOUT;
use crate::ports::free_port;

/// No other test uses this address.
const HOST: &str = "127.0.70.1";

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn redis_cli(words: &[&str]) -> (bool, String) {
    let output = Command::new(crate::program().with_file_name("redis-cli")).args(words).output();
    let output = output.unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn redis_cli_creates_a_cluster_of_redis_servers() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let has_peer_port = |port: &u16| TcpListener::bind((HOST, port + 10_000)).is_ok();
    let ports = std::iter::repeat_with(|| free_port(HOST)).filter(has_peer_port);
    let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
    for (directory, port) in directories.iter().zip(ports) {
        let mut server = Command::new(env!("CARGO_BIN_EXE_redis-server"));
        server.args(["--cluster-enabled", "yes", "--bind", HOST, "--port", &port.to_string()]);
        server.arg("--dir").arg(directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        nodes.push(Node(server.spawn().unwrap()));
        let (address, begun) = (format!("{HOST}:{port}"), Instant::now());
        let is_started = || {
            let reply = Connection::open(&address).and_then(|mut it| it.ask(&["GET", "a"]));
            format!("{reply:?}").contains("CLUSTERDOWN")
        };
        while !is_started() {
            assert!(begun.elapsed() < TIMEOUT, "{address} does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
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
