//! Tests the Sentinel port, on which every node reports the current leader and notifies subscribers
//! when it changes.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_testkit::{
    Connection, Reply, TestCluster, TimeoutPreset, eventually, free_port, wait_for_value,
};

use crate::replicated::{assert_replies, connect, run_command};

type Fields = BTreeMap<String, String>;

/// A replicated server whose nodes run on one host, each with its own Sentinel port.
struct SentinelCluster {
    cluster: TestCluster,
    sentinels: Vec<String>,
}

impl SentinelCluster {
    fn start(
        count: usize,
        settings: &'static [&'static str],
        timeouts: TimeoutPreset,
    ) -> SentinelCluster {
        let mut cluster =
            TestCluster::new_unstarted(count, None).with_timeouts(timeouts).with_args(settings);
        let host = cluster.address(0).rsplit_once(':').unwrap().0.to_owned();
        let mut sentinels = Vec::new();
        for node in 0..count {
            let port = free_port(&host).to_string();
            cluster.configure(node, &["--replicated", "--sentinel-port", &port]);
            sentinels.push(format!("{host}:{port}"));
        }
        SentinelCluster { cluster: cluster.start_all(), sentinels }
    }

    fn connect(&self, node: usize) -> Connection {
        Connection::open(&self.sentinels[node]).unwrap()
    }

    fn ask(&self, node: usize, words: &[&str]) -> Reply {
        self.connect(node).query(words).unwrap()
    }

    /// Returns the leader according to the Sentinel port of `node`, if it knows one.
    fn named_by(&self, node: usize) -> Option<usize> {
        let reply = self.ask(node, &["SENTINEL", "get-master-addr-by-name", "mymaster"]);
        let address = (reply != Reply::Null).then(|| texts(&reply).join(":"))?;
        Some(self.cluster.addresses().iter().position(|it| *it == address).unwrap())
    }

    /// Waits until all of `nodes` report the same leader from among themselves, and returns that
    /// leader.
    fn await_leader(&self, nodes: &[usize]) -> usize {
        wait_for_value("the nodes name one leader", || {
            let leader = self.named_by(nodes[0]).filter(|leader| nodes.contains(leader))?;
            nodes.iter().all(|node| self.named_by(*node) == Some(leader)).then_some(leader)
        })
    }

    /// Returns the addresses that `SENTINEL <what> mymaster` lists with exactly the given flags.
    fn listed(&self, node: usize, what: &str, flags: &str) -> BTreeSet<String> {
        let Reply::Array(all) = self.ask(node, &["SENTINEL", what, "mymaster"]) else { panic!() };
        let flagged = all.iter().map(fields).filter(|it| it["flags"] == flags);
        flagged.map(|it| format!("{}:{}", it["ip"], it["port"])).collect()
    }

    /// Returns a node's client address in the `HOST PORT` format used by Sentinel events.
    fn words(&self, node: usize) -> String {
        self.cluster.address(node).replace(':', " ")
    }
}

fn texts(reply: &Reply) -> Vec<String> {
    let Reply::Array(items) = reply else { panic!("{reply:?}") };
    let text = |item: &Reply| match item {
        Reply::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        other => panic!("{other:?}"),
    };
    items.iter().map(text).collect()
}

