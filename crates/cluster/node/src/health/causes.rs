//! Explains why nodes are unreachable, and names the command that brings each one back.
//!
//! The explanations are based on the probe results (`heartbeat/prober.rs`) that the reachable nodes
//! report in their heartbeats. A failed connection has two ends, and neither node can know which of
//! them is misconfigured. The messages therefore name both the node that sent the probe and the
//! unreachable node.

use std::collections::BTreeMap;

use aryavarth_topology::{NodeId, Reachability};

use crate::certificates::RELOAD;
use crate::health::assessment::{HealthObservations, lacks_majority};
use crate::status::{ConnectionDiagnosis, HealthProblem, ShardOutage, UnreachableCause};

/// Maximum number of problems to report about running nodes that reject connections.
const MAX_REFUSALS: usize = 8;

/// The advice shown when the quorum is lost although all missing nodes are still running. It
/// replaces the usual advice to force a recovery.
const MISCONFIGURED_MAJORITY_ADVICE: &str = "the missing nodes are running but cannot connect, so \
    no recovery is needed: correct the settings as described below";

/// The fallback available to the operator if a node's data never comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastResort {
    /// The other nodes hold a copy of all its data, so the node can be removed without a loss.
    Remove,
    /// The node may have data that no other node has.
    Wait,
    /// The quorum is lost, so the only option is a forced recovery.
    Recover,
}

impl HealthObservations<'_> {
    /// Returns the most informative connection failure that probes have found for each node.
    ///
    /// A node is reported only if it is unreachable, is misconfigured, or belongs to a second
    /// cluster. Other failures are either transient or concern a removed node whose address has
    /// been reused.
    pub(super) fn connection_diagnoses(&self) -> Vec<ConnectionDiagnosis> {
        let observers = self.heartbeats.iter().filter(|(node, _)| self.is_reachable(**node));
        let mut best: BTreeMap<u64, ConnectionDiagnosis> = BTreeMap::new();
        for (observer, heartbeat) in observers {
            for (&node, &cause) in &heartbeat.probes {
                let found = ConnectionDiagnosis { node, cause, observer: observer.0 };
                let kept = best.entry(node).or_insert(found);
                if cause < kept.cause {
                    *kept = found;
                }
            }
        }
        let counts = |it: &ConnectionDiagnosis| {
            let is_member = self.topology.node(NodeId(it.node)).is_some();
            let is_lasting =
                it.cause.is_misconfiguration() || it.cause == UnreachableCause::AnotherCluster;
            is_member && (self.is_unreachable(NodeId(it.node)) || is_lasting)
        };
        best.into_values().filter(counts).collect()
    }

    pub(super) fn is_unreachable(&self, node: NodeId) -> bool {
        self.node_reachability.get(&node) == Some(&Reachability::Unreachable)
    }

    /// Adds the diagnosed cause to the problem report for an unreachable node. If starting the node
    /// would not help, the default advice to start it is replaced.
    pub(super) fn attach_diagnosed_cause(
        &self,
        problem: HealthProblem,
        diagnosis: &ConnectionDiagnosis,
        outages: &[ShardOutage],
    ) -> HealthProblem {
        let last_resort = if lacks_majority(outages) {
            LastResort::Recover
        } else if !outages.is_empty() || self.corrupt_record_problems().next().is_some() {
            LastResort::Wait
        } else {
            LastResort::Remove
        };
        HealthProblem {
            what: format!("{}; {}", problem.what, describe(diagnosis)),
            action: advise(diagnosis, last_resort).or(problem.action),
        }
    }

    /// Reports nodes that reject incoming connections but are not marked as unreachable. This
    /// happens if a node's outgoing connections still work, or if it was offline for so long that
    /// it was removed.
    pub(super) fn refused_connection_problems(
        &self,
        diagnoses: &[ConnectionDiagnosis],
    ) -> Vec<HealthProblem> {
        let others = diagnoses.iter().filter(|it| !self.is_unreachable(NodeId(it.node)));
        others
            .take(MAX_REFUSALS)
            .map(|it| diagnosis_to_problem(&self.node_display_name(NodeId(it.node)), it))
            .collect()
    }

    /// Returns the advice to give if the majority was lost only because nodes are misconfigured. It
    /// replaces the usual advice to force a recovery, which would needlessly discard acknowledged
    /// writes.
    pub(super) fn misconfiguration_advice(
        &self,
        diagnoses: &[ConnectionDiagnosis],
    ) -> Option<&'static str> {
        let is_misconfigured = |node: NodeId| {
            diagnoses.iter().any(|it| it.node == node.0 && it.cause.is_misconfiguration())
        };
        let nodes = self.topology.nodes().map(|node| node.id);
        let mut missing = nodes.filter(|node| self.is_unreachable(*node)).peekable();
        let applies = missing.peek().is_some() && missing.all(is_misconfigured);
        applies.then_some(MISCONFIGURED_MAJORITY_ADVICE)
    }
}

/// Converts a connection diagnosis into a health problem that is reported by itself. `name` is the
/// node's display name, including its address. The recommended action is never to remove the node,
/// because the caller does not know whether its data is still needed.
pub(crate) fn diagnosis_to_problem(name: &str, diagnosis: &ConnectionDiagnosis) -> HealthProblem {
    HealthProblem {
        what: format!("{name}: {}", describe(diagnosis)),
        action: advise(diagnosis, LastResort::Wait),
    }
}

