//! Reads the status of a cluster from its nodes, and waits until it meets a condition.

use std::time::{Duration, Instant};

use super::TestCluster;
use crate::connection::Connection;
use crate::reply::Reply;
use crate::wait::{TIMEOUT, poll, wait_for_value};

/// Minimum pause between status requests, each of which costs an unoptimised node milliseconds.
const MIN_PAUSE: Duration = Duration::from_millis(25);
/// Maximum extra pause before polling again after a slow status request.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Limits a wait to this multiple of [`TIMEOUT`], even if the topology keeps changing.
const MAX_ROUNDS: usize = 5;

impl TestCluster {
    /// Returns the status as a node reports it, with all Raft groups.
    pub fn status(&self, node: usize) -> Option<serde_json::Value> {
        match Connection::open(self.address(node))
            .ok()?
            .query(&["CLUSTER", "STATUS", "GROUPS"])
            .ok()?
        {
            Reply::Bulk(bytes) => serde_json::from_slice(&bytes).ok(),
            _ => None,
        }
    }

    /// Returns the ID that the cluster has assigned to `node`.
    pub fn node_id(&self, node: usize) -> u64 {
        let status = wait_for_value("a status", || self.status(node));
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["myself"] == true).unwrap()["id"].as_u64().unwrap()
    }

    /// Waits until a node's status satisfies `predicate`. The timeout is extended while the
    /// topology keeps changing.
    pub fn await_status(
        &self,
        node: usize,
        description: &str,
        predicate: impl Fn(&serde_json::Value) -> bool,
    ) {
        let mut first_epoch = None;
        let mut last_epoch = None;
        for _ in 0..MAX_ROUNDS {
            let found = poll(TIMEOUT, || {
                let asked = Instant::now();
                let status = self.status(node)?;
                if predicate(&status) {
                    return Some(());
                }
                last_epoch = status["epoch"].as_u64();
                first_epoch = first_epoch.or(last_epoch);
                // Back off if the node is slow, so that polling does not delay the work that the
                // test is waiting for.
                std::thread::sleep(asked.elapsed().clamp(MIN_PAUSE, MAX_PAUSE));
                None
            });
            if found.is_some() {
                return;
            }
            if first_epoch == last_epoch {
                break;
            }
            first_epoch = last_epoch;
        }
        panic!("{description}: {:?}\n{}", self.status(node), self.log(node));
    }

    /// Waits until every running node is active and every shard has a leader and all its replicas.
    /// Splits and rebalancing may still follow.
    pub fn await_healthy(&self) {
        let running: Vec<usize> = self.live().collect();
        for node in &running {
            self.await_status(*node, "the cluster does not become healthy", |status| {
                let active = status["nodes"].as_array().unwrap().iter();
                let active =
                    active.filter(|node| node["state"] == "active" && node["sight"] == "reachable");
                has_all_copies(status) && active.count() >= running.len()
            });
        }
    }

    /// Waits until the cluster has split into `count` shards.
    pub fn await_shards(&self, count: usize) {
        self.await_status(0, "the shards are not split", |status| {
            // The status lists the meta group in addition to the data shards.
            status["shards"].as_array().unwrap().len() == count + 1
        });
    }

    /// Waits until each shard has a leader, and the numbers of shards that the nodes lead differ by
    /// at most one. After that, the balancer moves no leaders.
    pub fn await_balanced_leaders(&self) {
        self.await_status(0, "the leaders are not spread", |status| {
            let shards = status["shards"].as_array().unwrap().iter();
            let shards: Vec<_> = shards.filter(|shard| !shard["slots"].is_null()).collect();
            let nodes = status["nodes"].as_array().unwrap().iter();
            let led = nodes.map(|node| {
                let is_led = |shard: &&&serde_json::Value| shard["leader"] == node["id"];
                shards.iter().filter(is_led).count()
            });
            let led: Vec<usize> = led.collect();
            let is_even = led.iter().max() <= led.iter().min().map(|least| least + 1).as_ref();
            is_even && led.iter().sum::<usize>() == shards.len()
        });
    }

    /// Returns the node that leads the most shards.
    pub fn busiest_leader(&self) -> usize {
        let status = wait_for_value("a status", || self.live().find_map(|node| self.status(node)));
        let nodes = status["nodes"].as_array().unwrap();
        let chief = nodes.iter().max_by_key(|node| node["leads"].as_u64()).unwrap();
        let client = chief["client"].as_str().unwrap();
        (0..self.sites.len()).find(|node| self.address(*node) == client).unwrap()
    }

    /// Formats the leader, term and log progress of each shard, as known to `node`. Shard 0 is the
    /// meta group.
    pub(super) fn format_leaders(&self, node: usize) -> String {
        let status = self.status(node).unwrap_or_default();
        let shards = status["shards"].as_array().cloned().unwrap_or_default();
        let leader = |shard: &serde_json::Value| {
            let log = ["last", "committed", "applied", "lag"];
            let log = log.map(|name| format!("{name} {}", shard[name])).join(", ");
            format!("{}: {} in term {} ({log})", shard["shard"], shard["leader"], shard["term"])
        };
        shards.iter().map(leader).collect::<Vec<_>>().join(", ")
    }
}

/// Returns whether every shard is available and fully replicated, with no move in progress. If
/// there are too few active nodes for full replication, a shard needs only as many replicas as
/// those nodes can hold.
fn has_all_copies(status: &serde_json::Value) -> bool {
    let nodes = status["nodes"].as_array().unwrap().iter();
    let active = nodes.filter(|node| node["state"] == "active").count();
    let most = if active.is_multiple_of(2) { active.saturating_sub(1) } else { active };
    let is_whole = |shard: &serde_json::Value| {
        let copies = &shard["copies"];
        let wanted = copies["wanted"].as_u64().unwrap() as usize;
        let live = copies["live"].as_array().unwrap().len();
        // Require a leader, because only a leader reports replicas that are unresponsive or
        // lagging.
        !shard["leader"].is_null()
            && live >= wanted.min(most)
            && copies["missing"].as_array().unwrap().is_empty()
    };
    let shards = status["shards"].as_array().unwrap();
    status["state"] != "down" && status["moves"] == 0 && shards.iter().all(is_whole)
}
