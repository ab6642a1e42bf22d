//! Tests clusters under load while nodes are killed, frozen, stopped and restarted.

use std::time::{Duration, Instant};

use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset};

use crate::load::LoadGenerator;

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn nodes_that_are_killed_one_after_the_other_lose_nothing() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    for _ in 0..2 {
        load.await_replies(200);
        let chief = cluster.busiest_leader();
        cluster.kill(chief);
        load.await_replies(300);
        cluster.start_node(chief);
        cluster.await_healthy();
    }
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_frozen_node_serves_no_stale_reads_when_it_resumes() {
    let cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    for pause in [700, 2500] {
        load.await_replies(200);
        let chief = cluster.busiest_leader();
        cluster.signal(chief, "-STOP");
        std::thread::sleep(Duration::from_millis(pause));
        cluster.signal(chief, "-CONT");
        load.await_replies(200);
    }
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_read_that_is_forwarded_to_a_frozen_leader_is_answered_by_the_next_one() {
    let plan = TestCluster::new_unstarted(3, 6).with_timeouts(TimeoutPreset::Shipped);
    let cluster = plan.with_args(&["--routing", "forward"]).start_all();
    cluster.await_balanced_leaders();
    let mut client = Connection::open(cluster.address(0)).unwrap();
    let keys: Vec<String> = (0..40).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| _ = client.call(&[b"SET", key.as_bytes(), b"1"]));
    cluster.signal(1, "-STOP");
    keys.iter()
        .for_each(|key| assert_eq!(client.call(&[b"GET", key.as_bytes()]).as_u64(), Some(1)));
    cluster.signal(1, "-CONT");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn all_nodes_killed_at_once_keep_what_they_acknowledged() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    load.await_replies(500);
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node));
    load.await_replies(300);
    load.stop_and_verify(&cluster);
}

#[test]
fn a_leader_that_stops_redirects_writers_before_it_closes_their_connections() {
    /// After a stopping node has transferred leadership, it closes its client connections once it
    /// has received no request for this long.
    const SILENCE: Duration = Duration::from_millis(50);
    let mut cluster = TestCluster::start(3, 1);
    let mut redirected = 0;
    for node in 0..3 {
        let write = |client: u32| {
            let mut connection = Connection::open(cluster.address(node)).unwrap();
            let key = format!("key:{client}");
            let mut set = move || (Instant::now(), connection.query(&["SET", &key, "value"]));
            // Get the first reply before the node is stopped. If the node is a follower, that reply
            // is already a redirect.
            let (mut sent, mut reply) = set();
            std::thread::spawn(move || {
                let mut last_write = None;
                while matches!(&reply, Ok(Reply::Simple(ok)) if ok == "OK") {
                    last_write = Some(sent);
                    (sent, reply) = set();
                }
                (reply, last_write.map(|sent| sent.elapsed()))
            })
        };
        let clients: Vec<_> = (0..16).map(write).collect();
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.log(node));
        for client in clients {
            match client.join().unwrap() {
                (Ok(Reply::Error(why)), since_write) if why.starts_with("MOVED") => {
                    redirected += usize::from(since_write.is_some());
                }
                // The machine was busy and delayed this writer long enough for its connection to be
                // closed as idle.
                (Err(_), Some(since_write)) if since_write >= SILENCE => {}
                other => panic!("{other:?}"),
            }
        }
        cluster.start_node(node);
        cluster.await_healthy();
    }
    assert!(redirected > 0, "no leader has redirected a writer");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_rolling_restart_shows_no_error_but_closed_connections() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    for node in 0..3 {
        load.await_replies(200);
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.log(node));
        cluster.start_node(node);
        cluster.await_healthy();
    }
    load.stop_and_verify(&cluster);
}
