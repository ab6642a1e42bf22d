//! Tests pub/sub in a cluster, with concurrent publishers on all nodes.

use aryavarth_testkit::{Connection, Reply, TestCluster};

/// Number of messages that each publisher sends.
const MESSAGES: usize = 500;

/// Reads the next pub/sub message and returns its elements as strings.
fn message(connection: &mut Connection) -> Vec<String> {
    let word = |reply: Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes).unwrap(),
        Reply::Integer(number) => number.to_string(),
        other => panic!("{other:?}"),
    };
    match connection.read_reply().unwrap() {
        Reply::Array(words) => words.into_iter().map(word).collect(),
        other => panic!("no message: {other:?}"),
    }
}

/// Opens a connection to `node` and subscribes it to `channel`.
fn subscriber(cluster: &TestCluster, node: usize, channel: &str) -> Connection {
    let mut connection = Connection::open(cluster.address(node)).unwrap();
    connection.send(&["SUBSCRIBE", channel]).unwrap();
    assert_eq!(message(&mut connection), ["subscribe", channel, "1"]);
    connection
}

#[test]
fn messages_reach_the_subscribers_of_every_node_in_order() {
    let cluster = TestCluster::start(3, 3);
    let mut subscribers: Vec<Connection> =
        (0..3).map(|node| subscriber(&cluster, node, "news")).collect();
    let mut publishers: Vec<Connection> =
        (0..3).map(|node| Connection::open(cluster.address(node)).unwrap()).collect();
    for number in 0..MESSAGES {
        for (node, publisher) in publishers.iter_mut().enumerate() {
            publisher.send(&["PUBLISH", "news", &format!("{node} {number}")]).unwrap();
        }
    }
    for publisher in &mut publishers {
        // `PUBLISH` counts only the subscribers on the publisher's own node.
        (0..MESSAGES).for_each(|_| assert_eq!(publisher.read_reply().unwrap(), Reply::Integer(1)));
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
