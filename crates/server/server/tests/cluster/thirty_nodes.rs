//! A scale test with thirty nodes in network namespaces across three zones. Under a light load, the
//! cluster grows from three nodes to thirty, loses a zone, and shrinks to six. The test prints the
//! measurements for `docs/scale.md`. On two cores, it requires optimised server builds.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{Client, Network};
use aryavarth_testkit::{TIMEOUT, TestCluster, TimeoutPreset};
use aryavarth_topology::Slot;

use crate::balance::{
    assert_keys_present, data_size_imbalance, is_stable_with_known_sizes, keys_below_slot,
    leader_slot_imbalance, retry_until_answered, status, write_keys,
};
use crate::load::LoadGenerator;
use crate::report;

const NODES: usize = 30;
const ZONES: usize = 3;
const LAST_NODES: usize = 6;
const KEYS: usize = 10_000;
const VALUE_LENGTH: usize = 1000;
/// Settings for every node. Each gets one I/O thread, because all nodes share a few cores.
const SETTINGS: &[&str] = &["--io-threads", "1"];
/// Delay between consecutive requests of each client.
const PAUSE: Duration = Duration::from_millis(800);
const PHASE_TIMEOUT: Duration = Duration::from_secs(1200);
/// The cluster counts as stable once no replica or leader has moved for this long.
const REST: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs the whole machine"]
fn thirty_nodes_grow_lose_a_zone_and_shrink() {
    let mut cluster = TestCluster::new_unstarted(NODES, None)
        .with_timeouts(TimeoutPreset::Medium)
        .with_network(Network::new(NODES))
        .with_args(SETTINGS)
        .with_node_loss_timeout("30s");
    for node in 0..NODES {
        cluster.configure(node, &["--zone", &format!("zone-{}", node % ZONES)]);
    }
    let begun = Instant::now();
    (0..ZONES).for_each(|node| cluster.start_node(node));
    let mut keys = keys_below_slot(Slot::COUNT, KEYS);
    std::thread::scope(|scope| {
        keys.chunks(KEYS / 40)
            .for_each(|part| _ = scope.spawn(|| write_keys(&cluster, part, VALUE_LENGTH)));
    });
    await_stable(&cluster, &Vec::from_iter(0..ZONES), begun);

    let load = LoadGenerator::start_throttled(&cluster, PAUSE);
    let (stop, stopped) = mpsc::channel::<()>();
    let (acknowledge, acknowledged) = mpsc::channel();
    let mut client = Client::with_short_timeouts(cluster.addresses());
    // This background writer keeps creating new keys, so that all shards receive writes.
    let writer = cluster.spawn(move || {
        let goes_on = |_: &u64| stopped.recv_timeout(PAUSE / 4) == Err(RecvTimeoutError::Timeout);
        for key in (0..).take_while(goes_on).map(|number| format!("new:{number}")) {
            let begun = Instant::now();
            retry_until_answered(&mut client, &["SET", &key, &format!("{key:VALUE_LENGTH$}")]);
            acknowledge.send((key, begun.elapsed())).unwrap();
        }
    });
    let mut end_phase = |cluster: &TestCluster, nodes: &[usize], begun| {
        await_stable(cluster, nodes, begun);
        let (written, mut took): (Vec<_>, Vec<_>) = acknowledged.try_iter().unzip();
        took.sort_unstable();
        let [median, slow, slowest] = [50, 99, 100].map(|it| took[(took.len() - 1) * it / 100]);
        let count = took.len();
        report(&format!(
            "  {count} writes: median {median:.1?}, 99 % {slow:.1?}, all {slowest:.1?}"
        ));
        keys.extend(written);
    };

    let begun = Instant::now();
    (ZONES..NODES).for_each(|node| cluster.start_node(node));
    end_phase(&cluster, &Vec::from_iter(0..NODES), begun);

    let (lost, left): (Vec<_>, Vec<_>) = (0..NODES).partition(|node| node % ZONES == 0);
    let begun = Instant::now();
    lost.iter().for_each(|node| cluster.network().disconnect_host(*node));
    lost.iter().for_each(|node| cluster.kill(*node));
    load.wait_for_writes_to_all_keys(TIMEOUT);
    end_phase(&cluster, &left, begun);

    // Remove the oldest nodes, so that the meta group has to move as well.
    let (leaving, staying) = left.split_at(left.len() - LAST_NODES);
    let ids: Vec<String> = leaving.iter().map(|node| cluster.node_id(*node).to_string()).collect();
    leaving.iter().for_each(|node| cluster.allow_exit(*node));
    let begun = Instant::now();
    for id in ids {
        let (code, said) = cluster.run_cluster_command(staying[0], &["remove", &id]);
        assert_eq!(code, Some(0), "{said}");
    }
    end_phase(&cluster, staying, begun);
    leaving.iter().for_each(|node| _ = cluster.await_exit(*node));

    drop(stop);
    writer.join().unwrap();
    load.stop_and_verify(&cluster);
    assert_keys_present(&cluster, &keys, VALUE_LENGTH);
}

/// Waits until the cluster consists of `nodes` and is stable, then checks that replicas and leaders
/// are well distributed.
fn await_stable(cluster: &TestCluster, nodes: &[usize], begun: Instant) {
    let mut last = None;
    let mut since = Instant::now();
    let status = loop {
        std::thread::sleep(Duration::from_secs(4));
        assert!(begun.elapsed() < PHASE_TIMEOUT, "no rest: {:?}", cluster.status(nodes[0]));
        let Some(status) = status(cluster, nodes[0]) else { continue };
        let now = Some((status.epoch, Vec::from_iter(status.shards.iter().map(|it| it.leader))));
        if now != last || status.nodes.len() != nodes.len() {
            (last, since) = (now, Instant::now());
        } else if since.elapsed() >= REST && is_stable_with_known_sizes(&status) {
            break status;
        }
    };
    let bytes = data_size_imbalance(&status);
    let led = leader_slot_imbalance(&status);
    let resident = nodes.iter().map(|node| private_kibibytes(cluster, *node)).max().unwrap();
    report(&format!(
        "{} nodes, {} shards after {:.0?}, epoch {}; a node holds {bytes:.2} and leads {led:.2} \
         times the mean, and has {} MiB of private memory",
        nodes.len(),
        status.shards.len() - 1,
        since - begun,
        status.epoch,
        resident >> 10,
    ));
    assert!(bytes <= 1.2 && led <= 1.2);
    let zone = |id: &u64| &status.nodes.iter().find(|node| node.id == *id).unwrap().zone;
    for shard in &status.shards {
        let has_copy = |wanted| shard.voters.iter().any(|id| zone(id) == wanted);
        assert!(status.nodes.iter().all(|node| has_copy(&node.zone)), "{shard:?}");
    }
}

fn private_kibibytes(cluster: &TestCluster, node: usize) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).unwrap();
    status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:")
        .nth(1)
        .unwrap()
        .parse()
        .unwrap()
}
