//! Tests that shards are split and rebalanced according to data size and load.

use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TIMEOUT, TestCluster, TimeoutPreset, wait_for_value};
use aryavarth_topology::Slot;
use aryavarth_topology::status::{ClusterCondition, ClusterStatus, ShardStatus};

use crate::load::LoadGenerator;

pub fn status(cluster: &TestCluster, node: usize) -> Option<ClusterStatus> {
    cluster.status(node).map(|status| serde_json::from_value(status).unwrap())
}

pub fn slot_count(shard: &ShardStatus) -> u64 {
    let range = shard.slots.as_ref().and_then(|slots| slots.split_once('-'));
    range
        .map_or(0, |(first, last)| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap())
}

/// Returns the ratio of the largest amount to the mean.
fn imbalance(amounts: impl Iterator<Item = u64> + Clone) -> f64 {
    let most = amounts.clone().max().unwrap();
    let count = amounts.clone().count();
    most as f64 * count as f64 / amounts.sum::<u64>() as f64
}

pub fn data_size_imbalance(status: &ClusterStatus) -> f64 {
    imbalance(status.nodes.iter().map(|node| node.data_bytes.unwrap_or(0)))
}

pub fn leader_slot_imbalance(status: &ClusterStatus) -> f64 {
    let led = |id| status.shards.iter().filter(move |shard| shard.leader == Some(id));
    imbalance(status.nodes.iter().map(|node| led(node.id).map(slot_count).sum()))
}

/// Returns whether the cluster is healthy, no shard is being moved, and the size of every data
/// shard is known.
pub fn is_stable_with_known_sizes(status: &ClusterStatus) -> bool {
    (status.summary.state, status.summary.moves) == (ClusterCondition::Ok, 0)
        && status.shards[1..].iter().all(|shard| shard.data_bytes.is_some())
}

fn await_measured(cluster: &TestCluster, what: &str, is: impl Fn(&ClusterStatus) -> bool) {
    cluster.await_status(0, what, |status| {
        let status = serde_json::from_value(status.clone()).unwrap();
        is_stable_with_known_sizes(&status) && is(&status)
    });
}

fn set_for_all(cluster: &TestCluster, name: &str, value: &str) {
    let outcome = Client::new(cluster.running_addresses()).send_request(&[
        "CONFIG",
        "CLUSTER-SET",
        name,
        value,
    ]);
    assert!(matches!(outcome, Outcome::Answered(Reply::Simple(_))), "{outcome:?}");
}

/// Returns `count` keys that hash to slots below `end`, sorted by slot.
pub fn keys_below_slot(end: u16, count: usize) -> Vec<String> {
    let slot = |key: &String| Slot::for_key(key.as_bytes()).number();
    let keys = (0..).map(|number| format!("key:{number}"));
    let mut keys: Vec<String> = keys.filter(|key| slot(key) < end).take(count).collect();
    keys.sort_by_key(slot);
    keys
}

/// Retries an idempotent request until it is answered, and returns the reply.
pub fn retry_until_answered(client: &mut Client, words: &[&str]) -> Reply {
    wait_for_value(&words[..2].join(" "), || match client.send_request(words) {
        Outcome::Answered(reply) => Some(reply),
        _ => None,
    })
}

pub fn write_keys(cluster: &TestCluster, keys: &[String], length: usize) {
    let mut client = Client::new(cluster.running_addresses());
    keys.iter().for_each(|key| {
        _ = retry_until_answered(&mut client, &["SET", key, &format!("{key:length$}")])
    });
}

pub fn assert_keys_present(cluster: &TestCluster, keys: &[String], length: usize) {
    let mut client = Client::new(cluster.running_addresses());
    for key in keys {
        let value = Reply::Bulk(format!("{key:length$}").into());
        assert!(retry_until_answered(&mut client, &["GET", key]) == value, "{key} is lost");
    }
}

