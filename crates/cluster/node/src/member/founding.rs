//! Bootstraps a cluster. The first node creates all Raft groups and keeps any keys that its store
//! already contains.
//!
//! ```text
//!  create the groups with this node as the only voter ─▶ purge the start of each log
//!      ─▶ write the topology ─▶ mark the node as a member in the identity file
//! ```
//!
//! The existing keys are not in any Raft log, so the start of each log is purged. This forces every
//! new replica to receive a snapshot, which does include those keys. The purge also keeps elections
//! safe. The initial log entry names the first node as the sole voter. If an empty replica on that
//! node ever received this entry, it would act as the sole voter again.
//!
//! Every step is idempotent. The identity file stays in the *founding* phase until all steps are
//! complete, so an interrupted bootstrap resumes at the next startup.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_replication::{Identity, ProposalPrecondition};
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING};
use aryavarth_topology::{META_GROUP, Mode, NewNode, NodeId, ShardId, Topology, TopologyChange};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::member::Member;
use crate::meta_group::stored_topology;
use crate::reserved;
use crate::tasks::spawn;

/// The id of the node that bootstraps a cluster.
pub(crate) const FIRST_NODE_ID: NodeId = NodeId(1);
/// How long a single voter may take to elect itself.
const ELECTION: Duration = Duration::from_secs(30);

impl Member {
    /// Bootstraps the cluster described by the identity file. Returns the updated identity file and
    /// the member.
    pub(crate) async fn bootstrap(
        context: NodeContext,
        identity_file: IdentityFile,
    ) -> Result<(IdentityFile, Arc<Member>), NodeError> {
        let MembershipPhase::Founding { cluster, shards, factor } = identity_file.phase else {
            return Err(NodeError::NoCluster);
        };
        context.shards.slots().set_sharding(shards);
        let identity =
            Identity { cluster, node: FIRST_NODE_ID, incarnation: identity_file.incarnation };
        let phase = MembershipPhase::Member {
            cluster,
            node: FIRST_NODE_ID,
            shards,
            replicas: StoreReplicaStatus::Replicas,
        };
        let member_file = IdentityFile { phase, ..identity_file };
        let member = Member::assemble(context, member_file, identity, None).await?;
        let found = |shard| {
            let member = Arc::clone(&member);
            spawn(async move { member.bootstrap_group(shard).await })
        };
        let founding: Vec<_> = shards.initial_map().groups().map(found).collect();
        for founded in founding {
            founded.await.map_err(|error| NodeError::System {
                operation: "found a Raft group",
                detail: error.to_string(),
            })??;
        }
        if stored_topology(&member.base.context.store)?.is_none() {
            let options = &member.base.context.options;
            let first = NewNode {
                id: FIRST_NODE_ID,
                incarnation: identity_file.incarnation,
                client: options.client.clone(),
                peer: options.peer.to_string().parse()?,
                zone: options.zone.clone(),
            };
            let mut topology = Topology::bootstrap(cluster, shards, factor, first);
            topology.apply(&options.mode.to_topology_change())?;
            topology.apply(&options.newest_version.to_topology_change())?;
            // If a standalone server used this store before, carry its function libraries over into
            // the topology.
            if let Some(functions) = member.base.context.store.get(FUNCTIONS)? {
                let name = FUNCTIONS_SETTING.to_owned();
                let value = Some(BASE64.encode(functions));
                topology.apply(&TopologyChange::SetSetting { name, value })?;
            }
            member.write_initial_topology(topology).await?;
        }
        let shards =
            Mode::for_current_process().select_by_mode(Some(tracing::field::debug(shards)), None);
        tracing::info!(%cluster, shards, "cluster bootstrapped");
        Ok((member_file, member))
    }

    pub(super) async fn bootstrap_group(self: &Arc<Self>, shard: ShardId) -> Result<(), NodeError> {
        let group = match self.base.node.group(shard) {
            Ok(group) => group,
            Err(_) => self.base.node.create_group(shard).await?,
        };
        // Use the log to tell whether the group is new. The membership cannot be used for this,
        // because a group that was just opened does not know it yet.
        if group.is_new() {
            let address = self.base.context.options.peer.to_string();
            group.initialize(&[(self.id(), address)]).await?;
        }
        let mut leadership = group.watch_leadership();
        let leads = leadership.wait_for(|leadership| leadership.ready);
        let leads = tokio::time::timeout(ELECTION, leads).await;
        let cannot = |detail: &str| NodeError::System {
            operation: "lead a Raft group alone",
            detail: detail.to_owned(),
        };
        leads.map_err(|_| cannot("it takes too long"))?.map_err(|_| cannot("its group stopped"))?;
        if let Some(applied) = group.last_applied()
            && group.status().purged.is_none()
        {
            group.purge(applied.index).await?;
        }
        self.replicas.serve_group(&group);
        Ok(())
    }

    pub(super) async fn write_initial_topology(&self, topology: Topology) -> Result<(), NodeError> {
        let group = self.base.node.group(META_GROUP)?;
        let mut batch = WriteBatch::new();
        batch.set(reserved::TOPOLOGY, topology.encode());
        group.propose(Arc::new(batch), ProposalPrecondition::Anything).await?;
        self.base.meta.install_topology(topology);
        Ok(())
    }
}
