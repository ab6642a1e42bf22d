//! Tests how client activity appears in the server log: administrative commands, slow commands and
//! latency spikes.

use std::time::Instant;

use aryavarth_testkit::{Reply, TestServer};
use serde_json::{Value, json};

use super::process::{Server, parse_command};

/// Returns the values of `fields` for every JSON log line whose message is `message`.
fn lines(server: &Server, message: &str, fields: &[&str]) -> Vec<Value> {
    let log = server.log();
    let all = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let found = all.filter(|line| line["message"] == message);
    found.map(|line| fields.iter().map(|field| line[field].clone()).collect()).collect()
}

#[test]
fn changes_are_logged_with_their_author_and_without_passwords() {
    let server = Server::start(&["--log-format", "json", "--slowlog-log-slower-than", "0"]);
    let mut client = server.connect();
    for command in [
        "ACL SETUSER alice on >hunter1 ~app:* +@all",
        "AUTH alice hunter1",
        "CONFIG GET timeout",
        "CONFIG SET timeout 500 requirepass hunter2",
        "CONFIG SET requirpass hunter3",
        "ACL SETUSER bob on hunter4",
        // `CONFIG REWRITE` fails in a background job, because the server has no configuration file.
        "CONFIG REWRITE",
        "MULTI",
        "ACL DELUSER bob",
        "EXEC",
    ] {
        client.query(&parse_command(command)).unwrap();
    }
    assert_eq!(
        lines(&server, "administrative command", &["user", "command", "arguments", "outcome"]),
        [
            json!(["default", "acl|setuser", "alice on (redacted) ~app:* +@all", "ok"]),
            json!(["alice", "config|set", "timeout 500 requirepass (redacted)", "ok"]),
            json!(["alice", "config|set", null, "failed"]),
            json!(["alice", "acl|setuser", null, "failed"]),
            json!(["alice", "config|rewrite", null, "failed"]),
            json!(["alice", "acl|deluser", "bob", "ok"]),
        ]
    );
    let address = json!([client.stream().local_addr().unwrap().to_string()]);
    assert_eq!(lines(&server, "administrative command", &["address"]), vec![address; 6]);
    assert!(!server.log().contains("hunter"), "{}", server.log());
}

#[test]
fn slow_commands_are_logged_without_arguments_and_at_a_limited_rate() {
    let server = Server::start(&["--log-format", "json", "--slowlog-log-slower-than", "0"]);
    let mut client = server.connect();
    let began = Instant::now();
    client.query(&parse_command("SET hidden-key hidden-value")).unwrap();
    for _ in 0..200 {
        client.query(&parse_command("MEMORY USAGE hidden-key")).unwrap();
    }
    client.query(&parse_command("CONFIG SET timeout 500")).unwrap();
    let slow = lines(&server, "slow command", &["command", "user", "address", "slowlog"]);
    let address = client.stream().local_addr().unwrap().to_string();
    assert_eq!(slow[0], json!(["set", "default", address, 0]));
    assert_eq!(slow[1], json!(["memory|usage", "default", address, 1]));
    assert!((10..=10 + began.elapsed().as_secs() as usize / 10).contains(&slow.len()), "{slow:?}");
    assert_eq!(lines(&server, "administrative command", &["command"]), [json!(["config|set"])]);
    assert!(!server.log().contains("hidden"), "{}", server.log());
}

#[test]
fn latency_spikes_are_logged() {
    let server = Server::start(&["--log-format", "json", "--latency-monitor-threshold", "1"]);
    let mut client = server.connect();
    client.query(&parse_command("EVAL for\ti=1,5e6\tdo\tend 0")).unwrap();
    let spikes = lines(&server, "latency spike", &["event", "milliseconds"]);
    assert!(spikes.iter().any(|it| it[0] == "command" && it[1].as_u64() >= Some(1)), "{spikes:?}");
}

#[test]
fn renamed_commands_leave_neither_passwords_nor_their_new_names() {
    let setup = TestServer::new().set("slowlog-log-slower-than", 0);
    std::fs::create_dir(setup.store_path()).unwrap();
    let renames = ["AUTH", "HELLO", "CONFIG", "ACL", "SET"]
        .map(|name| format!("--rename-command {name} hidden-{name}"));
    let link = setup.path().join("redis-server");
    let as_redis = format!(r#"ln -s "$0" {0}; exec {0} "$@""#, link.display());
    let server = setup.start_with_shell_prelude(&as_redis, &renames.each_ref().map(String::as_str));
    let mut client = server.client();
    let mut monitor = server.client();
    monitor.query(&["MONITOR"]).unwrap();
    for line in [
        "hidden-ACL SETUSER alice on >hunter1 ~* +@all",
        "hidden-CONFIG SET masterauth hunter2",
        "hidden-AUTH alice hunter1",
        "hidden-HELLO 2 AUTH alice hunter1",
        "hidden-SET last 1",
    ] {
        let reply = client.query(&Vec::from_iter(line.split(' '))).unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    let mut shown = flat(&client.query(&["SLOWLOG", "GET", "100"]).unwrap());
    assert!(shown.contains("config SET masterauth (redacted)"), "{shown}");
    while !shown.ends_with(r#""last" "1""#) {
        shown += &flat(&monitor.read_reply().unwrap());
    }
    assert!(!shown.contains("hunter") && !shown.contains("hidden"), "{shown}");
}

/// Flattens a reply into a single string, with its string elements separated by spaces.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => Vec::from_iter(items.iter().map(flat)).join(" "),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Simple(text) => text.clone(),
        _ => String::new(),
    }
}
