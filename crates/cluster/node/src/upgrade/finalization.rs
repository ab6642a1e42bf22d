//! Finalization of an upgrade: the leader of the meta group raises the cluster version. Each step can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{ClusterVersion, NodeId, Topology};
use tokio::time::Instant;

use super::{participants, progress};
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::Knowledge;
use crate::lifetime::Lifetime;
use crate::messages::{PeerRequest, PeerResponse, UpgradeOffer};
use crate::meta_group::MetaGroup;
use crate::peers::Peers;
use crate::status::Upgrade;
use crate::timeouts::FAILURE_TIMEOUT;

/// Interval between two checks whether an upgrade is due.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an attempt has failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a node may take to write its version file.
const WRITE_TIMEOUT: Timeout = Timeout::from_secs(5);

/// Offers the version of this release, and raises the cluster to it.
pub(crate) struct Finalizer {
    context: NodeContext,
    knowledge: Arc<Knowledge>,
    meta: Arc<MetaGroup>,
    peers: Arc<Peers>,
}

impl Finalizer {
    pub(crate) fn new(
        context: &NodeContext,
        knowledge: &Arc<Knowledge>,
        meta: &Arc<MetaGroup>,
        peers: &Arc<Peers>,
    ) -> Finalizer {
        Finalizer {
            context: context.clone(),
            knowledge: Arc::clone(knowledge),
            meta: Arc::clone(meta),
            peers: Arc::clone(peers),
        }
    }

    /// Finalizes an upgrade after `finalize-after`. Ends once the cluster has the version of this release.
    pub(crate) async fn run(self: Arc<Self>, lifetime: Arc<Lifetime>) {
        while !lifetime.is_stopping() && !self.has_newest_version() {
            let is_due = self.upgrade().is_some_and(|upgrade| upgrade.due_in_seconds == Some(0));
            if is_due
                && self.meta.is_led_here()
                && let Err(error) = self.finalize().await
            {
                tracing::warn!(%error, "failed to finalize the upgrade; retrying");
                lifetime.rest(RETRY_DELAY).await;
            }
            lifetime.rest(INTERVAL).await;
        }
    }

    /// What this node offers in its heartbeats. `None` if the cluster has the version of this release.
    pub(crate) fn offer(&self, cluster: ClusterVersion) -> Option<UpgradeOffer> {
        let version = self.context.options.newest_version;
        (version > cluster).then(|| {
            let after = self.context.host.policy().finalize_after;
            let due_in = after.map(|after| after.saturating_sub(self.knowledge.since.elapsed()));
            let due_in_seconds = due_in.map(|it| it.as_secs_f64().ceil() as u64);
            UpgradeOffer {
                version,
                due_in_seconds,
                is_required: self.meta.version_file.version() >= version,
            }
        })
    }

    /// Raises the cluster version, as the leader of the meta group. Does nothing if there is no upgrade.
    ///
    /// # Errors
    /// If a node runs the older release, or does not answer.
    pub(crate) async fn finalize(&self) -> Result<(), NodeError> {
        let Some(upgrade) = self.upgrade() else {
            return match self.has_newest_version() {
                true => Ok(()),
                false => Err(NodeError::Later(format!(
                    "node {} is starting or stopping",
                    self.knowledge.id()
                ))),
            };
        };
        if let Some(why) = upgrade.obstacle().map(|obstacle| format!("cannot finalize: {obstacle}"))
        {
            // An unreachable node may be starting.
            let error =
                if upgrade.not_upgraded.is_empty() { NodeError::Later } else { NodeError::Refused };
            return Err(error(why));
        }
        let version = upgrade.to;
        let nodes: BTreeSet<NodeId> = upgrade.upgraded.into_iter().map(NodeId).collect();
        for node in &nodes {
            self.ask_to_require(*node, version).await.map_err(|error| {
                NodeError::Later(format!(
                    "node {node} has not confirmed cluster version {version} ({error})"
                ))
            })?;
        }
        let raise =
            |topology: &Topology| match participants(topology).find(|node| !nodes.contains(node)) {
                Some(node) => Err(NodeError::Later(format!("node {node} has just joined"))),
                None => Ok(version.max(topology.version()).change()),
            };
        self.meta.change(raise).await?;
        tracing::info!(cluster_version = %version, "upgrade finalized");
        Ok(())
    }

    fn has_newest_version(&self) -> bool {
        self.knowledge
            .topology()
            .is_some_and(|it| it.version() >= self.context.options.newest_version)
    }

    /// Answers [`PeerRequest::RequireVersion`].
    pub(crate) fn require(&self, version: ClusterVersion) -> Result<(), NodeError> {
        self.context.options.newest_version.check_runs_in(version)?;
        self.meta.version_file.raise(version)
    }

    async fn ask_to_require(&self, node: NodeId, version: ClusterVersion) -> Result<(), NodeError> {
        if node == self.knowledge.id() {
            return self.require(version);
        }
        match self.peers.ask(node, &PeerRequest::RequireVersion(version), WRITE_TIMEOUT).await? {
            PeerResponse::Done => Ok(()),
            other => Err(other.refusal()),
        }
    }

    /// The upgrade, by the heartbeats that this node has received.
    fn upgrade(&self) -> Option<Upgrade> {
        let known = self.knowledge.lock();
        let now = Instant::now();
        progress(known.topology.as_ref()?, |node| {
            known.last_seen.recent_heartbeat(node, now, known.timing.of(FAILURE_TIMEOUT))
        })
    }
}
