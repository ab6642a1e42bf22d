//! Tests rolling upgrades under load: upgrading, rolling back, and finalizing.
//!
//! The old release is simulated by running this build with a lower cluster version. `samples.rs`
//! tests the files written by real releases.

use aryavarth_testkit::cluster::Client;
use aryavarth_testkit::{TIMEOUT, TestCluster, TimeoutPreset};
use aryavarth_topology::ClusterVersion;

use crate::all_types::{read_all_types, write_all_types};
use crate::load::LoadGenerator;

/// The exit code of a rejected command, and of a node that is not allowed to run.
const REFUSED: Option<i32> = Some(14);

const NEW: u16 = ClusterVersion::NEWEST.0;
const OLD: u16 = NEW - 1;

/// A cluster that is being upgraded under load and contains values of all data types.
struct Upgrade {
    cluster: TestCluster,
    load: LoadGenerator,
    /// Indexes of the nodes that are currently cluster members.
    nodes: [usize; 3],
    /// The key prefix of each set of values written so far, paired with the contents read back at
    /// the time.
    written: Vec<(String, String)>,
}

impl Upgrade {
    /// Restarts the nodes one by one with cluster version `version`. One of them is killed instead
    /// of being stopped gracefully. After each restart, the test makes that node the leader of all
    /// shards and writes new values.
    fn roll_to(&mut self, version: u16) {
        self.cluster.set_cluster_version(version);
        for node in self.nodes {
            match node == self.nodes[1] {
                true => self.cluster.kill(node),
                false => assert_eq!(self.cluster.stop(node), Some(0)),
            }
            self.load.wait_for_writes_to_all_keys(TIMEOUT);
            self.cluster.start_node(node);
            self.cluster.await_healthy();
            self.lead_with(node);
            self.write_values();
        }
    }

    /// Replaces the last node with a new one that runs cluster version `version` and receives
    /// snapshots from the other two.
    fn replace_node(&mut self, version: u16) {
        self.cluster.set_cluster_version(version);
        let old = self.nodes[2];
        let new = self.cluster.add_node();
        self.lead_with(self.nodes[0]);
        self.cluster.allow_exit(old);
        self.operate(&["remove", &self.cluster.node_id(old).to_string()]);
        self.cluster.await_exit(old);
        self.cluster.await_healthy();
        self.nodes[2] = new;
        self.lead_with(new);
    }

    /// Makes `node` the leader of all the shards that it replicates, and verifies all values
    /// written so far.
    fn lead_with(&self, node: usize) {
        self.operate(&["transfer", "all", &self.cluster.node_id(node).to_string()]);
        self.load.wait_for_writes_to_all_keys(TIMEOUT);
        for (prefix, expected) in &self.written {
            assert_eq!(
                read_all_types(&mut Client::new(self.cluster.running_addresses()), prefix),
                *expected
            );
        }
    }

    fn write_values(&mut self) {
        let prefix = self.written.len().to_string();
        let mut client = Client::new(self.cluster.running_addresses());
        write_all_types(&mut client, &prefix);
        let read = read_all_types(&mut client, &prefix);
        self.written.push((prefix, read));
    }

    /// Runs an `aryavarth cluster` subcommand and returns its output, trying up to five times in
    /// case a node is not ready.
    fn operate(&self, words: &[&str]) -> String {
        let mut said = String::new();
        for _ in 0..5 {
            match self.cluster.run_cluster_command(self.nodes[0], words) {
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
    cluster.set_cluster_version(OLD);
    let cluster = cluster.start_all();
    let load = LoadGenerator::start(&cluster);
    let mut upgrade = Upgrade { cluster, load, nodes: [0, 1, 2], written: Vec::new() };
    upgrade.write_values();
    assert!(upgrade.operate(&["finalize"]).contains("nothing to finalize"));

    upgrade.roll_to(NEW);
    upgrade.replace_node(OLD);
    upgrade.await_upgraded(2);
    let (code, said) = upgrade.cluster.run_cluster_command(0, &["finalize"]);
    assert!(code == REFUSED && said.contains("first upgrade node 4"), "{said}");

    upgrade.roll_to(OLD);
    upgrade.await_upgraded(0);
    upgrade.replace_node(NEW);
    upgrade.roll_to(NEW);
    upgrade.await_upgraded(3);
    assert!(upgrade.operate(&["status"]).contains("or the cluster does it in"));
    assert!(
        upgrade
            .operate(&["finalize"])
            .contains(&format!("finalized: the cluster has version {NEW}"))
    );
    upgrade.replace_node(NEW);

    let Upgrade { mut cluster, load, nodes, .. } = upgrade;
    for node in [nodes[1], nodes[2]] {
        cluster.kill(node);
        cluster.set_cluster_version(OLD);
        cluster.start_process(node);
        assert_eq!(cluster.await_exit(node), REFUSED);
        assert_eq!(cluster.count_in_log(node, "this release is too old"), 1);
        cluster.set_cluster_version(NEW);
        cluster.start_node(node);
        cluster.await_healthy();
    }
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_sharded_cluster_is_upgraded_under_load() {
    upgrade_go_back_and_finalize(
        TestCluster::new_unstarted(3, 3).with_timeouts(TimeoutPreset::Short),
    );
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_replicated_server_is_upgraded_under_load() {
    upgrade_go_back_and_finalize(
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).with_args(&[
            "--replicated",
            "--changes-keep",
            "1h",
        ]),
    );
}
