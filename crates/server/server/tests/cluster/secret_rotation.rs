//! Tests rotating the cluster secret one node at a time while clients write.

use std::path::PathBuf;

use aryavarth_testkit::{TestCluster, TimeoutPreset};
use tempfile::TempDir;

use crate::load::LoadGenerator;
use crate::unreachable_nodes::{await_no_problems, format_problems};

const OLD: &str = "the secret before the rotation\n";
const NEW: &str = "the secret after the rotation\n";
const BOTH: &str = "the secret after the rotation\n---\nthe secret before the rotation\n";

/// A three-node cluster in which each node has its own secret file.
struct Deployment {
    cluster: TestCluster,
    files: Vec<PathBuf>,
    _directory: TempDir,
}

impl Deployment {
    fn start(timeouts: TimeoutPreset) -> Deployment {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = TestCluster::new_unstarted(3, 1).with_timeouts(timeouts);
        let files: Vec<_> = (0..3).map(|node| directory.path().join(node.to_string())).collect();
        for (node, file) in files.iter().enumerate() {
            std::fs::write(file, OLD).unwrap();
            cluster.configure(node, &["--cluster-secret-file", file.to_str().unwrap()]);
        }
        Deployment { cluster: cluster.start_all(), files, _directory: directory }
    }

    fn reload(&self, node: usize, content: &str) {
        let before = self.cluster.count_in_log(node, "cluster secret reloaded");
        std::fs::write(&self.files[node], content).unwrap();
        self.cluster.signal(node, "-HUP");
        self.cluster.await_log(node, "cluster secret reloaded", before + 1);
    }

    /// Restarts a node, which forces new connections to and from both other nodes.
    fn restart(&mut self, node: usize) {
        self.cluster.kill(node);
        self.cluster.start_node(node);
        self.cluster.await_healthy();
    }

    fn await_remark(&self, state: &str, remark: &str) {
        self.cluster.await_status(0, remark, |status| {
            status["state"] == state && format_problems(status).contains(remark)
        });
    }
}

#[test]
fn the_status_leads_through_a_rotation_without_a_restart() {
    let deployment = Deployment::start(TimeoutPreset::Long);
    let cluster = &deployment.cluster;
    let load = LoadGenerator::start(cluster);
    deployment.reload(0, BOTH);
    deployment.await_remark("ok", "do not remove the old secret yet");
    deployment.reload(1, BOTH);
    deployment.await_remark("ok", &format!("not yet first on node {}\"", cluster.node_id(2)));
    // Simulate an operator who removes the old secret too early and then follows the advice in the
    // status.
    deployment.reload(1, NEW);
    deployment.await_remark("at-risk", "cannot reconnect");
    deployment.reload(2, BOTH);
    deployment.await_remark("ok", "it is now safe");
    load.await_replies(100);
    [0, 2].into_iter().for_each(|node| deployment.reload(node, NEW));
    await_no_problems(cluster);
    load.await_replies(100);
    load.stop_and_verify(cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn nodes_reconnect_in_every_state_of_a_rotation_and_the_old_secret_ends_with_it() {
    let mut deployment = Deployment::start(TimeoutPreset::Shipped);
    let load = LoadGenerator::start(&deployment.cluster);
    for content in [BOTH, NEW] {
        for node in 0..3 {
            deployment.reload(node, content);
            deployment.restart((node + 1) % 3);
            load.await_replies(100);
        }
    }
    // An invalid file does not replace the secret in use.
    std::fs::write(&deployment.files[0], "---\n").unwrap();
    deployment.cluster.signal(0, "-HUP");
    deployment.cluster.await_log(0, "cluster secret not reloaded", 1);
    deployment.restart(1);
    await_no_problems(&deployment.cluster);
    load.stop_and_verify(&deployment.cluster);

    std::fs::write(&deployment.files[2], OLD).unwrap();
    deployment.cluster.kill(2);
    deployment.cluster.start_node(2);
    deployment.await_remark("at-risk", "its cluster secret differs");
}
