//! A harness that runs a cluster of nodes inside a test.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_replication::simulation::{CurrentHostGuard, Host, LatencyRanges, SimNetwork};
use aryavarth_replication::testing::{Records, SimStore};
use aryavarth_replication::{
    ClusterId, EntryIndex, Error, Group, Identity, Incarnation, Node, NodeConfig, NodeId,
    PeerRegistry, ProposalPrecondition, Role, Secret, ShardId, Timing, Tls,
};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::network::Links;

pub const SHARD: ShardId = ShardId(1);
/// How long anything may take before a test fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The latencies of the simulated disk, in milliseconds.
pub const DISK_LATENCIES: LatencyRanges = LatencyRanges { sync: 2..=2, work: 0..=0 };

/// Returns timing for tests with real connections, with timeouts so long that none expires even on
/// a slow machine.
pub fn timing_without_timeouts() -> Timing {
    Timing { heartbeat: 50, ..Timing::from_cluster_timeout(10 * TIMEOUT) }
}

/// Creates a simulated host whose clock matches the test's clock.
fn new_host() -> Host {
    let test = Host::current().expect("the cluster is simulated");
    Host::new(test.random(), test.now(), 1_000_000, DISK_LATENCIES)
}

/// The real or simulated runtime that executes a node's tasks.
enum Machine {
    Threads(Runtime),
    Simulated(Host, SimNetwork),
}

/// A running node. Dropping it is equivalent to killing its process.
pub struct Process {
    node: Option<Arc<Node>>,
    pub store: SimStore,
    config: NodeConfig,
    machine: Option<Machine>,
}

impl Process {
    /// Starts a node with its own threads and real network connections.
    pub async fn start_on_sockets(config: NodeConfig, store: SimStore) -> Process {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let machine = Some(Machine::Threads(runtime));
        let mut process = Process { node: None, store, config, machine };
        let deadline = Instant::now() + TIMEOUT;
        while process.node.is_none() {
            let starting = Node::start(process.config.clone(), process.store.node_store(), None);
            match process.run(starting).await {
                // The killed node has not released the address yet.
                Err(Error::Listen { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                started => process.node = Some(Arc::new(started.unwrap())),
            }
        }
        process
    }

    async fn start_simulated(config: NodeConfig, store: SimStore, network: SimNetwork) -> Process {
        let machine = Some(Machine::Simulated(new_host(), network.clone()));
        let node_store = store.node_store();
        let mut process = Process { node: None, store, config: config.clone(), machine };
        let starting =
            async move { Node::start_simulated(config, node_store, None, &network).await };
        process.node = Some(Arc::new(process.run(starting).await.unwrap()));
        process
    }

    pub fn set_latencies(&self, latencies: LatencyRanges) {
        let Some(Machine::Simulated(host, _)) = &self.machine else { panic!("not simulated") };
        host.set_latencies(latencies);
    }

    pub fn node(&self) -> Arc<Node> {
        Arc::clone(self.node.as_ref().unwrap())
    }

    /// Runs `work` as a task of this node.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let task = match self.machine.as_ref().unwrap() {
            Machine::Threads(runtime) => runtime.spawn(work),
            Machine::Simulated(host, _) => host.spawn(work),
        };
        task.await.unwrap()
    }

    pub fn group(&self) -> Group {
        self.node().group(SHARD).unwrap()
    }

    pub fn id(&self) -> NodeId {
        self.config.identity.node
    }

    pub fn address(&self) -> String {
        self.config.listen.to_string()
    }

    pub fn records(&self) -> Records {
        self.store.records()
    }

    /// Crashes the node. Unsynced writes are lost.
    pub fn kill(mut self) -> (NodeConfig, SimStore) {
        self.end_tasks();
        (self.config.clone(), self.store.after_crash(SHARD))
    }

    fn end_tasks(&mut self) {
        match self.machine.take() {
            Some(Machine::Threads(runtime)) => runtime.shutdown_background(),
            Some(Machine::Simulated(host, network)) => {
                network.close(&self.address());
                host.kill();
            }
            None => {}
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end_tasks();
    }
}

/// Returns the configuration of node `node_number`, with an address and port that no other test
/// uses.
pub fn config(node_number: u8, port: u16) -> NodeConfig {
    // Install the panic hook here, because every test calls this function for each of its nodes.
    aryavarth_testkit::exit_on_panic_in_server_code(|| tokio::task::try_id().is_some());
    NodeConfig {
        identity: Identity {
            cluster: ClusterId(0xC1),
            node: NodeId(u64::from(node_number)),
            incarnation: Incarnation(1000 + u64::from(node_number)),
        },
        secret: Secret::new("open sesame"),
        listen: SocketAddr::new(IpAddr::from([127, 0, 0, 10 + node_number]), port),
        timing: Timing::for_local_tests(),
        tls: None,
        roster: PeerRegistry::default(),
        watchdog: Arc::new(aryavarth_replication::Watchdog::for_node(Timing::for_local_tests())),
    }
}

pub fn allocate_port() -> u16 {
    aryavarth_testkit::free_port("127.0.0.11")
}

pub struct Cluster {
    pub processes: Vec<Process>,
    pub port: u16,
    pub tls: Option<Tls>,
    pub timing: Timing,
    simulation: Option<Simulation>,
}

struct Simulation {
    network: SimNetwork,
    links: Arc<Links>,
    /// Ensures that simulated time is also used when the test itself calls into the Raft groups.
    _host_of_test: CurrentHostGuard,
}

impl Cluster {
    /// Starts `size` simulated nodes that form one group. Tokio's clock must be paused.
    pub async fn start(size: u8) -> Cluster {
        Cluster::start_with(size, Timing::for_local_tests()).await
    }

