//! Tests that the server survives when many clients request messages and replies but never read
//! them.

use std::io::Write;
use std::time::Duration;

use aryavarth_resp::{Value, cmd};

use super::process::{Server, words};

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn unread_messages_and_replies_leave_the_server_alive() {
    let mut server = Server::start(&[]);
    let watch = server.watch();
    let mut publisher = server.connect();
    let long = vec![b'x'; 5 << 20];

    let mut silent = Vec::new();
    for protocol in ["2", "3"] {
        let mut patterns = server.connect();
        patterns.ask(&words("HELLO").arg(protocol));
        let names = (1..2000).map(|length| format!("{}*", "n".repeat(length)));
        let request = names.fold(cmd("PSUBSCRIBE"), |request, name| request.arg(name));
        patterns.stream().write_all(&request.packed()).unwrap();
        silent.push(patterns);
        for name in ["SUBSCRIBE", "SSUBSCRIBE"] {
            for _ in 0..200 {
                let mut client = server.connect();
                client.ask(&words("HELLO").arg(protocol));
                client.ask(&cmd(name).arg("n".repeat(3000)));
                silent.push(client);
            }
        }
        let mut monitor = server.connect();
        monitor.ask(&cmd("MONITOR"));
        silent.push(monitor);
    }
    for name in ["PUBLISH", "SPUBLISH"] {
        for _ in 0..8 {
            let reply = publisher.ask(&cmd(name).arg("n".repeat(3000)).arg(&long));
            assert!(matches!(reply, Some(Value::Integer(_))), "{name}: {reply:?}");
        }
    }
    drop(silent);

    publisher.ask(&cmd("SET").arg("long").arg(&long));
    let mut silent = Vec::new();
    for _ in 0..200 {
        let client = server.connect();
        // Each client requests about 100 MB of replies and reads none of them.
        let _ = client.stream().write_all(&cmd("GET").arg("long").packed().repeat(20));
        silent.push(client);
    }
    std::thread::sleep(Duration::from_secs(1));
    assert!(server.is_running());
    watch.assert_undisturbed();
}

/// Pub/sub messages and events are buffered until the script that produced them finishes, so that
/// buffer must be bounded.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn what_a_script_holds_back_is_limited() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    let mut subscriber = server.connect();
    subscriber.ask(&words("SUBSCRIBE news"));
    let scripts = [
        "local text = ('x'):rep(1e7) for i = 1, 400 do redis.call('PUBLISH', 'news', text) end",
        "local key = ('k'):rep(6e4) redis.call('HSET', key, 'a', ('x'):rep(1e4), 'b', 0) \
         for i = 1, 1e5 do redis.call('HSET', key, 'b', i) end",
    ];
    for script in scripts {
        client.stream().set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let reply = format!("{:?}", client.ask(&cmd("EVAL").arg(script).arg("0")));
        assert!(server.is_running(), "{script}: {}", server.log());
        // The buffered messages may cause the client to be disconnected, in which case there is no
        // reply.
        assert!(reply.contains("maxmemory-clients") || reply == "None", "{script}: {reply}");
        client = server.connect();
    }
}
