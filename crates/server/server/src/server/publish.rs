//! Delivers push messages, which are either published by clients or caused by key expiry.

use std::sync::Arc;

use aryavarth::Term;
use aryavarth_connections::clients::Publication;
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_topology::ShardId;

use super::Server;

impl Server {
    /// Sends a message to its subscribers on all nodes and replicas.
    pub(crate) fn publish(self: &Arc<Server>, mut publication: Publication) {
        if let Some(request) = publication.relayed.take() {
            match self.cluster.as_ref().filter(|_| self.data.is_sharded()) {
                Some(cluster) => self.relay.send(cluster, &request),
                None => self.primary.feed.append_message(&request),
            }
        }
        self.notifier.send(publication);
    }

    /// Notifies clients when a shard's leader changes, and scans for keys that are about to expire.
    /// Called several times a second.
    pub(crate) fn poll_leader_changes_and_expiry(self: &Arc<Server>) {
        if !self.notifier.needs_expiry_tracking() {
            return;
        }
        if let Some(cluster) = &self.cluster {
            let term = |shard| Some((shard, cluster.shards.get(shard).lease()?.term));
            let led: Vec<(ShardId, Term)> =
                cluster.shards.locally_led_shards().filter_map(term).collect();
            self.notifier.invalidate_on_leader_change(led);
        }
        if let Some(order) = self.notifier.begin_expiry_scan_if_due() {
            let scan = move |server: &Arc<Server>| {
                let scope = KeyScope::leader_shards(&server.data);
                server.notifier.scan_deadlines(order, |key| scope.contains(key));
            };
            self.jobs.run_in_background(Box::new(scan));
        }
    }
}