    pub async fn start_with(size: u8, timing: Timing) -> Cluster {
        Cluster::without_nodes(timing).bootstrap(size).await
    }

    pub fn without_nodes(timing: Timing) -> Cluster {
        let links = Arc::<Links>::default();
        let host = Host::new(0, Duration::from_secs(3_600), 1_000_000, DISK_LATENCIES);
        let network = SimNetwork::new(links.clone());
        let simulation = Some(Simulation { network, links, _host_of_test: host.make_current() });
        Cluster { processes: Vec::new(), port: 1, tls: None, timing, simulation }
    }

    /// Starts `size` nodes that form one group over real connections.
    pub async fn start_with_sockets(size: u8) -> Cluster {
        Cluster::on_sockets_with(size, None, timing_without_timeouts()).await
    }

    pub async fn on_sockets_with(size: u8, tls: Option<Tls>, timing: Timing) -> Cluster {
        let cluster =
            Cluster { processes: Vec::new(), port: allocate_port(), tls, timing, simulation: None };
        cluster.bootstrap(size).await
    }

    async fn bootstrap(mut self, size: u8) -> Cluster {
        for number in 1..=size {
            self.add(number).await;
        }
        let members: Vec<_> =
            self.processes.iter().map(|process| (process.id(), process.address())).collect();
        let first = self.processes[0].group();
        self.processes[0].run(async move { first.initialize(&members).await }).await.unwrap();
        self
    }

    /// Starts a node on `store` and appends it to `processes`.
    pub async fn start_node(&mut self, config: NodeConfig, store: SimStore) -> &Process {
        let process = match &self.simulation {
            Some(it) => Process::start_simulated(config, store, it.network.clone()).await,
            None => Process::start_on_sockets(config, store).await,
        };
        self.processes.push(process);
        self.processes.last().unwrap()
    }

    pub fn links(&self) -> &Links {
        &self.simulation.as_ref().expect("the cluster is simulated").links
    }

    /// Cuts the links between a node and `others`, in both directions.
    pub fn cut_links(&self, node: &Process, others: &[&Process]) {
        let mut cut = self.links().cut.lock();
        for other in others {
            cut.entry(node.id()).or_default().push(other.id());
            cut.entry(other.id()).or_default().push(node.id());
        }
    }

    /// Restores all links.
    pub fn restore_links(&self) {
        self.links().cut.lock().clear();
    }

    pub fn config(&self, node_number: u8) -> NodeConfig {
        NodeConfig { tls: self.tls.clone(), timing: self.timing, ..config(node_number, self.port) }
    }

    /// Starts a node and creates an empty replica on it. The node is not yet a member of the Raft
    /// group.
    pub async fn add(&mut self, number: u8) -> &Process {
        let process = self.start_node(self.config(number), SimStore::new(SHARD)).await;
        let node = process.node();
        process.run(async move { node.create_group(SHARD).await.unwrap() }).await;
        process
    }

    /// Waits until a leader is ready and returns its index in `processes`.
    pub async fn leader(&self) -> usize {
        let found =
            eventually(|| self.processes.iter().position(|process| process.group().is_leader()));
        found.await.expect("somebody leads")
    }

    /// Kills and removes a node.
    pub fn kill(&mut self, node_index: usize) -> (NodeConfig, SimStore) {
        self.processes.remove(node_index).kill()
    }

    /// Writes a key through the current leader, retrying until the write is acknowledged.
    pub async fn put(&self, key: &str, value: &str) -> EntryIndex {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let leader = self.processes[self.leader().await].group();
            match leader.propose(batch(key, value), ProposalPrecondition::Anything).await {
                Ok(index) => return index,
                Err(error) => assert!(Instant::now() < deadline, "no write went through: {error}"),
            }
        }
    }

    /// Waits until all nodes have identical records, and returns those records.
    pub async fn wait_for_convergence(&self) -> Records {
        let agreed = eventually(|| {
            let mut all = self.processes.iter().map(Process::records);
            let first = all.next()?;
            all.all(|records| records == first).then_some(first)
        });
        agreed.await.expect("the replicas become equal")
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.processes.iter().map(Process::id).collect()
    }
}

pub fn batch(key: &str, value: &str) -> Arc<WriteBatch> {
    let mut batch = WriteBatch::new();
    batch.set(key, value);
    Arc::new(batch)
}

/// Waits until `found` returns a value.
pub async fn eventually<T>(mut found: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if let Some(found) = found() {
            return Some(found);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}

/// Waits until `node` has all entries of the leader.
pub async fn wait_caught_up(group: &Group, node: NodeId) {
    let has_all = || {
        let status = group.status();
        let member = status.members.iter().find(|member| member.node == node)?;
        (member.matched.is_some() && member.matched == status.last).then_some(())
    };
    eventually(has_all).await.expect("the node catches up");
}

pub fn role(process: &Process) -> Role {
    process.group().status().leadership.role
}

#[test]
fn a_panic_in_a_task_fails_the_test() {
    aryavarth_testkit::assert_panic_exits_process("a_panic_in_a_task_fails_the_test", || {
        Runtime::new().unwrap().block_on(async {
            let cluster = Cluster::start_with_sockets(1).await;
            let ignore_panic = async {
                let task: tokio::task::JoinHandle<()> = tokio::spawn(async { panic!("planted") });
                task.await.unwrap_err();
            };
            cluster.processes[0].run(ignore_panic).await;
        });
    });
}
