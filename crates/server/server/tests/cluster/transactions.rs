//! Tests that transactions appear atomic to clients that read one key at a time, on both the leader
//! and its followers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset};

/// Number of keys that each transaction writes.
const KEYS: usize = 32;
const TRANSACTIONS: u64 = 1_500;

fn key(number: usize) -> String {
    format!("{{tag}}{number}")
}

/// Runs a series of transactions on the shard's leader, each of which sets all keys to its sequence
/// number.
fn write(addresses: Vec<String>) {
    let mut addresses = addresses.into_iter().cycle();
    let mut leader = None;
    for number in 1..=TRANSACTIONS {
        let value = number.to_string();
        let keys: Vec<String> = (0..KEYS).map(key).collect();
        let sets = keys.iter().map(|key| vec!["SET", key, &value]);
        let transaction: Vec<Vec<&str>> =
            [vec!["MULTI"]].into_iter().chain(sets).chain([vec!["EXEC"]]).collect();
        loop {
            let (address, connection) = leader.get_or_insert_with(|| {
                let address = addresses.next().unwrap();
                let connection = Connection::open(&address).unwrap();
                (address, connection)
            });
            connection.send_all(&transaction).unwrap();
            let replies = (0..transaction.len()).map(|at| match connection.read_reply() {
                Ok(reply) => reply,
                Err(error) => panic!("{address}: transaction {number}, reply {at}: {error}"),
            });
            match replies.last().unwrap() {
                Reply::Array(done) => break assert_eq!(done.len(), KEYS),
                // This node is not the leader, so try the next one.
                Reply::Error(_) => leader = None,
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Reads the keys one at a time from a node until `stop` is set. Once a transaction is visible in
/// one key, it must be visible in all the others.
fn read(address: &str, stop: &AtomicBool) {
    let mut connection = Connection::open(address).unwrap();
    let begun = connection.query(&["READONLY", "MAXSTALENESS", "60000"]).unwrap();
    assert_eq!(begun, Reply::Simple("OK".to_owned()));
    let keys: Vec<String> = (0..KEYS).chain((0..KEYS).rev()).map(key).collect();
    let reads: Vec<Vec<&str>> = keys.iter().map(|key| vec!["GET", key]).collect();
    let mut newest = 0;
    while !stop.load(Ordering::Relaxed) {
        connection.send_all(&reads).unwrap();
        for key in &keys {
            let seen = match connection.read_reply().unwrap() {
                Reply::Null => 0,
                // The node temporarily cannot tell how stale its replica is, so it rejected the
                // read.
                Reply::Error(_) => continue,
                reply => reply.as_u64().unwrap(),
            };
            assert!(seen >= newest, "{address}: {key} has {seen}, another key had {newest}");
            newest = seen;
        }
    }
    assert!(newest > 0, "{address} has answered nothing");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn reads_in_a_row_see_whole_transactions_at_each_node() {
    let cluster = TestCluster::start(3, 1);
    let stop = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = cluster
        .addresses()
        .into_iter()
        .map(|address| {
            let stop = Arc::clone(&stop);
            cluster.spawn(move || read(&address, &stop))
        })
        .collect();
    write(cluster.addresses());
    stop.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().unwrap());
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn transactions_continue_during_leadership_transfers() {
    let cluster = TestCluster::new_unstarted(3, 1).with_timeouts(TimeoutPreset::Short).start_all();
    let ids: Vec<String> = (0..3).map(|node| cluster.node_id(node).to_string()).collect();
    let addresses = cluster.addresses();
    let writer = cluster.spawn(move || write(addresses));
    let mut moved = 0;
    // Skip the first node, because it is already the leader.
    for id in ids.iter().cycle().skip(1) {
        if writer.is_finished() {
            break;
        }
        // A leadership transfer may time out on a busy machine, so failures are tolerated.
        let (code, _) = cluster.run_cluster_command(0, &["transfer", "all", id]);
        moved += usize::from(code == Some(0));
        std::thread::sleep(Duration::from_millis(100));
    }
    writer.join().unwrap();
    assert!(moved > 0, "the transactions ended before the leadership moved");
}
