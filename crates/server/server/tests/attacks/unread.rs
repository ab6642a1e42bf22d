//! Tests that the server survives when many clients request messages and replies but never read
//! them.

use std::io::Write;
use std::time::Duration;

use aryavarth_resp::{Value, cmd};

use super::process::{Server, parse_command};

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn unread_messages_and_replies_leave_the_server_alive() {
    let mut server = Server::start(&[]);
    let watch = server.start_latency_probe();
    let mut publisher = server.connect();
    let long = vec![b'x'; 5 << 20];

    let mut silent = Vec::new();
    for protocol in ["2", "3"] {
        let mut patterns = server.connect();
        patterns.query(&parse_command("HELLO").arg(protocol));
        let names = (1..2000).map(|length| format!("{}*", "n".repeat(length)));
        let request = names.fold(cmd("PSUBSCRIBE"), |request, name| request.arg(name));
        patterns.stream().write_all(&request.to_resp_bytes()).unwrap();
        silent.push(patterns);
        for name in ["SUBSCRIBE", "SSUBSCRIBE"] {
            for _ in 0..200 {
                let mut client = server.connect();
                client.query(&parse_command("HELLO").arg(protocol));
                client.query(&cmd(name).arg("n".repeat(3000)));
                silent.push(client);
            }
        }
        let mut monitor = server.connect();
        monitor.query(&cmd("MONITOR"));
        silent.push(monitor);
    }
    for name in ["PUBLISH", "SPUBLISH"] {
        for _ in 0..8 {
            let reply = publisher.query(&cmd(name).arg("n".repeat(3000)).arg(&long));
            assert!(matches!(reply, Some(Value::Integer(_))), "{name}: {reply:?}");
        }
    }
    drop(silent);

    publisher.query(&cmd("SET").arg("long").arg(&long));
    let mut silent = Vec::new();
    for _ in 0..200 {
        let client = server.connect();
        // Each client requests about 100 MB of replies and reads none of them.
        let _ = client.stream().write_all(&cmd("GET").arg("long").to_resp_bytes().repeat(20));
        silent.push(client);
    }
    std::thread::sleep(Duration::from_secs(1));
    assert!(server.is_running());
    watch.assert_low_latency();
}

/// Pub/sub messages and events are buffered until the script that produced them finishes, so that
/// buffer must be bounded.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn messages_buffered_by_a_script_are_limited() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    let mut subscriber = server.connect();
    subscriber.query(&parse_command("SUBSCRIBE news"));
    let scripts = [
        "local text = ('x'):rep(1e7) for i = 1, 400 do redis.call('PUBLISH', 'news', text) end",
        "local key = ('k'):rep(6e4) redis.call('HSET', key, 'a', ('x'):rep(1e4), 'b', 0) \
         for i = 1, 1e5 do redis.call('HSET', key, 'b', i) end",
    ];
    for script in scripts {
        client.stream().set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let reply = format!("{:?}", client.query(&cmd("EVAL").arg(script).arg("0")));
        assert!(server.is_running(), "{script}: {}", server.log());
        // The buffered messages may cause the client to be disconnected, in which case there is no
        // reply.
        assert!(reply.contains("maxmemory-clients") || reply == "None", "{script}: {reply}");
        client = server.connect();
    }
}
