//! The previous release and this one: together in a cluster under load, and on the same directory, in both directions.
//!
//! `PREVIOUS_RELEASE` is the path of the program `aryavarth` of the previous release, which has another protocol.
//! `PREVIOUS_CLUSTER_VERSION` is that of a build with its cluster version and the current protocol.

use std::path::{Path, PathBuf};

use aryavarth_testkit::cluster::Client;
use aryavarth_testkit::{TIMEOUT, TestCluster, eventually};
use aryavarth_topology::ClusterVersion;

use crate::load::Load;
use crate::old_stores::{contents, copy_directory, fill, stores};

/// The exit code of a refusal.
const REFUSED: Option<i32> = Some(14);

fn previous_release() -> PathBuf {
    std::env::var_os("PREVIOUS_RELEASE").expect("PREVIOUS_RELEASE is not set").into()
}

/// A cluster under load, with values of all types.
struct Upgrade {
    cluster: TestCluster,
    load: Load,
    /// The nodes that are members.
    nodes: [usize; 3],
    /// The prefixes of the values that were written, and what was read then.
    written: Vec<(String, String)>,
}

impl Upgrade {
    /// Restarts each node with a program. One of them is killed. Each then leads all shards, and writes values.
    fn roll_to(&mut self, program: &Path) {
        self.cluster.set_program(program);
        for node in self.nodes {
            match node == self.nodes[1] {
                true => self.cluster.kill(node),
                false => assert_eq!(self.cluster.stop(node), Some(0)),
            }
            self.load.await_all_written(TIMEOUT);
            self.cluster.run(node);
            self.cluster.await_whole();
            self.lead_with(node);
            self.write_values();
        }
    }

    /// Replaces the last node by a new one with a program, which gets snapshots from the other two.
    fn replace_node(&mut self, program: &Path) {
        self.cluster.set_program(program);
        let (old, new) = (self.nodes[2], self.cluster.add());
        self.lead_with(self.nodes[0]);
        self.cluster.allow_exit(old);
        self.operate(&["remove", &self.cluster.id(old).to_string()]);
        self.cluster.await_end(old);
        self.cluster.await_whole();
        self.nodes[2] = new;
        self.lead_with(new);
    }

    /// Makes a node the leader of its shards, and reads all values.
    fn lead_with(&self, node: usize) {
        self.operate(&["transfer", "all", &self.cluster.id(node).to_string()]);
        self.load.await_all_written(TIMEOUT);
        for (prefix, expected) in &self.written {
            assert_eq!(contents(&mut Client::new(self.cluster.running()), prefix), *expected);
        }
    }

    fn write_values(&mut self) {
        let (prefix, mut client) =
            (self.written.len().to_string(), Client::new(self.cluster.running()));
        fill(&mut client, &prefix);
        let read = contents(&mut client, &prefix);
        self.written.push((prefix, read));
    }

    /// Runs `aryavarth cluster …`, again while a node is not ready for it. Returns its output.
    fn operate(&self, words: &[&str]) -> String {
        let mut said = String::new();
        for _ in 0..5 {
            match self.cluster.operate(self.nodes[0], words) {
                (Some(0), output) => return output,
                (_, output) => said = output,
            }
        }
        panic!("{words:?}: {said}");
    }

    fn await_upgraded(&self, count: usize) {
        self.cluster.await_status(self.nodes[0], "the upgrade is not shown", |status| {
            let listed = |name| status["upgrade"][name].as_array().map_or(0, Vec::len);
            (listed("upgraded"), listed("unreachable")) == (count, 0)
        });
    }
}

