//! A cluster whose nodes are processes on this machine.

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
pub use self::proxies::{Lines, Weather};
use crate::connection::Connection;
use crate::ports::free_port;
use crate::process::{Log, Process, end_with_thread, isolated, program};
use crate::wait::{TIMEOUT, poll};

/// The ports of nodes that have a machine of their own.
pub const CLIENT_PORT: u16 = 6379;
pub const PEER_PORT: u16 = 16379;

/// Where a node is, and its process while it runs.
struct Site {
    client: String,
    peer: String,
    /// Arguments that only this node has.
    settings: Vec<String>,
    process: Option<Process>,
}

/// The `cluster-timeout` of the nodes, in seconds. A leader that is silent for half of it stays.
/// A failover takes up to twice as long, and the balancer waits three times as long.
#[derive(Clone, Copy, Debug)]
pub enum Timeouts {
    /// The default of the product, for a test that judges it or accepts elections at any time.
    Shipped = 1,
    /// For a test that waits for many timeouts, or whose servers are optimised.
    Short = 3,
    /// For a test that waits for a failover or for the balancer.
    Medium = 5,
    /// The maximum, and the default of tests: a busy machine causes no election.
    Long = 10,
}

fn command_of(addresses: &str, words: &[&str]) -> Command {
    let mut command = isolated(&program("aryavarth"));
    command.args(["--addr", addresses]).args(words);
    command
}

/// A cluster, whose nodes are numbered from 0.
pub struct TestCluster {
    sites: Vec<Site>,
    /// From the beginning; none if it is to grow.
    shards: Option<u16>,
    lost_after: &'static str,
    timeouts: Timeouts,
    settings: &'static [&'static str],
    /// The setting `join` of all nodes. Without it, the first node founds the cluster.
    join: Option<String>,
    /// Replaces the cluster version of the build.
    cluster_version: Option<u16>,
    host: String,
    network: Option<Network>,
    /// Where the certificates of the nodes are, if they talk over TLS.
    certificates: Option<PathBuf>,
    directory: TempDir,
}

impl TestCluster {
    /// So many nodes on this machine, once all have their replicas. None is taken for dead.
    pub fn start(count: usize, shards: impl Into<Option<u16>>) -> TestCluster {
        TestCluster::plan(count, shards).begun()
    }

