//! Reads the status of a cluster from its nodes, and waits until it meets a condition.

use std::time::{Duration, Instant};

use super::TestCluster;
use crate::connection::Connection;
use crate::reply::Reply;
use crate::wait::{TIMEOUT, eventually_some, poll};

/// The longest extra pause after a status that took long.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// A wait ends after this many times [`TIMEOUT`], even if the topology keeps changing.
const MAX_ROUNDS: usize = 5;

impl TestCluster {
    /// Returns the status as a node reports it, with all Raft groups.
    pub fn status(&self, node: usize) -> Option<serde_json::Value> {
        match Connection::open(self.address(node))
            .ok()?
            .ask(&["CLUSTER", "STATUS", "GROUPS"])
            .ok()?
        {
            Reply::Bulk(bytes) => serde_json::from_slice(&bytes).ok(),
            _ => None,
        }
    }

    /// A node's id.
    pub fn id(&self, node: usize) -> u64 {
        let status = eventually_some("a status", || self.status(node));
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["myself"] == true).unwrap()["id"].as_u64().unwrap()
    }

    /// Waits until a node's status meets a condition. The wait goes on while the topology changes.
    pub fn await_status(&self, node: usize, what: &str, is: impl Fn(&serde_json::Value) -> bool) {
        let mut first_epoch = None;
        let mut last_epoch = None;
        for _ in 0..MAX_ROUNDS {
            let found = poll(TIMEOUT, || {
                let asked = Instant::now();
                let status = self.status(node)?;
                if is(&status) {
                    return Some(());
                }
                last_epoch = status["epoch"].as_u64();
                first_epoch = first_epoch.or(last_epoch);
                // A slow node needs its time for the work that the test waits for.
                std::thread::sleep(asked.elapsed().min(MAX_PAUSE));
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
        panic!("{what}: {:?}\n{}", self.status(node), self.log(node));
    }

    /// Waits until every running node is active, and every shard has a leader and all its replicas.
    /// Splits and moves for balance may still follow.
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

    /// Waits until splits have made this many shards.
    pub fn await_shards(&self, count: usize) {
        self.await_status(0, "the shards are not split", |status| {
            // And the meta group.
            status["shards"].as_array().unwrap().len() == count + 1
        });
    }

    /// Waits until each shard has a leader, and the numbers of shards that the nodes lead differ by
    /// at most one. After that, the balancer moves no leaders.
    pub fn await_spread(&self) {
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

    /// The node that leads the most shards.
    pub fn chief(&self) -> usize {
        let status = eventually_some("a status", || self.live().find_map(|node| self.status(node)));
        let nodes = status["nodes"].as_array().unwrap();
        let chief = nodes.iter().max_by_key(|node| node["leads"].as_u64()).unwrap();
        let client = chief["client"].as_str().unwrap();
        (0..self.sites.len()).find(|node| self.address(*node) == client).unwrap()
    }

    /// Which node leads each shard, in which term, and how far its log is, as a node knows it.
    /// Shard 0 is the meta group.
    pub(super) fn leaders(&self, node: usize) -> String {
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

/// Whether every shard serves and nothing moves, and there are as many copies as the active nodes can hold.
fn has_all_copies(status: &serde_json::Value) -> bool {
    let nodes = status["nodes"].as_array().unwrap().iter();
    let active = nodes.filter(|node| node["state"] == "active").count();
    let most = if active.is_multiple_of(2) { active.saturating_sub(1) } else { active };
    let is_whole = |shard: &serde_json::Value| {
        let copies = &shard["copies"];
        let wanted = copies["wanted"].as_u64().unwrap() as usize;
        let live = copies["live"].as_array().unwrap().len();
        // Only a leader reports copies that are silent or behind.
        !shard["leader"].is_null()
            && live >= wanted.min(most)
            && copies["missing"].as_array().unwrap().is_empty()
    };
    let shards = status["shards"].as_array().unwrap();
    status["state"] != "down" && status["moves"] == 0 && shards.iter().all(is_whole)
}
