//! Tests nodes whose disks are rolled back to an older image, so that they have lost writes they
//! had acknowledged.

use std::path::Path;
use std::process::Command;

use aryavarth_testkit::{TestCluster, Timeouts, eventually};

use crate::load::Load;

/// The exit code of a node that is not allowed to run.
const REFUSED: Option<i32> = Some(14);
/// Part of the message that a node prints when it detects that its disk was rolled back.
const FOUND: &str = "was rolled back: its log ends at";

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Takes an image of a node's disk, lets the node acknowledge more writes, then kills it and
/// restores the image.
fn put_back(cluster: &mut TestCluster, node: usize, load: &Load) {
    let store = cluster.store(node);
    let image = cluster.store(node).with_extension("image");
    load.await_more(300);
    cluster.kill(node);
    copy(&store, &image);
    cluster.run(node);
    cluster.await_healthy();
    load.await_more(1000);
    // Wait for the other nodes to learn this node's log position, which it reports twice per
    // `cluster-timeout`.
    std::thread::sleep(std::time::Duration::from_secs(Timeouts::Short as u64));
    cluster.kill(node);
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&image, &store).unwrap();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_whose_disk_was_put_back_ends_if_it_is_not_to_be_replaced() {
    let mut cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Short).begun();
    let load = Load::start(&cluster);
    put_back(&mut cluster, 1, &load);
    let mut serve = cluster.serve(&cluster.store(1), cluster.address(1), cluster.peer(1));
    serve.args(["--on-damage", "stop"]).stderr(std::process::Stdio::piped());
    let output = serve.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), REFUSED, "{said}");
    assert!(said.contains(FOUND) && said.contains("join again"), "{said}");
    load.await_more(300);
    cluster.run(1);
    cluster.await_healthy();
    load.judge(&cluster);
}

/// After a disk rollback, two nodes form a quorum that lacks writes held only by the third. That
/// node must refuse to run, but its data must stay readable.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_with_writes_that_the_cluster_lost_ends_and_can_be_read() {
    let mut cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Short).begun();
    let write = |cluster: &TestCluster, name: &str| {
        for number in 0..200 {
            let key = format!("{name}:{number}");
            let done = cluster.command(0, &["set", &key, name]).output().unwrap();
            assert!(done.status.success(), "{done:?}");
        }
    };
    write(&cluster, "first");
    cluster.kill(1);
    let store = cluster.store(1);
    let image = cluster.store(1).with_extension("image");
    copy(&store, &image);
    cluster.run(1);
    cluster.await_healthy();
    cluster.kill(2);
    write(&cluster, "second");
    (0..2).for_each(|node| cluster.kill(node));
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&image, &store).unwrap();
    (1..3).for_each(|node| cluster.run(node));
    let set = cluster.command(1, &["set", "third", "value"]).output().unwrap();
    assert!(set.status.success(), "{set:?}");
    cluster.allow_exit(1);
    for _ in 0..2 {
        cluster.start_process(0);
        assert_eq!(cluster.await_end(0), REFUSED, "{}", cluster.log(0));
    }
    assert!(
        cluster.count_in_log(0, "has writes that its cluster has lost") >= 2,
        "{}",
        cluster.log(0)
    );
    let mut export = Command::new(crate::program());
    export
        .arg("--dir")
        .arg(cluster.store(0))
        .args(["get", "second:7"])
        .env_remove("ARYAVARTH_ADDR");
    assert_eq!(export.output().unwrap().stdout, b"second\n");
    // Node 0 may have reported how far the log of node 1 had advanced before the rollback. Node 1
    // then exits, but its next startup succeeds because no other node knows that position.
    eventually("the others go on", || {
        if cluster.has_ended(1) {
            assert_eq!(cluster.await_end(1), REFUSED, "{}", cluster.log(1));
            cluster.run(1);
        }
        cluster.command(1, &["get", "third"]).output().unwrap().stdout == b"value\n"
    });
}
