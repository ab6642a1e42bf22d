//! Tests that absurd lengths in a server's replies cause an error, rather than a large allocation
//! or a panic.

use std::io::{BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

use aryavarth_resp::ReplyDecoder;
use predicates::str::contains;

/// Asserts that `redis-cli` fails with `message` when it is run against a fake server. That server
/// sends the same reply to every regular command, and responds to an inline command with a line
/// that never ends.
fn fails_with(arguments: &str, reply: impl Fn(u16) -> String, message: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let reply = reply(port);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let reply = reply.clone();
            std::thread::spawn(move || {
                while ReplyDecoder::default().read(&mut stream).is_ok() {
                    let _ = stream.get_mut().write_all(reply.as_bytes());
                }
                while stream.get_mut().write_all(&[b'x'; 1000]).is_ok() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        }
    });
    let mut command = crate::redis_cli();
    command.args(arguments.replace("PORT", &port.to_string()).split(' '));
    command.timeout(Duration::from_secs(30)).assert().code(1).stderr(contains(message));
}

#[test]
fn lengths_of_replies_are_checked() {
    for kind in ['$', '*', '%', '='] {
        fails_with("-p PORT GET a", |_| format!("{kind}18446744073709551614\r\n"), "invalid");
    }
}

#[test]
fn ranges_of_slots_are_checked() {
    for range in ["0-18446744073709551615", "9-1"] {
        let nodes = |port| {
            let node = format!("id 127.0.0.1:{port}@1 master - 0 0 1 connected {range}\n");
            format!("${}\r\n{node}\r\n", node.len())
        };
        fails_with("--cluster check 127.0.0.1:PORT", nodes, "Not all 16384 slots");
    }
}

#[test]
fn an_endless_rdb_header_is_rejected() {
    fails_with("-p PORT --rdb -", |_| "+OK\r\n".to_owned(), "SYNC with master failed");
}
