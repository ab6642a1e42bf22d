//! Implements `Host`, the interface through which the keyspace layer calls back into the server.

use std::sync::Arc;

use aryavarth_connections::clients::ClientId;
use aryavarth_connections::net::{WorkerMessage, Workers};
use aryavarth_connections::notify::Notifier;
use aryavarth_keyspace::Host;
use aryavarth_node::ClusterHandle;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_topology::reserved::REPLICA_OF_SETTING;
use aryavarth_write_path::QueueId;

use crate::loading::LoadingState;
use crate::psync::replica::state::Replica;
use crate::run::unit::events;
use crate::topology_settings;

pub(super) struct DataHost {
    pub notifier: Arc<Notifier>,
    pub workers: Arc<Workers>,
    pub loading: Arc<LoadingState>,
    pub replica: Arc<Replica>,
    pub cluster: Option<Arc<ClusterHandle>>,
}

impl Host for DataHost {
    fn publish_event(&self, class: KeyEvents, event: &'static str, database: Database, key: &[u8]) {
        events::publish(&self.notifier, class, event, database, key);
    }

    fn is_congested(&self) -> bool {
        self.notifier.is_congested()
    }

    fn note_own_write(&self, client: ClientId, key: &[u8]) {
        self.notifier.tracking().record_own_write(client, key);
    }

    fn wake_workers(&self) {
        self.workers.wake_all();
    }

    fn serve_waiters(&self, queue_id: QueueId) {
        if let Some(worker) = self.workers.all().first() {
            worker.send(WorkerMessage::ServeWaiters(queue_id));
        }
    }

    fn suspends_eviction(&self) -> bool {
        // Check the topology too, because that is how a newly started node learns that its cluster
        // replicates from a source.
        let is_followed = |cluster| {
            topology_settings::get(cluster, REPLICA_OF_SETTING).is_some_and(|mark| !mark.is_empty())
        };
        self.loading.is_active()
            || self.loading.is_replacing()
            || self.replica.is_read_only()
            || self.cluster.as_deref().is_some_and(is_followed)
    }
}
