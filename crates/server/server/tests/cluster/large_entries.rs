//! Tests that commands that write large collections neither trigger elections nor block other
//! clients.

use std::time::Duration;

use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset, eventually};

use crate::replicated::{assert_replies, run_command};

const MEMBERS: usize = 100_000;
const ATTEMPTS: usize = 10;

/// Returns the number of leader elections since startup, excluding planned leadership transfers.
fn elections(cluster: &TestCluster) -> isize {
    let count = |what| (0..3).map(|node| cluster.count_in_log(node, what) as isize).sum::<isize>();
    count("elected leader of shard") - count("moving leadership of shard")
}

/// Pins each shard to its current leader, so that no client is redirected.
fn pin_leaders(cluster: &TestCluster) {
    let status = cluster.status(0).unwrap();
    for shard in status["shards"].as_array().unwrap() {
        let number = shard["shard"].to_string();
        let leader = shard["leader"].to_string();
        eventually("the leader is pinned", || {
            cluster.run_cluster_command(0, &["transfer", &number, &leader]).0 == Some(0)
        });
    }
    // Allow any leadership transfer that was already in flight to finish and be reverted.
    std::thread::sleep(Duration::from_secs(1));
}

/// Returns a connection to the leader of the shard that owns `key`.
fn leader_of(cluster: &TestCluster, key: &str) -> Connection {
    let mut connections = (0..3).map(|node| Connection::open(cluster.address(node)).unwrap());
    let leads = |connection: &mut Connection| {
        !matches!(connection.query(&["GET", key]).unwrap(), Reply::Error(_))
    };
    connections.find_map(|mut it| leads(&mut it).then_some(it)).unwrap()
}

/// Runs a long command that creates `target`, and checks that another client's writes can start and
/// finish while it runs. Returns the command's reply.
fn overtake(cluster: &TestCluster, line: &str, target: &str) -> Reply {
    let [mut client, mut other] = [(); 2].map(|()| leader_of(cluster, "other{s}"));
    // Try several times, because the long command may finish first if this thread is delayed.
    for _ in 0..ATTEMPTS {
        run_command(&mut client, &format!("DEL begun{{s}} {target}"));
        client.send_all(&[vec!["SET", "begun{s}", target], line.split(' ').collect()]).unwrap();
        eventually("the command begins", || run_command(&mut other, "GET begun{s}") == target);
        assert_replies(&mut other, &[("SET other{s} x", "OK"); 3]);
        let is_overtaken = run_command(&mut other, &format!("EXISTS {target}")) == "0";
        client.read_reply().unwrap();
        let reply = client.read_reply().unwrap();
        if is_overtaken {
            return reply;
        }
    }
    panic!("other writes wait for {line}");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn large_commands_cause_no_elections() {
    let cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    cluster.await_balanced_leaders();
    pin_leaders(&cluster);
    let mut client = leader_of(&cluster, "other{s}");
    let members: Vec<String> = (0..MEMBERS).map(|number| format!("m:{number}")).collect();
    let before = elections(&cluster);
    for some in members.chunks(5_000) {
        let words: Vec<&str> =
            ["SADD", "{s}"].into_iter().chain(some.iter().map(|it| &**it)).collect();
        assert_eq!(client.query(&words).unwrap(), Reply::Integer(some.len() as i64));
    }
    let mut ask = |words: &[&str], expected: Reply| {
        assert_eq!(client.query(words).unwrap(), expected, "{}", words[0]);
    };
    let number = |count: usize| Reply::Integer(count as i64);
    let scored = members[..10_000].iter().flat_map(|member| ["1", member]);
    let words: Vec<&str> = ["ZADD", "{s}3"].into_iter().chain(scored).collect();
    ask(&words, number(10_000));
    assert_eq!(overtake(&cluster, "SUNIONSTORE {s}2 {s}", "{s}2"), number(MEMBERS));
    assert_eq!(overtake(&cluster, "ZUNIONSTORE {s}4 2 {s} {s}3", "{s}4"), number(MEMBERS));
    assert_eq!(overtake(&cluster, "COPY {s} {s}5", "{s}5"), number(1));
    // All writes of a transaction go into one Raft entry. Here that is 200,000 writes, because each
    // sorted set member is stored as two elements.
    ask(&["MULTI"], Reply::Simple("OK".to_owned()));
    ask(&["ZUNIONSTORE", "{s}6", "1", "{s}"], Reply::Simple("QUEUED".to_owned()));
    ask(&["EXEC"], Reply::Array(vec![number(MEMBERS)]));
    ask(&["DEL", "{s}2", "{s}4", "{s}5", "{s}6"], number(4));
    // Wait long enough for any election triggered by a late heartbeat to complete.
    std::thread::sleep(Duration::from_secs(2));
    assert!(elections(&cluster) <= before, "leaders lost their shards");
}
