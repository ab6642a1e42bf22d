//! Tests with malicious or misbehaving clients. The memory they can tie up must be bounded,
//! disallowed requests must be rejected with a clear error, and other clients must be unaffected.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aryavarth::disk::sim::SimDisk;
use aryavarth_connections::clients::ConnectionEvent;
use aryavarth_server::{Server, start_with_disk};
use aryavarth_settings::Config;
use aryavarth_testkit::{TIMEOUT, TestServer, eventually, quick_or_full};
use aryavarth_topology::sealed;
use aryavarth_types::types::ValueType;

use crate::embedded::InProcessServer;

// --- Test server and client helpers ---

struct Host {
    embedded: InProcessServer,
    disk: Arc<SimDisk>,
}

impl Host {
    fn start(settings: &[(&str, &str)]) -> Host {
        let setup =
            TestServer::new().set("dir", "/store").set("durability", "os").set_all(settings);
        let disk = Arc::new(SimDisk::new());
        let embedded = InProcessServer::start_with_launcher(setup, |config, sources| {
            start_with_disk(disk.clone(), config, sources)
        });
        Host { embedded, disk }
    }

    fn server(&self) -> &Arc<Server> {
        self.embedded.server()
    }

    fn client(&self) -> Client {
        Client { stream: self.embedded.connect_raw() }
    }

    /// Returns a client with a long read timeout, for requests that take seconds even on an idle
    /// machine.
    fn patient_client(&self) -> Client {
        let client = self.client();
        client.stream.set_read_timeout(Some(5 * TIMEOUT)).unwrap();
        client
    }

    /// Waits until the given predicate holds for the server.
    fn wait_until(&self, what: &str, is_so: impl Fn(&Server) -> bool) {
        eventually(what, || is_so(self.server()));
    }

    /// Asserts that a new, well-behaved client is served promptly.
    fn assert_undisturbed(&self) {
        let begun = Instant::now();
        let mut client = self.client();
        assert_eq!(client.ask(b"SET other 1\r\nGET other\r\n", 12), "+OK\r\n$1\r\n1\r\n");
        aryavarth_testkit::assert_low_latency(begun.elapsed());
    }
}

struct Client {
    stream: UnixStream,
}

impl Client {
    fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    fn read(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Sends `bytes` and reads exactly `length` bytes of the response.
    fn ask(&mut self, bytes: &[u8], length: usize) -> String {
        self.send(bytes);
        String::from_utf8(self.read(length)).unwrap()
    }

    /// Reads and returns everything until the server closes the connection.
    fn rest(&mut self) -> String {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}"),
        }
        String::from_utf8(bytes).unwrap()
    }

    /// Sends `bytes` repeatedly until a write fails or blocks for a second, and returns the error
    /// kind.
    fn send_for_ever(&mut self, bytes: &[u8]) -> ErrorKind {
        self.stream.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
        loop {
            if let Err(error) = self.stream.write_all(bytes) {
                return error.kind();
            }
        }
    }
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).bytes());
        bytes.extend(*word);
        bytes.extend(b"\r\n");
    }
    bytes
}

// --- Malformed and large values ---

#[test]
fn a_malformed_stored_value_is_not_restored() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let refused = "-ERR Bad data format\r\n";
    // This list payload contains one item fewer than its header claims.
    let list =
        sealed::encode_restore_payload(b"list", b"\x02\0\0\0\x01a\x01", ValueType::List.tag());
    // Forge the record that points to a large collection's elements. If `RESTORE` accepted it, the
    // client could read another key's elements.
    let root = sealed::encode_restore_payload(b"ab", b"\x01ab12345678", ValueType::List.root_tag());
    for payload in [list, root] {
        let restore = request(&[b"RESTORE", b"ab", b"0", &payload]);
        assert_eq!(client.ask(&restore, refused.len()), refused);
    }
    host.assert_undisturbed();
}

