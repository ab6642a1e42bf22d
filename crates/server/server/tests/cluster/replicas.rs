//! Tests an external replica that follows a replicated server using `PSYNC`. A standalone server
//! stands in for the Redis replica.

use aryavarth_testkit::{Connection, Process, TestCluster, Timeouts, eventually};

use crate::replicated::{ask, connect, expect, roles, shown, start};

const LIBRARY: &str = "#!lua name=numbers\nredis.register_function('one', function() return 1 end)";

struct Replica {
    process: Process,
    site: TestCluster,
}

impl Replica {
    fn of(cluster: &TestCluster, node: usize) -> Replica {
        let site = TestCluster::plan(1, None);
        let replica = Replica { process: site.start_single(0, &[]), site };
        let source = cluster.address(node).replace(':', " ");
        expect(&mut replica.connect(), &[(&format!("REPLICAOF {source}"), "OK")]);
        replica
    }

    fn connect(&self) -> Connection {
        connect(&self.site, 0)
    }

    fn await_reply(&self, line: &str, expected: &str) {
        eventually(line, || ask(&mut self.connect(), line) == expected);
    }
}

#[test]
fn a_replica_of_any_node_gets_every_kind_of_change() {
    let cluster = start();
    let [leader, follower, _] = roles(&cluster);
    let mut client = connect(&cluster, leader);
    let fields: String = (0..2000).map(|field| format!(" field:{field} {field}")).collect();
    expect(&mut client, &[("SET old 1", "OK"), (&format!("HSET large{fields}"), "2000")]);
    client.send(&["WAIT", "3", "0"]).unwrap();
    let replica = Replica::of(&cluster, follower);
    assert_eq!(shown(&client.reply().unwrap()), "3");
    replica.await_reply("HLEN large", "2000");
    let mut reader = replica.connect();

    // `WAIT` counts the two followers and the external replica.
    expect(&mut client, &[("RENAME large renamed", "OK"), ("INCR old", "2"), ("WAIT 3 0", "3")]);
    expect(&mut reader, &[("GET old", "2"), ("HLEN renamed", "2000"), ("EXISTS large", "0")]);
    assert!(ask(&mut client, "INFO replication").contains("connected_slaves:3"));

    client.ask(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    expect(&mut client, &[("SWAPDB 0 1", "OK"), ("SET new 1", "OK"), ("WAIT 3 0", "3")]);
    assert!(ask(&mut reader, "FUNCTION LIST").contains("numbers"));
    expect(&mut reader, &[("KEYS *", "[new]"), ("SELECT 1", "OK"), ("HLEN renamed", "2000")]);
    expect(&mut client, &[("FLUSHALL", "OK"), ("WAIT 3 0", "3")]);
    expect(&mut reader, &[("DBSIZE", "0"), ("SUBSCRIBE news", "[subscribe news 1]")]);
    expect(&mut client, &[("PUBLISH news hello", "0")]);
    assert_eq!(shown(&reader.reply().unwrap()), "[message news hello]");
    assert_eq!(cluster.count_in_log(leader, "snapshot sent to replica"), 1);

    expect(&mut client, &[("CONFIG SET min-replicas-to-write 3", "OK"), ("SET a 1", "OK")]);
    drop(replica);
    eventually("the replica still counts", || {
        ask(&mut client, "SET a 1").starts_with("NOREPLICAS")
    });
    expect(&mut client, &[("CONFIG SET min-replicas-to-write 2", "OK"), ("SET a 1", "OK")]);
}

/// A node that regains leadership must not resume its old replication stream, which lacks the
/// writes accepted by the intervening leader.
#[test]
fn a_replica_gets_the_writes_of_every_leader() {
    let cluster = start();
    let [leader, next, _] = roles(&cluster);
    connect(&cluster, leader).ask(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    expect(&mut connect(&cluster, leader), &[("RPUSH list first", "1")]);
    let replica = Replica::of(&cluster, leader);
    replica.await_reply("LRANGE list 0 -1", "[first]");
    assert!(ask(&mut replica.connect(), "FUNCTION LIST").contains("numbers"));

    replica.process.signal("-STOP");
    for (node, push, length) in
        [(next, "RPUSH list second", "2"), (leader, "RPUSH list third", "3")]
    {
        let (code, said) = cluster.operate(node, &["transfer", cluster.address(node)]);
        assert_eq!(code, Some(0), "{said}");
        eventually("it does not lead", || roles(&cluster)[0] == node);
        expect(&mut connect(&cluster, node), &[(push, length)]);
    }
    replica.process.signal("-CONT");
    replica.await_reply("LRANGE list 0 -1", "[first second third]");
}

#[test]
fn a_replica_resumes_from_the_change_stream_of_each_leader() {
    let mut cluster = TestCluster::plan(3, None)
        .timeouts(Timeouts::Medium)
        .with(&["--replicated", "--changes-keep", "1h"])
        .begun();
    let [leader, next, last] = roles(&cluster);
    let replica = Replica::of(&cluster, last);
    expect(&mut connect(&cluster, leader), &[("RPUSH list first", "1"), ("WAIT 3 0", "3")]);

    replica.process.signal("-STOP");
    for (node, push, length) in
        [(next, "RPUSH list second", "2"), (leader, "RPUSH list third", "3")]
    {
        let (code, said) = cluster.operate(node, &["transfer", cluster.address(node)]);
        assert_eq!(code, Some(0), "{said}");
        eventually("it does not lead", || roles(&cluster)[0] == node);
        expect(&mut connect(&cluster, node), &[(push, length)]);
    }
    connect(&cluster, leader).ask(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    replica.process.signal("-CONT");
    replica.await_reply("LRANGE list 0 -1", "[first second third]");
    expect(&mut connect(&cluster, leader), &[("RPUSH list fourth", "4"), ("WAIT 3 0", "3")]);
    assert!(ask(&mut replica.connect(), "FUNCTION LIST").contains("numbers"));

    cluster.kill(leader);
    let leads = |node: &usize| ask(&mut connect(&cluster, *node), "ROLE").starts_with("[master");
    eventually("no node leads", || [next, last].iter().any(leads));
    let mut client = connect(&cluster, [next, last].into_iter().find(leads).unwrap());
    expect(&mut client, &[("RPUSH list fifth", "5"), ("WAIT 2 0", "2")]);
    expect(&mut replica.connect(), &[("LRANGE list 0 -1", "[first second third fourth fifth]")]);
    let snapshots = (0..3).map(|node| cluster.count_in_log(node, "snapshot sent to replica"));
    assert_eq!(snapshots.sum::<usize>(), 1);
}
