//! A test cluster whose nodes run as child processes on this machine.

mod client;
mod network;
mod proxies;
mod status;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread::JoinHandle;

use tempfile::TempDir;

pub use self::client::{Client, Outcome};
pub use self::network::{Namespace, Network};
pub use self::proxies::{LinkCondition, LinkProxies};
use crate::connection::Connection;
use crate::ports::free_port;
use crate::process::{Log, Process, binary_path, isolated_command, kill_on_thread_exit};
use crate::wait::{TIMEOUT, poll};

/// The client port of a node that runs in its own network namespace. `PEER_PORT` is the matching
/// port for other nodes.
pub const CLIENT_PORT: u16 = 6379;
pub const PEER_PORT: u16 = 16379;

/// A node's addresses and settings, and its process while it is running.
struct TestNode {
    client: String,
    peer: String,
    /// Extra command-line arguments for this node only.
    settings: Vec<String>,
    process: Option<Process>,
}

/// The nodes' `cluster-timeout` setting, in seconds.
///
/// A leader can be silent for half this time without being replaced. A failover takes up to twice
/// the timeout, and the balancer waits for three times the timeout.
#[derive(Clone, Copy, Debug)]
pub enum TimeoutPreset {
    /// The default timeout in production, for tests that check this default or that can tolerate an
    /// election at any time.
    Shipped = 1,
    /// A short timeout, for tests that wait for many timeouts or that run optimised servers.
    Short = 3,
    /// A medium timeout, for tests that wait for a failover or for the balancer.
    Medium = 5,
    /// The maximum timeout. Tests use it by default, so that a busy machine does not trigger
    /// elections.
    Long = 10,
}

fn command_of(addresses: &str, words: &[&str]) -> Command {
    let mut command = isolated_command(&binary_path("aryavarth"));
    command.args(["--addr", addresses]).args(words);
    command
}

/// A cluster of server processes for tests. Its nodes are numbered from 0.
pub struct TestCluster {
    sites: Vec<TestNode>,
    /// The initial number of shards, or `None` if shards are split as the cluster grows.
    shards: Option<u16>,
    lost_after: &'static str,
    timeouts: TimeoutPreset,
    settings: &'static [&'static str],
    /// The `join` setting for all nodes. If it is `None`, the first node bootstraps the cluster.
    join: Option<String>,
    /// Overrides the cluster version that is compiled into the server.
    cluster_version: Option<u16>,
    host: String,
    network: Option<Network>,
    /// The directory containing the nodes' certificates, if they communicate over TLS.
    certificates: Option<PathBuf>,
    directory: TempDir,
}

impl TestCluster {
    /// Starts `count` nodes on this machine and waits until all replicas are in place. Silent nodes
    /// are never declared lost.
    pub fn start(count: usize, shards: impl Into<Option<u16>>) -> TestCluster {
        TestCluster::new_unstarted(count, shards).start_all()
    }

    /// Prepares a cluster of `count` nodes without starting any of them.
    pub fn new_unstarted(count: usize, shards: impl Into<Option<u16>>) -> TestCluster {
        // Give each cluster its own loopback address, so that another cluster's connections cannot
        // take its ports.
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let number = NEXT.fetch_add(1, Ordering::SeqCst);
        let host = format!("127.0.{}.{}", 77 + std::process::id() % 100, 10 + number % 240);
        let mut cluster = TestCluster {
            sites: Vec::new(),
            shards: shards.into(),
            lost_after: "0s",
            timeouts: TimeoutPreset::Long,
            settings: &[],
            join: None,
            cluster_version: None,
            host,
            network: None,
            certificates: None,
            directory: tempfile::tempdir().unwrap(),
        };
        std::fs::write(cluster.directory.path().join("secret"), "the secret of all tests").unwrap();
        (0..count).for_each(|_| cluster.add_site());
        cluster
    }

    pub fn with_timeouts(mut self, timeouts: TimeoutPreset) -> TestCluster {
        self.timeouts = timeouts;
        self
    }

    /// Sets how long a node may be silent before it is declared permanently lost.
    pub fn with_node_loss_timeout(mut self, timeout: &'static str) -> TestCluster {
        self.lost_after = timeout;
        self
    }