    /// The same, before any of them has started.
    pub fn plan(count: usize, shards: impl Into<Option<u16>>) -> TestCluster {
        // An address for each cluster: the ports of one cannot be taken by another's connections.
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let number = NEXT.fetch_add(1, Ordering::SeqCst);
        let host = format!("127.0.{}.{}", 77 + std::process::id() % 100, 10 + number % 240);
        let mut cluster = TestCluster {
            sites: Vec::new(),
            shards: shards.into(),
            lost_after: "0s",
            timeouts: Timeouts::Long,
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

    pub fn timeouts(mut self, timeouts: Timeouts) -> TestCluster {
        self.timeouts = timeouts;
        self
    }

    /// Who is silent for so long is dead for good.
    pub fn losing_after(mut self, lost_after: &'static str) -> TestCluster {
        self.lost_after = lost_after;
        self
    }

    /// Nodes have these arguments, too.
    pub fn with(mut self, settings: &'static [&'static str]) -> TestCluster {
        self.settings = settings;
        self
    }

    /// Nodes that start from now on have this `join`, and none has `--init`.
    pub fn set_join(&mut self, join: Option<String>) {
        self.join = join;
    }

    /// Nodes that start from now on act as a release with this cluster version.
    pub fn set_cluster_version(&mut self, version: u16) {
        self.cluster_version = Some(version);
    }

    /// One node has these arguments, too.
    pub fn configure(&mut self, node: usize, settings: &[&str]) {
        self.sites[node].settings.extend(settings.iter().map(|word| (*word).to_owned()));
    }

    /// Nodes talk over TLS. In the directory are, of node 0, `0.pem`, `0.key` and `0.ca`.
    pub fn secured_by(mut self, directory: &Path) -> TestCluster {
        self.certificates = Some(directory.to_owned());
        self
    }

    /// Each node is on a machine of its own, while this thread is outside of them.
    pub fn on(mut self, network: Network) -> TestCluster {
        for (node, site) in self.sites.iter_mut().enumerate() {
            let host = network.address(node);
            site.client = format!("{host}:{CLIENT_PORT}");
            site.peer = format!("{host}:{PEER_PORT}");
        }
        self.network = Some(network);
        self
    }

    /// All of its nodes have started and have their replicas.
    pub fn begun(mut self) -> TestCluster {
        (0..self.sites.len()).for_each(|node| self.run(node));
        self.await_healthy();
        self
    }

    pub fn network(&self) -> &Network {
        self.network.as_ref().unwrap()
    }

    /// Runs something where clients are.
    pub fn spawn(&self, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        let outside = self.network.as_ref().map(Network::outside);
        std::thread::spawn(move || {
            if let Some(outside) = outside {
                outside.enter();
            }
            work();
        })
    }

    /// A place for one more node. Other nodes find it at a host of its own, as if it had a machine to itself.
    fn add_site(&mut self) {
        let own_host = self.host.replacen(".0.", &format!(".{}.", self.sites.len() + 1), 1);
        let address = |host: &str| format!("{host}:{}", free_port(host));
        let client = address(&self.host);
        let peer = address(&own_host);
        self.sites.push(Site { client, peer, settings: Vec::new(), process: None });
    }

    /// Gives all nodes, of which none runs, other addresses.
    pub fn move_all(&mut self) {
        let before = self.sites.len();
        (0..before).for_each(|_| self.add_site());
        self.sites.drain(..before);
    }

    /// What starts a node in a directory, at these addresses of clients and of other nodes.
    pub fn serve(&self, store: &Path, client: &str, peer: &str) -> Command {
        let mut command = isolated(&program("aryavarth"));
        command
            .args(["serve", "--cluster"])
            // A variable, so that an option of one node can override it.
            .env("ARYAVARTH_ADMIN_ADDRESS", "")
            .env("ARYAVARTH_CLUSTER_TIMEOUT", format!("{}s", self.timeouts as u8))
            .args(["--node-lost-after", self.lost_after])
            .args(["--raft-log-keep", "2000", "--segment-size", "4194304"])
            .args(self.settings)
            .arg("--dir")
            .arg(store)
            .args(["--addr", client, "--peer-addr", peer])
            .env("ARYAVARTH_CLUSTER_SECRET_FILE", self.directory.path().join("secret"))
            .stdout(Stdio::null());
        if let Some(version) = self.cluster_version {
            command.env("TEST_CLUSTER_VERSION", version.to_string());
        }
        if self.network.is_some() {
            command.args(["--protected-mode", "no"]);
        }
        end_with_thread(&mut command);
        command
    }

    /// Starts a node, which founds the cluster if it is the first and joins it otherwise; or goes on. Returns once it
    /// listens.
    pub fn run(&mut self, node: usize) {
        let before = self.count_in_log(node, "serving version");
        self.start_process(node);
        let mut process = self.sites[node].process.take().unwrap();
        process.await_ready(&self.log_file(node), || {
            self.count_in_log(node, "serving version") > before
                && Connection::open(self.address(node)).is_ok()
        });
        self.sites[node].process = Some(process);
    }

    /// The same, and returns at once.
    pub fn start_process(&mut self, node: usize) {
        let site = &self.sites[node];
        let mut command = self.serve(&self.store(node), &site.client, &site.peer);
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
            Some(network) => network
                .inside(&network.host(node), || Process::spawn(&mut command, &self.log_file(node))),
        };
        self.sites[node].process = Some(process.unwrap());
    }

    /// Starts a single server with the directory and the address of a node. Returns once it listens.
    pub fn start_single(&self, node: usize, settings: &[&str]) -> Process {
        let words = ["serve", "--admin-address", "", "--dir"];
        let mut command = command_of(self.address(node), &words);
        let log = Log(self.directory.path().join(format!("single-{node}.log")));
        let mut process =
            Process::spawn(command.arg(self.store(node)).args(settings), &log).unwrap();
        process.await_ready(&log, || Connection::open(self.address(node)).is_ok());
        process
    }

