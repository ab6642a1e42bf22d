//! Delivers push messages, which are either published by clients or caused by key expiry.

use std::sync::Arc;

use aryavarth::Term;
use aryavarth_connections::clients::Publication;
use aryavarth_keyspace::scope::Scope;
use aryavarth_topology::ShardId;

use super::Server;

impl Server {
    /// Sends a message to its subscribers on all nodes and replicas.
    pub(crate) fn publish(self: &Arc<Server>, mut publication: Publication) {
        if let Some(request) = publication.relayed.take() {
            match self.cluster.as_ref().filter(|_| self.data.is_sharded()) {
                Some(cluster) => self.relay.send(cluster, &request),
                None => self.primary.feed.signal(&request),
            }
        }
        self.notifier.send(publication);
    }

    /// Notifies clients when a shard's leader changes, and scans for keys that are about to expire.
    /// Called several times a second.
    pub(crate) fn check_keys(self: &Arc<Server>) {
        if !self.notifier.needs_deadlines() {
            return;
        }
        if let Some(cluster) = &self.cluster {
            let term = |shard| Some((shard, cluster.shards.of(shard).lease()?.term));
            let led: Vec<(ShardId, Term)> = cluster.shards.led().filter_map(term).collect();
            self.notifier.check_leaderships(led);
        }
        if let Some(order) = self.notifier.check_deadlines() {
            let scan = move |server: &Arc<Server>| {
                let scope = Scope::led(&server.data);
                server.notifier.scan_deadlines(order, |key| scope.has(key));
            };
            self.jobs.run_in_background(Box::new(scan));
        }
    }
}
