//! Tests that during a rolling restart, clients receive only errors that client libraries retry
//! automatically.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset};

/// Error codes that redis-py, go-redis and ioredis handle internally, without reporting them to the
/// application.
const HANDLED: [&str; 5] = ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING"];

fn is_handled(error: &str) -> bool {
    HANDLED.contains(&error.split(' ').next().unwrap())
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_script_that_a_shutdown_ends_can_be_sent_again() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let leads = |key: &String| {
        let reply = Connection::open(cluster.address(1)).unwrap().query(&["GET", key]).unwrap();
        reply == Reply::Null
    };
    let key = (0..100).map(|number| format!("key:{number}")).find(leads).unwrap();
    let mut client = Connection::open(cluster.address(1)).unwrap();
    let script = "local ends = redis.call('TIME')[1] + 20 \
                  while tonumber(redis.call('TIME')[1]) < ends do end \
                  return redis.call('INCR', KEYS[1])";
    let running = std::thread::spawn(move || client.query(&["EVAL", script, "1", &key]));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.stop(1), Some(0));
    match running.join().unwrap() {
        Ok(Reply::Error(error)) => assert!(is_handled(&error), "{error}"),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn commands_about_all_keys_are_answered_during_rolling_restarts() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let stop = Arc::new(AtomicBool::new(false));
    let clients = cluster.addresses().into_iter().map(|address| {
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || {
            let mut refused = 0;
            let mut errors = Vec::new();
            while !stop.load(Ordering::SeqCst) {
                // Reconnect after a failure, as a client library would.
                let Ok(mut connection) = Connection::open(&address) else { continue };
                for words in [&["DBSIZE"][..], &["SCAN", "0"], &["GET", "key"]].iter().cycle() {
                    match connection.query(words) {
                        Err(_) => break,
                        Ok(Reply::Error(error)) if !is_handled(&error) => errors.push(error),
                        Ok(Reply::Error(error)) if error.contains("no cluster") => {
                            errors.push(error);
                        }
                        Ok(Reply::Error(error)) if error.starts_with("TRYAGAIN") => {
                            refused += 1;
                            // Back off as a client library would. Otherwise a faster server would
                            // produce more rejections.
                            std::thread::sleep(Duration::from_millis(10));
                        }
                        Ok(_) if stop.load(Ordering::SeqCst) => break,
                        Ok(_) => {}
                    }
                }
            }
            (refused, errors)
        })
    });
    let clients: Vec<_> = clients.collect();
    for node in 0..3 {
        assert_eq!(cluster.stop(node), Some(0));
        cluster.start_node(node);
        cluster.await_healthy();
    }
    stop.store(true, Ordering::SeqCst);
    for client in clients {
        let (refused, errors) = client.join().unwrap();
        assert!(errors.is_empty(), "{errors:?}");
        // Client libraries retry about ten times before they report the error.
        assert!(refused < 10, "{refused} requests refused");
    }
}