#[test]
fn a_value_is_read_once_however_often_its_key_is_given() {
    const TIMES: usize = 200_000;
    let host = Host::start(&[]);
    let mut client = host.patient_client();
    let long = vec![b'1'; 16 << 20];
    assert_eq!(client.ask(&request(&[b"SET", b"k", &long]), 5), "+OK\r\n");
    let repeated = |command: &[&[u8]]| {
        let words = command.iter().copied().chain(std::iter::repeat_n(&b"k"[..], TIMES));
        request(&words.collect::<Vec<_>>())
    };
    let before = host.disk.bytes_read();
    assert_eq!(client.ask(&repeated(&[b"EXISTS"]), 9), format!(":{TIMES}\r\n"));
    let length = format!(":{}\r\n", long.len());
    assert_eq!(client.ask(&repeated(&[b"BITOP", b"XOR", b"d"]), length.len()), length);
    assert_eq!(client.ask(&repeated(&[b"DEL"]), 4), ":1\r\n");
    let times_read = (host.disk.bytes_read() - before) / long.len() as u64;
    assert!((1..20).contains(&times_read), "{times_read}");
}

// --- Clients that do not read their replies ---

#[test]
fn a_client_that_never_reads_gets_backpressure() {
    let host = Host::start(&[("client-output-buffer-limit", "normal 16mb 4mb 60")]);
    let mut client = host.client();
    client.send(&request(&[b"SET", b"large", &[b'x'; 64 << 10]]));
    client.read(5);
    let gets = request(&[b"GET", b"large"]).repeat(100);
    client.send(&gets);
    host.wait_until("a stall", |server| server.data.client_memory().total_bytes() > 4 << 20);
    let kind = client.send_for_ever(&gets);
    assert!(matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut), "{kind}");
    let taken = host.server().data.client_memory().total_bytes();
    assert!((3 << 20..10 << 20).contains(&taken), "{taken} bytes are kept for it");
    host.assert_undisturbed();
    drop(client);
    host.wait_until("its end", |server| server.clients.count() == 0);
    host.wait_until("its memory given back", |server| {
        server.data.client_memory().total_bytes() == 0
    });
}

#[test]
fn a_client_that_resumes_reading_gets_all_replies() {
    let host = Host::start(&[("client-output-buffer-limit", "normal 16mb 4mb 60")]);
    let mut client = host.client();
    client.send(&request(&[b"SET", b"large", &[b'x'; 64 << 10]]));
    client.read(5);
    let mut writer = client.stream.try_clone().unwrap();
    let gets = request(&[b"GET", b"large"]).repeat(400);
    let sender = std::thread::spawn(move || writer.write_all(&gets).unwrap());
    host.wait_until("a stall", |server| server.data.client_memory().total_bytes() > 4 << 20);
    std::thread::sleep(Duration::from_millis(300));
    assert!(host.server().data.client_memory().total_bytes() < 10 << 20);
    let reply = [&b"$65536\r\n"[..], &[b'x'; 64 << 10], b"\r\n"].concat();
    for number in 0..400 {
        assert!(client.read(reply.len()) == reply, "reply {number}");
    }
    sender.join().unwrap();
}

/// Many client libraries send a whole pipeline before they read any reply.
#[test]
fn a_long_pipeline_is_answered_though_the_client_reads_only_at_its_end() {
    let host = Host::start(&[]);
    let mut client = host.client();
    client.send(&request(&[b"SET", b"k", &[b'x'; 4 << 10]]));
    client.read(5);
    client.stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    client.send(&request(&[b"GET", b"k"]).repeat(25_000));
    let reply = [&b"$4096\r\n"[..], &[b'x'; 4 << 10], b"\r\n"].concat();
    for number in 0..25_000 {
        assert!(client.read(reply.len()) == reply, "reply {number}");
    }
}

/// This test covers only a client that has stopped reading altogether. A slow reader must stay
/// connected, which one of the worker's unit tests checks in simulated time.
#[test]
fn a_client_that_reads_nothing_for_too_long_is_disconnected() {
    // Backpressure pauses the requests before the soft limit is reached, so that limit alone would
    // never close the connection.
    let host = Host::start(&[("client-output-buffer-limit", "normal 4mb 3mb 1")]);
    let mut silent = host.client();
    silent.send(&request(&[b"SET", b"large", &[b'x'; 64 << 10]]));
    silent.read(5);
    silent.send(&request(&[b"GET", b"large"]).repeat(400));
    host.wait_until("its end", |server| server.clients.count() == 0);
    drop(silent);
    let mut other = host.client();
    other.send(b"INFO stats\r\nQUIT\r\n");
    let figures = other.rest();
    assert!(figures.contains("client_output_buffer_limit_disconnections:1\r\n"), "{figures}");
}

