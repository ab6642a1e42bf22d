//! Tests `aryavarth cluster recover` after two of three nodes are lost.

use aryavarth_testkit::{TestCluster, TimeoutPreset, eventually};

use crate::replicated::{self, connect, run_command};

const KEYS: std::ops::Range<u32> = 0..50;

fn await_replies(cluster: &TestCluster, node: usize, line: impl Fn(u32) -> String, reply: &str) {
    for line in KEYS.map(line) {
        let words: Vec<&str> = line.split(' ').collect();
        eventually(&line, || {
            connect(cluster, node)
                .query(&words)
                .is_ok_and(|got| replicated::reply_text(&got) == reply)
        });
    }
}

/// Kills nodes 1 and 2, calls `meanwhile`, and then recovers the cluster from node 0, which holds
/// all earlier writes.
fn recover(mut cluster: TestCluster, meanwhile: impl FnOnce(&mut TestCluster)) {
    let (exit, said) = cluster.run_cluster_command(0, &["recover"]);
    assert!(exit != Some(0) && said.contains("nothing to recover"), "{said}");
    cluster.kill(1);
    await_replies(&cluster, 0, |key| format!("SET {key} old"), "OK");
    cluster.kill(2);
    meanwhile(&mut cluster);

    let (exit, plan) = cluster.run_cluster_command(0, &["recover"]);
    assert!(exit == Some(0) && plan.contains("may be lost"), "{plan}");
    assert!([1, 2].iter().all(|node| plan.contains(cluster.address(*node))), "{plan}");
    assert!(run_command(&mut connect(&cluster, 0), "CLUSTER RECOVER YES").contains("syntax"));
    assert_eq!(cluster.status(0).unwrap()["state"], "down");
    let code = &plan.split_once("--confirm ").unwrap().1[..8];
    let (exit, said) = cluster.run_cluster_command(0, &["recover", "--confirm", code]);
    assert_eq!(exit, Some(0), "{said}");
    await_replies(&cluster, 0, |key| format!("GET {key}"), "old");
    await_replies(&cluster, 0, |key| format!("SET {key} new"), "OK");

    for node in [1, 2] {
        cluster.start_process(node);
        cluster.allow_exit(node);
    }
    for node in [1, 2] {
        assert_ne!(cluster.await_exit(node), Some(0));
        assert!(cluster.count_in_log(node, "recovered without node") > 0, "{}", cluster.log(node));
        std::fs::remove_dir_all(cluster.store_path(node)).unwrap();
        cluster.start_node(node);
    }
    cluster.await_healthy();
    cluster.kill(0);
    await_replies(&cluster, 1, |key| format!("GET {key}"), "new");
}

#[test]
fn a_sharded_cluster_continues_from_its_last_node() {
    let cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--routing", "forward"])
        .start_all();
    // Wait for the initial splits first, because shards are not split while a node is down.
    cluster.await_shards(3);
    cluster.await_healthy();
    recover(cluster, |_| ());
}

#[test]
fn a_replicated_server_continues_from_a_node_that_was_restarted() {
    recover(replicated::start_with(TimeoutPreset::Short), |cluster| {
        cluster.kill(0);
        cluster.start_node(0);
    });
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_removed_node_is_recovered_and_ends_the_nodes_that_have_forgotten_it() {
    let mut cluster = replicated::start_with(TimeoutPreset::Short);
    // With node 1 down, every write must reach node 2 to commit.
    cluster.kill(1);
    await_replies(&cluster, 0, |key| format!("SET {key} old"), "OK");
    cluster.start_node(1);
    let heir = cluster.add_node();
    cluster.await_healthy();
    let removed = cluster.node_id(2);
    cluster.kill(2);
    let remove = ["remove", &removed.to_string(), "--lost"];
    eventually("it counts as lost", || cluster.run_cluster_command(0, &remove).0 == Some(0));
    for node in [0, 1, heir] {
        cluster.await_status(node, "it is not removed", |status| {
            status["nodes"].as_array().unwrap().iter().all(|node| node["id"] != removed)
        });
    }
    let spare = cluster.add_node();
    cluster.await_healthy();
    [0, 1, heir].into_iter().for_each(|node| cluster.kill(node));

    // The only surviving node joined after node 2 was removed, so node 2 must be given its address
    // in order to join.
    cluster.set_join_address(Some(cluster.peer_address(spare).to_owned()));
    cluster.start_node(2);
    cluster.await_log(2, "is no longer a member", 1);
    let (_, plan) = cluster.run_cluster_command(spare, &["recover"]);
    assert!(plan.contains("becomes a member again") && plan.contains("IS OUTDATED"), "{plan}");
    let code = &plan.split_once("--confirm ").unwrap().1[..8];
    let (exit, said) = cluster.run_cluster_command(spare, &["recover", "--confirm", code]);
    assert_eq!(exit, Some(0), "{said}");
    await_replies(&cluster, spare, |key| format!("GET {key}"), "old");

    // Restart the lost nodes while the survivors are down. The lost nodes still list one survivor
    // as a member, so make them remove that survivor too.
    let forgotten = cluster.node_id(spare).to_string();
    [2, spare].into_iter().for_each(|node| cluster.kill(node));
    [0, 1, heir].into_iter().for_each(|node| cluster.start_node(node));
    let remove = ["remove", &forgotten, "--lost"];
    eventually("it counts as lost", || cluster.run_cluster_command(0, &remove).0 == Some(0));
    await_replies(&cluster, 0, |key| format!("SET {key} stale"), "OK");
    [0, 1, heir].into_iter().for_each(|node| cluster.allow_exit(node));
    [2, spare].into_iter().for_each(|node| cluster.start_node(node));
    for node in [0, 1, heir] {
        assert_ne!(cluster.await_exit(node), Some(0));
        assert!(cluster.count_in_log(node, "recovered without node") > 0, "{}", cluster.log(node));
    }
    await_replies(&cluster, 2, |key| format!("GET {key}"), "old");
}
