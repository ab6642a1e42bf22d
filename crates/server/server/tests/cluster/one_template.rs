//! Tests that `aryavarth cluster init` bootstraps exactly one cluster when all nodes have identical
//! settings.

use std::process::{Command, Stdio};
use std::sync::Barrier;

use aryavarth_testkit::{
    Connection, Reply, TestCluster, TimeoutPreset, eventually, wait_for_value,
};

/// Configures, but does not start, three nodes that list each other in their `join` setting.
fn template() -> TestCluster {
    let mut cluster = TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Medium);
    let peers: Vec<&str> = (0..3).map(|node| cluster.peer_address(node)).collect();
    cluster.set_join_address(Some(peers.join(",")));
    cluster
}

/// Runs `cluster init`, retrying for as long as it fails because a node was too slow to confirm.
fn init(cluster: &TestCluster, node: usize, options: &[&str]) -> (Option<i32>, String) {
    wait_for_value("all nodes confirm", || {
        let (code, said) = cluster.run_cluster_command(node, &[&["init"], options].concat());
        (!said.contains("must confirm")).then_some((code, said))
    })
}

fn assert_refused((code, said): (Option<i32>, String), why: &str) {
    assert!(code != Some(0) && said.contains(why), "{why}: {code:?} {said}");
}

/// Returns the number of clusters that the nodes have bootstrapped, according to their logs.
fn bootstrap_count(cluster: &TestCluster) -> usize {
    (0..3).map(|node| cluster.count_in_log(node, "cluster bootstrapped cluster=")).sum()
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn init_bootstraps_once_and_only_if_no_node_has_a_cluster() {
    let mut cluster = template();
    (0..2).for_each(|node| cluster.start_node(node));
    cluster.await_log(0, "aryavarth cluster init", 1);
    let reply = Connection::open(cluster.address(0)).unwrap().query(&["GET", "k"]).unwrap();
    assert!(matches!(&reply, Reply::Error(it) if it.contains("cluster init")), "{reply:?}");
    assert_refused(cluster.run_cluster_command(0, &["status"]), "aryavarth cluster init");
    // `init` is rejected, because the node that is down might already belong to a cluster.
    assert_refused(cluster.run_cluster_command(0, &["init"]), "must confirm");
    cluster.start_node(2);
    let (code, said) = init(&cluster, 1, &["--shards", "2"]);
    assert!(code == Some(0) && said.contains("3 nodes"), "{said}");
    cluster.await_healthy();
    // The status lists three Raft groups: two shards and the meta group.
    assert_eq!(cluster.status(0).unwrap()["shards"].as_array().unwrap().len(), 3);
    for node in 0..3 {
        assert_refused(init(&cluster, node, &[]), "belongs to a cluster already");
    }
    // The node that bootstrapped the cluster loses its disk. A second `init` must be rejected, both
    // while the other nodes are down and while they run.
    (0..3).for_each(|node| cluster.kill(node));
    std::fs::remove_dir_all(cluster.store_path(1)).unwrap();
    cluster.start_node(1);
    assert_refused(cluster.run_cluster_command(1, &["init"]), "must confirm");
    cluster.kill(1);
    let mut cluster = cluster.with_node_loss_timeout("1h");
    [0, 2].into_iter().for_each(|node| cluster.start_node(node));
    cluster.await_status(0, "the founder is not missed", |status| {
        status["nodes"][0]["sight"] == "unreachable" && !status["meta_leader"].is_null()
    });
    cluster.start_node(1);
    assert_refused(init(&cluster, 1, &[]), "belongs to a cluster already");
    // Once its old identity is removed, the wiped node joins as a new member with unchanged
    // settings.
    let (code, said) = cluster.run_cluster_command(0, &["remove", "1", "--lost"]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_healthy();
    assert_eq!((cluster.node_id(1), bootstrap_count(&cluster)), (4, 1));
}

#[test]
fn concurrent_inits_on_all_nodes_bootstrap_one_cluster() {
    let mut cluster = template();
    (0..3).for_each(|node| cluster.start_node(node));
    let cluster = &cluster;
    let together = &Barrier::new(6);
    // Retry, because every `CLUSTER INIT` is rejected if a node is slow to respond.
    eventually("a cluster is founded", || {
        std::thread::scope(|scope| {
            for node in [0, 1, 2, 0, 1, 2] {
                let mut connection = Connection::open(cluster.address(node)).unwrap();
                scope.spawn(move || {
                    together.wait();
                    connection.query(&["CLUSTER", "INIT", "SHARDS", "1"]).unwrap();
                });
            }
        });
        bootstrap_count(cluster) > 0
    });
    assert_eq!(bootstrap_count(cluster), 1);
    cluster.await_healthy();
}

#[test]
fn only_the_node_with_existing_data_may_bootstrap() {
    let mut cluster = template().with_args(&["--replicated"]);
    let mut set = Command::new(crate::program());
    set.arg("--dir").arg(cluster.store_path(2)).args(["set", "user", "alice"]);
    assert!(set.env_remove("ARYAVARTH_ADDR").stdout(Stdio::null()).status().unwrap().success());
    (0..3).for_each(|node| cluster.start_node(node));
    assert_refused(init(&cluster, 0, &[]), &format!("init --addr {}", cluster.address(2)));
    assert!(!cluster.store_path(2).join("cluster.toml").exists(), "it may still serve alone");
    assert_refused(init(&cluster, 2, &["--shards", "1"]), "has no shards");
    let (code, said) = init(&cluster, 2, &[]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_healthy();
    cluster.await_status(0, "the key is not copied", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        status["mode"] == "replicated" && nodes.all(|node| node["keys"] == 1)
    });
}

#[test]
fn an_unresolvable_name_prevents_bootstrapping_but_not_joining() {
    let mut cluster = TestCluster::new_unstarted(2, 1);
    let join =
        format!("{} {} node-2.invalid:16379", cluster.peer_address(0), cluster.peer_address(1));
    cluster.set_join_address(Some(join));
    cluster.start_node(1);
    cluster.await_log(1, "node-2.invalid", 1);
    assert_refused(cluster.run_cluster_command(1, &["init"]), "must confirm");
    cluster.set_join_address(None);
    cluster.start_node(0);
    cluster.await_healthy();
}
