//! Tests a replicated server used as a cache, on nodes with little memory or small volumes.

use aryavarth_testkit::{TestCluster, TimeoutPreset, eventually};

use crate::replicated::{connect, leader_and_followers};
use crate::small_disk::SmallDisk;

#[test]
fn the_index_of_each_node_stays_within_its_limit() {
    let settings = &[
        "--replicated",
        "--index-memory",
        "110000",
        "--maxmemory",
        "32mb",
        "--maxmemory-policy",
        "allkeys-lru",
    ];
    let cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Long)
        .with_args(settings)
        .start_all();
    let mut client = connect(&cluster, leader_and_followers(&cluster)[1]);
    // Each list item is too long to share a block, so it needs its own index entry.
    for list in 0..10 {
        let list = list.to_string();
        client.call(&[&[b"RPUSH", list.as_bytes()][..], &[&[7; 250][..]; 1000]].concat());
    }
    for node in 0..3 {
        eventually("the index is within its limit", || {
            let part = connect(&cluster, node).info_field("aryavarth_index_limit_perc");
            (50.0..=100.0).contains(&part.trim_end_matches('%').parse::<f64>().unwrap())
        });
    }
    assert_eq!(client.call(&[b"LLEN", b"9"]).as_u64(), Some(1000));
}

#[test]
#[ignore = "needs root"]
fn a_replicated_cache_refuses_no_write_on_small_volumes() {
    let settings = &["--replicated", "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
    let cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Long).with_args(settings);
    let disks = [0, 1, 2].map(|node| SmallDisk::mount(&cluster.store_path(node), 128));
    let cluster = cluster.start_all();
    let mut client = connect(&cluster, leader_and_followers(&cluster)[0]);
    for key in 0..6000 {
        client.call(&[b"SET", key.to_string().as_bytes(), &[7; 50_000]]);
    }
    drop(cluster);
    drop(disks);
}
