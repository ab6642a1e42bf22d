//! The in-process server that a golden script runs against.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::clients::ClientId;
use aryavarth_node::StartupMode;
use aryavarth_server::{Server, start_node, start_node_with_disk};
use aryavarth_settings::{Config, ConfigSources, Switch};
use aryavarth_testkit::{TestServer, eventually, free_port};
use aryavarth_topology::{META_GROUP, ReplicationFactor, ShardCount, Sharding};

use crate::embedded::InProcessServer;
use crate::test_disk::TestDisk;

/// A data directory and an in-process server, which is started on first use.
pub struct GoldenServer {
    embedded: InProcessServer,
    start: StartupMode,
    disk: Arc<TestDisk>,
}

impl GoldenServer {
    /// Creates the data directory without starting the server.
    pub fn new() -> GoldenServer {
        let setup = TestServer::new().set("durability", "os");
        let directory = setup.path().display().to_string();
        GoldenServer {
            embedded: InProcessServer::new(setup.set("dir", directory)),
            start: StartupMode::Resume,
            disk: TestDisk::new(),
        }
    }

    /// Changes a setting of the server, which must not be running yet.
    pub fn set(&mut self, name: &str, value: &str) {
        assert!(
            self.embedded.running_server().is_none(),
            "!config {name} comes after the first command"
        );
        let value = value.replace("{dir}", &self.embedded.path().display().to_string());
        self.embedded.configure(name, value);
    }

    /// Configures the server as a cluster node. If `shards` is given, the node bootstraps a cluster
    /// with that many shards.
    pub fn configure_as_node(&mut self, shards: Option<u16>) {
        self.set("cluster", "yes");
        // Use the maximum timeout, so that a pause of the test machine does not let a lease expire.
        self.set("cluster-timeout", "10s");
        self.set("peer-address", &format!("127.0.0.1:{}", free_port("127.0.0.1")));
        self.set("announce-address", "node-1.example:7001");
        if let Some(shards) = shards {
            let shards = ShardCount::new(shards).unwrap();
            let shards = Sharding::Fixed(shards);
            self.start = StartupMode::Found { shards, factor: ReplicationFactor::Three };
        }
    }

    /// Returns the path of the server's Unix socket, starting the server if it is not running.
    pub fn socket(&mut self) -> PathBuf {
        if self.embedded.running_server().is_none() {
            let start = |config: Config, sources: &ConfigSources| match config.cluster {
                Switch::No => {
                    start_node_with_disk(self.disk.clone(), config, sources, StartupMode::Resume)
                }
                // A cluster node does not use the test disk's clock, because it takes its time from
                // the cluster.
                Switch::Yes => start_node(config, sources, self.start.clone()),
            };
            self.embedded
                .launch(ConfigSources::default(), start)
                .unwrap_or_else(|error| panic!("{error}"));
            if matches!(self.start, StartupMode::Found { .. }) {
                await_leaders(self.embedded.server());
            }
        }
        self.embedded.socket().to_owned()
    }

    /// Advances the clock used for key expiration by `duration`, and sleeps equally long so that
    /// background work can run.
    pub fn sleep(&self, duration: Duration) {
        if let Some(running) = self.embedded.running_server() {
            eventually("all deadlines are known", || {
                !running.server().notifier.is_expiry_scan_pending()
            });
        }
        self.disk.advance_clock(duration);
        std::thread::sleep(duration);
    }

    /// Returns the IDs of the clients that are blocked on keys.
    pub fn blocked_clients(&self) -> Vec<ClientId> {
        let Some(running) = self.embedded.running_server() else { return Vec::new() };
        let clients = running.server().clients.all();
        clients.iter().filter(|it| it.is_blocked()).map(|it| it.id()).collect()
    }

    /// Waits until a client that is not listed in `blocked` blocks on a key.
    pub fn await_newly_blocked_client(&self, blocked: &[ClientId]) {
        eventually("the command waits for a key", || {
            self.blocked_clients().iter().any(|it| !blocked.contains(it))
        });
    }

    /// Waits until `BGSAVE` has finished.
    pub fn wait_for_bgsave(&self) {
        eventually("BGSAVE finishes", || !self.embedded.server().checkpoints.is_in_progress());
    }

    /// Shuts the server down gracefully.
    pub fn stop(&mut self) {
        self.embedded.stop().unwrap_or_else(|error| panic!("{error}"));
    }
}

/// Waits until the only node of a cluster leads all shards and its cluster view reflects that.
fn await_leaders(server: &Server) {
    let cluster = server.cluster.as_ref().unwrap();
    let leads_all = || {
        let shards = cluster.shards.slots().shard_map().map_or(usize::MAX, |shards| shards.count());
        let view = cluster.views.latest_view();
        let known = view.leaders.keys().filter(|shard| **shard != META_GROUP).count();
        cluster.shards.locally_led_shards().count() == shards && known == shards
    };
    eventually("all shards have a leader", leads_all);
}