// --- Subscribers that do not read their messages ---

#[test]
fn a_subscriber_that_reads_nothing_is_closed_and_the_others_get_everything() {
    const SUBSCRIBERS: usize = 50;
    let host =
        Host::start(&[("client-output-buffer-limit", "pubsub 2mb 0 0"), ("io-threads", "2")]);
    let subscribe = || {
        let confirmed = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
        let mut client = host.client();
        client.send(&request(&[b"SUBSCRIBE", b"news"]));
        assert_eq!(client.read(confirmed.len()), confirmed);
        client
    };
    let silent = subscribe();
    let mut readers: Vec<Client> = (0..SUBSCRIBERS).map(|_| subscribe()).collect();
    let mut publisher = host.client();
    // Publish in small rounds, so that the reading subscribers keep up and stay well below the
    // limit.
    for round in 0..40 {
        let messages = (0..16).map(|number| format!("{:08}", 16 * round + number).repeat(1 << 10));
        let messages: Vec<String> = messages.collect();
        let mut expected = Vec::new();
        for message in &messages {
            publisher.send(&request(&[b"PUBLISH", b"news", message.as_bytes()]));
            let receivers = publisher.read(5);
            assert!(receivers == b":51\r\n" || receivers == b":50\r\n", "{receivers:?}");
            expected.extend(request(&[b"message", b"news", message.as_bytes()]));
        }
        for reader in &mut readers {
            assert!(reader.read(expected.len()) == expected, "round {round}");
        }
    }
    let others = SUBSCRIBERS + 1;
    host.wait_until("the end of the silent one", |server| server.clients.count() == others);
    assert_eq!(host.server().clients.event_count(ConnectionEvent::OverOutputLimit), 1);
    host.assert_undisturbed();
    drop(silent);
}

#[test]
fn names_of_channels_count_towards_the_memory_of_clients() {
    let host = Host::start(&[("maxmemory-clients", "4mb")]);
    let mut client = host.client();
    for number in 0..1000 {
        let name = format!("{number:08}").repeat(1 << 13);
        // The server may close the connection at any point in this loop.
        if client.stream.write_all(&request(&[b"SUBSCRIBE", name.as_bytes()])).is_err() {
            break;
        }
        let mut confirmed = vec![0; name.len()];
        if client.stream.read_exact(&mut confirmed).is_err() {
            break;
        }
    }
    host.wait_until("its end", |server| server.clients.count() == 0);
    assert_eq!(host.server().clients.event_count(ConnectionEvent::Evicted), 1);
    host.wait_until("its memory given back", |server| {
        server.data.client_memory().total_bytes() == 0
    });
}

#[test]
fn a_reply_beyond_the_hard_limit_ends_the_connection() {
    let host = Host::start(&[("client-output-buffer-limit", "normal 4mb 2mb 60")]);
    let mut client = host.client();
    client.send(&request(&[b"SET", b"large", &[b'x'; 64 << 10]]));
    client.read(5);
    let words: Vec<&[u8]> = [&b"MGET"[..]].into_iter().chain([&b"large"[..]; 500]).collect();
    client.send(&request(&words));
    assert!(client.rest().len() < 32 << 20);
    assert_eq!(host.server().clients.event_count(ConnectionEvent::OverOutputLimit), 1);
    host.assert_undisturbed();
}

#[test]
fn deep_pipelines_are_answered_in_full() {
    let depth = quick_or_full(30_000, 200_000);
    for durability in ["os", "always"] {
        let host = Host::start(&[("durability", durability)]);
        let mut client = host.client();
        client.send(&request(&[b"INCR", b"counter"]).repeat(depth));
        let expected: String = (1..=depth).map(|number| format!(":{number}\r\n")).collect();
        let got = client.read(expected.len());
        assert!(got == expected.as_bytes(), "{durability}");
    }
}

#[test]
fn info_works_after_a_write_in_a_pipeline_or_transaction() {
    let host = Host::start(&[]);
    for bytes in [
        &b"SET key 1\r\nINFO everything\r\nPING\r\nQUIT\r\n"[..],
        b"MULTI\r\nSET key 1\r\nINFO\r\nEXEC\r\nPING\r\nQUIT\r\n",
    ] {
        let mut client = host.client();
        client.send(bytes);
        let said = client.rest();
        assert!(said.contains("# Persistence\r\n") && said.ends_with("+PONG\r\n+OK\r\n"), "{said}");
    }
}

