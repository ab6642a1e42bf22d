//! Tests long-running commands that hold key locks while shards are split and leaders change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Reply, TestCluster, TimeoutPreset, eventually};

/// The keys of the test lists. They hash to different quarters of the slot range, so that shard
/// splits move some of them.
const LISTS: [&str; 4] = ["a", "b", "c", "d"];
/// Initial number of items in each list. It is large enough for `SORT` to run on a background
/// thread.
const LENGTH: usize = 11_000;

/// Shared state of a workload that repeatedly sorts lists in place while concurrently appending to
/// them.
#[derive(Default)]
struct Work {
    is_over: AtomicBool,
    sorted: [AtomicUsize; LISTS.len()],
}

impl Work {
    fn sort(&self, mut client: Client, list: usize) {
        while !self.is_over.load(Ordering::Relaxed) {
            let outcome =
                client.send_request(&["SORT", LISTS[list], "ALPHA", "STORE", LISTS[list]]);
            let is_done = matches!(outcome, Outcome::Answered(_));
            self.sorted[list].fetch_add(is_done.into(), Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Appends items until the workload stops, then checks that the list contains each acknowledged
    /// item exactly once.
    fn append(&self, mut client: Client, key: &str) {
        let mut acknowledged: Vec<String> = (0..LENGTH).map(|item| item.to_string()).collect();
        for item in (LENGTH..).map(|item| item.to_string()) {
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
            if let Outcome::Answered(_) = client.send_request(&["RPUSH", key, &item]) {
                acknowledged.push(item);
            }
        }
        let Outcome::Answered(Reply::Array(items)) =
            client.send_request(&["LRANGE", key, "0", "-1"])
        else {
            panic!("{key} cannot be read");
        };
        let found: BTreeSet<String> =
            items.iter().map(|it| it.as_u64().unwrap().to_string()).collect();
        assert_eq!(found.len(), items.len(), "{key} has an item twice");
        assert!(acknowledged.len() > LENGTH, "nothing was appended to {key}");
        acknowledged.retain(|item| !found.contains(item));
        assert!(acknowledged.is_empty(), "{key} has lost {acknowledged:?}");
    }

    /// Waits until each list has been sorted two more times.
    fn await_sorts(&self) {
        let counts = || self.sorted.iter().map(|count| count.load(Ordering::Relaxed));
        let before: Vec<usize> = counts().collect();
        eventually("each list is sorted", || {
            counts().zip(&before).all(|(now, before)| now >= before + 2)
        });
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn no_write_is_lost_beside_long_commands_while_shards_are_split_and_nodes_die() {
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).start_all();
    let work = Arc::new(Work::default());
    let mut threads = Vec::new();
    let items: Vec<String> = (0..LENGTH).map(|item| item.to_string()).collect();
    for (list, key) in LISTS.into_iter().enumerate() {
        let [mut writer, sorter] = [(); 2].map(|()| Client::new(cluster.addresses()));
        let push: Vec<&str> =
            ["RPUSH", key].into_iter().chain(items.iter().map(|it| &**it)).collect();
        // Retry, because the initial shard splits may leave the outcome of a write unknown.
        let mut is_done =
            |words: &[&str]| matches!(writer.send_request(words), Outcome::Answered(_));
        assert!((0..5).any(|_| is_done(&["DEL", key]) && is_done(&push)), "{key} is not created");
        let [appending, sorting] = [(); 2].map(|()| Arc::clone(&work));
        threads.push(cluster.spawn(move || appending.append(writer, key)));
        threads.push(cluster.spawn(move || sorting.sort(sorter, list)));
    }
    work.await_sorts();
    cluster.add_node();
    // Wait for 13 Raft groups: 12 shards plus the meta group.
    cluster.await_status(0, "no shard is split", |it| it["shards"].as_array().unwrap().len() == 13);
    for node in 0..2 {
        work.await_sorts();
        cluster.kill(node);
        work.await_sorts();
        cluster.start_node(node);
    }
    cluster.await_healthy();
    work.is_over.store(true, Ordering::Relaxed);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
}