    /// Starts a command of [`serve`](TestCluster::serve), with the log of a node. Returns at once.
    pub fn start_command(&self, node: usize, command: &mut Command) -> Process {
        Process::spawn(command, &self.log_file(node)).unwrap()
    }

    /// Starts one more node on this machine; its number.
    pub fn add(&mut self) -> usize {
        self.add_site();
        self.run(self.sites.len() - 1);
        self.sites.len() - 1
    }

    pub fn store(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node-{node}"))
    }

    fn log_file(&self, node: usize) -> Log {
        Log(self.directory.path().join(format!("node-{node}.log")))
    }

    /// What a node has logged.
    pub fn log(&self, node: usize) -> String {
        if let Some(process) = &self.sites[node].process {
            process.await_queued_log_lines();
        }
        self.log_file(node).text()
    }

    /// How often a node has logged this.
    pub fn count_in_log(&self, node: usize, what: &str) -> usize {
        self.log(node).matches(what).count()
    }

    /// Waits until a node has logged this at least `times` times.
    #[track_caller]
    pub fn await_log(&self, node: usize, what: &str, times: usize) {
        let found = poll(TIMEOUT, || (self.count_in_log(node, what) >= times).then_some(()));
        assert!(found.is_some(), "node {node} does not log {what:?}:\n{}", self.log(node));
    }

    pub fn address(&self, node: usize) -> &str {
        &self.sites[node].client
    }

    pub fn peer(&self, node: usize) -> &str {
        &self.sites[node].peer
    }

    pub fn addresses(&self) -> Vec<String> {
        self.sites.iter().map(|site| site.client.clone()).collect()
    }

    fn live(&self) -> impl Iterator<Item = usize> {
        (0..self.sites.len()).filter(|node| self.sites[*node].process.is_some())
    }

    /// Where clients reach the nodes that run.
    pub fn running(&self) -> Vec<String> {
        self.live().map(|node| self.address(node).to_owned()).collect()
    }

    /// The number of a node's process.
    pub fn process(&self, node: usize) -> String {
        self.sites[node].process.as_ref().unwrap().id().to_string()
    }

    pub fn signal(&self, node: usize, signal: &str) {
        self.sites[node].process.as_ref().unwrap().signal(signal);
    }

    /// The present process of a node may end by itself, as after its removal.
    pub fn allow_exit(&self, node: usize) {
        self.sites[node].process.as_ref().unwrap().allow_exit();
    }

    /// Ends a node without a word.
    pub fn kill(&mut self, node: usize) {
        drop(self.sites[node].process.take().unwrap());
    }

    /// Asks a node to end; its exit code.
    pub fn stop(&mut self, node: usize) -> Option<i32> {
        self.signal(node, "-TERM");
        self.await_end(node)
    }

    /// Whether a node has ended by itself, which the test must have allowed.
    pub fn has_ended(&mut self, node: usize) -> bool {
        let process = self.sites[node].process.as_mut();
        process.is_some_and(|process| process.status().is_some())
    }

    /// Waits until a node has ended by itself; its exit code.
    pub fn await_end(&mut self, node: usize) -> Option<i32> {
        let status = self.sites[node].process.take().unwrap().await_end();
        status.unwrap_or_else(|| panic!("node {node} does not end: {}", self.log(node))).code()
    }

    /// `aryavarth …` with the address of a node.
    pub fn command(&self, node: usize, words: &[&str]) -> Command {
        TestCluster::command_at(self.address(node), words)
    }

    /// `aryavarth …` with these addresses, separated by commas.
    pub fn command_at(addresses: &str, words: &[&str]) -> Command {
        command_of(addresses, words)
    }

    /// Runs `aryavarth cluster …` as an operator, by way of a node: its exit code, and what it said.
    pub fn operate(&self, node: usize, words: &[&str]) -> (Option<i32>, String) {
        let output = self.command(node, &[&["cluster"], words].concat()).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.live() {
                eprintln!("--- the leaders, as node {node} knows them: {}", self.leaders(node));
            }
        }
        self.sites.iter_mut().for_each(|site| drop(site.process.take()));
        if std::thread::panicking() {
            for node in 0..self.sites.len() {
                eprintln!("--- node {node}, the end of its log:\n{}", self.log_file(node).end());
            }
        }
    }
}
