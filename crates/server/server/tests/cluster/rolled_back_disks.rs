//! Tests nodes whose disks are rolled back to an older image, so that they have lost writes they
//! had acknowledged.

use std::path::Path;
use std::process::Command;

use aryavarth_testkit::{TestCluster, TimeoutPreset, eventually};

use crate::load::LoadGenerator;

/// The exit code of a node that is not allowed to run.
const REFUSED: Option<i32> = Some(14);
/// Part of the message that a node prints when it detects that its disk was rolled back.
const FOUND: &str = "was rolled back: its log ends at";

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Takes an image of a node's disk, lets the node acknowledge more writes, then kills it and
/// restores the image.
fn roll_back_disk(cluster: &mut TestCluster, node: usize, load: &LoadGenerator) {
    let store = cluster.store_path(node);
    let image = cluster.store_path(node).with_extension("image");
    load.await_replies(300);
    cluster.kill(node);
    copy(&store, &image);
    cluster.start_node(node);
    cluster.await_healthy();
    load.await_replies(1000);
    // Wait for the other nodes to learn this node's log position, which it reports twice per
    // `cluster-timeout`.
    std::thread::sleep(std::time::Duration::from_secs(TimeoutPreset::Short as u64));
    cluster.kill(node);
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&image, &store).unwrap();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_rolled_back_node_exits_if_replacement_is_disabled() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    let load = LoadGenerator::start(&cluster);
    roll_back_disk(&mut cluster, 1, &load);
    let mut serve = cluster.build_serve_command(
        &cluster.store_path(1),
        cluster.address(1),
        cluster.peer_address(1),
    );
    serve.args(["--on-damage", "stop"]).stderr(std::process::Stdio::piped());
    let output = serve.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), REFUSED, "{said}");
    assert!(said.contains(FOUND) && said.contains("join again"), "{said}");
    load.await_replies(300);
    cluster.start_node(1);
    cluster.await_healthy();
    load.stop_and_verify(&cluster);
}

/// After a disk rollback, two nodes form a quorum that lacks writes held only by the third. That
/// node must refuse to run, but its data must stay readable.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_with_writes_that_the_cluster_lost_exits_and_stays_readable() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    let write = |cluster: &TestCluster, name: &str| {
        for number in 0..200 {
            let key = format!("{name}:{number}");
            let done = cluster.cli_command(0, &["set", &key, name]).output().unwrap();
            assert!(done.status.success(), "{done:?}");
        }
    };
    write(&cluster, "first");
    cluster.kill(1);
    let store = cluster.store_path(1);
    let image = cluster.store_path(1).with_extension("image");
    copy(&store, &image);
    cluster.start_node(1);
    cluster.await_healthy();
    cluster.kill(2);
    write(&cluster, "second");
    (0..2).for_each(|node| cluster.kill(node));
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&image, &store).unwrap();
    (1..3).for_each(|node| cluster.start_node(node));
    let set = cluster.cli_command(1, &["set", "third", "value"]).output().unwrap();
    assert!(set.status.success(), "{set:?}");
    cluster.allow_exit(1);
    for _ in 0..2 {
        cluster.start_process(0);
        assert_eq!(cluster.await_exit(0), REFUSED, "{}", cluster.log(0));
    }
    assert!(
        cluster.count_in_log(0, "has writes that its cluster has lost") >= 2,
        "{}",
        cluster.log(0)
    );
    let mut export = Command::new(crate::program());
    export
        .arg("--dir")
        .arg(cluster.store_path(0))
        .args(["get", "second:7"])
        .env_remove("ARYAVARTH_ADDR");
    assert_eq!(export.output().unwrap().stdout, b"second\n");
    // Node 1 may exit once, if node 0 has reported a log position that node 1 lost in the rollback.
    // Its next startup succeeds, because no other node knows that position.
    eventually("the others go on", || {
        if cluster.has_exited(1) {
            assert_eq!(cluster.await_exit(1), REFUSED, "{}", cluster.log(1));
            cluster.start_node(1);
        }
        cluster.cli_command(1, &["get", "third"]).output().unwrap().stdout == b"value\n"
    });
}
