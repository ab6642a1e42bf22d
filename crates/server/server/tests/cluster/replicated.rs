//! Tests the replicated server, in which every node behaves like the same standalone Redis.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use aryavarth_testkit::{Connection, Reply, TIMEOUT, TestCluster, TimeoutPreset, eventually};

use crate::load::LoadGenerator;

const REPLICATED: &[&str] = &["--replicated"];

pub fn start() -> TestCluster {
    start_with(TimeoutPreset::Long)
}

pub fn start_with(timeouts: TimeoutPreset) -> TestCluster {
    TestCluster::new_unstarted(3, None).with_timeouts(timeouts).with_args(REPLICATED).start_all()
}

/// Starts a replicated server whose script time limit is so high that no script reaches it.
pub fn start_without_script_timeout() -> TestCluster {
    TestCluster::new_unstarted(3, None)
        .with_args(&["--replicated", "--busy-reply-threshold", "3600000"])
        .start_all()
}

pub fn connect(cluster: &TestCluster, node: usize) -> Connection {
    Connection::open(cluster.address(node)).unwrap()
}

/// Formats a reply as a single line of text.
pub fn reply_text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(reply_text).collect::<Vec<_>>().join(" "))
        }
        other => panic!("not RESP2: {other:?}"),
    }
}

/// Sends a command given as space-separated arguments, and returns the reply as text.
pub fn run_command(connection: &mut Connection, line: &str) -> String {
    reply_text(&connection.query(&line.split(' ').collect::<Vec<_>>()).unwrap())
}

#[track_caller]
pub fn assert_replies(connection: &mut Connection, steps: &[(&str, &str)]) {
    for (line, expected) in steps {
        assert_eq!(run_command(connection, line), *expected, "{line}");
    }
}

/// Waits for a leader, and returns its node index followed by those of the two followers.
pub fn leader_and_followers(cluster: &TestCluster) -> [usize; 3] {
    let leads =
        |node: &usize| run_command(&mut connect(cluster, *node), "ROLE").starts_with("[master");
    let mut leader = None;
    eventually("no node leads", || {
        leader = (0..3).find(leads);
        leader.is_some()
    });
    [0, 1, 2].map(|next| (leader.unwrap() + next) % 3)
}

