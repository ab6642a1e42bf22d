//! Tests of the Sentinel port: which node it reports as the leader, its events, and its replies.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::FailedLoginTracker;
use aryavarth_connections::net::socket::Socket;
use aryavarth_node::{ClusterView, SentinelAddresses, ServingStatus};
use aryavarth_resp::OwnedRequest;
use aryavarth_settings::MasterName;
use aryavarth_topology::{
    ClusterId, Incarnation, NewNode, NodeId, Outage, Reachability, ReplicationFactor, ShardCount,
    ShardId, Topology, TopologyChange,
};

use super::connection::{Connection, NextPoll};
use super::events::{Channel, Event, EventPublisher};
use super::overview::{ClusterOverview, Health, Instance};
use super::queries::SentinelQueryHandler;
use super::session::{NextAction, SentinelContext, Session};

const SHARD: ShardId = ShardId(1);

/// Builds one node's view of a three-node cluster, in which node 1 is the only voter and the known
/// leader. `myself` is the ID of the observing node.
fn view(myself: u64) -> ClusterView {
    let node = |id| NewNode {
        id: NodeId(id),
        incarnation: Incarnation(id),
        client: format!("host:700{id}").parse().unwrap(),
        peer: format!("host:1700{id}").parse().unwrap(),
        zone: None,
    };
    let shards = ShardCount::new(1).unwrap();
    let mut topology = Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
    (2..=3).for_each(|id| topology.apply(&TopologyChange::AddNode(node(id))).map(drop).unwrap());
    ClusterView {
        myself: Some(NodeId(myself)),
        topology: Some(Arc::new(topology)),
        leaders: BTreeMap::from([(SHARD, NodeId(1))]),
        ..ClusterView::default()
    }
}

#[test]
fn a_leader_in_doubt_is_not_named() {
    let named = |view: ClusterView, authority| {
        let overview =
            ClusterOverview::from_view(&view, &SentinelAddresses::default(), SHARD, authority);
        let overview = overview.unwrap();
        assert!(overview.master.is_some(), "the last known leader stays listed");
        overview.leader().map(|address| address.port())
    };
    let follows = |node| ServingStatus::Elsewhere(NodeId(node));
    let silent = || BTreeMap::from([(NodeId(1), Reachability::Unreachable)]);
    let outage = || BTreeMap::from([(SHARD, Outage::NoMajority)]);
    assert_eq!(named(view(2), follows(1)), Some(7001));
    assert_eq!(named(view(2), ServingStatus::Absent), Some(7001));
    assert_eq!(named(view(2), ServingStatus::Unsure), None, "an election runs");
    assert_eq!(named(view(1), ServingStatus::Unsure), None, "its lease has ended");
    assert_eq!(named(view(1), ServingStatus::Absent), None, "its own replica has stopped");
    assert_eq!(named(view(2), follows(3)), None, "other nodes know a newer leader");
    for authority in [follows(1), ServingStatus::Absent] {
        assert_eq!(named(ClusterView { nodes: silent(), ..view(2) }, authority), None);
        assert_eq!(named(ClusterView { outages: outage(), ..view(2) }, authority), None);
    }
    // Node 1 receives heartbeats directly, so it ignores the outdated outage report in the health
    // summary.
    let leaders = BTreeMap::from([(SHARD, NodeId(2))]);
    let elected = ClusterView { leaders, outages: outage(), ..view(1) };
    assert_eq!(named(elected, follows(2)), Some(7002));
}

/// Builds an overview of three nodes on ports 1 to 3, with `master` as the last known leader.
fn overview(master: u64, down: &[u64]) -> ClusterOverview {
    let instance = |node: u64| Instance {
        id: aryavarth_topology::NodeName::from_ids(ClusterId(7), NodeId(node)),
        address: format!("h:{node}").parse().unwrap(),
        health: if down.contains(&node) { Health::Down } else { Health::Up },
    };
    ClusterOverview {
        master: Some(instance(master)),
        replicas: (1..=3).filter(|node| *node != master).map(instance).collect(),
        voters: 3,
        reachable_voters: 3 - down.len(),
        ..ClusterOverview::default()
    }
}

#[test]
fn events_follow_a_failover() {
    let mut announcer = EventPublisher::default();
    let mut advance = |master, down: &[u64]| -> Vec<String> {
        let events = announcer
            .update_and_collect_events(&overview(master, down), &MasterName::default_names());
        events.iter().map(|event| format!("{} {}", event.channel.name(), event.message)).collect()
    };
    let replicas = ["+slave slave h:2 h 2 @ mymaster h 1", "+slave slave h:3 h 3 @ mymaster h 1"];
    assert_eq!(advance(1, &[]), replicas);
    assert_eq!(advance(1, &[]), [""; 0]);
    let down = ["+sdown master mymaster h 1", "+odown master mymaster h 1"];
    assert_eq!(advance(1, &[1]), down);
    assert_eq!(advance(1, &[]), ["-sdown master mymaster h 1", "-odown master mymaster h 1"]);
    assert_eq!(advance(1, &[1]), down);
    assert_eq!(advance(2, &[1, 2]), [""; 0], "the new leader does not answer yet");
    let switched = [
        "+switch-master mymaster h 1 h 2",
        "+slave slave h:1 h 1 @ mymaster h 2",
        "+sdown slave h:1 h 1 @ mymaster h 2",
        "+slave slave h:3 h 3 @ mymaster h 2",
    ];
    assert_eq!(advance(2, &[1]), switched);
    assert_eq!(advance(2, &[]), ["-sdown slave h:1 h 1 @ mymaster h 2"]);
}

