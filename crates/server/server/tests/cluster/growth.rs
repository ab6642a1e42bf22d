//! Tests adding, moving and removing nodes, and the rejection of unsafe membership changes.

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Log, Process, Reply, TestCluster, TimeoutPreset, eventually};

use crate::load::LoadGenerator;

fn write_some(cluster: &TestCluster, from: u64, count: u64) {
    let mut client = Client::new(cluster.addresses());
    for number in from..from + count {
        let outcome = client.send_request(&["SET", &format!("key:{number}"), &number.to_string()]);
        assert!(matches!(outcome, Outcome::Answered(Reply::Simple(_))), "{outcome:?}");
    }
}

fn read_all(cluster: &TestCluster, count: u64) {
    let mut client = Client::new(cluster.addresses());
    for number in 0..count {
        let outcome = client.send_request(&["GET", &format!("key:{number}")]);
        let Outcome::Answered(reply) = outcome else { panic!("key:{number}: {outcome:?}") };
        assert_eq!(reply.as_u64(), Some(number), "key:{number}");
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn shards_are_split_during_writes() {
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    cluster.await_shards(3);
    load.await_replies(200);
    let chief = cluster.busiest_leader();
    cluster.add_node();
    cluster.kill(chief);
    load.await_replies(200);
    cluster.start_node(chief);
    cluster.add_node();
    cluster.await_shards(24);
    load.await_replies(300);
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn nodes_that_all_restart_at_new_addresses_reconnect_through_one_seed_node() {
    let mut cluster =
        TestCluster::new_unstarted(5, 5).with_timeouts(TimeoutPreset::Short).start_all();
    let (code, said) = cluster.run_cluster_command(0, &["replication-factor", "5"]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_healthy();
    // Node 0 is the seed node that all others know. Prevent it from winning an election by keeping
    // it down while another leader appends entries to every Raft group.
    cluster.kill(0);
    for node in 1..5 {
        cluster.kill(node);
        cluster.start_node(node);
    }
    write_some(&cluster, 0, 100);
    (1..5).for_each(|node| cluster.kill(node));
    cluster.reassign_addresses();
    (0..5).for_each(|node| cluster.start_node(node));
    cluster.await_healthy();
    read_all(&cluster, 100);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_restarts_at_another_address_once_that_is_confirmed() {
    let mut cluster =
        TestCluster::new_unstarted(3, 1).with_timeouts(TimeoutPreset::Short).start_all();
    let id = cluster.node_id(1).to_string();
    cluster.kill(1);
    write_some(&cluster, 0, 10);
    let elsewhere = TestCluster::new_unstarted(1, 1);
    let mut serve = cluster.build_serve_command(
        &cluster.store_path(1),
        elsewhere.address(0),
        elsewhere.peer_address(0),
    );
    let _moved =
        Process::spawn(&mut serve, &Log(cluster.store_path(1).with_extension("moved"))).unwrap();
    let (code, said) =
        cluster.run_cluster_command(0, &["set-address", &id, elsewhere.peer_address(0)]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_status(0, "the node is not found at its new address", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        status["state"] == "ok" && nodes.any(|node| node["peer"] == elsewhere.peer_address(0))
    });
    // With node 2 down, every quorum needs the node that moved.
    cluster.kill(2);
    read_all(&cluster, 10);
}

/// Returns the number of voters in each Raft group, and the number of groups hosted by node `id`.
fn replicas(status: &serde_json::Value, id: u64) -> (Vec<usize>, u64) {
    let groups = status["shards"].as_array().unwrap().iter();
    let voters = groups.map(|group| group["voters"].as_array().unwrap().len()).collect();
    let nodes = status["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|node| node["id"] == id).unwrap();
    (voters, node["shards"].as_u64().unwrap())
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_that_is_needed_for_the_copies_leaves_only_by_force() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    write_some(&cluster, 0, 100);
    let id = cluster.node_id(2);
    let named = id.to_string();
    let mut asked = Connection::open(cluster.address(1)).unwrap();
    for order in ["DRAIN", "REMOVE"] {
        let reply = asked.query(&["CLUSTER", order, &named]).unwrap();
        let Reply::Error(error) = &reply else { panic!("{order}: {reply:?}") };
        assert!(error.contains("each shard would have 1 copy instead of 3"), "{error}");
        assert!(error.contains("add a node first") && error.contains("FORCE"), "{error}");
    }
    let (code, said) = cluster.run_cluster_command(0, &["drain", &named]);
    assert_eq!(code, Some(14), "{said}");
    assert!(said.contains("1 copy instead of 3") && said.contains("--force"), "{said}");
    let status = cluster.status(0).unwrap();
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "active"));
    assert_eq!(replicas(&status, id), (vec![3; 5], 5));
    // With `--force`, the drain succeeds and leaves each shard with a single replica.
    let (code, said) =
        cluster.run_cluster_command(0, &["drain", &named, "--force", "--until-done"]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(replicas(&cluster.status(0).unwrap(), id), (vec![1; 5], 0));
    read_all(&cluster, 100);
    let (code, said) = cluster.run_cluster_command(0, &["undrain", &named]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_healthy();
    // Once a fourth node has joined, the node can be removed without `--force`.
    cluster.add_node();
    cluster.await_healthy();
    cluster.allow_exit(2);
    let (code, said) = cluster.run_cluster_command(0, &["remove", &named, "--until-done"]);
    assert_eq!(code, Some(0), "{said}");
    cluster.await_status(0, "there are not three copies of each", |status| {
        status["state"] == "ok" && status["nodes"].as_array().unwrap().len() == 3
    });
    assert_ne!(cluster.await_exit(2), Some(0));
    // With `--force`, `remove` also removes a node whose replicas are still needed.
    let (code, said) =
        cluster.run_cluster_command(0, &["remove", &cluster.node_id(1).to_string(), "--force"]);
    assert_eq!(code, Some(0), "{said}");
    assert_ne!(cluster.await_exit(1), Some(0));
    read_all(&cluster, 100);
}

/// Returns the smallest number of voters in any Raft group, not counting node `id`.
fn fewest_copies_without(status: &serde_json::Value, id: u64) -> usize {
    let groups = status["shards"].as_array().unwrap().iter();
    let voters = groups.map(|group| group["voters"].as_array().unwrap());
    voters.map(|voters| voters.iter().filter(|voter| **voter != id).count()).min().unwrap()
}

fn operate(cluster: &TestCluster, words: &[&str]) {
    eventually(&words.join(" "), || cluster.run_cluster_command(0, words).0 == Some(0));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_that_is_lost_during_a_drain_costs_no_other_copy() {
    let mut cluster =
        TestCluster::new_unstarted(4, 12).with_timeouts(TimeoutPreset::Short).start_all();
    write_some(&cluster, 0, 100);
    let lost = cluster.node_id(2);
    let drained = cluster.node_id(3);
    operate(&cluster, &["drain", &drained.to_string()]);
    cluster.kill(2);
    operate(&cluster, &["remove", &lost.to_string(), "--lost"]);
    let copies = |status: &serde_json::Value| {
        let fewest = fewest_copies_without(status, lost);
        assert!(fewest >= 2, "{status}");
        fewest
    };
    cluster.await_status(0, "the drain does not wait", |status| {
        copies(status) >= 2 && status.to_string().contains("drain waits") && status["moves"] == 0
    });
    cluster.add_node();
    cluster.await_status(0, "the copies are not rebuilt", |status| copies(status) >= 3);
    read_all(&cluster, 100);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_rebuild_does_not_wait_for_a_dead_spare_node() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--replicated"])
        .start_all();
    write_some(&cluster, 0, 100);
    let [dead_spare, _] = [cluster.add_node(), cluster.add_node()];
    cluster.await_healthy();
    let lost = cluster.node_id(2);
    let dead_id = cluster.node_id(dead_spare);
    cluster.kill(dead_spare);
    cluster.kill(2);
    operate(&cluster, &["remove", &lost.to_string(), "--lost"]);
    cluster.await_status(0, "the copies are not rebuilt", |status| {
        [lost, dead_id].iter().all(|id| fewest_copies_without(status, *id) >= 3)
    });
    read_all(&cluster, 100);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_request_forwarded_to_a_dead_node_has_no_effect() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let mut one = Connection::open(cluster.address(0)).unwrap();
    let ok = Reply::Simple("OK".to_owned());
    assert_eq!(one.query(&["CONFIG", "SET", "routing", "forward"]).unwrap(), ok);
    let keys: Vec<String> = (0..40).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| assert_eq!(one.query(&["SET", key, "1"]).unwrap(), ok));
    cluster.kill(1);
    // Give the forwarding node time to notice that its connection to the killed node is closed.
    std::thread::sleep(std::time::Duration::from_millis(300));
    for key in &keys {
        // Retry until a new leader has been elected.
        let reply = loop {
            match one.query(&["INCR", key]).unwrap() {
                Reply::Error(error) if error.starts_with("CLUSTERDOWN ") => {}
                reply => break reply,
            }
        };
        assert_eq!(reply.as_u64(), Some(2), "{key}: {reply:?}");
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_forwarded_script_that_ends_with_its_node_runs_at_the_next_leader() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let mut other = Connection::open(cluster.address(1)).unwrap();
    let mut keys = (0..).map(|number| format!("key:{number}"));
    let key = keys.find(|key| other.query(&["GET", key]).unwrap() == Reply::Null).unwrap();
    let mut one = Connection::open(cluster.address(0)).unwrap();
    let ok = Reply::Simple("OK".to_owned());
    assert_eq!(one.query(&["CONFIG", "SET", "routing", "forward"]).unwrap(), ok);
    let script = "for i = 1, 40000000 do local n = i end return redis.call('INCR', KEYS[1])";
    one.send(&["EVAL", script, "1", &key]).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(50));
    assert_eq!(cluster.stop(1), Some(0));
    assert_eq!(one.read_reply().unwrap(), Reply::Integer(1));
}
