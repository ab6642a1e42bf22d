//! Finalization of an upgrade: the leader of the meta group raises the cluster version. Each step can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{ClusterVersion, NodeId, Topology};
use tokio::time::Instant;

use super::{participants, progress};
use crate::error::NodeError;
use crate::heartbeat::FAILURE_TIMEOUT;
use crate::member::Member;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::status::Upgrade;

/// Interval between two checks whether an upgrade is due.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an attempt has failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a node may take to write its version file.
const WRITE_TIMEOUT: Timeout = Timeout::from_secs(5);

/// The task that finalizes an upgrade after `finalize-after`. Ends once the cluster has the version of this release.
pub(crate) struct Finalizer {
    member: Arc<Member>,
}

impl Finalizer {
    pub(crate) fn new(member: &Arc<Member>) -> Finalizer {
        Finalizer { member: Arc::clone(member) }
    }

    pub(crate) async fn run(self) {
        let member = &self.member;
        while !member.is_stopping() && !has_newest_version(member) {
            let is_due = upgrade(member).is_some_and(|upgrade| upgrade.due_in_seconds == Some(0));
            if is_due
                && member.leads_meta()
                && let Err(error) = finalize(member).await
            {
                tracing::warn!(%error, "upgrade not finalized; retrying");
                member.rest(RETRY_DELAY).await;
            }
            member.rest(INTERVAL).await;
        }
    }
}

/// Raises the cluster version, as the leader of the meta group. Does nothing if there is no upgrade.
///
/// # Errors
/// If a node runs the older release, or does not answer.
pub(crate) async fn finalize(member: &Arc<Member>) -> Result<(), NodeError> {
    let Some(upgrade) = upgrade(member) else {
        return match has_newest_version(member) {
            true => Ok(()),
            false => Err(NodeError::Later(format!("node {} is starting or stopping", member.id()))),
        };
    };
    if let Some(why) = upgrade.obstacle().map(|obstacle| format!("cannot finalize: {obstacle}")) {
        // An unreachable node may be starting.
        let error =
            if upgrade.not_upgraded.is_empty() { NodeError::Later } else { NodeError::Refused };
        return Err(error(why));
    }
    let version = upgrade.to;
    let nodes: BTreeSet<NodeId> = upgrade.upgraded.into_iter().map(NodeId).collect();
    for node in &nodes {
        ask_to_require(member, *node, version).await.map_err(|error| {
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
    member.change(raise).await?;
    tracing::info!(cluster_version = %version, "upgrade finalized");
    Ok(())
}

fn has_newest_version(member: &Member) -> bool {
    member.topology().is_some_and(|it| it.version() >= member.context.options.newest_version)
}

/// Answers [`PeerRequest::RequireVersion`].
pub(crate) fn require(member: &Member, version: ClusterVersion) -> Result<(), NodeError> {
    member.context.options.newest_version.check_runs_in(version)?;
    member.version_file.raise(version)
}

async fn ask_to_require(
    member: &Member,
    node: NodeId,
    version: ClusterVersion,
) -> Result<(), NodeError> {
    if node == member.id() {
        return require(member, version);
    }
    match member.ask(node, &PeerRequest::RequireVersion(version), WRITE_TIMEOUT).await? {
        PeerResponse::Done => Ok(()),
        other => Err(other.refusal()),
    }
}

/// The upgrade, by the heartbeats that this node has received.
fn upgrade(member: &Member) -> Option<Upgrade> {
    let (known, now) = (member.known(), Instant::now());
    progress(known.topology.as_ref()?, |node| {
        known.last_seen.recent_heartbeat(node, now, known.timing.of(FAILURE_TIMEOUT))
    })
}
