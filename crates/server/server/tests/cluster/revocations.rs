//! Tests that revoking a user's access closes that user's connections on every node of a replicated
//! server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::Network;
use aryavarth_testkit::{TIMEOUT, TestCluster, TimeoutPreset, eventually, free_port};

use crate::cluster_wide::{WRONG_PASSWORD_REPLY, change_cluster_config, run_on_node};
use crate::replicated::{assert_replies, connect, leader_and_followers, run_command};
use crate::replicated_users::connect_without_proxying;

const CREATE: &str = "ACL SETUSER bob reset on >pw ~* &* +@all";
/// Ways to keep a connection open. Each entry has the requests to send and the last reply that
/// arrives before the connection goes idle or blocks.
const USES: [(&str, &str); 8] = [
    ("PING", "PONG"),
    ("READONLY\r\nGET a", "$-1"),
    ("SUBSCRIBE news", "news"),
    ("GET a\r\nBLPOP jobs 0", "$-1"),
    ("GET a\r\nCHANGES $ BLOCK 0", "$-1"),
    ("MONITOR", "+OK\r\n+OK"),
    ("READONLY\r\nMONITOR", "+OK\r\n+OK\r\n+OK"),
    ("PSYNC ? -1", "FULLRESYNC"),
];

/// Connects to `address`, sends `text`, and reads until the response contains `awaited`. Returns
/// the stream and the response.
fn open(address: &str, text: &str, awaited: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    let mut answer = String::new();
    let mut part = [0; 4096];
    while !answer.contains(awaited) {
        let length = stream.read(&mut part).unwrap();
        assert!(length > 0, "{text}: {answer}");
        answer += &String::from_utf8_lossy(&part[..length]);
    }
    (stream, answer)
}

fn await_end(mut stream: TcpStream, what: &str) {
    eventually(what, || match stream.read(&mut [0; 1 << 14]) {
        Ok(length) => length == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    });
}

/// Sends an HTTP request to the web console's `/api/session` endpoint and returns the response.
fn console(address: &str, method: &str, headers: &str, body: &str) -> String {
    let request = format!(
        "{method} /api/session HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         {headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    open(address, &request, "}").1
}

