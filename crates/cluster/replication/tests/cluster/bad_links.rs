//! Tests that a snapshot gets through a slow or unreliable link with little data being sent twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth::disk::sim::Random;
use aryavarth_replication::{EntryIndex, NodeId, ProposalPrecondition, Role, Timing};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::harness::{Cluster, Process, eventually};

const VALUES: u64 = 100;
/// Total size of the shard in bytes. A single value accounts for half of it.
const SIZE: u64 = 4_000_000;

/// A TCP proxy to one node that injects delays and connection failures.
struct Link {
    /// The one-way latency, applied in both directions.
    delay: Duration,
    /// Each connection breaks after it has carried this many bytes.
    lifetime: u64,
    /// Bytes that have reached the node.
    carried: AtomicU64,
    /// The link goes down once it has carried this many bytes.
    limit: AtomicU64,
}

impl Link {
    fn new(delay: Duration, lifetime: u64, limit: u64) -> Arc<Link> {
        Arc::new(Link { delay, lifetime, carried: AtomicU64::new(0), limit: limit.into() })
    }

    fn down_after(limit: u64) -> Arc<Link> {
        Link::new(Duration::ZERO, u64::MAX, limit)
    }

    fn is_down(&self) -> bool {
        self.carried.load(Ordering::SeqCst) >= self.limit.load(Ordering::SeqCst)
    }

    async fn await_down(&self) {
        eventually(|| self.is_down().then_some(())).await.expect("a snapshot is sent");
    }

    fn repair(&self) {
        self.limit.store(u64::MAX, Ordering::SeqCst);
    }

    /// Routes all further traffic from the first node to the second through this link.
    async fn connect(self: &Arc<Self>, from: &Process, to: NodeId, address: String) {
        let link = Arc::clone(self);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        from.node().peer_registry().set_address(to, listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let Ok(far) = TcpStream::connect(&address).await else { continue };
                let link = Arc::clone(&link);
                let near = near.into_split();
                let far = far.into_split();
                tokio::spawn(async move {
                    let answered = AtomicU64::new(0);
                    let forth = link.carry(near.0, far.1, &link.carried);
                    tokio::join!(forth, link.carry(far.0, near.1, &answered));
                });
            }
        });
    }

    async fn carry(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, count: &AtomicU64) {
        let (sent, mut arriving) = mpsc::unbounded_channel();
        let read = async move {
            let mut bytes = vec![0; 16 << 10];
            let mut all = 0;
            while let Ok(length @ 1..) = from.read(&mut bytes).await
                && all < self.lifetime
                && !self.is_down()
            {
                all += length as u64;
                count.fetch_add(length as u64, Ordering::SeqCst);
                let _ = sent.send((Instant::now() + self.delay, bytes[..length].to_vec()));
            }
        };
        let write = async move {
            while let Some((due, bytes)) = arriving.recv().await {
                tokio::time::sleep_until(due).await;
                let _ = to.write_all(&bytes).await;
            }
        };
        tokio::join!(read, write);
    }

    #[track_caller]
    fn assert_repeated_less_than(&self, bytes: u64) {
        let carried = self.carried.load(Ordering::SeqCst);
        eprintln!("{carried} bytes carried for {SIZE}");
        assert!((SIZE * 9 / 10..SIZE + bytes).contains(&carried), "{carried} bytes for {SIZE}");
    }
}

async fn write(cluster: &Cluster, batch: WriteBatch) {
    let leader = cluster.processes[cluster.leader().await].group();
    leader.propose(Arc::new(batch), ProposalPrecondition::Anything).await.unwrap();
}

/// Writes incompressible values, and then purges the Raft log entries that contain them.
async fn fill(cluster: &Cluster) {
    let mut random = Random::new(1);
    for number in (0..=VALUES).rev() {
        let length = if number == VALUES { SIZE / 2 } else { SIZE / 2 / VALUES };
        let value: Vec<u8> = (0..length / 8).flat_map(|_| random.u64().to_le_bytes()).collect();
        let mut batch = WriteBatch::new();
        batch.set(number.to_string(), value);
        write(cluster, batch).await;
    }
    cluster.wait_for_convergence().await;
    for process in &cluster.processes {
        process.group().purge(EntryIndex(u64::MAX)).await.unwrap();
    }
}