/// A test fixture that provides the environment for a Sentinel session.
struct Port {
    overview: ClusterOverview,
    names: Vec<MasterName>,
    password: Option<&'static str>,
    failed_logins: FailedLoginTracker,
}

impl Port {
    fn new(overview: ClusterOverview) -> Port {
        let names = MasterName::default_names();
        let failed_logins = FailedLoginTracker::default();
        Port { overview, names, password: None, failed_logins }
    }

    fn env(&self) -> SentinelContext<'_> {
        SentinelContext {
            queries: SentinelQueryHandler { overview: &self.overview, names: &self.names },
            password: self.password,
            failed_logins: &self.failed_logins,
            failovers: None,
            process: "",
            clients: 1,
            now: Duration::from_secs(1),
        }
    }

    /// Runs a command and returns its reply with line breaks replaced by spaces, or "delayed" if it
    /// must wait.
    fn ask(&self, session: &mut Session, line: &str) -> String {
        let request = OwnedRequest::from_arguments(line.split(' ').map(str::as_bytes));
        let mut output = Vec::new();
        match session.run(request.args(), &self.env(), &mut output) {
            NextAction::RepeatAt(_) => "delayed".to_owned(),
            _ => String::from_utf8(output).unwrap().replace("\r\n", " "),
        }
    }

    /// Runs the requests in one session, and asserts that each reply starts with the expected text.
    fn expect(&self, dialogue: &[(&str, &str)]) {
        let mut session = session();
        for (request, beginning) in dialogue {
            let reply = self.ask(&mut session, request);
            assert!(reply.starts_with(beginning), "{request}: {reply}");
        }
    }
}

fn session() -> Session {
    Session::new(9, [127, 0, 0, 1].into())
}

#[test]
fn replies_have_the_form_of_sentinel() {
    Port::new(overview(1, &[3])).expect(&[
        ("AUTH password-of-the-data", "+OK"),
        ("ROLE", "*2 $8 sentinel *1 $8 mymaster "),
        ("sentinel GET-master-addr-by-name mymaster", "*2 $1 h $1 1 "),
        ("SENTINEL get-master-addr-by-name other", "*-1 "),
        ("SENTINEL masters", "*1 *20 $4 name $8 mymaster $2 ip $1 h $4 port $1 1 "),
        ("SENTINEL slaves mymaster", "*2 *18 $4 name $3 h:2 "),
        ("SENTINEL sentinels other", "-ERR No such master with that name"),
        ("SENTINEL ckquorum mymaster", "+OK 2 usable"),
        ("SENTINEL master", "-ERR wrong number of arguments for 'sentinel|master'"),
        ("SENTINEL", "-ERR wrong number of arguments"),
        ("SENTINEL remove mymaster", "-ERR The Sentinel port changes no settings"),
        ("SENTINEL failover other", "-ERR No such master"),
        ("SENTINEL failover", "-ERR wrong number of arguments"),
        ("GET key", "-ERR unknown command 'get'"),
        ("CLIENT SETINFO lib-name x", "+OK"),
        ("CLIENT MAINT_NOTIFICATIONS on", "-ERR unknown subcommand"),
        ("HELLO 4", "-NOPROTO"),
        ("HELLO 3 AUTH alice", "-ERR Syntax error"),
        ("HELLO 3 AUTH alice secret SETNAME me", "%6 $6 server $5 redis "),
        ("CLIENT GETNAME", "$2 me "),
        ("SENTINEL master mymaster", "%10 $4 name "),
        ("SENTINEL get-master-addr-by-name other", "_ "),
        ("SUBSCRIBE a", ">3 $9 subscribe $1 a :1 "),
        ("PING", "+PONG"),
    ]);
    let port = Port::new(overview(1, &[1, 3]));
    port.expect(&[
        ("SENTINEL get-master-addr-by-name mymaster", "*-1 "),
        ("SENTINEL ckquorum mymaster", "-NOQUORUM 1 usable"),
    ]);
    let info = port.ask(&mut session(), "INFO sentinel");
    assert!(info.contains("master0:name=mymaster,status=odown,address=h:1,slaves=2"), "{info}");
    assert!(!info.contains("redis_mode"), "{info}");
    Port::new(ClusterOverview::default()).expect(&[
        ("SENTINEL masters", "*0 "),
        ("SENTINEL master mymaster", "-ERR This node knows no leader"),
        ("SENTINEL myid", "-ERR This node belongs to no cluster"),
    ]);
}

