//! Tests that a planned leadership transfer leaves no request with an unknown outcome: a request
//! takes effect only if its reply reports success.
//!
//! Each request appends one item to the list of the client that sent it. At the end, the length of
//! each list must equal the number of successful replies that its client received.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset, eventually};

use crate::replicated::{
    self, assert_replies, connect, leader_and_followers, reply_text, run_command,
};

const FORWARDING: &[&str] = &["--routing", "forward"];
/// Prefixes of the error replies that guarantee that the request had no effect.
const REFUSALS: [&str; 6] =
    ["TRYAGAIN", "MOVED", "CLUSTERDOWN", "MASTERDOWN", "LOADING", "EXECABORT"];
/// A script that pushes one item. It first builds a string that is too large for a worker thread,
/// so it runs as a long script.
const LONG_PUSH: &str = "string.rep('x', 1100000) return redis.call('RPUSH', KEYS[1], 'item')";
const LONG_READ: &str = "string.rep('x', 1100000) return redis.status_reply('read')";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pipeline,
    LongScript,
    LongTransaction,
    Blocked,
}

impl Kind {
    const ALL: [Kind; 4] = [Kind::Pipeline, Kind::LongScript, Kind::LongTransaction, Kind::Blocked];

    fn requests(self, list: &str) -> Vec<Vec<&str>> {
        let script = |text| vec!["EVAL", text, "1", list];
        match self {
            Kind::Pipeline => {
                let feed = "redis.call('RPUSH', KEYS[1], 'item') return redis.status_reply('fed')";
                let feed = vec!["EVAL", feed, "1", "{a}jobs"];
                [vec![vec!["RPUSH", list, "item"]; 20], vec![feed]].concat()
            }
            Kind::LongScript => vec![script(LONG_READ), script(LONG_PUSH)],
            Kind::LongTransaction => vec![vec!["MULTI"], script(LONG_PUSH), vec!["EXEC"]],
            Kind::Blocked => vec![vec!["BLMOVE", "{a}jobs", list, "LEFT", "RIGHT", "1"]],
        }
    }
}

/// A client that always writes through the same node and counts its acknowledged writes.
struct Writer {
    kind: Kind,
    address: String,
    list: String,
    acknowledged: AtomicU64,
    stops: AtomicBool,
}

