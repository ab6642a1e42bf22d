//! Tests a cluster with unmodified third-party client libraries.

use std::time::{Duration, Instant};

use aryavarth_testkit::{TestCluster, TimeoutPreset};
use redis::RedisResult;
use redis::cluster::{ClusterClient, ClusterClientBuilder, ClusterConnection, cluster_pipe};
use redis::cluster_read_routing::RandomReplicaStrategy;

/// Maximum time to wait for the client to recover after a node is killed.
const TIMEOUT: Duration = Duration::from_secs(20);

fn builder(cluster: &TestCluster) -> ClusterClientBuilder {
    let addresses = cluster.addresses();
    ClusterClient::builder(addresses.iter().map(|address| format!("redis://{address}/")))
}

fn set(connection: &mut ClusterConnection, key: &str, value: u64) -> RedisResult<()> {
    redis::cmd("SET").arg(key).arg(value).exec(connection)
}

fn get(connection: &mut ClusterConnection, key: &str) -> RedisResult<Option<u64>> {
    redis::cmd("GET").arg(key).query(connection)
}

fn keys() -> impl Iterator<Item = (String, u64)> {
    (0..60).map(|number| (format!("key:{number}"), number))
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_redis_crate_routes_requests_and_finds_a_new_leader() {
    let mut cluster =
        TestCluster::new_unstarted(3, 6).with_timeouts(TimeoutPreset::Short).start_all();
    // Wait until leadership is balanced, because the `redis` crate does not follow `MOVED` in
    // pipelines.
    cluster.await_balanced_leaders();
    let client = builder(&cluster).build().unwrap();
    let mut connection = client.get_connection().unwrap();
    for (key, number) in keys() {
        set(&mut connection, &key, number).unwrap();
        assert_eq!(get(&mut connection, &key).unwrap(), Some(number));
    }
    // Send a pipeline that spans many slots, then an `MGET` that the client splits by slot.
    let mut pipeline = cluster_pipe();
    keys().for_each(|(key, _)| _ = pipeline.cmd("INCR").arg(key));
    let sums: Vec<u64> = pipeline.query(&mut connection).unwrap();
    assert_eq!(sums, (1..=60).collect::<Vec<u64>>());
    let mut all = redis::cmd("MGET");
    keys().for_each(|(key, _)| _ = all.arg(key));
    assert_eq!(all.query::<Vec<u64>>(&mut connection).unwrap(), sums);

    // The `redis` crate sums the `DBSIZE` replies of all masters.
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut connection).unwrap(), 60);

    // A client that prefers replicas finds none, and reads from the masters.
    let replicas = builder(&cluster).read_routing_strategy(RandomReplicaStrategy).build().unwrap();
    let mut reader = replicas.get_connection().unwrap();
    for (key, number) in keys() {
        assert_eq!(get(&mut reader, &key).unwrap(), Some(number + 1));
    }
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut reader).unwrap(), 60);

    // The `redis` crate updates its slot map only on `MOVED`, which a dead node never sends. As
    // with Redis Cluster, the application has to reconnect when its connection is refused.
    cluster.kill(cluster.busiest_leader());
    let since = Instant::now();
    for (key, number) in keys() {
        while let Err(error) = set(&mut connection, &key, number + 100) {
            assert!(since.elapsed() < TIMEOUT, "{key}: {error}");
            connection = client.get_connection().unwrap();
        }
        assert_eq!(get(&mut connection, &key).unwrap(), Some(number + 100));
    }
}
