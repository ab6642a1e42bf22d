//! Messages that clients are sent without a request: published by clients, or because keys have
//! expired.

use std::sync::Arc;

use aryavarth::Term;
use aryavarth_topology::{Database, ShardId};

use super::Server;
use super::scope::Scope;
use crate::clients::Publication;
use crate::config::KeyEvents;
use crate::notify::SHORT_BACKLOG;

/// Bytes of undelivered messages above which publishers and writers wait.
const MAX_BACKLOG: usize = 64 << 20;
/// Publishers also wait if the backlog exceeds the memory limit of clients divided by this.
const BACKLOG_PART: usize = 4;

impl Server {
    /// Whether workers cannot keep up with the messages. Publishers and writers must wait then.
    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        let limit = || self.memory.budget(self.config.hot().clients_memory()).limit;
        let backlog = self.notifier.backlog();
        backlog > SHORT_BACKLOG && backlog > MAX_BACKLOG.min(limit() / BACKLOG_PART)
    }

    /// Publishes `keymiss`, unless workers cannot keep up: reads do not wait, and one can miss many keys.
    #[cold]
    pub(crate) fn publish_miss(&self, database: Database, key: &[u8]) {
        if !self.is_congested() {
            self.notifier.notify(KeyEvents::MISS, "keymiss", database, key);
        }
    }

    /// Sends a message to its subscribers on all nodes and replicas.
    pub(crate) fn publish(self: &Arc<Server>, mut publication: Publication) {
        if let Some(request) = publication.relayed.take() {
            match self.is_sharded() {
                true => self.relay.send(self, &request),
                false => self.feed.signal(&request),
            }
        }
        self.notifier.send(publication);
    }

    /// Notifies clients of shards with another leader, and looks for keys that expire soon. Called
    /// several times a second.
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
                let scope = Scope::led(server);
                server.notifier.scan_deadlines(order, |key| scope.has(key));
            };
            self.jobs.run_in_background(Box::new(scan));
        }
    }
}