impl Writer {
    /// Sends requests until the connection closes or the writer is stopped, collecting unexpected
    /// errors in `surprises`.
    fn converse(&self, surprises: &mut Vec<String>) -> std::io::Result<()> {
        let mut connection = Connection::open(&self.address)?;
        let requests = self.kind.requests(&self.list);
        while !self.stops.load(SeqCst) {
            connection.send_all(&requests)?;
            for _ in &requests {
                match connection.read_reply()? {
                    Reply::Error(error) if REFUSALS.iter().any(|it| error.starts_with(it)) => {}
                    Reply::Error(error) => surprises.push(error),
                    Reply::Simple(_) | Reply::Null => {}
                    _ => _ = self.acknowledged.fetch_add(1, SeqCst),
                }
            }
            sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn run(&self) -> Vec<String> {
        let mut surprises = Vec::new();
        while self.converse(&mut surprises).is_err() && !self.stops.load(SeqCst) {
            sleep(Duration::from_millis(20));
        }
        surprises
    }
}

/// A set of running writers, with one of each kind connected to each node.
struct Writers(Vec<(Arc<Writer>, JoinHandle<Vec<String>>)>);

impl Writers {
    fn start(cluster: &TestCluster) -> Writers {
        let start = |kind, address: &str| {
            let list = format!("{{a}}{kind:?}@{address}");
            let address = address.to_owned();
            let (acknowledged, stops) = Default::default();
            let writer = Arc::new(Writer { kind, address, list, acknowledged, stops });
            (Arc::clone(&writer), std::thread::spawn(move || writer.run()))
        };
        let at_node = |node| Kind::ALL.map(|kind| start(kind, cluster.address(node)));
        Writers((0..3).flat_map(at_node).collect())
    }

    fn await_progress(&self) {
        for (writer, _) in &self.0 {
            let before = writer.acknowledged.load(SeqCst);
            eventually(&writer.list, || writer.acknowledged.load(SeqCst) > before);
        }
    }

    fn check(mut self, cluster: &TestCluster) {
        self.0.iter().for_each(|(writer, _)| writer.stops.store(true, SeqCst));
        for (writer, thread) in self.0.drain(..) {
            assert_eq!(thread.join().unwrap(), [""; 0], "{}", writer.list);
            let length = Client::new(cluster.addresses()).send_request(&["LLEN", &writer.list]);
            let Outcome::Answered(length) = length else { panic!("{length:?}") };
            assert_eq!(length.as_u64(), Some(writer.acknowledged.load(SeqCst)), "{}", writer.list);
        }
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.0.iter().for_each(|(writer, _)| writer.stops.store(true, SeqCst));
    }
}

fn transfer(cluster: &TestCluster, to: usize) {
    let order = format!("CLUSTER TRANSFER ALL {}", cluster.node_id(to));
    eventually(&order, || run_command(&mut connect(cluster, to), &order) == "OK");
}

/// Restarts each node under load, once while it is the leader and once while it is a follower.
fn restart_all(mut cluster: TestCluster) {
    let writers = Writers::start(&cluster);
    for (leader, stopped) in [(0, 0), (1, 1), (2, 2), (1, 0), (2, 1), (0, 2)] {
        transfer(&cluster, leader);
        writers.await_progress();
        assert_eq!(cluster.stop(stopped), Some(0));
        cluster.start_node(stopped);
        cluster.await_healthy();
        writers.await_progress();
    }
    writers.check(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn rolling_restarts_of_a_replicated_server_leave_no_outcome_unknown() {
    restart_all(replicated::start_with(TimeoutPreset::Short));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn rolling_restarts_of_forwarding_nodes_leave_no_outcome_unknown() {
    restart_all(
        TestCluster::new_unstarted(3, 2)
            .with_timeouts(TimeoutPreset::Short)
            .with_args(FORWARDING)
            .start_all(),
    );
}

#[test]
fn running_scripts_are_refused_also_through_a_follower() {
    let cluster = replicated::start_without_script_timeout();
    let [leader, follower, next] = leader_and_followers(&cluster);
    let endless = vec!["EVAL", "redis.call('INCR', 'n') while true do end", "1", "n"];
    let mut client = connect(&cluster, follower);
    client.send(&endless).unwrap();
    let runs =
        |node| run_command(&mut connect(&cluster, node), "FUNCTION STATS").contains("duration_ms");
    eventually("no script runs", || runs(leader));
    transfer(&cluster, next);
    assert_refused(&mut client);

    let mut client = connect(&cluster, follower);
    assert_replies(&mut client, &[("MULTI", "OK"), ("INCR n", "QUEUED")]);
    client.query(&endless).unwrap();
    client.send(&["EXEC"]).unwrap();
    eventually("no script runs", || runs(next));
    cluster.signal(next, "-TERM");
    assert_refused(&mut client);
    assert_replies(&mut connect(&cluster, follower), &[("GET n", "nil")]);
}

#[test]
fn a_node_that_stops_answers_the_blocked_commands_that_it_has_forwarded() {
    let mut cluster = TestCluster::new_unstarted(3, 1).with_args(FORWARDING).start_all();
    transfer(&cluster, 0);
    let mut blocked = connect(&cluster, 1);
    let mut other = connect(&cluster, 0);
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    eventually("no client waits", || {
        run_command(&mut other, "INFO clients").contains("blocked_clients:1")
    });
    assert_eq!(cluster.stop(1), Some(0));
    assert_refused(&mut blocked);
    assert_replies(&mut other, &[("RPUSH jobs a", "1"), ("LLEN jobs", "1")]);
}

#[test]
fn a_slow_reader_gets_all_replies_of_the_old_leader() {
    let cluster = replicated::start();
    let [leader, _, next] = leader_and_followers(&cluster);
    let mut slow = connect(&cluster, leader);
    let mut other = connect(&cluster, leader);
    assert_replies(&mut slow, &[("SETRANGE long 999999 x", "1000000")]);
    slow.send_all(&[vec!["GET", "long"], vec!["INCR", "n"]]).unwrap();
    eventually("no write", || run_command(&mut other, "GET n") == "1");
    transfer(&cluster, next);
    other.read_reply().unwrap_err();
    sleep(Duration::from_millis(300));
    // If the server had fully closed the socket, this `PING` would trigger a TCP reset and discard
    // the unsent replies.
    slow.send(&["PING"]).unwrap();
    slow.read_reply().unwrap();
    assert_eq!(slow.read_reply().unwrap(), Reply::Integer(1));
    slow.read_reply().unwrap_err();
}

#[track_caller]
fn assert_refused(client: &mut Connection) {
    let reply = reply_text(&client.read_reply().unwrap());
    assert!(reply.starts_with("TRYAGAIN"), "{reply}");
}