    /// Sets extra command-line arguments for all nodes.
    pub fn with_args(mut self, settings: &'static [&'static str]) -> TestCluster {
        self.settings = settings;
        self
    }

    /// Sets the `join` setting for nodes that start from now on. While it is set, no node gets
    /// `--init`.
    pub fn set_join_address(&mut self, join: Option<String>) {
        self.join = join;
    }

    /// Makes nodes that start from now on behave like a release with the given cluster version.
    pub fn set_cluster_version(&mut self, version: u16) {
        self.cluster_version = Some(version);
    }

    /// Adds extra command-line arguments for one node.
    pub fn configure(&mut self, node: usize, settings: &[&str]) {
        self.sites[node].settings.extend(settings.iter().map(|word| (*word).to_owned()));
    }

    /// Makes the nodes communicate over TLS. `directory` must contain `0.pem`, `0.key` and `0.ca`
    /// for node 0, and likewise for each other node.
    pub fn with_peer_tls(mut self, directory: &Path) -> TestCluster {
        self.certificates = Some(directory.to_owned());
        self
    }

    /// Runs each node in its own namespace of `network`, while the test thread stays in the outer
    /// namespace.
    pub fn with_network(mut self, network: Network) -> TestCluster {
        for (node, site) in self.sites.iter_mut().enumerate() {
            let host = network.address(node);
            site.client = format!("{host}:{CLIENT_PORT}");
            site.peer = format!("{host}:{PEER_PORT}");
        }
        self.network = Some(network);
        self
    }

    /// Starts all nodes and waits until all replicas are in place.
    pub fn start_all(mut self) -> TestCluster {
        (0..self.sites.len()).for_each(|node| self.start_node(node));
        self.await_healthy();
        self
    }

    pub fn network(&self) -> &Network {
        self.network.as_ref().unwrap()
    }

    /// Runs `work` on a new thread in the clients' network namespace.
    pub fn spawn(&self, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        let outside = self.network.as_ref().map(Network::client_namespace);
        std::thread::spawn(move || {
            if let Some(outside) = outside {
                outside.enter();
            }
            work();
        })
    }

    /// Allocates addresses for one more node. Its peer address gets a distinct IP, as if the node
    /// had its own machine.
    fn add_site(&mut self) {
        let own_host = self.host.replacen(".0.", &format!(".{}.", self.sites.len() + 1), 1);
        let address = |host: &str| format!("{host}:{}", free_port(host));
        let client = address(&self.host);
        let peer = address(&own_host);
        self.sites.push(TestNode { client, peer, settings: Vec::new(), process: None });
    }

    /// Assigns new addresses to all nodes, which must be stopped.
    pub fn reassign_addresses(&mut self) {
        let before = self.sites.len();
        (0..before).for_each(|_| self.add_site());
        self.sites.drain(..before);
    }

    /// Builds the command that runs a node with the given data directory, client address and peer
    /// address.
    pub fn build_serve_command(
        &self,
        store: &Path,
        client_address: &str,
        peer_address: &str,
    ) -> Command {
        let mut command = isolated_command(&binary_path("aryavarth"));
        command
            .args(["serve", "--cluster"])
            // Use an environment variable, so that an individual node can override it with a
            // command-line option.
            .env("ARYAVARTH_ADMIN_ADDRESS", "")
            .env("ARYAVARTH_CLUSTER_TIMEOUT", format!("{}s", self.timeouts as u8))
            .args(["--node-lost-after", self.lost_after])
            .args(["--raft-log-keep", "2000", "--segment-size", "4194304"])
            .args(self.settings)
            .arg("--dir")
            .arg(store)
            .args(["--addr", client_address, "--peer-addr", peer_address])
            .env("ARYAVARTH_CLUSTER_SECRET_FILE", self.directory.path().join("secret"))
            .stdout(Stdio::null());
        if let Some(version) = self.cluster_version {
            command.env("TEST_CLUSTER_VERSION", version.to_string());
        }
        if self.network.is_some() {
            command.args(["--protected-mode", "no"]);
        }
        kill_on_thread_exit(&mut command);
        command
    }

    /// Starts a node and waits until it accepts connections. A node with existing data resumes.
    /// Otherwise the first node bootstraps the cluster and the others join it.
    pub fn start_node(&mut self, node: usize) {
        let before = self.count_in_log(node, "serving version");
        self.start_process(node);
        let mut process = self.sites[node].process.take().unwrap();
        process.await_ready(&self.log_file(node), || {
            self.count_in_log(node, "serving version") > before
                && Connection::open(self.address(node)).is_ok()
        });
        self.sites[node].process = Some(process);
    }

    /// Starts a node's process without waiting for it to accept connections.
    pub fn start_process(&mut self, node: usize) {
        let site = &self.sites[node];
        let mut command =
            self.build_serve_command(&self.store_path(node), &site.client, &site.peer);
        command.args(&site.settings);
        match (&self.join, node) {
            (Some(join), _) => command.env("ARYAVARTH_JOIN", join),
            (None, 0) => {
                let shards = self.shards.map(|shards| ["--shards".to_owned(), shards.to_string()]);
                command.arg("--init").args(shards.iter().flatten())
            }
            (None, _) => command.args(["--join", &self.sites[0].peer]),
        };
        if let Some(directory) = &self.certificates {
            for (flag, kind) in [("cert", "pem"), ("key", "key"), ("ca-cert", "ca")] {
                command.arg(format!("--peer-tls-{flag}-file"));
                command.arg(directory.join(format!("{node}.{kind}")));
            }
        }
        let process = match &self.network {
            None => Process::spawn(&mut command, &self.log_file(node)),
            Some(network) => network.run_in_namespace(&network.host_namespace(node), || {
                Process::spawn(&mut command, &self.log_file(node))
            }),
        };
        self.sites[node].process = Some(process.unwrap());
    }

    /// Starts a standalone server with a node's directory and address, and waits until it accepts
    /// connections.
    pub fn start_standalone(&self, node: usize, settings: &[&str]) -> Process {
        let words = ["serve", "--admin-address", "", "--dir"];
        let mut command = command_of(self.address(node), &words);
        let log = Log(self.directory.path().join(format!("single-{node}.log")));
        let mut process =
            Process::spawn(command.arg(self.store_path(node)).args(settings), &log).unwrap();
        process.await_ready(&log, || Connection::open(self.address(node)).is_ok());
        process
    }

    /// Spawns a command built by [`build_serve_command`](TestCluster::build_serve_command), logging to the log
    /// file of `node`. Returns immediately.
    pub fn start_command(&self, node: usize, command: &mut Command) -> Process {
        Process::spawn(command, &self.log_file(node)).unwrap()
    }

    /// Starts an additional node on this machine and returns its number.
    pub fn add_node(&mut self) -> usize {
        self.add_site();
        self.start_node(self.sites.len() - 1);
        self.sites.len() - 1
    }

    pub fn store_path(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node-{node}"))
    }

    fn log_file(&self, node: usize) -> Log {
        Log(self.directory.path().join(format!("node-{node}.log")))
    }

    /// Returns everything that a node has logged so far.
    pub fn log(&self, node: usize) -> String {
        if let Some(process) = &self.sites[node].process {
            process.wait_for_log_flush();
        }
        self.log_file(node).text()
    }

    /// Returns how many times `needle` occurs in a node's log.
    pub fn count_in_log(&self, node: usize, needle: &str) -> usize {
        self.log(node).matches(needle).count()
    }

    /// Waits until a node's log contains at least the given number of occurrences of `needle`.
    #[track_caller]
    pub fn await_log(&self, node: usize, needle: &str, times: usize) {
        let found = poll(TIMEOUT, || (self.count_in_log(node, needle) >= times).then_some(()));
        assert!(found.is_some(), "node {node} does not log {needle:?}:\n{}", self.log(node));
    }

    pub fn address(&self, node: usize) -> &str {
        &self.sites[node].client
    }

    pub fn peer_address(&self, node: usize) -> &str {
        &self.sites[node].peer
    }

    pub fn addresses(&self) -> Vec<String> {
        self.sites.iter().map(|site| site.client.clone()).collect()
    }

    fn live(&self) -> impl Iterator<Item = usize> {
        (0..self.sites.len()).filter(|node| self.sites[*node].process.is_some())
    }

    /// Returns the client addresses of the running nodes.
    pub fn running_addresses(&self) -> Vec<String> {
        self.live().map(|node| self.address(node).to_owned()).collect()
    }

    /// Returns the process ID of a running node.
    pub fn pid(&self, node: usize) -> String {
        self.sites[node].process.as_ref().unwrap().id().to_string()
    }

    pub fn signal(&self, node: usize, signal: &str) {
        self.sites[node].process.as_ref().unwrap().signal(signal);
    }

    /// Allows a node's current process to exit on its own without failing the test, for example
    /// after the node is removed.
    pub fn allow_exit(&self, node: usize) {
        self.sites[node].process.as_ref().unwrap().allow_exit();
    }

    /// Kills a node's process without a graceful shutdown.
    pub fn kill(&mut self, node: usize) {
        drop(self.sites[node].process.take().unwrap());
    }

    /// Sends `SIGTERM` to a node, waits for it to exit, and returns its exit code.
    pub fn stop(&mut self, node: usize) -> Option<i32> {
        self.signal(node, "-TERM");
        self.await_exit(node)
    }

    /// Returns whether a node has exited on its own. The test must have called `allow_exit` first.
    pub fn has_exited(&mut self, node: usize) -> bool {
        let process = self.sites[node].process.as_mut();
        process.is_some_and(|process| process.status().is_some())
    }

    /// Waits for a node to exit and returns its exit code.
    pub fn await_exit(&mut self, node: usize) -> Option<i32> {
        let status = self.sites[node].process.take().unwrap().await_exit();
        status.unwrap_or_else(|| panic!("node {node} does not end: {}", self.log(node))).code()
    }

    /// Builds an `aryavarth` command with the given arguments that connects to `node`.
    pub fn cli_command(&self, node: usize, words: &[&str]) -> Command {
        TestCluster::cli_command_for_addresses(self.address(node), words)
    }

    /// Builds an `aryavarth` command with the given arguments that connects to a comma-separated
    /// list of addresses.
    pub fn cli_command_for_addresses(addresses: &str, words: &[&str]) -> Command {
        command_of(addresses, words)
    }

    /// Runs an `aryavarth cluster` subcommand against a node, and returns its exit code and
    /// combined output.
    pub fn run_cluster_command(&self, node: usize, words: &[&str]) -> (Option<i32>, String) {
        let output = self.cli_command(node, &[&["cluster"], words].concat()).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.live() {
                eprintln!(
                    "--- the leaders, as node {node} knows them: {}",
                    self.format_leaders(node)
                );
            }
        }
        self.sites.iter_mut().for_each(|site| drop(site.process.take()));
        if std::thread::panicking() {
            for node in 0..self.sites.len() {
                eprintln!("--- node {node}, the end of its log:\n{}", self.log_file(node).tail());
            }
        }
    }
}