#[test]
fn a_revocation_ends_each_kind_of_connection_on_each_node() {
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_args(&["--replicated", "--changes-keep", "1h"]);
    let host = cluster.address(0).rsplit_once(':').unwrap().0.to_owned();
    let admins = [0; 3].map(|_| format!("{host}:{}", free_port(&host)));
    let sentinels = [0; 3].map(|_| free_port(&host).to_string());
    for (node, (admin, sentinel)) in admins.iter().zip(&sentinels).enumerate() {
        cluster.configure(node, &["--admin-address", admin, "--sentinel-port", sentinel]);
    }
    let cluster = cluster.start_all();
    let [leader, follower, other] = leader_and_followers(&cluster);
    for (revocation, uses, status) in [
        ("ACL DELUSER bob", &USES[..], "401"),
        ("ACL SETUSER bob off", &USES[..], "401"),
        ("ACL SETUSER bob -@admin", &USES[5..], "200"),
    ] {
        assert_eq!(change_cluster_config(&cluster, leader, CREATE), "OK");
        let mut streams = Vec::new();
        for (requests, awaited) in uses {
            let text = format!("AUTH bob pw\r\n{requests}\r\n");
            let at = |node| (open(cluster.address(node), &text, awaited).0, requests);
            streams.extend([leader, follower].map(at));
        }
        let login = console(&admins[follower], "POST", "", r#"{"user":"bob","password":"pw"}"#);
        let token = format!("X-Console-Token: {}\r\n", login.rsplit('"').nth(1).unwrap());
        change_cluster_config(&cluster, other, revocation);
        for (stream, requests) in streams {
            await_end(stream, &format!("{requests:?} goes on after {revocation}"));
        }
        assert_eq!(console(&admins[follower], "GET", &token, "").split(' ').nth(1), Some(status));
    }

    // A password change does not disconnect the client that made it, or clients that are served by
    // the leader.
    assert_eq!(change_cluster_config(&cluster, leader, CREATE), "OK");
    let [mut author, mut reader, mut passed] =
        [0; 3].map(|_| connect_without_proxying(&cluster, follower, "bob pw"));
    assert_replies(&mut passed, &[("DEL a", "0")]);
    assert_replies(
        &mut author,
        &[("ACL SETUSER bob resetpass >new", "OK"), ("CONFIG SET hz 5", "OK")],
    );
    eventually("the old password reads at a follower", || reader.query(&["GET", "a"]).is_err());
    assert_replies(&mut passed, &[("ACL DELUSER bob", "1")]);
    assert!(passed.query(&["PING"]).is_err());

    let sentinel = format!("{host}:{}", sentinels[follower]);
    let (subscriber, _) = open(&sentinel, "SUBSCRIBE +switch-master\r\n", "switch");
    assert_eq!(change_cluster_config(&cluster, leader, "CONFIG SET sentinel-password new"), "OK");
    await_end(subscriber, "a client of the Sentinel port stays");
    open(&sentinel, "PING\r\n", "NOAUTH");
    open(&sentinel, "AUTH new\r\n", "+OK");
}

#[test]
fn a_revocation_overtakes_and_cancels_the_long_commands_of_its_user() {
    let cluster = TestCluster::new_unstarted(3, None)
        .with_args(&["--replicated", "--io-threads", "1"])
        .start_all();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut rng = fastrand::Rng::with_seed(1);
    let letters: String = (0..180_000).map(|_| rng.char('a'..='b')).collect();
    let items: Vec<String> = (0..11_000).map(|item| item.to_string()).collect();
    change_cluster_config(&cluster, leader, &format!("JSON.SET doc $ [\"{letters}\"]"));
    change_cluster_config(&cluster, leader, &format!("SADD set {}", items.join(" ")));
    assert_eq!(change_cluster_config(&cluster, leader, CREATE), "OK");

    // Like the leader, a follower reads a large collection on a background thread.
    let mut reader = connect_without_proxying(&cluster, follower, "bob pw");
    eventually("the follower has the set", || run_command(&mut reader, "SCARD set") == "11000");
    assert_eq!(run_command(&mut reader, "SMEMBERS set").split(' ').count(), items.len());

    // Each of these regular expression queries would run for many seconds if it were not cancelled.
    let read = "AUTH bob pw\r\nREADONLY\r\nJSON.GET doc \"$[?(@ =~ 'a[ab]{9000}c')]\"\r\n";
    let at = |node| open(cluster.address(node), read, "+OK\r\n+OK\r\n").0;
    let streams: Vec<TcpStream> = [leader; 30].into_iter().chain([follower; 4]).map(at).collect();
    change_cluster_config(&cluster, follower, "ACL DELUSER bob");
    for mut stream in streams {
        let mut first = [0];
        assert!(stream.read(&mut first).is_err() || first != *b"$", "a read has its result");
    }
    // The revocation freed the user's background threads, so a new long read can run.
    assert_eq!(change_cluster_config(&cluster, leader, CREATE), "OK");
    let mut reader = connect_without_proxying(&cluster, leader, "bob pw");
    eventually("the set is read", || run_command(&mut reader, "SMEMBERS set").starts_with('['));
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_cut_off_keeps_its_users_but_lets_them_change_nothing() {
    let cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_args(&["--replicated"])
        .with_network(Network::new(3))
        .start_all();
    let [leader, follower, other] = leader_and_followers(&cluster);
    assert_eq!(change_cluster_config(&cluster, leader, CREATE), "OK");
    let pairs = [(follower, leader), (follower, other)];
    cluster.network().partition(&pairs);
    let begun = Instant::now();
    assert_eq!(change_cluster_config(&cluster, leader, "ACL SETUSER bob resetpass >new"), "OK");
    // The change may wait two seconds for the unreachable node, in addition to the time needed to
    // commit.
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());

    let mut stale = connect_without_proxying(&cluster, follower, "bob pw");
    assert!(run_command(&mut stale, "ACL SETUSER eve on nopass +@all").starts_with("TRYAGAIN"));
    assert_replies(&mut stale, &[("CONFIG SET admin-hosts a.test", "OK")]);
    // This request is still waiting when the partition heals, and must not take effect.
    stale.send(&["ACL", "SETUSER", "eve"]).unwrap();
    cluster.network().heal(&pairs);
    eventually("the old login stays", || stale.query(&["PING"]).is_err());
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(run_on_node(&cluster, leader, "ACL USERS"), "[bob default]");
    assert_replies(&mut connect(&cluster, follower), &[("AUTH bob pw", WRONG_PASSWORD_REPLY)]);
}