// --- Incomplete and oversized requests ---

#[test]
fn an_incomplete_request_is_not_executed() {
    let host = Host::start(&[]);
    let whole = request(&[b"SET", b"key", b"value"]);
    for length in 1..whole.len() {
        host.client().send(&whole[..length]);
    }
    let sent: u64 = (1..whole.len() as u64).sum();
    host.wait_until("their bytes", |server| server.clients.traffic().received >= sent);
    host.wait_until("their end", |server| server.clients.count() == 0);
    assert_eq!(host.server().data.store_for_tests().len(), 0);
    host.wait_until("their memory given back", |server| {
        server.data.client_memory().total_bytes() == 0
    });
}

#[test]
fn bytes_may_come_one_by_one() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let bytes = [&request(&[b"SET", b"key", b"a\r\nb"])[..], b"GET key\r\n", b"PING\r\n"].concat();
    for byte in bytes {
        client.send(&[byte]);
        std::thread::sleep(Duration::from_micros(200));
    }
    assert_eq!(client.read(22), b"+OK\r\n$4\r\na\r\nb\r\n+PONG\r\n"[..22]);
}

#[test]
fn declared_lengths_are_not_preallocated() {
    let host = Host::start(&[]);
    let announced: [&[u8]; 3] =
        [b"*1048576\r\n", b"*2\r\n$3\r\nGET\r\n$536870912\r\n", b"*3\r\n$536870912\r\nabc"];
    let mut clients: Vec<Client> = (0..60).map(|_| host.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(announced[number % announced.len()]);
    }
    host.wait_until("their bytes", |server| server.clients.traffic().received >= 60 * 10);
    std::thread::sleep(Duration::from_millis(100));
    let taken = host.server().data.client_memory().total_bytes();
    assert!(taken < 60 * (2 << 20), "{taken}");
    host.assert_undisturbed();
}

#[test]
fn oversized_and_malformed_requests_are_rejected_early() {
    let host = Host::start(&[]);
    for (bytes, refusal) in [
        (&b"*1048577\r\n"[..], "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b"*1\r\n$-7\r\n", "invalid bulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"GET \"a\r\n", "unbalanced quotes in request"),
    ] {
        let mut client = host.client();
        client.send(bytes);
        let said = client.rest();
        assert_eq!(said, format!("-ERR Protocol error: {refusal}\r\n"), "{}", bytes.escape_ascii());
    }
    let mut client = host.client();
    // Ignore write errors, because the server may reject the request before all of it is sent.
    let _ = client.stream.write_all(&[b'x'; (64 << 10) + 1]);
    assert_eq!(client.rest(), "-ERR Protocol error: too big inline request\r\n");
    host.assert_undisturbed();
}

#[test]
fn a_request_may_have_a_million_arguments() {
    let host = Host::start(&[]);
    let mut client = host.patient_client();
    let words = |count: usize| {
        let head: [&[u8]; 2] = [b"DEL", b"other"];
        let words: Vec<&[u8]> = head.into_iter().chain((2..count).map(|_| &b"x"[..])).collect();
        request(&words)
    };
    host.assert_undisturbed();
    assert_eq!(client.ask(&words(1 << 20), 4), ":1\r\n");
    assert_eq!(client.ask(b"PING\r\n", 7), "+PONG\r\n");
    let taken = host.server().data.client_memory().total_bytes();
    assert!(taken < 4 << 20, "{taken} bytes are kept after it");
}

#[test]
fn requests_beyond_the_query_buffer_limit_end_the_connection() {
    let host = Host::start(&[("client-query-buffer-limit", "1mb")]);
    let mut client = host.client();
    let large = request(&[b"SET", b"large", &[b'x'; 8 << 20]]);
    assert!(client.stream.write_all(&large).is_err());
    assert_eq!(client.rest(), "");
    host.wait_until("its end", |server| server.clients.count() == 0);
    assert_eq!(host.server().clients.event_count(ConnectionEvent::OverQueryLimit), 1);
    assert_eq!(host.server().data.store_for_tests().len(), 0);
    host.assert_undisturbed();
}