fn upgrade_go_back_and_finalize(mut cluster: TestCluster) {
    let old =
        std::env::var_os("PREVIOUS_CLUSTER_VERSION").expect("PREVIOUS_CLUSTER_VERSION is not set");
    let (old, new) = (PathBuf::from(old), crate::program());
    cluster.set_program(&old);
    let cluster = cluster.begun();
    let load = Load::start(&cluster);
    let mut upgrade = Upgrade { cluster, load, nodes: [0, 1, 2], written: Vec::new() };
    upgrade.write_values();
    assert!(upgrade.operate(&["finalize"]).contains("nothing to finalize"));

    upgrade.roll_to(&new);
    upgrade.replace_node(&old);
    upgrade.await_upgraded(2);
    let (code, said) = upgrade.cluster.operate(0, &["finalize"]);
    assert!(code == REFUSED && said.contains("first upgrade node 4"), "{said}");

    upgrade.roll_to(&old);
    upgrade.await_upgraded(0);
    upgrade.replace_node(&new);
    upgrade.roll_to(&new);
    upgrade.await_upgraded(3);
    assert!(upgrade.operate(&["status"]).contains("or the cluster does it in"));
    let version = ClusterVersion::NEWEST;
    assert!(
        upgrade
            .operate(&["finalize"])
            .contains(&format!("finalized: the cluster has version {version}"))
    );
    upgrade.replace_node(&new);

    let Upgrade { mut cluster, load, nodes, .. } = upgrade;
    for node in [nodes[1], nodes[2]] {
        cluster.kill(node);
        cluster.set_program(&old);
        cluster.start_process(node);
        assert_eq!(cluster.await_end(node), REFUSED);
        assert_eq!(cluster.has_said(node, "this release is too old"), 1);
        cluster.set_program(&new);
        cluster.run(node);
        cluster.await_whole();
    }
    load.judge(&cluster);
}

#[test]
#[ignore = "needs the previous release; `.ci/run` builds it"]
fn a_sharded_cluster_is_upgraded_under_load() {
    upgrade_go_back_and_finalize(TestCluster::plan(3, 3));
}

#[test]
#[ignore = "needs the previous release; `.ci/run` builds it"]
fn a_replicated_server_is_upgraded_under_load() {
    upgrade_go_back_and_finalize(TestCluster::plan(3, None).with(&[
        "--replicated",
        "--changes-keep",
        "1h",
    ]));
}

#[test]
#[ignore = "needs the previous release; `.ci/run` builds it"]
fn nodes_with_different_protocols_refuse_each_other_until_all_are_upgraded() {
    let mut cluster = TestCluster::plan(3, None);
    cluster.set_program(&previous_release());
    let mut cluster = cluster.begun();
    let mut client = Client::new(cluster.running());
    fill(&mut client, "old");
    let expected = contents(&mut client, "old");
    cluster.set_program(&crate::program());
    cluster.kill(0);
    cluster.run(0);
    eventually("the refusal is not logged on both sides", || {
        cluster.has_said(0, "different protocol versions") > 0
            && (1..3).any(|node| cluster.has_said(node, "newer protocol version") > 0)
    });
    (1..3).for_each(|node| cluster.kill(node));
    (1..3).for_each(|node| cluster.run(node));
    cluster.await_whole();
    assert_eq!(contents(&mut Client::new(cluster.running()), "old"), expected);
}

#[test]
#[ignore = "needs the previous release; `.ci/run` builds it"]
fn a_single_server_is_upgraded_and_goes_back() {
    let (old, new) = (previous_release(), crate::program());
    let (mut site, mut written) = (TestCluster::plan(1, None), Vec::new());
    for (program, prefix) in [(&old, "old"), (&new, "new"), (&old, "back"), (&new, "again")] {
        site.set_program(program);
        let server = site.start_single(0, &[]);
        let mut client = Client::new(site.addresses());
        fill(&mut client, prefix);
        written.push((prefix, contents(&mut client, prefix)));
        for (prefix, expected) in &written {
            assert_eq!(contents(&mut client, prefix), *expected);
        }
        drop(server);
        if prefix == "old" {
            keep_store(&site.store(0), &written[0].1);
        }
    }
}

/// Adds a store of the previous release to `tests/stores` if there is none, and fails so that it gets committed.
fn keep_store(store: &Path, contents: &str) {
    let kept = stores().join((ClusterVersion::NEWEST.0 - 1).to_string());
    if !kept.exists() {
        copy_directory(store, &kept);
        for unneeded in ["segments/lock", "segments/reserve"] {
            std::fs::remove_file(kept.join(unneeded)).unwrap();
        }
        std::fs::write(kept.join("contents.txt"), contents).unwrap();
        panic!("{kept:?} was missing, and is now written: commit it");
    }
}
