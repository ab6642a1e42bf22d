//! Nodes that die, freeze, stop and come back, under load.

use std::time::Duration;

use aryavarth_testkit::{Connection, Reply, TestCluster};

use crate::load::Load;

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn nodes_that_are_killed_one_after_the_other_lose_nothing() {
    let mut cluster = TestCluster::start(3, 4);
    let load = Load::start(&cluster);
    for _ in 0..2 {
        load.await_more(200);
        let chief = cluster.chief();
        cluster.kill(chief);
        load.await_more(300);
        cluster.run(chief);
        cluster.await_whole();
    }
    load.judge(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_that_freezes_answers_nothing_old_when_it_wakes() {
    let cluster = TestCluster::start(3, 4);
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
fn all_nodes_killed_at_once_keep_what_they_acknowledged() {
    let mut cluster = TestCluster::start(3, 4);
    let load = Load::start(&cluster);
    load.await_more(500);
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run(node));
    load.await_more(300);
    load.judge(&cluster);
}

#[test]
fn a_leader_that_stops_redirects_writers_before_it_closes_their_connections() {
    let mut cluster = TestCluster::start(3, 1);
    for node in 0..3 {
        let write = |client: u32| {
            let mut connection = Connection::open(cluster.address(node)).unwrap();
            // The node has accepted the connection before it stops.
            connection.call(&[b"PING"]);
            let key = format!("key:{client}");
            // Only one of the three leads; the others say so at once.
            std::thread::spawn(move || {
                loop {
                    match connection.ask(&["SET", &key, "value"]) {
                        Ok(Reply::Simple(ok)) => assert_eq!(ok, "OK"),
                        reply => return reply,
                    }
                }
            })
        };
        let clients: Vec<_> = (0..16).map(write).collect();
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.said(node));
        for client in clients {
            let last = client.join().unwrap();
            let is_moved =
                |reply: &Reply| matches!(reply, Reply::Error(why) if why.starts_with("MOVED"));
            assert!(last.as_ref().is_ok_and(is_moved), "{last:?}");
        }
        cluster.run(node);
        cluster.await_whole();
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_rolling_restart_shows_no_error_but_closed_connections() {
    let mut cluster = TestCluster::start(3, 4);
    let load = Load::start(&cluster);
    for node in 0..3 {
        load.await_more(200);
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.said(node));
        cluster.run(node);
        cluster.await_whole();
    }
    load.judge(&cluster);
}
