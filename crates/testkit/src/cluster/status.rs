//! Reads the status of a cluster from its nodes, and waits until it meets a condition.

use super::{TestCluster, cluster_timeout};
use crate::connection::Connection;
use crate::reply::Reply;
use crate::wait::{TIMEOUT, eventually_some, poll};

impl TestCluster {
    /// The status, as a node reports it.
    pub fn status(&self, node: usize) -> Option<serde_json::Value> {
        // The node may first wait for nodes that are down.
        let connection = Connection::open(self.address(node)).ok()?;
        let reply = connection
            .with_timeout(4 * cluster_timeout())
            .ok()?
            .ask(&["CLUSTER", "STATUS"])
            .ok()?;
        match reply {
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

    /// Waits until a node's status meets a condition.
    pub fn await_status(&self, node: usize, what: &str, is: impl Fn(&serde_json::Value) -> bool) {
        let found = poll(TIMEOUT, || self.status(node).filter(&is));
        assert!(found.is_some(), "{what}: {:?}\n{}", self.status(node), self.said(node));
    }

    /// Waits until every running node is active, and every shard has all its replicas.
    pub fn await_whole(&self) {
        let running: Vec<usize> = self.live().collect();
        for node in &running {
            self.await_status(*node, "the cluster does not become whole", |status| {
                let active = status["nodes"].as_array().unwrap().iter();
                let active =
                    active.filter(|node| node["state"] == "active" && node["sight"] == "reachable");
                has_all_copies(status) && active.count() >= running.len()
            });
        }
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
        live >= wanted.min(most) && copies["missing"].as_array().unwrap().is_empty()
    };
    let shards = status["shards"].as_array().unwrap();
    status["state"] != "down" && status["moves"] == 0 && shards.iter().all(is_whole)
}
