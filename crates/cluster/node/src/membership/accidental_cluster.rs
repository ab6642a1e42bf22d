//! Detects a node that bootstrapped a new cluster by mistake.
//!
//! This can happen in two ways. A node that lost its disk may be restarted with `--init` instead of
//! `--join`, in which case its old cluster keeps connecting to its address. Or a node may be
//! started with `--init` first and with `--join` later. Either way, clients would see two separate
//! clusters.
//!
//! This module runs on the misconfigured node. The old cluster reports the same mistake in its
//! status, because its requests to that address are rejected (`heartbeat/prober.rs`).

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryRef, ScanPosition};
use aryavarth_replication::{Error, Node, PeerRejection};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::reserved;

/// How long after startup this node checks frequently whether it has bootstrapped a new cluster by
/// accident. Most such accidents are detected in this period.
const STARTUP_PERIOD: Duration = Duration::from_secs(10);
/// Interval between checks for an accidental cluster shortly after startup.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between checks for an accidentally bootstrapped cluster, once the startup period is
/// over.
const STEADY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An upper bound on the number of reserved (internal) keys that a node stores.
const RESERVED_KEYS: usize = 100_000;

/// A background task that looks for signs of an accidental bootstrap while this node is the only
/// member of its cluster.
pub(crate) struct AccidentalBootstrapDetector {
    lifetime: Arc<ShutdownState>,
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    /// The peer addresses that the operator configured at startup.
    contacts: Arc<[String]>,
}

impl AccidentalBootstrapDetector {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        contacts: &Arc<[String]>,
    ) -> AccidentalBootstrapDetector {
        AccidentalBootstrapDetector {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            contacts: Arc::clone(contacts),
        }
    }

    /// Shuts down a newly started single-node cluster if the node turns out to belong to another
    /// cluster. If the node may already have served clients, the mistake is only reported in its
    /// log and status.
    pub(crate) async fn run(self) {
        let begun = Instant::now();
        let mut asked = None;
        while self.knowledge.is_single_node() && !self.lifetime.is_stopping() {
            let is_old = begun.elapsed() >= STARTUP_PERIOD;
            self.lifetime
                .sleep_unless_stopping(if is_old {
                    STEADY_CHECK_INTERVAL
                } else {
                    STARTUP_CHECK_INTERVAL
                })
                .await;
            let mut mistake = self.detect_request_from_other_cluster();
            if mistake.is_none()
                && asked.is_none_or(|at: Instant| at.elapsed() >= STEADY_CHECK_INTERVAL)
            {
                mistake = self.detect_contact_in_other_cluster().await;
                asked = Some(Instant::now());
            }
            let Some(why) = mistake else { continue };
            if is_old || self.has_client_keys() {
                tracing::error!(why, "clients may find two clusters");
                return self.report_in_status().await;
            }
            return self.context.host.shutdown(NodeError::Refused(why));
        }
    }

    /// Reports the accidental bootstrap in the cluster status for as long as the `join` setting
    /// points to another cluster. A request that arrives from another cluster is not enough to
    /// cause this report, because this node may merely be reusing the address of one of that
    /// cluster's nodes.
    async fn report_in_status(&self) {
        while self.knowledge.is_single_node() && !self.lifetime.is_stopping() {
            let why = self.detect_contact_in_other_cluster().await;
            self.knowledge.lock().second_cluster = why;
            self.lifetime.sleep_unless_stopping(STEADY_CHECK_INTERVAL).await;
        }
    }

    fn detect_request_from_other_cluster(&self) -> Option<String> {
        let (cluster, node) = self.node.peer_registry().identity_expected_by_peer()?;
        Some(format!(
            "cluster {cluster} has a node {node} at this address, and this directory is a cluster of its own: \
             if the volume of that node is not mounted, mount it. Otherwise move this directory away, start with --join \
             instead of --init, and follow `aryavarth cluster status` in that cluster; or take another address"
        ))
    }

    async fn detect_contact_in_other_cluster(&self) -> Option<String> {
        for contact in self.contacts.iter() {
            let greeting = self.node.fetch_identity(contact).await;
            if matches!(greeting, Err(Error::Refused(PeerRejection::AnotherCluster))) {
                return Some(format!(
                    "{contact} is a node of another cluster, and this directory is a cluster of its own, which cannot \
                     join: move it away and start with --join again, or start it without. Copies become one cluster only if \
                     one `aryavarth cluster fork` names them all"
                ));
            }
        }
        None
    }

    fn has_client_keys(&self) -> bool {
        // Skip the default keyspace, which comes first, because its count includes the reserved
        // keys.
        let others = self.context.store.keyspaces_with_estimated_len().into_iter().skip(1);
        let mut has = others.map(|keyspace| keyspace.len).sum::<u64>() > 0;
        let show = |entry: EntryRef<'_>| has |= !reserved::is_reserved(entry.key);
        // The scan limit exceeds the number of reserved keys, so the scan reaches a client key if
        // one exists.
        let looked = self.context.store.scan(ScanPosition::START, RESERVED_KEYS, show);
        has || !looked.is_ok_and(|looked| looked.corruption.is_none())
    }
}
