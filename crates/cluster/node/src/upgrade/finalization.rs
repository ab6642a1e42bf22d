//! Finalizes an upgrade by raising the cluster version on the leader of the meta group. Every step
//! is idempotent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{ClusterVersion, NodeId, Topology};
use tokio::time::Instant;

use super::{participants, upgrade_status};
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::messages::{PeerRequest, PeerResponse, UpgradeOffer};
use crate::meta_group::MetaGroup;
use crate::peers::Peers;
use crate::status::UpgradeStatus;
use crate::timeouts::FAILURE_TIMEOUT;

/// Interval between checks of whether an upgrade is due to be finalized.
const INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying after a failed finalization.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a node may take to write its version file.
const WRITE_TIMEOUT: Timeout = Timeout::from_secs(5);

/// Advertises the cluster version that this release supports, and finalizes the upgrade to it.
pub(crate) struct UpgradeFinalizer {
    context: NodeContext,
    knowledge: Arc<ClusterStateCache>,
    meta: Arc<MetaGroup>,
    peers: Arc<Peers>,
}

impl UpgradeFinalizer {
    pub(crate) fn new(
        context: &NodeContext,
        knowledge: &Arc<ClusterStateCache>,
        meta: &Arc<MetaGroup>,
        peers: &Arc<Peers>,
    ) -> UpgradeFinalizer {
        UpgradeFinalizer {
            context: context.clone(),
            knowledge: Arc::clone(knowledge),
            meta: Arc::clone(meta),
            peers: Arc::clone(peers),
        }
    }

    /// Finalizes an upgrade automatically once `finalize-after` has elapsed. Returns when the
    /// cluster has reached this release's version.
    pub(crate) async fn run(self: Arc<Self>, lifetime: Arc<ShutdownState>) {
        while !lifetime.is_stopping() && !self.has_newest_version() {
            let is_due = self.upgrade().is_some_and(|upgrade| upgrade.due_in_seconds == Some(0));
            if is_due
                && self.meta.is_local_leader()
                && let Err(error) = self.finalize().await
            {
                tracing::warn!(%error, "failed to finalize the upgrade; retrying");
                lifetime.sleep_unless_stopping(RETRY_DELAY).await;
            }
            lifetime.sleep_unless_stopping(INTERVAL).await;
        }
    }

    /// Returns the upgrade to advertise in this node's heartbeats, or `None` if the cluster is
    /// already at this release's version.
    pub(crate) fn upgrade_offer(&self, cluster: ClusterVersion) -> Option<UpgradeOffer> {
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

    /// Raises the cluster version, or does nothing if no upgrade is pending. Must run on the leader
    /// of the meta group.
    ///
    /// # Errors
    /// Fails if any node still runs the older release or does not respond.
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
        if let Some(why) =
            upgrade.finalization_blocker().map(|obstacle| format!("cannot finalize: {obstacle}"))
        {
            // If the only obstacle is an unreachable node, the error is retryable, because that
            // node may be starting up.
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
                None => Ok(version.max(topology.version()).to_topology_change()),
            };
        self.meta.commit_change_with(raise).await?;
        tracing::info!(cluster_version = %version, "upgrade finalized");
        Ok(())
    }

    fn has_newest_version(&self) -> bool {
        self.knowledge
            .topology()
            .is_some_and(|it| it.version() >= self.context.options.newest_version)
    }

    /// Handles [`PeerRequest::RequireVersion`] by marking the data directory as requiring
    /// `version`.
    pub(crate) fn require_version(&self, version: ClusterVersion) -> Result<(), NodeError> {
        self.context.options.newest_version.check_compatible_with(version)?;
        self.meta.version_file.raise_version(version)
    }

    async fn ask_to_require(&self, node: NodeId, version: ClusterVersion) -> Result<(), NodeError> {
        if node == self.knowledge.id() {
            return self.require_version(version);
        }
        match self
            .peers
            .send_request(node, &PeerRequest::RequireVersion(version), WRITE_TIMEOUT)
            .await?
        {
            PeerResponse::Done => Ok(()),
            other => Err(other.into_error()),
        }
    }

    /// Returns the progress of the upgrade according to the heartbeats that this node has received.
    fn upgrade(&self) -> Option<UpgradeStatus> {
        let known = self.knowledge.lock();
        let now = Instant::now();
        upgrade_status(known.topology.as_ref()?, |node| {
            known.last_seen.recent_heartbeat(node, now, known.timing.scale(FAILURE_TIMEOUT))
        })
    }
}