fn fields(reply: &Reply) -> Fields {
    texts(reply).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

/// Discards messages until one satisfies `wanted`. Panics with a connection error if none arrives.
fn await_message(subscriber: &mut Connection, wanted: impl Fn(&str) -> bool) {
    while !wanted(&texts(&subscriber.read_reply().unwrap()).join(" ")) {}
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn subscribers_learn_of_a_new_leader_and_a_lone_node_names_none() {
    let mut watched =
        SentinelCluster::start(3, &["--sentinel-name", "mymaster jobs"], TimeoutPreset::Short);
    // On a busy machine, the leader may change at any time. The test therefore only checks that a
    // killed leader is replaced, and that the last `+switch-master` event names the current leader.
    let mut subscribers: Vec<[Connection; 2]> = Vec::new();
    for node in 0..3 {
        let mut by_name = watched.connect(node);
        let mut by_pattern = watched.connect(node);
        by_name.query(&["SUBSCRIBE", "+switch-master"]).unwrap();
        by_pattern.query(&["PSUBSCRIBE", "[-+]s[dl]*"]).unwrap();
        subscribers.push([by_name, by_pattern]);
    }
    let old = watched.await_leader(&[0, 1, 2]);
    watched.cluster.kill(old);
    let others = [(old + 1) % 3, (old + 2) % 3];
    let new = watched.await_leader(&others);
    let old_words = watched.words(old);
    let new_words = watched.words(new);
    for node in others {
        let [by_name, by_pattern] = &mut subscribers[node];
        for name in ["mymaster", "jobs"] {
            let start = format!("message +switch-master {name} ");
            await_message(by_name, |it| it.starts_with(&start) && it.ends_with(&new_words));
        }
        let replica = format!("slave {} {old_words} @ jobs ", watched.cluster.address(old));
        for channel in ["+slave", "+sdown"] {
            let start = format!("pmessage [-+]s[dl]* {channel} {replica}");
            await_message(by_pattern, |it| it.starts_with(&start));
        }
    }
    eventually("the named leader takes a write", || {
        let leader = watched.cluster.address(watched.await_leader(&others));
        let reply = Connection::open(leader).unwrap().query(&["SET", "key", "value"]);
        reply.is_ok_and(|reply| reply == Reply::Simple("OK".into()))
    });

    let lone = 3 - old - new;
    watched.cluster.signal(new, "-STOP");
    eventually("the lone node finds no quorum", || {
        let reply = watched.ask(lone, &["SENTINEL", "ckquorum", "jobs"]);
        matches!(reply, Reply::Error(error) if error.starts_with("NOQUORUM 1 "))
    });
    assert_eq!(watched.named_by(lone), None);
    let master = fields(&watched.ask(lone, &["SENTINEL", "master", "jobs"]));
    assert_eq!(master["flags"], "s_down,o_down,master,disconnected");
    watched.cluster.signal(new, "-CONT");
    watched.await_leader(&others);
}

#[test]
fn every_node_lists_the_others_also_one_without_a_replica() {
    let watched = SentinelCluster::start(4, &[], TimeoutPreset::Long);
    let all_but = |addresses: &[String], node: usize| -> BTreeSet<String> {
        addresses.iter().filter(|it| **it != addresses[node]).cloned().collect()
    };
    for node in 0..4 {
        eventually("all other Sentinel ports are listed", || {
            watched.listed(node, "sentinels", "sentinel") == all_but(&watched.sentinels, node)
        });
        eventually("all followers are listed", || {
            let followers =
                all_but(&watched.cluster.addresses(), watched.await_leader(&[0, 1, 2, 3]));
            watched.listed(node, "replicas", "slave") == followers
        });
        let master = fields(&watched.ask(node, &["SENTINEL", "master", "mymaster"]));
        assert_eq!(master["num-other-sentinels"], "3");
    }
}

#[test]
fn idle_connections_make_room_and_the_password_is_checked() {
    let settings = &["--sentinel-maxclients", "3", "--sentinel-password", "secret"];
    let mut watched = SentinelCluster::start(1, settings, TimeoutPreset::Long);
    let is_error = |reply: Reply, code| matches!(reply, Reply::Error(it) if it.starts_with(code));
    let mut known = watched.connect(0);
    // Fail to log in often enough that the last few attempts are throttled.
    for _ in 0..5 {
        assert!(is_error(known.query(&["AUTH", "guess"]).unwrap(), "WRONGPASS"));
    }
    assert_eq!(known.query(&["AUTH", "secret"]).unwrap(), Reply::Simple("OK".into()));
    let mut strangers = Vec::new();
    for _ in 0..3 {
        let mut stranger = watched.connect(0);
        assert!(is_error(stranger.query(&["ROLE"]).unwrap(), "NOAUTH"));
        strangers.push(stranger);
    }
    assert_eq!(strangers[0].read_reply().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(known.query(&["PING"]).unwrap(), Reply::Simple("PONG".into()));
    assert_eq!(known.query(&["QUIT"]).unwrap(), Reply::Simple("OK".into()));
    known.read_reply().unwrap_err();
    assert_eq!(watched.cluster.stop(0), Some(0));
}

#[test]
fn other_connections_do_not_push_out_subscribers() {
    let watched = SentinelCluster::start(1, &["--sentinel-maxclients", "4"], TimeoutPreset::Long);
    let subscribe = || {
        let mut subscriber = watched.connect(0);
        subscriber.query(&["SUBSCRIBE", "+switch-master"]).unwrap();
        subscriber
    };
    let mut subscribers = [subscribe(), subscribe(), subscribe()];
    let _silent: Vec<_> = (0..10).map(|_| watched.connect(0)).collect();
    // Connections are accepted in order, so this reply arrives only after the idle connections have
    // been evicted.
    assert_eq!(watched.ask(0, &["PING"]), Reply::Simple("PONG".into()));
    for subscriber in &mut subscribers {
        assert_eq!(texts(&subscriber.query(&["PING"]).unwrap()), ["pong", ""]);
    }
    // Conversely, many subscribers cannot lock out other clients.
    let _more: Vec<_> = (0..10).map(|_| subscribe()).collect();
    assert_eq!(watched.ask(0, &["PING"]), Reply::Simple("PONG".into()));
}

#[test]
fn a_user_with_the_permission_hands_the_leadership_over() {
    const FAILOVER: &str = "SENTINEL FAILOVER mymaster";
    let watched = SentinelCluster::start(3, &[], TimeoutPreset::Long);
    let hand_over = |client: &mut Connection| {
        let old = watched.await_leader(&[0, 1, 2]);
        assert_replies(client, &[(FAILOVER, "OK")]);
        eventually("another node leads", || watched.await_leader(&[0, 1, 2]) != old);
    };
    let pin = format!("CLUSTER TRANSFER ALL {}", watched.cluster.node_id(0));
    assert_replies(&mut connect(&watched.cluster, 0), &[(&pin, "OK")]);
    eventually("the pinned node leads", || watched.await_leader(&[0, 1, 2]) == 0);
    hand_over(&mut watched.connect(0));
    let mut admin = connect(&watched.cluster, 0);
    for line in [
        "ACL SETUSER operator on >right +cluster|transfer",
        "ACL SETUSER application on >right ~* +@all -@admin",
        "CONFIG SET requirepass secret",
    ] {
        assert_replies(&mut admin, &[(line, "OK")]);
    }
    for login in ["PING", "AUTH operator wrong", "AUTH application right"] {
        let mut client = watched.connect(1);
        run_command(&mut client, login);
        assert!(run_command(&mut client, FAILOVER).starts_with("NOPERM"), "{login}");
    }
    assert_replies(&mut admin, &[("CONFIG SET sentinel-password look", "OK")]);
    let mut client = watched.connect(2);
    assert!(run_command(&mut client, "AUTH application right").starts_with("WRONGPASS"));
    assert_replies(&mut client, &[("AUTH look", "OK")]);
    assert!(run_command(&mut client, FAILOVER).starts_with("NOPERM"));
    assert_replies(&mut client, &[("AUTH operator right", "OK")]);
    assert_replies(&mut admin, &[("ACL SETUSER operator off", "OK")]);
    assert!(run_command(&mut client, FAILOVER).starts_with("NOPERM"));
    assert_replies(
        &mut admin,
        &[("ACL SETUSER operator on", "OK"), ("CONFIG SET sentinel-password ", "OK")],
    );
    assert_ne!(watched.await_leader(&[0, 1, 2]), 0, "the pin is released");
    let mut client = watched.connect(1);
    assert_replies(&mut client, &[("AUTH operator right", "OK")]);
    hand_over(&mut client);
}

#[test]
fn a_lone_node_refuses_a_failover() {
    let watched = SentinelCluster::start(1, &[], TimeoutPreset::Long);
    watched.await_leader(&[0]);
    let reply = run_command(&mut watched.connect(0), "SENTINEL FAILOVER mymaster");
    assert!(reply.starts_with("NOGOODSLAVE"), "{reply}");
}

#[test]
fn a_sharded_cluster_has_no_sentinel_port() {
    let mut cluster = TestCluster::new_unstarted(1, 1).with_args(&["--sentinel-port", "26379"]);
    cluster.start_process(0);
    assert_ne!(cluster.await_exit(0), Some(0));
    assert_eq!(
        cluster.count_in_log(0, "only a node of a replicated server"),
        1,
        "{}",
        cluster.log(0)
    );
}

#[test]
fn the_port_has_tls_if_clients_are_sent_to_tls() {
    let mut cluster = TestCluster::new_unstarted(1, None).with_args(&["--replicated"]);
    let directory = tempfile::tempdir().unwrap();
    let host = cluster.address(0).rsplit_once(':').unwrap().0.to_owned();
    let identity = rcgen::generate_simple_self_signed([host.clone()]).unwrap();
    let files = [("cert", identity.cert.pem()), ("key", identity.signing_key.serialize_pem())];
    for (kind, pem) in files {
        let path = directory.path().join(kind);
        std::fs::write(&path, pem).unwrap();
        cluster.configure(0, &[&format!("--tls-{kind}-file"), path.to_str().unwrap()]);
    }
    let data = free_port(&host).to_string();
    let sentinel = free_port(&host).to_string();
    cluster.configure(0, &["--tls-port", &data, "--announce-address", &format!("{host}:{data}")]);
    cluster.configure(0, &["--tls-auth-clients", "no", "--sentinel-port", &sentinel]);
    let _cluster = cluster.start_all();

    let root_cert = Some(identity.cert.pem().into_bytes());
    let certificates = redis::TlsCertificates { client_tls: None, root_cert };
    let client = redis::Client::build_with_tls(format!("rediss://{host}:{sentinel}"), certificates);
    let mut secure = client.unwrap().get_connection().unwrap();
    let named: (String, String) = wait_for_value("the leader is named", || {
        let mut request = redis::cmd("SENTINEL");
        request.arg(&["get-master-addr-by-name", "mymaster"]).query(&mut secure).unwrap()
    });
    assert_eq!(named, (host, data));
}