#[test]
fn subscriptions_are_counted_and_limited() {
    let many: String = (0..64).map(|number| format!(" c{number}")).collect();
    Port::new(overview(1, &[])).expect(&[
        ("UNSUBSCRIBE", "*3 $11 unsubscribe $-1 :0 "),
        ("SUBSCRIBE a a", "*3 $9 subscribe $1 a :1 *3 $9 subscribe $1 a :1 "),
        ("PSUBSCRIBE a", "*3 $10 psubscribe $1 a :2 "),
        ("PING", "*2 $4 pong $0  "),
        ("ROLE", "-ERR Can't execute 'role'"),
        (&format!("SUBSCRIBE{many}"), "-ERR The Sentinel port allows 64"),
        (&format!("PSUBSCRIBE {}", "*".repeat(129)), "-ERR The Sentinel port allows 64"),
        ("PUNSUBSCRIBE", "*3 $12 punsubscribe $1 a :1 "),
        ("UNSUBSCRIBE a", "*3 $11 unsubscribe $1 a :0 "),
        ("PING", "+PONG"),
    ]);
}

#[test]
fn a_password_is_required_if_set_and_guesses_are_delayed() {
    let port = Port { password: Some("secret"), ..Port::new(overview(1, &[])) };
    port.expect(&[
        ("SENTINEL masters", "-NOAUTH"),
        ("SUBSCRIBE +switch-master", "-NOAUTH"),
        ("HELLO 3", "-NOAUTH"),
        ("HELLO 3 AUTH default wrong", "-WRONGPASS"),
        ("AUTH alice secret", "-WRONGPASS"),
        ("PING", "-NOAUTH"),
        ("AUTH secret", "+OK"),
        ("SENTINEL get-master-addr-by-name other", "*-1 "),
    ]);
    port.expect(&[
        ("AUTH guess", "-WRONGPASS"),
        ("AUTH secret", "+OK"),
        ("AUTH another", "delayed"),
    ]);
    port.expect(&[("HELLO 2 AUTH default secret", "delayed"), ("PING", "-NOAUTH")]);
}

/// Returns a connection and the client's end of its socket, both non-blocking.
fn connected() -> (Connection, UnixStream) {
    let (ours, client) = UnixStream::pair().unwrap();
    [&ours, &client].iter().for_each(|end| end.set_nonblocking(true).unwrap());
    let socket = Socket::Unix(mio::net::UnixStream::from_std(ours));
    (Connection::new(socket, session(), Duration::ZERO), client)
}

fn serve(connection: &mut Connection, port: &Port) -> NextPoll {
    let mut turns = std::iter::repeat_with(|| connection.process_requests(&port.env()));
    turns.find(|next| !matches!(next, NextPoll::At(_))).unwrap()
}

#[test]
fn a_slow_reader_gets_backpressure_and_loses_no_replies() {
    let port = Port::new(overview(1, &[]));
    let (mut connection, mut client) = connected();
    let requests = "PING\r\n".repeat(1000);
    let mut sent = 0;
    let mut received = Vec::new();
    loop {
        match client.write(&requests.as_bytes()[sent % 6..]) {
            Ok(length) => sent += length,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("{error}"),
        }
        assert_eq!(serve(&mut connection, &port), NextPoll::OnEvent);
        assert!(sent < 64 << 20, "requests are read without a limit");
    }
    loop {
        let before = received.len();
        client.read_to_end(&mut received).unwrap_err();
        if received.len() == before {
            break;
        }
        serve(&mut connection, &port);
    }
    assert!(received == "+PONG\r\n".repeat(sent / 6).as_bytes());
}

#[test]
fn a_long_request_and_unread_events_end_the_connection() {
    let port = Port::new(overview(1, &[]));
    let (mut connection, mut client) = connected();
    let word = format!("$1000\r\n{}\r\n", "x".repeat(1000));
    let _ = client.write(format!("*100\r\n{}", word.repeat(20)).as_bytes()).unwrap();
    assert_eq!(serve(&mut connection, &port), NextPoll::Never);
    let mut reply = [0; 64];
    let length = client.read(&mut reply).unwrap();
    assert_eq!(&reply[..length], b"-ERR Protocol error: too big request\r\n");

    let (mut connection, mut client) = connected();
    client.write_all(b"PSUBSCRIBE *\r\n").unwrap();
    serve(&mut connection, &port);
    let events = [Event { channel: Channel::NewReplica, message: "x".repeat(1000) }];
    let accepted = (0..100_000).take_while(|_| connection.publish(&events)).count();
    assert!((60..100_000).contains(&accepted), "{accepted}");
}