// --- Many clients and idle clients ---

#[test]
fn one_client_too_many_is_refused_with_the_reason() {
    let host = Host::start(&[("maxclients", "10")]);
    let mut clients: Vec<Client> = (0..10).map(|_| host.client()).collect();
    for client in &mut clients {
        assert_eq!(client.ask(b"PING\r\n", 7), "+PONG\r\n");
    }
    assert_eq!(host.client().rest(), "-ERR max number of clients reached\r\n");
    assert_eq!(clients[0].ask(b"PING\r\n", 7), "+PONG\r\n");
    clients.pop();
    host.wait_until("room", |server| server.clients.count() == 9);
    assert_eq!(host.client().ask(b"PING\r\n", 7), "+PONG\r\n");
}

#[test]
fn two_thousand_idle_clients_take_no_buffers() {
    let host = Host::start(&[]);
    let mut clients: Vec<Client> = Vec::new();
    for number in 0..2000 {
        clients.push(host.client());
        // Let the server catch up periodically, so that the listen backlog does not overflow.
        if number % 100 == 0 {
            host.wait_until("them", |server| server.clients.count() > number);
        }
    }
    host.wait_until("all of them", |server| server.clients.count() == 2000);
    for client in &mut clients {
        assert_eq!(client.ask(b"PING\r\n", 7), "+PONG\r\n");
    }
    let taken = host.server().data.client_memory().total_bytes();
    assert!(taken < 2000 * 512, "{taken} bytes are kept for them");
    host.assert_undisturbed();
    drop(clients);
    host.wait_until("their end", |server| server.clients.count() == 0);
}

#[test]
fn a_client_that_does_not_log_in_is_disconnected() {
    assert_eq!(Config::default().auth_timeout.0, Duration::from_secs(60));
    let host = Host::start(&[("requirepass", "secret")]);
    let mut known = host.client();
    assert_eq!(known.ask(b"AUTH secret\r\n", 5), "+OK\r\n");
    // An unauthenticated client may not declare a large bulk length.
    let mut greedy = host.client();
    greedy.send(b"*1\r\n$16385\r\n");
    assert_eq!(greedy.rest(), "-ERR Protocol error: unauthenticated bulk length\r\n");
    let begun = Instant::now();
    let mut silent = host.client();
    let mut chatty = host.client();
    assert_eq!(chatty.ask(b"PING\r\n", 7), "-NOAUTH");
    assert_eq!(known.ask(b"CONFIG SET auth-timeout 300ms\r\n", 5), "+OK\r\n");
    eventually("requests do not keep it open", || chatty.stream.write_all(b"PING\r\n").is_err());
    assert!(begun.elapsed() >= Duration::from_millis(100));
    assert_eq!(silent.rest(), "");
    assert_eq!(known.ask(b"PING\r\n", 7), "+PONG\r\n");
}

#[test]
fn a_delayed_login_does_not_extend_the_time_to_log_in() {
    let host = Host::start(&[("requirepass", "secret")]);
    let mut known = host.client();
    assert_eq!(known.ask(b"AUTH secret\r\n", 5), "+OK\r\n");
    let mut guesser = host.client();
    // The throttling delays for these failed logins add up to half an hour.
    guesser.send(&b"AUTH guess\r\n".repeat(2000));
    assert_eq!(guesser.read(10), b"-WRONGPASS");
    assert_eq!(known.ask(b"CONFIG SET auth-timeout 100ms\r\n", 5), "+OK\r\n");
    host.wait_until("the guesser is closed", |server| server.clients.count() == 1);
}

#[test]
fn statistics_keep_no_long_text_of_a_client() {
    let host = Host::start(&[]);
    let mut client = host.embedded.client();
    for length in ["3", "100000"] {
        let script = "error({err = string.rep('X', ARGV[1]) .. ' why'})";
        client.query(&["EVAL", script, "0", length]).unwrap();
    }
    // An overlong user name must be rejected, because `SLOWLOG` and the server log keep copies of
    // it.
    client.query(&["ACL", "SETUSER", &"u".repeat(1025)]).unwrap();
    assert_eq!(host.server().acl.usernames().len(), 1);
    let errors = Vec::from_iter(host.server().stats.error_counts());
    assert!(errors == [("ERR".to_owned(), 2), ("XXX".to_owned(), 1)]);
}