#[track_caller]
fn assert_closed(connection: &mut Connection) {
    let error = connection.read_reply().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn info_counts_the_links_and_the_traffic_between_nodes() {
    const LENGTH: u64 = 1 << 20;
    let cluster = start();
    cluster.await_healthy();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let field = |node, name| connect(&cluster, node).info_field(name).parse::<u64>().unwrap();
    assert_eq!(field(leader, "cluster_connections"), 2);
    connect(&cluster, leader).call(&[b"SET", b"key", &vec![b'x'; LENGTH as usize]]);
    eventually("the leader has sent the value to both followers", || {
        field(leader, "total_net_repl_output_bytes") > 2 * LENGTH
    });
    eventually("a follower has received the value", || {
        field(follower, "total_net_repl_input_bytes") > LENGTH
    });
    assert!(field(follower, "total_net_repl_output_bytes") < LENGTH);
}

#[test]
fn each_node_takes_the_commands_of_a_single_server() {
    let cluster = start();
    let [leader, ..] = leader_and_followers(&cluster);
    for node in 0..3 {
        let mut one = connect(&cluster, node);
        let mut other = connect(&cluster, (node + 1) % 3);
        use_any_keys(&mut one, &mut other);
        use_databases(&mut one);
        wait_and_subscribe(&mut one, &mut other);
        let role = run_command(&mut one, "ROLE");
        let host_and_port = cluster.address(leader).replace(':', " ");
        let expected =
            if node == leader { "[master".into() } else { format!("[slave {host_and_port} ") };
        assert!(role.starts_with(&expected), "{role}");
        assert_eq!(
            run_command(&mut one, "INFO replication").contains("role:master"),
            node == leader
        );
        assert!(run_command(&mut one, "INFO cluster").contains("cluster_enabled:0"));
        assert_replies(
            &mut one,
            &[("CLUSTER SLOTS", "ERR This instance has cluster support disabled")],
        );
    }
    assert_eq!(cluster.status(0).unwrap()["shards"].as_array().unwrap().len(), 2);
}

fn use_any_keys(one: &mut Connection, other: &mut Connection) {
    assert_replies(
        one,
        &[
            ("MSET a 1 b 2 weight:x 2 weight:y 1", "OK"),
            ("RENAME b c", "OK"),
            ("RPUSH list x y", "2"),
            ("SORT list BY weight:* GET # GET weight:*", "[y 1 x 2]"),
            ("EVAL return(redis.call('incrby','a',redis.call('get','c'))) 0", "3"),
            ("DBSIZE", "5"),
            ("SCAN 0 MATCH l* COUNT 1000", "[0 [list]]"),
            ("WATCH a c", "OK"),
        ],
    );
    assert_replies(other, &[("INCR c", "3")]);
    assert_replies(one, &[("MULTI", "OK"), ("INCR a", "QUEUED"), ("EXEC", "nil")]);
    let flush =
        [("MULTI", "OK"), ("FLUSHALL", "QUEUED"), ("SET d 4", "QUEUED"), ("EXEC", "[OK OK]")];
    assert_replies(one, &flush);
    assert_replies(other, &[("KEYS *", "[d]")]);
}

fn use_databases(one: &mut Connection) {
    let fields: String = (0..2000).map(|field| format!(" field:{field} {field}")).collect();
    assert_replies(
        one,
        &[
            ("SELECT 3", "OK"),
            (&format!("HSET large{fields}"), "2000"),
            ("SET d 5 EX 1000", "OK"),
            ("SWAPDB 0 3", "OK"),
            ("KEYS *", "[d]"),
            ("MGET d large", "[4 nil]"),
            ("SELECT 0", "OK"),
            ("PERSIST d", "1"),
            ("HINCRBY large field:1999 1", "2000"),
            ("FLUSHALL", "OK"),
        ],
    );
}

fn wait_and_subscribe(one: &mut Connection, other: &mut Connection) {
    other.send(&["BLPOP", "first", "second", "0"]).unwrap();
    assert_replies(one, &[("RPUSH second job", "1")]);
    assert_eq!(reply_text(&other.read_reply().unwrap()), "[second job]");
    assert_replies(other, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    assert_replies(one, &[("PUBLISH news hello", "1"), ("PUBSUB NUMSUB news", "[news 1]")]);
    assert_eq!(reply_text(&other.read_reply().unwrap()), "[message news hello]");
    assert_replies(other, &[("UNSUBSCRIBE", "[unsubscribe news 0]")]);
}

#[test]
fn a_follower_proxies_session_state_and_large_payloads() {
    let cluster = start();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut direct = connect(&cluster, leader);
    let mut passed = connect(&cluster, follower);
    assert_replies(
        &mut passed,
        &[("CLIENT SETNAME ann", "OK"), ("SELECT 2", "OK"), ("SET a 1", "OK")],
    );
    assert!(run_command(&mut direct, "CLIENT LIST").contains("name=ann"));
    assert!(run_command(&mut passed, "SHUTDOWN").contains("on a new connection"));

    assert_replies(
        &mut direct,
        &[("SELECT 2", "OK"), ("GET a", "1"), ("ACL SETUSER bob on >pw +acl", "OK")],
    );
    assert_replies(
        &mut connect(&cluster, follower),
        &[("AUTH bob pw", "OK"), ("ACL WHOAMI", "bob")],
    );

    let long = "v".repeat(3 << 20);
    assert_replies(
        &mut connect(&cluster, follower),
        &[("SELECT 2", "OK"), (&format!("SET long {long}"), "OK")],
    );
    let mut stalled = connect(&cluster, follower);
    stalled.send_all(&[vec![vec!["SELECT", "2"]], vec![vec!["GET", "long"]; 10]].concat()).unwrap();
    assert!(run_command(&mut passed, "GET long") == long);
    stalled.read_reply().unwrap();
    assert!((0..10).all(|_| reply_text(&stalled.read_reply().unwrap()) == long));

    // A client that half-closes its connection still receives all replies.
    let mut raw = TcpStream::connect(cluster.address(follower)).unwrap();
    raw.write_all(b"INCR n\r\nINCR n\r\n").and_then(|()| raw.shutdown(Shutdown::Write)).unwrap();
    let mut replies = String::new();
    raw.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":1\r\n:2\r\n");

    // A blocked client that disconnects must stop waiting, so that no element is popped for it.
    passed.send(&["BLPOP", "jobs", "0"]).unwrap();
    let mut are_blocked = |count| {
        run_command(&mut direct, "INFO clients").contains(&format!("blocked_clients:{count}"))
    };
    eventually("the client does not wait", || are_blocked(1));
    drop(passed);
    eventually("the client still waits", || are_blocked(0));

    assert_replies(&mut direct, &[("CONFIG SET requirepass new", "OK")]);
    assert_replies(
        &mut connect(&cluster, follower),
        &[("GET n", "NOAUTH Authentication required.")],
    );
    assert_replies(&mut connect(&cluster, follower), &[("AUTH new", "OK"), ("GET n", "2")]);
}

#[test]
fn a_deposed_leader_closes_the_connections_of_its_clients() {
    let cluster = start();
    let [leader, follower, next] = leader_and_followers(&cluster);
    let mut clients = [leader, leader, leader, follower].map(|node| connect(&cluster, node));
    assert_replies(&mut clients[0], &[("PING", "PONG")]);
    assert_replies(&mut clients[1], &[("SUBSCRIBE news", "[subscribe news 1]")]);
    assert_replies(&mut clients[2], &[("SET a 1", "OK")]);
    clients[2].send(&["BLPOP", "jobs", "0"]).unwrap();
    eventually("no client waits", || {
        connect(&cluster, leader).info_field("blocked_clients") == "1"
    });
    assert_replies(&mut clients[3], &[("WATCH a", "OK")]);
    let (code, said) = cluster.run_cluster_command(leader, &["transfer", cluster.address(next)]);
    assert_eq!(code, Some(0), "{said}");
    clients.iter_mut().for_each(assert_closed);
    assert_eq!(leader_and_followers(&cluster)[0], next);
    assert_replies(&mut connect(&cluster, leader), &[("INCR a", "2")]);
}

#[test]
fn after_shutdown_has_returned_another_node_leads() {
    let cluster = start();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut stopping = connect(&cluster, leader);
    // Send a write so that the follower opens its link to the leader that is about to stop. With
    // that link open, the follower could proxy the next client to the old leader immediately.
    assert_replies(&mut connect(&cluster, follower), &[("SET a 1", "OK")]);
    let mut next = connect(&cluster, follower);
    cluster.allow_exit(leader);
    stopping.send(&["SHUTDOWN"]).unwrap();
    assert_closed(&mut stopping);
    let (_, port) = cluster.address(leader).rsplit_once(':').unwrap();
    assert!(!run_command(&mut next, "ROLE").contains(&format!(" {port} connect")));
    assert_replies(&mut connect(&cluster, follower), &[("INCR a", "2")]);
}

#[test]
fn no_write_is_lost_when_the_leader_is_killed_or_paused() {
    let mut cluster = start_with(TimeoutPreset::Medium);
    let load = LoadGenerator::start(&cluster);
    load.await_replies(200);
    let [leader, ..] = leader_and_followers(&cluster);
    cluster.kill(leader);
    load.await_replies(200);
    cluster.start_node(leader);
    cluster.await_healthy();
    let [leader, ..] = leader_and_followers(&cluster);
    cluster.signal(leader, "-STOP");
    load.wait_for_writes_to_all_keys(TIMEOUT);
    cluster.signal(leader, "-CONT");
    load.await_replies(200);
    load.stop_and_verify(&cluster);
}

#[test]
fn a_follower_reads_its_own_copy_until_the_client_writes() {
    let settings = &["--replicated", "--replica-reads", "local", "--replica-max-staleness", "0s"];
    let cluster = TestCluster::new_unstarted(3, None).with_args(settings).start_all();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut direct = connect(&cluster, leader);
    let mut local = connect(&cluster, follower);
    assert_replies(&mut direct, &[("MSET a 1 b 2", "OK")]);
    assert_replies(&mut local, &[("MGET a b", "[1 2]"), ("DBSIZE", "2")]);
    assert!(!run_command(&mut direct, "INFO commandstats").contains("mget"));
    assert_replies(&mut local, &[("INCR a", "2"), ("MGET a b", "[2 2]")]);
    assert!(run_command(&mut direct, "INFO commandstats").contains("mget"));
    assert_replies(&mut connect(&cluster, follower), &[("CONFIG SET timeout 77", "OK")]);
    assert_replies(&mut direct, &[("CONFIG GET timeout", "[timeout 77]")]);
}

/// Continues a `SCAN`, adding the results to `keys`, and returns the next cursor. `calls` is the
/// maximum number of `SCAN` commands to send.
fn scan(
    at: &mut Connection,
    mut cursor: String,
    calls: usize,
    keys: &mut BTreeSet<String>,
) -> String {
    for _ in 0..calls {
        let reply = run_command(at, &format!("SCAN {cursor} COUNT 50")).replace(['[', ']'], "");
        let mut words = reply.split_whitespace().map(str::to_owned);
        cursor = words.next().unwrap();
        keys.extend(words);
        if cursor == "0" {
            break;
        }
    }
    cursor
}

#[test]
fn a_scan_returns_every_key_though_other_nodes_continue_it() {
    let cluster = TestCluster::new_unstarted(3, None)
        .with_args(&["--replicated", "--replica-reads", "local"])
        .start_all();
    let [leader, follower, next] = leader_and_followers(&cluster);
    let pairs: String = (0..500).map(|key| format!(" key:{key} 1")).collect();
    assert_replies(&mut connect(&cluster, leader), &[(&format!("MSET{pairs}"), "OK")]);
    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for node in [follower, leader, next, follower, leader] {
        cursor = scan(&mut connect(&cluster, node), cursor, 1, &mut keys);
    }
    // Use a loose lower bound, because the server's internal keys count toward `COUNT` but are not
    // returned.
    assert!(keys.len() > 200, "the scan began again: {} keys", keys.len());

    let mut reader = connect(&cluster, follower);
    let refusal = "ERR invalid cursor: another node has returned it";
    assert_replies(&mut reader, &[("READONLY", "OK"), (&format!("SCAN {cursor}"), refusal)]);

    assert_eq!(
        cluster.run_cluster_command(leader, &["transfer", cluster.address(next)]).0,
        Some(0)
    );
    assert_eq!(scan(&mut connect(&cluster, next), cursor, 100, &mut keys), "0");
    assert_eq!(keys.len(), 500);
}

#[test]
fn a_proxied_client_keeps_its_id_and_gains_no_permissions() {
    let mut cluster = start();
    let [leader, follower, _] = leader_and_followers(&cluster);
    let mut passed = connect(&cluster, follower);
    let greeting = run_command(&mut passed, "HELLO 2");
    let id = run_command(&mut passed, "CLIENT ID");
    assert!(greeting.contains(&format!(" id {id} ")), "{greeting}, then {id}");

    // Configure passwords that only the follower knows.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "user default on >secret ~* +@all\nuser reader on >pw ~* +get").unwrap();
    cluster.kill(follower);
    cluster.configure(follower, &["--aclfile", file.path().to_str().unwrap()]);
    cluster.start_node(follower);
    for login in ["AUTH unknown wrong", "AUTH default wrong", "AUTH reader pw"] {
        let mut client = connect(&cluster, follower);
        run_command(&mut client, login);
        // Ignore errors, because the server may already have closed the connection.
        let _ = client.query(&["GET", "a"]).and_then(|_| client.query(&["SET", "a", "1"]));
        assert_replies(&mut connect(&cluster, leader), &[("GET a", "nil")]);
    }
    assert_replies(&mut connect(&cluster, follower), &[("AUTH secret", "OK"), ("SET a 1", "OK")]);
}

#[test]
fn a_single_server_becomes_replicated_and_then_sharded() {
    let mut cluster = TestCluster::new_unstarted(3, None).with_args(REPLICATED);
    let single = cluster.start_standalone(0, &[]);
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    let mut connection = connect(&cluster, 0);
    connection.query(&["FUNCTION", "LOAD", library]).unwrap();
    assert_replies(&mut connection, &[("MSET a 1 b 2", "OK")]);
    drop(single);

    cluster = cluster.start_all();
    assert_replies(&mut connect(&cluster, 2), &[("MGET a b", "[1 2]"), ("FCALL one 0", "1")]);
    let (code, said) = cluster.run_cluster_command(0, &["enable-sharding"]);
    assert!(code != Some(0) && said.contains("with --cluster instead"), "{said}");

    cluster = cluster.with_args(&[]);
    for node in 0..3 {
        assert_eq!(cluster.stop(node), Some(0));
        cluster.start_node(node);
        cluster.await_healthy();
    }
    assert_eq!(cluster.run_cluster_command(0, &["enable-sharding"]).0, Some(0));
    cluster.await_shards(3);
    cluster.await_healthy();
    assert_eq!(cluster.cli_command(1, &["get", "b"]).output().unwrap().stdout, b"2\n");

    cluster = cluster.with_args(REPLICATED);
    cluster.kill(2);
    cluster.start_process(2);
    assert_ne!(cluster.await_exit(2), Some(0));
    assert!(cluster.count_in_log(2, "the cluster is sharded: start this node with --cluster") > 0);
}

#[test]
fn a_backup_is_made_and_restored_through_a_follower() {
    let cluster = start();
    let [_, follower, _] = leader_and_followers(&cluster);
    let mut connection = connect(&cluster, follower);
    assert_replies(&mut connection, &[("MSET a 1 b 2", "OK")]);
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    let run = |words: &[&str]| {
        let ended = cluster.cli_command(follower, words).output().unwrap();
        assert!(ended.status.success(), "{ended:?}");
    };
    run(&["backup", &backup]);
    assert_replies(&mut connection, &[("MSET a 3 c 4", "OK")]);
    run(&["restore", "--replace", &backup]);
    assert_replies(&mut connection, &[("MGET a b c", "[1 2 nil]")]);
}

#[test]
fn a_script_is_killed_through_the_follower_at_which_it_began() {
    let cluster = start_without_script_timeout();
    let [_, follower, _] = leader_and_followers(&cluster);
    let endless = vec!["EVAL_RO", "while true do end", "1", "key"];
    // A script that is sent on its own runs on the follower, whereas a script inside a transaction
    // runs on the leader.
    for requests in [vec![endless.clone()], vec![vec!["MULTI"], endless, vec!["EXEC"]]] {
        let mut client = connect(&cluster, follower);
        assert_replies(&mut client, &[("READONLY", "OK")]);
        client.send_all(&requests).unwrap();
        eventually("no kill", || {
            run_command(&mut connect(&cluster, follower), "SCRIPT KILL") == "OK"
        });
        let replies: String =
            requests.iter().map(|_| reply_text(&client.read_reply().unwrap())).collect();
        assert!(replies.contains("killed by user"), "{replies}");
    }
}

#[test]
fn an_interrupted_replacement_continues_beside_the_rdb_file_of_the_old_store() {
    let mut cluster = TestCluster::new_unstarted(3, None).with_args(REPLICATED);
    cluster.configure(2, &["--save", "3600 1"]);
    let mut cluster = cluster.start_all();
    let old_id = cluster.node_id(2);
    let directory = cluster.store_path(2);
    assert_eq!(cluster.stop(2), Some(0));
    assert!(directory.join("dump.rdb").exists());
    // Recreate the directory state of a node that was killed just after it moved its store aside.
    let identity_file = directory.join("cluster.toml");
    let text = std::fs::read_to_string(&identity_file).unwrap();
    let text = text.replace("\"member\"", "\"replacing\"");
    let text = text.replace("incarnation =", "incarnation = \"1\"\nformer_incarnation =");
    std::fs::write(identity_file, text).unwrap();
    let aside = directory.join(format!("damaged-node-{old_id}"));
    std::fs::create_dir(&aside).unwrap();
    std::fs::rename(directory.join("segments"), aside.join("segments")).unwrap();
    cluster.start_node(2);
    cluster.await_healthy();
    assert_ne!(cluster.node_id(2), old_id);
}

#[test]
fn save_writes_the_rdb_file_of_a_node_without_save_points() {
    let cluster = TestCluster::new_unstarted(3, None).with_args(REPLICATED).start_all();
    assert_replies(&mut connect(&cluster, 0), &[("SET saved-key 1", "OK"), ("SAVE", "OK")]);
    let files =
        (0..3).filter_map(|node| std::fs::read(cluster.store_path(node).join("dump.rdb")).ok());
    assert_eq!(files.filter(|file| file.starts_with(b"REDIS")).count(), 1);
}

#[test]
fn a_server_that_has_shared_its_directory_replicates_its_own_data() {
    let mut cluster = TestCluster::new_unstarted(3, None).with_args(REPLICATED);
    for name in ["dump.rdb", "other.rdb"] {
        let _single = cluster.start_standalone(0, &["--dbfilename", name, "--appendonly", "no"]);
        assert_replies(&mut connect(&cluster, 0), &[(&format!("SETNX owner {name}"), "1")]);
    }
    cluster = cluster.start_all();
    assert_replies(&mut connect(&cluster, 2), &[("GET owner", "dump.rdb")]);
}
