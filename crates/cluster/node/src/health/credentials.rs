//! Reports certificates that are about to expire, and cluster secrets that differ between nodes.
//!
//! Credentials are checked only when a connection is opened. A cluster whose certificates have
//! expired, or whose nodes have reloaded different secrets, therefore keeps working until a node
//! restarts or a connection breaks, and only then loses that node. To warn the operator in advance,
//! each heartbeat lists the sender's expiring certificates and the fingerprints of its secrets.
//!
//! A *risk* is a state in which a new connection would fail, and it makes the cluster `at risk`. A
//! *notice* asks the operator to act, but leaves the cluster `ok`.

use std::collections::BTreeMap;

use aryavarth_topology::{NodeId, NodeState};

use crate::certificates::{ExpiringCertificate, RELOAD};
use crate::health::assessment::HealthObservations;
use crate::status::HealthProblem;

/// Maximum number of certificates or nodes to list in one report.
const MAX_NAMED: usize = 12;

impl HealthObservations<'_> {
    /// Returns the problems with credentials that would make a new connection fail.
    pub(super) fn blocking_credential_problems(&self) -> Vec<HealthProblem> {
        let mut problems = self.certificate_problems(ExpiringCertificate::prevents_connections);
        problems.extend(self.disjoint_secrets());
        problems
    }

    /// Returns the credential problems that need attention but do not affect connections yet.
    pub(super) fn credential_warnings(&self) -> Vec<HealthProblem> {
        let mut problems = self.certificate_problems(|it| !it.prevents_connections());
        problems.extend(self.secret_rotation());
        problems
    }

    fn certificate_problems(
        &self,
        include: fn(&ExpiringCertificate) -> bool,
    ) -> Vec<HealthProblem> {
        let reachable = self.heartbeats.iter().filter(|(node, _)| self.is_reachable(**node));
        let certificates = reachable.flat_map(|(node, heartbeat)| {
            heartbeat.certificates.iter().map(move |certificate| (*node, certificate))
        });
        let problem = |(node, certificate): (NodeId, &ExpiringCertificate)| {
            let problem = certificate.to_problem();
            HealthProblem {
                what: format!("{}: {}", self.node_display_name(node), problem.what),
                ..problem
            }
        };
        certificates.filter(|(_, it)| include(it)).take(MAX_NAMED).map(problem).collect()
    }

    /// Returns the fingerprints of each reachable node's secrets. Older releases report none.
    fn secrets(&self) -> BTreeMap<NodeId, &[u32]> {
        let reachable = self.heartbeats.iter().filter(|(node, _)| self.is_reachable(**node));
        let secrets = reachable.map(|(node, heartbeat)| (*node, &heartbeat.secrets[..]));
        secrets.filter(|(_, secrets)| !secrets.is_empty()).collect()
    }

    /// Reports two groups of nodes that have no secret in common, if there are any.
    fn disjoint_secrets(&self) -> Option<HealthProblem> {
        let mut groups: BTreeMap<&[u32], Vec<NodeId>> = BTreeMap::new();
        for (node, secrets) in self.secrets() {
            groups.entry(secrets).or_default().push(node);
        }
        let (one, other) = groups.iter().find_map(|(secrets, nodes)| {
            let is_disjoint = |others: &[u32]| !others.iter().any(|it| secrets.contains(it));
            Some((nodes, groups.iter().find(|(others, _)| is_disjoint(others))?.1))
        })?;
        Some(HealthProblem {
            what: format!(
                "no cluster secret of {} is known to {}, so they cannot reconnect",
                format_nodes(one.min(other)),
                format_nodes(one.max(other))
            ),
            action: Some(format!(
                "restart no node; write the new secret, a line `---` and the old secret to \
                 `cluster-secret-file` on all nodes, and reload them ({RELOAD})"
            )),
        })
    }

    /// Reports the next step in rotating the cluster secret, as long as any node has more than one
    /// secret. The old secret may be dropped only when every member is known to have the new one,
    /// so an unreachable member delays that step.
    fn secret_rotation(&self) -> Option<HealthProblem> {
        let secrets = self.secrets();
        let (model, new) = secrets.iter().find(|(_, secrets)| secrets.len() > 1)?;
        let has_new = |node: &NodeId| secrets.get(node).is_some_and(|it| it.first() == new.first());
        // Include removed nodes that still have replicas. Such a node may return until other nodes
        // have taken those replicas over.
        let members = self.topology.nodes().filter(|node| {
            node.state != NodeState::Gone || self.topology.groups_on_node(node.id).next().is_some()
        });
        let pending: Vec<NodeId> = members.map(|node| node.id).filter(|it| !has_new(it)).collect();
        if !pending.is_empty() {
            return Some(HealthProblem {
                what: format!(
                    "rotation of the cluster secret: the first secret of node {model} is not yet \
                     first on {}",
                    format_nodes(&pending)
                ),
                action: Some(format!(
                    "copy the `cluster-secret-file` of node {model} there, and reload ({RELOAD}); \
                     do not remove the old secret yet"
                )),
            });
        }
        let with_old = secrets.iter().filter(|(_, secrets)| secrets.len() > 1);
        let with_old: Vec<NodeId> = with_old.map(|(node, _)| *node).collect();
        Some(HealthProblem {
            what: format!(
                "rotation of the cluster secret: all nodes have the same first secret, and the old \
                 one is still accepted by {}",
                format_nodes(&with_old)
            ),
            action: Some(format!(
                "it is now safe to keep only the first secret in `cluster-secret-file`, and to \
                 reload ({RELOAD})"
            )),
        })
    }
}

/// Lists nodes as in `node 2` or `nodes 1, 3`, and abbreviates a long list.
fn format_nodes(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    match nodes.len() - ids.len() {
        0 => format!("{noun} {}", ids.join(", ")),
        more => format!("{noun} {} and {more} more", ids.join(", ")),
    }
}
