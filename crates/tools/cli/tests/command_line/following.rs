//! Tests `import --from` while clients are writing to the source, which is an Aryavarth server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;

use aryavarth_testkit::{Connection, Reply, TestServer, free_port};
use parking_lot::Mutex;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;

/// Number of keys in the source before the import starts.
const KEYS: usize = 20_000;

struct Source {
    place: TestDir,
    server: TestServer,
    address: String,
}

impl Source {
    fn start() -> Source {
        let place = TestDir::new();
        let lines: String = (0..KEYS).map(|number| format!("key:{number}\told\n")).collect();
        place.write("keys.tsv", lines);
        place.text(&["--durability", "os", "import", "keys.tsv"]);
        let port = free_port("127.0.0.1");
        let server = place.serve_on(port, &["--durability", "os"]);
        Source { place, server, address: format!("127.0.0.1:{port}") }
    }

    /// Starts a proxy to the server and returns its address.
    ///
    /// The proxy simulates a busy source by issuing writes alongside every request that it
    /// forwards. It does so from the first `SCAN` until the import has begun `rounds` passes over
    /// the changed keys.
    fn with_writes(&self, rounds: usize) -> String {
        let writer = Writer { connection: self.server.client(), writes: 0, rounds };
        let writer = Arc::new(Mutex::new(writer));
        let address = self.address.clone();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let server = TcpStream::connect(&address).unwrap();
                let writer = Arc::clone(&writer);
                std::thread::spawn(move || forward(&client.unwrap(), &server, &writer));
            }
        });
        proxy
    }
}

fn forward(mut client: &TcpStream, mut server: &TcpStream, writer: &Mutex<Writer>) {
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let mut replies = server.try_clone().unwrap();
    let mut receiver = client.try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut replies, &mut receiver));
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        // Hold the lock until the writes that the test makes during this request have been
        // acknowledged. Until then, no connection can forward another request.
        let mut writer = writer.lock();
        server.write_all(&buffer[..length]).unwrap();
        writer.write_during(&String::from_utf8_lossy(&buffer[..length]));
    }
    let _ = server.shutdown(Shutdown::Both);
}

struct Writer {
    connection: Connection,
    writes: usize,
    /// The import makes repeated passes over the changed keys, and the writer keeps writing for
    /// this many of them. Each pass is recognized by the `FUNCTION DUMP` that it sends.
    rounds: usize,
}

impl Writer {
    /// Issues a mix of updates, deletions, list writes and writes to another database while
    /// `request` is in flight.
    fn write_during(&mut self, request: &str) {
        if self.rounds == 0 || (self.writes == 0 && !request.contains("SCAN")) {
            return;
        }
        self.rounds -= usize::from(request.contains("FUNCTION"));
        for _ in 0..10 {
            self.writes += 1;
            let key = format!("key:{}", self.writes * 7919 % KEYS);
            let key = key.as_bytes();
            let other = format!("new:{}", self.writes);
            let words: Vec<&[u8]> = match self.writes % 5 {
                0 => vec![b"DEL", key],
                1 => vec![b"SET", key, b"changed"],
                2 => vec![b"RPUSH", other.as_bytes(), b"a", b"b"],
                3 => vec![b"COPY", key, other.as_bytes(), b"DB", b"3"],
                _ => vec![b"APPEND", key, b"+"],
            };
            self.connection.call(&words);
        }
    }
}

fn exported(place: &TestDir) -> Vec<String> {
    let text = place.text(&["export", "-"]);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn writes_during_a_copy_are_copied() {
    let source = Source::start();
    let mut connection = source.server.client();
    let code = b"#!lua name=one\nredis.register_function('one', function() return 1 end)";
    connection.call(&[b"FUNCTION", b"LOAD", code]);
    let target = TestDir::new();
    let url = format!("redis://{}", source.with_writes(2));
    let said = target.text(&["--durability", "os", "import", "--from", &url]);
    assert!(said.contains("changes made meanwhile"), "{said}");
    assert_eq!(source.server.terminate(), Some(0));
    let theirs = exported(&source.place);
    let ours = exported(&target);
    assert!(theirs == ours, "{} and {} records", theirs.len(), ours.len());
    let server = target.serve(&[]);
    let mut connection = server.client();
    assert_eq!(connection.call(&[b"FCALL", b"one", b"0"]), Reply::Integer(1));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_copy_fails_if_clients_do_not_stop() {
    let source = Source::start();
    let target = TestDir::new();
    let url = format!("redis://{}", source.with_writes(usize::MAX));
    let failed = target.run(&["--durability", "os", "import", "--from", &url]).code(7);
    failed.stderr(contains("still write to").and(contains("stop the clients")));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_source_that_hides_its_changes_is_compared() {
    let source = Source::start();
    let target = TestDir::new();
    let mut connection = source.server.client();
    let mut permit = |rules: &str| {
        let words = format!("ACL SETUSER ann reset on >secret ~* {rules}");
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        assert_eq!(connection.call(&words), Reply::Simple("OK".to_owned()));
    };
    let import =
        |address: &str| target.run(&["import", "--from", &format!("redis://ann:secret@{address}")]);
    permit("+@all -client|tracking");
    import(&source.address).success();
    import(&source.with_writes(1)).code(7).stderr(contains("does not report which keys"));
    permit("+@read +select +ping");
    import(&format!("{}/0", source.address)).code(14).stderr(contains("CLIENT TRACKING"));
}
