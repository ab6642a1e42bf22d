//! Detects a node that founded a cluster by mistake.
//!
//! Its disk was lost, and it was started with `--init` instead of `--join`: the old cluster then
//! connects to its address. Or it was started with `--init` first, and now with `--join`. Clients
//! would find two clusters.
//!
//! This is the view of the mistaken node. The old cluster reports the same mistake in its status,
//! because its calls to that address are refused (`heartbeat/prober.rs`).

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryRef, ScanPosition};
use aryavarth_replication::{Error, Node, Refusal};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::Knowledge;
use crate::lifetime::Lifetime;
use crate::reserved;

/// Most mistakes show within this time after the start.
const SOON: Duration = Duration::from_secs(10);
/// Interval between two checks in that time.
const AT_FIRST: Duration = Duration::from_millis(50);
/// Interval between two later checks.
const LATER: Duration = Duration::from_secs(2);
/// More than the reserved keys of any node.
const RESERVED_KEYS: usize = 100_000;

/// The task that watches a node while it is alone in its cluster.
pub(crate) struct AccidentalClusterDetector {
    lifetime: Arc<Lifetime>,
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<Knowledge>,
    /// The peer addresses that the operator gave at the start.
    contacts: Arc<[String]>,
}

impl AccidentalClusterDetector {
    pub(crate) fn new(
        lifetime: &Arc<Lifetime>,
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<Knowledge>,
        contacts: &Arc<[String]>,
    ) -> AccidentalClusterDetector {
        AccidentalClusterDetector {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            contacts: Arc::clone(contacts),
        }
    }

    /// Ends a node that is alone in its cluster, was just started, and belongs to another cluster.
    /// If it may have served clients, it only reports that in its log and its status.
    pub(crate) async fn run(self) {
        let begun = Instant::now();
        let mut asked = None;
        while self.knowledge.is_alone() && !self.lifetime.is_stopping() {
            let is_old = begun.elapsed() >= SOON;
            self.lifetime.rest(if is_old { LATER } else { AT_FIRST }).await;
            let mut mistake = self.is_called_by_others();
            if mistake.is_none() && asked.is_none_or(|at: Instant| at.elapsed() >= LATER) {
                mistake = self.was_to_join_others().await;
                asked = Some(Instant::now());
            }
            let Some(why) = mistake else { continue };
            if is_old || self.has_keys_of_clients() {
                tracing::error!(why, "clients may find two clusters");
                return self.report_in_status().await;
            }
            return self.context.host.shutdown(NodeError::Refused(why));
        }
    }

    /// Keeps the status informed for as long as the `join` setting leads to another cluster. A single
    /// call from another cluster is not reported there, because its address may merely have been reused.
    async fn report_in_status(&self) {
        while self.knowledge.is_alone() && !self.lifetime.is_stopping() {
            let why = self.was_to_join_others().await;
            self.knowledge.lock().second_cluster = why;
            self.lifetime.rest(LATER).await;
        }
    }

    fn is_called_by_others(&self) -> Option<String> {
        let (cluster, node) = self.node.roster().mistaken_for()?;
        Some(format!(
            "cluster {cluster} has a node {node} at this address, and this directory is a cluster of its own: \
             if the volume of that node is not mounted, mount it. Otherwise move this directory away, start with --join \
             instead of --init, and follow `aryavarth cluster status` in that cluster; or take another address"
        ))
    }

    async fn was_to_join_others(&self) -> Option<String> {
        for contact in self.contacts.iter() {
            let greeting = self.node.hello(contact).await;
            if matches!(greeting, Err(Error::Refused(Refusal::AnotherCluster))) {
                return Some(format!(
                    "{contact} is a node of another cluster, and this directory is a cluster of its own, which cannot \
                     join: move it away and start with --join again, or start it without. Copies become one cluster only if \
                     one `aryavarth cluster fork` names them all"
                ));
            }
        }
        None
    }

    fn has_keys_of_clients(&self) -> bool {
        // The first keyspace is the default one, which has the reserved keys.
        let others = self.context.store.estimated_keyspaces().into_iter().skip(1);
        let mut has = others.map(|keyspace| keyspace.len).sum::<u64>() > 0;
        let show = |entry: EntryRef<'_>| has |= !reserved::is_reserved(entry.key);
        // More keys than are reserved.
        let looked = self.context.store.scan(ScanPosition::START, RESERVED_KEYS, show);
        has || !looked.is_ok_and(|looked| looked.corruption.is_none())
    }
}