#[test]
fn names_are_bounded_and_so_is_what_is_copied_of_them() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let long = [b'n'; 1025];
    let refusal = "-ERR names of clients have at most 1024 bytes\r\n";
    for command in [
        &[&b"CLIENT"[..], b"SETNAME", &long][..],
        &[b"CLIENT", b"SETINFO", b"LIB-NAME", &long],
        &[b"HELLO", b"3", b"SETNAME", &long],
    ] {
        assert_eq!(client.ask(&request(command), refusal.len()), refusal);
    }
    assert_eq!(client.ask(&request(&[b"CLIENT", b"SETNAME", &long[1..]]), 5), "+OK\r\n");
    // `ACL LOG` stores a description of the client with each denied command.
    assert_eq!(
        client.ask(b"ACL SETUSER joe on nopass +ping +acl|log\r\nAUTH joe x\r\n", 10),
        "+OK\r\n+OK\r\n"
    );
    let denied = request(&[b"GET", &[b'k'; 60 << 10]]).repeat(200);
    let reply = "-NOPERM User joe has no permissions to run the 'get' command\r\n";
    assert_eq!(client.ask(&denied, reply.len() * 200), reply.repeat(200));
    let kept: usize = {
        let log = host.server().acl.log();
        log.entries().map(|entry| entry.client_info.len() + entry.object.len()).sum()
    };
    assert!(kept < 128 * 6000, "{kept} bytes are kept");
}

#[test]
fn watched_keys_cost_time_and_memory_by_their_number_only() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let keys: Vec<Vec<u8>> = (0..100_000).map(|key| format!("key:{key}").into_bytes()).collect();
    let words = std::iter::once(&b"WATCH"[..]).chain(keys.iter().map(Vec::as_slice));
    let watch = request(&words.collect::<Vec<_>>());
    // This would time out if the server searched all watched keys linearly for each new one.
    client.ask(&watch, 5);
    // Watch the same keys again, which requires a lookup for each of them.
    client.ask(&watch, 5);
    host.wait_until("their memory", |server| {
        server.data.client_memory().total_bytes() > 100_000 * 100
    });
    assert_eq!(client.ask(b"UNWATCH\r\n", 5), "+OK\r\n");
    host.wait_until("their end", |server| server.data.client_memory().total_bytes() < 1 << 20);
    host.assert_undisturbed();
}

#[test]
fn watched_keys_are_bounded_as_queries_are() {
    let host = Host::start(&[("client-query-buffer-limit", "1mb")]);
    let mut client = host.client();
    let watch =
        |number: u32| request(&[b"WATCH", &[&number.to_le_bytes()[..], &[b'k'; 50_000]].concat()]);
    let all: Vec<u8> = (0..40).flat_map(watch).collect();
    // Ignore write errors, because the server may close the connection before everything is sent.
    let _ = client.stream.write_all(&all);
    let answers = client.rest();
    assert!(answers.len() / 5 < 25, "it is closed before it watches all");
    host.assert_undisturbed();
}

