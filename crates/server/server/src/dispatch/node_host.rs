//! Implements `Host`, the interface through which the cluster node calls back into the server.

use std::sync::{Arc, Weak};
use std::time::Duration;

use aryavarth_keyspace::trim_reserve;
use aryavarth_node::{
    BoxedFuture, ClusterPolicy, ExpiringCertificate, Host, NodeError, SearchReadiness,
};
use aryavarth_replication::{MessageStream, Timing, Watchdog};
use aryavarth_settings::Config;
use aryavarth_topology::shared::ConfigProfile;
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Topology};
use aryavarth_write_path::QueueId;
use bytes::Bytes;

use crate::cluster_wide::{adopt, compare};
use crate::proxy::{answer_peer_requests, replicated};
use crate::search::status;
use crate::server::Server;

pub(crate) struct ServerHost(pub Weak<Server>);

impl Host for ServerHost {
    fn is_quiet(&self, shard: ShardId) -> bool {
        let Some(server) = self.0.upgrade().filter(|_| shard != META_GROUP) else { return true };
        server.data.is_queue_idle(QueueId::from_shard(shard))
    }

    fn renew(&self, shard: ShardId) {
        if let Some(server) = self.0.upgrade() {
            server.data.invalidate_queue_state(QueueId::from_shard(shard));
        }
    }

    fn answer(&self, from: NodeId, requests: Bytes) -> BoxedFuture<Bytes> {
        let server = self.0.upgrade();
        Box::pin(async move {
            let Some(server) = server else { return Bytes::new() };
            answer_peer_requests(&server, from, &requests).await
        })
    }

    fn accept_pipe(&self, incoming: MessageStream) -> Option<MessageStream> {
        let server = self.0.upgrade()?;
        let cluster = server.cluster.as_deref()?;
        let replicated = server.replicated.as_ref()?;
        replicated::accept_link(cluster, replicated, &server.workers, incoming)
    }

    fn search_state(&self) -> SearchReadiness {
        self.0.upgrade().map(|server| status::node_search_state(&server)).unwrap_or_default()
    }

    fn watchdog(&self) -> Arc<Watchdog> {
        match self.0.upgrade() {
            Some(server) => Arc::clone(&server.watchdog),
            None => Arc::new(Watchdog::for_node(Timing::default())),
        }
    }

    fn expiring_certificates(&self) -> Vec<ExpiringCertificate> {
        self.0
            .upgrade()
            .map(|server| server.tls.certificate_expiries().expiring_certificates())
            .unwrap_or_default()
    }

    fn policy(&self) -> ClusterPolicy {
        let Some(server) = self.0.upgrade() else {
            return ClusterPolicy::from_config(&Config::default());
        };
        ClusterPolicy::from_config(&server.config.snapshot())
    }

    fn restricts_clients(&self) -> bool {
        let login = self.0.upgrade().map(|server| server.acl.default_login());
        !login.is_some_and(|it| it.is_auth_optional() && it.cached_user().is_unrestricted())
    }

    fn adopt(&self, topology: &Topology) {
        if let Some(server) = self.0.upgrade() {
            adopt::apply_cluster_config(&server, topology);
        }
    }

    fn profile(&self) -> ConfigProfile {
        self.0
            .upgrade()
            .map(|server| compare::local_config_profile(&server.acl, &server.config))
            .unwrap_or_default()
    }

    fn profile_digest(&self) -> Option<u64> {
        self.0
            .upgrade()
            .map(|server| compare::config_digest(&server.shared, &server.acl, &server.config))
    }

    fn measurements(&self, since: u64) -> Option<String> {
        self.0.upgrade()?.instance.measurements.get().map(|encode| encode(since))
    }

    fn shutdown(&self, why: NodeError) {
        if let Some(server) = self.0.upgrade() {
            server.shutdown_with_error(why);
        }
    }

    fn note_sync(&self, took: Duration, outcome: &aryavarth::Result<()>) {
        if let Some(server) = self.0.upgrade() {
            server.log.metrics.record_sync(took, outcome);
            // A follower runs no commands, so its syncs are the sign that its data is changing. If
            // its reserve lagged behind the leader's, it would report too much free space.
            trim_reserve::update_if_outdated(&server.data);
        }
    }
}