fn describe(&ConnectionDiagnosis { cause, observer, .. }: &ConnectionDiagnosis) -> String {
    match cause {
        UnreachableCause::NoCluster => {
            "its process is running, but has an empty data directory and waits for a cluster".into()
        }
        UnreachableCause::AnotherCluster => {
            "the process that last answered at its peer address belongs to \
                                  another cluster, so clients may find two clusters"
                .into()
        }
        UnreachableCause::AnotherNode => {
            "another node of this cluster answers at its peer address".into()
        }
        UnreachableCause::AnotherDirectory => {
            "its process is running with another data directory".into()
        }
        UnreachableCause::AddressNotConfirmed => {
            format!("it is running, but does not accept node {observer} at its current address")
        }
        UnreachableCause::WrongSecret => {
            format!(
                "a process answers at its peer address, but its cluster secret differs from that of node {observer}"
            )
        }
        UnreachableCause::IncompatibleRelease => {
            format!("it is running a release that is incompatible with that of node {observer}")
        }
        UnreachableCause::TlsMismatch => {
            format!("it is running, but either it or node {observer} has no peer certificate")
        }
        UnreachableCause::CertificateExpired => {
            "it is running, but its peer certificate has expired or is not valid yet".into()
        }
        UnreachableCause::CertificateRejected => {
            format!("it is running, but node {observer} rejects its peer certificate")
        }
        UnreachableCause::ObserverCertificateExpired => format!(
            "it is running, but rejects the peer certificate of node {observer} as expired or not \
             valid yet"
        ),
        UnreachableCause::ObserverCertificateRejected => {
            format!("it is running, but rejects the peer certificate of node {observer}")
        }
        UnreachableCause::NotANode => {
            "a program that is not a node listens at its peer address".into()
        }
        UnreachableCause::NoHeartbeats => {
            format!("it accepts connections, but its heartbeats do not reach node {observer}")
        }
        UnreachableCause::ConnectionRefused => "its peer address refuses connections".into(),
        UnreachableCause::NoAnswer => "its peer address does not answer".into(),
        UnreachableCause::Unknown => "connections to its peer address fail".into(),
    }
}

/// Returns the remedy for a cause, or `None` if the node only needs to be started.
fn advise(diagnosis: &ConnectionDiagnosis, last_resort: LastResort) -> Option<String> {
    let &ConnectionDiagnosis { node, cause, observer } = diagnosis;
    let remove = format!("`aryavarth cluster remove {node} --lost`");
    let or_give_up = |remedy: &str| match last_resort {
        LastResort::Remove => format!("{remedy}; if it will not come back: {remove}"),
        LastResort::Wait => remedy.to_owned(),
        LastResort::Recover => format!(
            "{remedy}; if no majority can return with its data, run `aryavarth cluster recover`"
        ),
    };
    let restore = "restart it with its original data directory";
    let renew = |node: u64| {
        format!(
            "check the clocks, renew `peer-tls-cert-file` on node {node}, and reload ({RELOAD})"
        )
    };
    let trust = |owner: u64, verifier: u64| {
        format!(
            "give node {owner} a certificate for its peer address from an authority in the \
             `peer-tls-ca-cert-file` of node {verifier}, and reload both ({RELOAD})"
        )
    };
    Some(match (cause, last_resort) {
        (UnreachableCause::NoCluster, LastResort::Remove) => format!(
            "if its data is lost, run {remove}, so that it can join as a new node through its `join` setting; if its volume is \
             merely not mounted, {restore}"
        ),
        (
            UnreachableCause::AnotherCluster | UnreachableCause::AnotherDirectory,
            LastResort::Remove,
        ) => format!(
            "stop that process; if the data of node {node} is lost, run {remove} and start it with \
             an empty directory and `--join`, never with `--init`; otherwise {restore}"
        ),
        (
            UnreachableCause::NoCluster
            | UnreachableCause::AnotherCluster
            | UnreachableCause::AnotherDirectory,
            _,
        ) => or_give_up(restore),
        (UnreachableCause::AnotherNode, _) => {
            or_give_up("start it with a `peer-address` of its own")
        }
        (UnreachableCause::NotANode, _) => {
            or_give_up("stop that program, and start the node again")
        }
        (UnreachableCause::NoAnswer, _) => or_give_up(
            "check that its machine is up, that its process is not frozen, and that no firewall \
             blocks its peer port",
        ),
        (UnreachableCause::NoHeartbeats, _) => or_give_up(&format!(
            "run `aryavarth cluster status` on node {node}, which shows why it cannot connect to \
             the other nodes"
        )),
        (UnreachableCause::AddressNotConfirmed, _) => format!(
            "if node {observer} has moved, confirm that on node {node} with `aryavarth cluster \
             set-address`; if it runs on a copy of a directory, stop it (docs/moving-and-copying.md)"
        ),
        (UnreachableCause::WrongSecret, _) => format!(
            "if that process is node {node}, copy the `cluster-secret-file` of the other nodes to the \
             node that differs, and reload it ({RELOAD}); restart it if it was started without that setting"
        ),
        (UnreachableCause::IncompatibleRelease, _) => {
            "install the same release on all nodes (`aryavarth --version`), and restart those that \
             had another one"
                .to_owned()
        }
        (UnreachableCause::TlsMismatch, _) => {
            "set the `peer-tls-*` files on all nodes or on none, and restart the node that differs"
                .to_owned()
        }
        (UnreachableCause::CertificateExpired, _) => renew(node),
        (UnreachableCause::ObserverCertificateExpired, _) => renew(observer),
        (UnreachableCause::CertificateRejected, _) => trust(node, observer),
        (UnreachableCause::ObserverCertificateRejected, _) => trust(observer, node),
        (UnreachableCause::ConnectionRefused | UnreachableCause::Unknown, _) => return None,
    })
}
