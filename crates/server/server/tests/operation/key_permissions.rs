//! Tests that a user can never see the value of a key that it may not read, even through commands
//! that take no key argument.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use aryavarth_testkit::eventually;

use super::service::{Service, assert_reply};

const SECRET: &str = "hidden-value";
/// Commands that are skipped because they would disrupt the test or erase the secret value that it
/// looks for.
const DISRUPTIVE: [&str; 9] = [
    "shutdown",
    "flushall",
    "flushdb",
    "reset",
    "replicaof",
    "slaveof",
    "slowlog|reset",
    "client|kill",
    "replacedata",
];
const ARGUMENTS: [&str; 9] =
    ["", "0", "*", "-1", "? -1", "other", "OBJECT other", "BEGIN 0", "NEXT"];
const SHOWING: [&str; 6] = ["changes", "dumpdata", "monitor", "psync", "slowlog|get", "sync"];

/// A connection on which a user has sent one command with various arguments, and the bytes received
/// so far.
struct Probe {
    command: String,
    stream: TcpStream,
    received: Vec<u8>,
}

impl Probe {
    fn send(service: &Service, user: &str, command: &str) -> Probe {
        let mut stream = service.connect();
        assert_reply(
            &mut stream,
            &format!("AUTH {user} x\r\nREPLCONF capa eof\r\n"),
            "+OK\r\n+OK\r\n",
        );
        let requests = ARGUMENTS.map(|it| format!("{} {it}\r\n", command.replace('|', " ")));
        // Repeat the last request, because `DUMPDATA NEXT` may return nothing at first.
        let requests = requests.concat() + &requests[ARGUMENTS.len() - 1].repeat(8);
        stream.write_all(requests.as_bytes()).unwrap();
        stream.set_nonblocking(true).unwrap();
        Probe { command: command.to_owned(), stream, received: Vec::new() }
    }

    fn has_seen_secret(&mut self) -> bool {
        // The socket is nonblocking, so this read is expected to end with `WouldBlock`.
        let _ = self.stream.read_to_end(&mut self.received);
        memchr::memmem::find(&self.received, SECRET.as_bytes()).is_some()
    }
}

fn seeing(probes: &mut [Probe]) -> BTreeSet<String> {
    probes.iter_mut().filter_map(|it| it.has_seen_secret().then(|| it.command.clone())).collect()
}

#[test]
fn no_command_shows_a_value_to_a_user_that_may_not_read_it() {
    let service = Service::start(&[
        ("changes-keep", "1h"),
        ("slowlog-log-slower-than", "0"),
        ("slowlog-max-len", "100000"),
        ("durability", "os"),
    ]);
    let mut operator = service.connect();
    let limited = [("app", "~app:*"), ("writer", "%W~*"), ("tenant", "~* db=1"), ("keyless", "")];
    for (user, keys) in limited.into_iter().chain([("reader", "%R~*")]) {
        assert_reply(
            &mut operator,
            &format!("ACL SETUSER {user} on >x +@all &* {keys}\r\n"),
            "+OK\r\n",
        );
    }
    let mut write = || assert_reply(&mut operator, &format!("SET other {SECRET}\r\n"), "+OK\r\n");
    write();
    let mut probes = Vec::new();
    for (user, _) in limited {
        probes.extend(SHOWING.map(|command| Probe::send(&service, user, command)));
    }
    let mut client = redis::Client::open(("127.0.0.1", service.port)).unwrap();
    let mut all: Vec<String> = redis::cmd("COMMAND").arg("LIST").query(&mut client).unwrap();
    all.retain(|command| !DISRUPTIVE.contains(&command.as_str()));
    probes.extend(all.iter().map(|command| Probe::send(&service, "app", command)));
    // Start the authorized clients last. Once they have seen the value, the unauthorized ones have
    // had enough time to see it too if it leaked.
    let mut allowed = SHOWING.map(|command| Probe::send(&service, "reader", command));
    eventually("a reader of all keys sees the value", || {
        write();
        seeing(&mut allowed).len() == SHOWING.len()
    });
    assert_eq!(seeing(&mut probes), BTreeSet::new());
}

#[test]
fn the_usual_users_of_replicas_and_sentinels_need_no_key_pattern() {
    let service = Service::start(&[]);
    for (rules, request, reply) in [
        ("+psync +replconf +ping", "PSYNC ? -1", "+"),
        ("allchannels +multi +slaveof +exec", "SLAVEOF host 1", "+"),
        ("+changes (~app:* +get)", "CHANGES 0", "$"),
        ("~app:* +psync", "PSYNC ? -1", "$"),
        ("~app:* +@all", "REPLICAOF host 1", "$"),
        ("%R~* +@all", "REPLACEDATA BEGIN", "$"),
    ] {
        let requests = format!("ACL SETUSER u reset {rules}\r\nACL DRYRUN u {request}\r\n");
        assert_reply(&mut service.connect(), &requests, &format!("+OK\r\n{reply}"));
    }
}
