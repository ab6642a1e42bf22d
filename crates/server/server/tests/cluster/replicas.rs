//! Tests an external replica that follows a replicated server using `PSYNC`. A standalone server
//! stands in for the Redis replica.

use aryavarth_testkit::{Connection, Process, TestCluster, TimeoutPreset, eventually};

use crate::replicated::{
    assert_replies, connect, leader_and_followers, reply_text, run_command, start,
};

const LIBRARY: &str = "#!lua name=numbers\nredis.register_function('one', function() return 1 end)";

struct Replica {
    process: Process,
    site: TestCluster,
}

impl Replica {
    fn of(cluster: &TestCluster, node: usize) -> Replica {
        let site = TestCluster::new_unstarted(1, None);
        let replica = Replica { process: site.start_standalone(0, &[]), site };
        let source = cluster.address(node).replace(':', " ");
        assert_replies(&mut replica.connect(), &[(&format!("REPLICAOF {source}"), "OK")]);
        replica
    }

    fn connect(&self) -> Connection {
        connect(&self.site, 0)
    }

    fn await_reply(&self, line: &str, expected: &str) {
        eventually(line, || run_command(&mut self.connect(), line) == expected);
    }
}

#[test]
fn a_replica_of_any_node_gets_every_kind_of_change() {
    let cluster = start();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut client = connect(&cluster, leader);
    let fields: String = (0..2000).map(|field| format!(" field:{field} {field}")).collect();
    assert_replies(&mut client, &[("SET old 1", "OK"), (&format!("HSET large{fields}"), "2000")]);
    client.send(&["WAIT", "3", "0"]).unwrap();
    let replica = Replica::of(&cluster, follower);
    assert_eq!(reply_text(&client.read_reply().unwrap()), "3");
    replica.await_reply("HLEN large", "2000");
    let mut reader = replica.connect();

    // `WAIT` counts the two followers and the external replica.
    assert_replies(
        &mut client,
        &[("RENAME large renamed", "OK"), ("INCR old", "2"), ("WAIT 3 0", "3")],
    );
    assert_replies(
        &mut reader,
        &[("GET old", "2"), ("HLEN renamed", "2000"), ("EXISTS large", "0")],
    );
    assert!(run_command(&mut client, "INFO replication").contains("connected_slaves:3"));

    client.query(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    assert_replies(&mut client, &[("SWAPDB 0 1", "OK"), ("SET new 1", "OK"), ("WAIT 3 0", "3")]);
    assert!(run_command(&mut reader, "FUNCTION LIST").contains("numbers"));
    assert_replies(
        &mut reader,
        &[("KEYS *", "[new]"), ("SELECT 1", "OK"), ("HLEN renamed", "2000")],
    );
    assert_replies(&mut client, &[("FLUSHALL", "OK"), ("WAIT 3 0", "3")]);
    assert_replies(&mut reader, &[("DBSIZE", "0"), ("SUBSCRIBE news", "[subscribe news 1]")]);
    assert_replies(&mut client, &[("PUBLISH news hello", "0")]);
    assert_eq!(reply_text(&reader.read_reply().unwrap()), "[message news hello]");
    assert_eq!(cluster.count_in_log(leader, "snapshot sent to replica"), 1);

    assert_replies(&mut client, &[("CONFIG SET min-replicas-to-write 3", "OK"), ("SET a 1", "OK")]);
    drop(replica);
    eventually("the replica still counts", || {
        run_command(&mut client, "SET a 1").starts_with("NOREPLICAS")
    });
    assert_replies(&mut client, &[("CONFIG SET min-replicas-to-write 2", "OK"), ("SET a 1", "OK")]);
}

/// A node that regains leadership must not resume its old replication stream, which lacks the
/// writes accepted by the intervening leader.
#[test]
fn a_replica_gets_the_writes_of_every_leader() {
    let cluster = start();
    let [leader, next, _] = leader_and_followers(&cluster);
    connect(&cluster, leader).query(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    assert_replies(&mut connect(&cluster, leader), &[("RPUSH list first", "1")]);
    let replica = Replica::of(&cluster, leader);
    replica.await_reply("LRANGE list 0 -1", "[first]");
    assert!(run_command(&mut replica.connect(), "FUNCTION LIST").contains("numbers"));

    replica.process.signal("-STOP");
    for (node, push, length) in
        [(next, "RPUSH list second", "2"), (leader, "RPUSH list third", "3")]
    {
        let (code, said) = cluster.run_cluster_command(node, &["transfer", cluster.address(node)]);
        assert_eq!(code, Some(0), "{said}");
        eventually("it does not lead", || leader_and_followers(&cluster)[0] == node);
        assert_replies(&mut connect(&cluster, node), &[(push, length)]);
    }
    replica.process.signal("-CONT");
    replica.await_reply("LRANGE list 0 -1", "[first second third]");
}

#[test]
fn a_replica_resumes_from_the_change_stream_of_each_leader() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--replicated", "--changes-keep", "1h"])
        .start_all();
    let [leader, next, last] = leader_and_followers(&cluster);
    let replica = Replica::of(&cluster, last);
    assert_replies(&mut connect(&cluster, leader), &[("RPUSH list first", "1"), ("WAIT 3 0", "3")]);

    replica.process.signal("-STOP");
    for (node, push, length) in
        [(next, "RPUSH list second", "2"), (leader, "RPUSH list third", "3")]
    {
        let (code, said) = cluster.run_cluster_command(node, &["transfer", cluster.address(node)]);
        assert_eq!(code, Some(0), "{said}");
        eventually("it does not lead", || leader_and_followers(&cluster)[0] == node);
        assert_replies(&mut connect(&cluster, node), &[(push, length)]);
    }
    connect(&cluster, leader).query(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    replica.process.signal("-CONT");
    replica.await_reply("LRANGE list 0 -1", "[first second third]");
    assert_replies(
        &mut connect(&cluster, leader),
        &[("RPUSH list fourth", "4"), ("WAIT 3 0", "3")],
    );
    assert!(run_command(&mut replica.connect(), "FUNCTION LIST").contains("numbers"));

    cluster.kill(leader);
    let leads =
        |node: &usize| run_command(&mut connect(&cluster, *node), "ROLE").starts_with("[master");
    eventually("no node leads", || [next, last].iter().any(leads));
    let mut client = connect(&cluster, [next, last].into_iter().find(leads).unwrap());
    assert_replies(&mut client, &[("RPUSH list fifth", "5"), ("WAIT 2 0", "2")]);
    assert_replies(
        &mut replica.connect(),
        &[("LRANGE list 0 -1", "[first second third fourth fifth]")],
    );
    let snapshots = (0..3).map(|node| cluster.count_in_log(node, "snapshot sent to replica"));
    assert_eq!(snapshots.sum::<usize>(), 1);
}