#[test]
fn unauthenticated_clients_hold_little_memory() {
    let host = Host::start(&[("requirepass", "secret")]);
    let mut clients: Vec<Client> = (0..50).map(|_| host.client()).collect();
    for client in &mut clients {
        client.send(b"*3\r\n$4\r\nAUTH\r\n$1000\r\nhalf a name");
    }
    host.wait_until("all requests", |server| server.data.client_memory().total_bytes() >= 50 * 30);
    std::thread::sleep(Duration::from_millis(50));
    let kept = host.server().data.client_memory().total_bytes() / 50;
    assert!(kept < 8 << 10, "{kept} bytes are kept for each");
    for client in &mut clients {
        client.send(&[b'x'; 500]);
    }
    // Each of the ten arguments has an allowed length, but together they are too long.
    let mut greedy = host.client();
    let request = request(&[&[b'x'; 16 << 10][..]; 10]);
    let _ = greedy.stream.write_all(&request);
    greedy.rest();
    let kept = host.server().data.client_memory().total_bytes() / 50;
    assert!(kept < 24 << 10, "{kept} bytes are kept for each");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn trying_passwords_gets_slower_and_the_right_one_still_works() {
    let host = Host::start(&[("requirepass", "secret")]);
    let begun = Instant::now();
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    let mut client = host.client();
    for _ in 0..10 {
        assert_eq!(client.ask(b"AUTH guess\r\n", wrong.len()), wrong);
    }
    // From the fourth attempt on, failed logins are delayed by 10 ms, then 20 ms, and so on.
    assert!(begun.elapsed() >= Duration::from_millis(1200), "{:?}", begun.elapsed());
    // Reconnecting does not avoid the login delay.
    let begun = Instant::now();
    assert_eq!(host.client().ask(b"AUTH guess\r\n", wrong.len()), wrong);
    assert!(begun.elapsed() >= Duration::from_millis(900), "{:?}", begun.elapsed());
    assert_eq!(host.client().ask(b"AUTH secret\r\n", 5), "+OK\r\n");
}

/// Sends a TLS `ClientHello` to the plaintext port with a command embedded in the session ID, which
/// a malicious web page can control.
#[test]
fn a_command_embedded_in_binary_data_is_not_executed() {
    let host = Host::start(&[]);
    let mut client = host.client();
    assert_eq!(client.ask(b"SET k v\r\n", 5), "+OK\r\n");
    client.send(&[&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], b"\r\nFLUSHALL\r\n"].concat());
    let answer = client.rest();
    assert!(answer.starts_with("-ERR Protocol error: binary data"), "{answer}");
    assert_eq!(host.client().ask(b"GET k\r\n", 7), "$1\r\nv\r\n");
}

#[test]
fn a_condition_reveals_no_value_that_a_user_may_not_read() {
    let host = Host::start(&[]);
    let mut client = host.client();
    assert_eq!(client.ask(b"SET k v\r\n", 5), "+OK\r\n");
    let login = b"ACL SETUSER joe on nopass %W~* +set +delex +del\r\nAUTH joe x\r\n";
    assert_eq!(client.ask(login, 10), "+OK\r\n+OK\r\n");
    assert_eq!(client.ask(b"SET k w\r\n", 5), "+OK\r\n");
    let denied = "-NOPERM No permissions to access a key\r\n";
    for guess in ["SET k x IFEQ w\r\n", "SET k x IFNE v\r\n", "DELEX k IFEQ w\r\n"] {
        assert_eq!(client.ask(guess.as_bytes(), denied.len()), denied, "{guess}");
    }
    assert_eq!(client.ask(b"DELEX k\r\n", 4), ":1\r\n");
}

/// A large set must be read only once per command, because reading it a thousand times would take
/// minutes.
#[test]
fn a_large_value_whose_key_repeats_is_read_once() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let members: Vec<Vec<u8>> =
        (0..20_000).map(|member| format!("member:{member}").into_bytes()).collect();
    let add = [&b"SADD"[..], b"set"].into_iter().chain(members.iter().map(Vec::as_slice));
    let added = client.ask(&request(&add.collect::<Vec<_>>()), 8);
    assert_eq!(added, ":20000\r\n");
    // This would time out if the set were read once for each occurrence of its key.
    let unite = [&b"SUNIONSTORE"[..], b"union"].into_iter().chain(vec![&b"set"[..]; 100_000]);
    let united = client.ask(&request(&unite.collect::<Vec<_>>()), 8);
    assert_eq!(united, ":20000\r\n");
}

#[test]
fn awaited_keys_count_towards_the_memory_of_clients() {
    let host = Host::start(&[]);
    let mut client = host.client();
    let keys: Vec<Vec<u8>> = (0..10_000).map(|key| format!("key:{key}").into_bytes()).collect();
    let words = std::iter::once(&b"BLPOP"[..]).chain(keys.iter().map(Vec::as_slice));
    client.send(&request(&words.chain([&b"0"[..]]).collect::<Vec<_>>()));
    host.wait_until("their memory", |server| {
        server.data.client_memory().total_bytes() > 10_000 * 200
    });
    assert_eq!(host.client().ask(b"RPUSH key:7 x\r\n", 4), ":1\r\n");
    assert_eq!(client.read(22), b"*2\r\n$5\r\nkey:7\r\n$1\r\nx\r\n");
    host.wait_until("their end", |server| server.data.client_memory().total_bytes() < 1 << 20);
}
