//! Channels, keyspace events and client-side caching in a cluster.

use std::time::Duration;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TestCluster};

/// Messages of each publisher.
const MESSAGES: usize = 500;
/// A node checks its shards several times a second.
const CHECKED: Duration = Duration::from_millis(500);

/// The elements of a message.
fn message(connection: &mut Connection) -> Vec<String> {
    let word = |reply: Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes).unwrap(),
        Reply::Integer(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        other => panic!("{other:?}"),
    };
    match connection.reply().unwrap() {
        Reply::Array(words) => words.into_iter().map(word).collect(),
        other => panic!("no message: {other:?}"),
    }
}

/// A connection to a node that has subscribed to a channel.
fn subscriber(cluster: &TestCluster, node: usize, command: &str, channel: &str) -> Connection {
    let mut connection = Connection::open(cluster.address(node)).unwrap();
    connection.send(&[command, channel]).unwrap();
    assert_eq!(message(&mut connection), [command.to_lowercase().as_str(), channel, "1"]);
    connection
}

/// The node that leads the only shard.
fn leader(cluster: &TestCluster) -> usize {
    let is_leader = |node: &usize| {
        let mut connection = Connection::open(cluster.address(*node)).unwrap();
        matches!(connection.ask(&["SPUBLISH", "orders", "x"]).unwrap(), Reply::Integer(0))
    };
    (0..3).find(is_leader).expect("a node leads the shard")
}

#[test]
fn messages_reach_the_subscribers_of_every_node_in_order() {
    let cluster = TestCluster::start(3, 3);
    let mut subscribers: Vec<Connection> =
        (0..3).map(|node| subscriber(&cluster, node, "SUBSCRIBE", "news")).collect();
    let mut publishers: Vec<Connection> =
        (0..3).map(|node| Connection::open(cluster.address(node)).unwrap()).collect();
    for number in 0..MESSAGES {
        for (node, publisher) in publishers.iter_mut().enumerate() {
            publisher.send(&["PUBLISH", "news", &format!("{node} {number}")]).unwrap();
        }
    }
    for publisher in &mut publishers {
        // Only the subscribers of its own node are counted.
        (0..MESSAGES).for_each(|_| assert_eq!(publisher.reply().unwrap(), Reply::Integer(1)));
    }
    for subscriber in &mut subscribers {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let words = message(subscriber);
            assert_eq!(words[..2], ["message", "news"]);
            let (node, number) = words[2].split_once(' ').unwrap();
            let next = &mut next[node.parse::<usize>().unwrap()];
            assert_eq!(number.parse(), Ok(*next), "a message of node {node} is missing");
            *next += 1;
        }
    }
}

#[test]
fn a_shard_channel_and_the_keys_of_its_shard_move_with_the_leader() {
    let cluster = TestCluster::start(3, 1);
    let old = leader(&cluster);
    let new = (old + 1) % 3;
    let mut orders = subscriber(&cluster, old, "SSUBSCRIBE", "orders");
    let mut elsewhere = Connection::open(cluster.address(new)).unwrap();
    let moved = elsewhere.ask(&["SSUBSCRIBE", "orders"]).unwrap();
    assert!(matches!(&moved, Reply::Error(error) if error.starts_with("MOVED ")), "{moved:?}");
    // A client that caches a key of the shard, and the connection that gets its invalidations.
    let mut invalidations = Connection::open(cluster.address(old)).unwrap();
    let Reply::Integer(id) = invalidations.ask(&["CLIENT", "ID"]).unwrap() else { panic!("no id") };
    invalidations.send(&["SUBSCRIBE", "__redis__:invalidate"]).unwrap();
    assert_eq!(message(&mut invalidations)[0], "subscribe");
    let mut cache = Connection::open(cluster.address(old)).unwrap();
    let tracking = cache.ask(&["CLIENT", "TRACKING", "on", "REDIRECT", &id.to_string()]).unwrap();
    assert_eq!(tracking, Reply::Simple("OK".to_owned()));
    assert_eq!(cache.ask(&["GET", "key"]).unwrap(), Reply::Null);
    std::thread::sleep(CHECKED);
    let (code, said) = cluster.operate(0, &["transfer", "all", &cluster.id(new).to_string()]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(message(&mut orders), ["sunsubscribe", "orders", "0"]);
    assert_eq!(message(&mut invalidations), ["message", "__redis__:invalidate", "nil"]);
    subscriber(&cluster, leader(&cluster), "SSUBSCRIBE", "orders");
}

#[test]
fn a_node_notifies_its_own_clients_of_the_keys_that_it_leads() {
    let cluster = TestCluster::plan(3, 1).with(&["--notify-keyspace-events", "E$x"]).begun();
    let leader = leader(&cluster);
    let mut subscribers: Vec<Connection> =
        (0..3).map(|node| subscriber(&cluster, node, "PSUBSCRIBE", "__keyevent@0__:*")).collect();
    let mut writer = Client::new(cluster.addresses());
    assert!(matches!(writer.ask(&["SET", "key", "value", "PX", "300"]), Outcome::Answered(_)));
    for event in ["set", "expired"] {
        let channel = format!("__keyevent@0__:{event}");
        let reported = message(&mut subscribers[leader]);
        assert_eq!(reported, ["pmessage", "__keyevent@0__:*", channel.as_str(), "key"]);
    }
    for subscriber in &mut subscribers {
        subscriber.send(&["PING"]).unwrap();
        assert_eq!(message(subscriber), ["pong", ""], "no other message came");
    }
}