/// Returns a cluster whose leader has started copying its shard to a new node over `link`.
async fn copying(link: &Arc<Link>) -> Cluster {
    let mut cluster = Cluster::start_with_sockets(1).await;
    fill(&cluster).await;
    let address = cluster.add(2).await.address();
    link.connect(&cluster.processes[0], NodeId(2), address.clone()).await;
    cluster.processes[0].group().add_learner(NodeId(2), &address).await.unwrap();
    cluster
}

async fn await_installed(cluster: &Cluster) {
    let group = cluster.processes[1].group();
    let has_all = || group.last_applied().filter(|id| id.index.0 > VALUES);
    eventually(has_all).await.expect("the snapshot is installed");
}

/// Modifies some keys that the snapshot has already sent and some that it has not. Then compacts
/// the stores, which relocates the records of all other keys.
async fn disturb(cluster: &Cluster) {
    let mut batch = WriteBatch::new();
    batch.remove("0").set("1", "changed").remove("98").set("99", "changed").set("new", "1");
    write(cluster, batch).await;
    cluster.processes.iter().for_each(|process| process.store.compact());
}

async fn restart(cluster: &mut Cluster, place: usize) {
    let (config, store) = cluster.kill(place);
    cluster.processes.insert(place, Process::start_on_sockets(config, store).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_completes_although_connections_break_within_one_value() {
    let link = Link::new(Duration::ZERO, SIZE / 8, u64::MAX);
    let cluster = copying(&link).await;
    let before = cluster.processes[0].store.bytes_read();
    await_installed(&cluster).await;
    assert!(cluster.processes[0].store.bytes_read() - before < SIZE * 5 / 4);
    cluster.wait_for_convergence().await;
    link.assert_repeated_less_than(SIZE / 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn round_trips_take_600_ms_and_connections_break() {
    let link = Link::new(Duration::from_millis(300), SIZE * 2 / 3, u64::MAX);
    let cluster = copying(&link).await;
    await_installed(&cluster).await;
    cluster.wait_for_convergence().await;
    link.assert_repeated_less_than(SIZE / 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_continues_after_a_power_failure() {
    let link = Link::down_after(SIZE * 19 / 20);
    let mut cluster = copying(&link).await;
    link.await_down().await;
    disturb(&cluster).await;
    restart(&mut cluster, 1).await;
    link.repair();
    assert_eq!(cluster.wait_for_convergence().await.len() as u64, VALUES);
    link.assert_repeated_less_than(SIZE / 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_leader_replaces_its_unfinished_snapshot() {
    let link = Link::down_after(SIZE * 3 / 4);
    let mut cluster = copying(&link).await;
    link.await_down().await;
    disturb(&cluster).await;
    restart(&mut cluster, 0).await;
    link.repair();
    assert_eq!(cluster.wait_for_convergence().await.len() as u64, VALUES);
}

/// The quorum depends on the follower, so every long interruption makes the leader step down.
#[tokio::test(start_paused = true)]
async fn a_leader_continues_after_it_is_elected_again() {
    let timing = Timing { snapshot_idle: 30_000, ..Timing::for_local_tests() };
    let mut cluster = Cluster::start_with(3, timing).await;
    cluster.put("0", "old").await;
    cluster.wait_for_convergence().await;
    let (config, store) = cluster.kill(2);
    fill(&cluster).await;
    cluster.kill(1);
    let leader = cluster.processes[0].group();
    cluster.start_node(config, store).await;
    let carried = || *cluster.links().snapshot_bytes.lock();
    eventually(|| (carried() > SIZE * 3 / 4).then_some(())).await.expect("a snapshot is sent");
    cluster.cut_links(&cluster.processes[0], &[&cluster.processes[1]]);
    let has_stepped_down = || (leader.status().leadership.role != Role::Leader).then_some(());
    eventually(has_stepped_down).await.expect("the leader has no majority");
    assert!(carried() < SIZE, "the break interrupts the snapshot");
    cluster.restore_links();
    cluster.wait_for_convergence().await;
    assert!(carried() < SIZE + SIZE / 50, "{} bytes for {SIZE}", carried());
}