#[test]
fn large_shards_are_split_and_others_are_not() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--balance-period", "2s"])
        .start_all();
    let keys = keys_below_slot(5000, 100);
    write_keys(&cluster, &keys, 30_000);
    set_for_all(&cluster, "shard-split-size", "1mb");
    await_measured(&cluster, "a large shard is left", |status| {
        let sizes = status.shards.iter().filter_map(|shard| shard.data_bytes);
        sizes.clone().max() <= Some(1 << 20) && (3_000_000..3_010_000).contains(&sizes.sum::<u64>())
    });
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node));
    assert_keys_present(&cluster, &keys, 30_000);
    let shards = status(&cluster, 0).unwrap().shards;
    assert_eq!(
        shards.iter().map(|it| it.shard).collect::<Vec<_>>(),
        [0, 1, 87, 172, 215, 257, 342, 684]
    );
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_lasting_load_splits_its_shard_and_is_spread_over_the_leaders() {
    let settings = &["--balance-period", "3s", "--shard-split-load", "20"];
    let cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(settings)
        .start_all();
    let keys = keys_below_slot(5456, 200);
    let begun = Instant::now();
    let gets: Vec<Vec<&str>> = keys.iter().map(|key| vec!["GET", key]).collect();
    let open = |address: &String| Connection::open(address).unwrap();
    let mut connections: Vec<_> = cluster.running_addresses().iter().map(open).collect();
    loop {
        // Request every key from every node, and count the keys that each node serves as leader.
        let answered = connections.iter_mut().map(|connection| {
            connection.send_all(&gets).unwrap();
            gets.iter().filter(|_| connection.read_reply().unwrap() == Reply::Null).count() as u64
        });
        let answered: Vec<u64> = answered.collect();
        if imbalance(answered.iter().copied()) <= 1.25 {
            break;
        }
        assert!(begun.elapsed() < 2 * TIMEOUT, "{answered:?}: {:?}", cluster.status(0));
        std::thread::sleep(Duration::from_millis(20));
    }
    let shards = status(&cluster, 0).unwrap().shards;
    assert_eq!(shards.iter().filter(|it| it.shard >= 342).count(), 2, "idle shards stay whole");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_fourth_host_takes_its_share_of_uneven_data() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--balance-period", "2s"])
        .start_all();
    let load = LoadGenerator::start(&cluster);
    cluster.add_node();
    await_measured(&cluster, "the shards are not spread", |status| {
        status.shards.len() == 13 && status.nodes.iter().all(|node| node.shards >= 9)
    });
    load.stop_and_verify(&cluster);
    // Write data only to the shards that have a replica on the first node.
    let shards = status(&cluster, 0).unwrap().shards;
    let mut keys = keys_below_slot(Slot::COUNT, 600);
    keys.retain(|key| {
        let range = Slot::for_key(key.as_bytes()).number() / 16 + 1;
        shards.iter().rfind(|shard| shard.shard <= range).unwrap().voters.contains(&1)
    });
    write_keys(&cluster, &keys, 30_000);
    await_measured(&cluster, "the shares are uneven", |status| {
        let bytes: u64 = status.shards.iter().filter_map(|shard| shard.data_bytes).sum();
        bytes >= keys.len() as u64 * 30_000
            && data_size_imbalance(status) <= 1.2
            && leader_slot_imbalance(status) <= 1.2
    });
    assert_keys_present(&cluster, &keys, 30_000);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_replicated_server_is_led_in_the_preferred_zone_and_never_split() {
    let settings = &["--replicated", "--shard-split-size", "64kb", "--balance-period", "1s"];
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).with_args(settings);
    (0..3).for_each(|node| cluster.configure(node, &["--zone", &format!("zone-{node}")]));
    let cluster = cluster.start_all();
    write_keys(&cluster, &keys_below_slot(Slot::COUNT, 50), 30_000);
    for node in [2, 1] {
        let zone = format!("zone-{node}");
        let id = cluster.node_id(node);
        set_for_all(&cluster, "leader-zone", &zone);
        cluster.await_status(0, "another zone leads", |status| {
            status["leader_zone"] == *zone && status["shards"][1]["leader"] == id
        });
    }
    assert_eq!(status(&cluster, 0).unwrap().shards.len(), 2);
}
