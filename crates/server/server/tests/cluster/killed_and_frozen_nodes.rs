//! Tests clusters under load while nodes are killed, frozen, stopped and restarted.

use std::time::{Duration, Instant};

use aryavarth_testkit::{Connection, Reply, TestCluster, Timeouts};

use crate::load::Load;

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn nodes_that_are_killed_one_after_the_other_lose_nothing() {
    let mut cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).begun();
    let load = Load::start(&cluster);
    for _ in 0..2 {
        load.await_more(200);
        let chief = cluster.chief();
        cluster.kill(chief);
        load.await_more(300);
        cluster.run(chief);
        cluster.await_healthy();
    }
    load.judge(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_that_freezes_answers_nothing_old_when_it_wakes() {
    let cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).begun();
    let load = Load::start(&cluster);
    for pause in [700, 2500] {
        load.await_more(200);
        let chief = cluster.chief();
        cluster.signal(chief, "-STOP");
        std::thread::sleep(Duration::from_millis(pause));
        cluster.signal(chief, "-CONT");
        load.await_more(200);
    }
    load.judge(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_read_that_is_forwarded_to_a_frozen_leader_is_answered_by_the_next_one() {
    let plan = TestCluster::plan(3, 6).timeouts(Timeouts::Shipped);
    let cluster = plan.with(&["--routing", "forward"]).begun();
    cluster.await_spread();
    let mut client = Connection::open(cluster.address(0)).unwrap();
    let keys: Vec<String> = (0..40).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| _ = client.call(&[b"SET", key.as_bytes(), b"1"]));
    cluster.signal(1, "-STOP");
    keys.iter().for_each(|key| assert_eq!(client.call(&[b"GET", key.as_bytes()]).value(), Some(1)));
    cluster.signal(1, "-CONT");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn all_nodes_killed_at_once_keep_what_they_acknowledged() {
    let mut cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).begun();
    let load = Load::start(&cluster);
    load.await_more(500);
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run(node));
    load.await_more(300);
    load.judge(&cluster);
}

#[test]
fn a_leader_that_stops_redirects_writers_before_it_closes_their_connections() {
    /// Idle time after which a stopping node closes its client connections, once it has transferred
    /// leadership.
    const SILENCE: Duration = Duration::from_millis(50);
    let mut cluster = TestCluster::start(3, 1);
    let mut redirected = 0;
    for node in 0..3 {
        let write = |client: u32| {
            let mut connection = Connection::open(cluster.address(node)).unwrap();
            let key = format!("key:{client}");
            let mut set = move || (Instant::now(), connection.ask(&["SET", &key, "value"]));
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
        cluster.run(node);
        cluster.await_healthy();
    }
    assert!(redirected > 0, "no leader has redirected a writer");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_rolling_restart_shows_no_error_but_closed_connections() {
    let mut cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).begun();
    let load = Load::start(&cluster);
    for node in 0..3 {
        load.await_more(200);
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.log(node));
        cluster.run(node);
        cluster.await_healthy();
    }
    load.judge(&cluster);
}
