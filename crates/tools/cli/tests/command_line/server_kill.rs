//! Repeatedly kills a server under load and restarts it on the same directory. Each round checks
//! that acknowledged writes survive, no write is applied twice, every value was actually written by
//! a client, and transactions are atomic.
//!
//! ```text
//!  1. Clients send INCR, SET, DEL and MULTI … EXEC, both singly and in pipelines.
//!  2. After a given number of replies, the server is killed with SIGKILL.
//!  3. The server restarts, and every key is compared with the writes that the clients recorded.
//! ```
//!
//! The number of replies before the kill is fixed for each round, but which requests are in flight
//! depends on thread scheduling. Set `TEST_DEPTH=exhaustive` to run a hundred rounds.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth_testkit::{
    Connection, Reply, TestServer, encode_request, eventually, is_exhaustive, quick_or_full,
    take_reply,
};

use crate::TestDir;

/// The pipeline depth of each client.
const DEPTHS: [usize; 5] = [1, 1, 8, 64, 300];
const COUNTERS: u64 = 3;
const SLOTS: u64 = 20;

fn get(connection: &mut Connection, key: &str) -> Option<Vec<u8>> {
    match connection.call(&[b"GET", key.as_bytes()]) {
        Reply::Bulk(value) => Some(value),
        Reply::Null => None,
        other => panic!("{other:?}"),
    }
}

fn write_request(into: &mut Vec<u8>, words: &[&[u8]]) {
    into.extend(encode_request(words));
}

// --- the workload ---

/// The sequence numbers of the last acknowledged write and the last attempted write to a key.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    acknowledged: u64,
    tried: u64,
}

impl Progress {
    /// Asserts that `found` is between the acknowledged and attempted numbers, and adopts it as the
    /// new state.
    fn confirm(&mut self, found: u64, what: &str) {
        let possible = self.acknowledged..=self.tried;
        assert!(possible.contains(&found), "{what} is {found}, possible is {possible:?}");
        *self = Progress { acknowledged: found, tried: found };
    }
}

/// A client's model of its own keys, which no other client writes.
#[derive(Clone, Debug, Default)]
struct ClientModel {
    steps: u64,
    counters: [Progress; COUNTERS as usize],
    slots: [Progress; SLOTS as usize],
    pair: Progress,
}

/// An in-flight request.
#[derive(Clone, Copy, Debug)]
enum Sent {
    Counter(u64),
    Slot(u64, u64),
    Pair(u64),
}

fn counter(client: usize, number: u64) -> String {
    format!("counter:{client}:{number}")
}

fn slot(client: usize, number: u64) -> String {
    format!("slot:{client}:{number}")
}

/// Returns the value for write `number` of `key`: the key and number, followed by pseudorandom
/// bytes derived from them.
fn value(key: &str, number: u64) -> Vec<u8> {
    let mut value = format!("{key} {number} ").into_bytes();
    let seed = key.bytes().fold(number, |seed, byte| seed * 31 + u64::from(byte));
    let mut random = fastrand::Rng::with_seed(seed);
    value.extend((0..number * 37 % 900).map(|_| random.u8(..)));
    value
}

/// Returns whether the write with this sequence number is a `DEL` rather than a `SET`.
fn removes(number: u64) -> bool {
    number % 5 == 4
}

impl ClientModel {
    /// Encodes the next operation into `into` and records it as attempted. A transaction consists
    /// of four commands.
    fn next(&mut self, client: usize, into: &mut Vec<u8>) -> Sent {
        self.steps += 1;
        let step = self.steps;
        match step % 4 {
            0 | 1 => {
                let number = step % COUNTERS;
                self.counters[number as usize].tried += 1;
                write_request(into, &[b"INCR", counter(client, number).as_bytes()]);
                Sent::Counter(number)
            }
            2 => {
                let at = step / 4 % SLOTS;
                let progress = &mut self.slots[at as usize];
                progress.tried += 1;
                let key = slot(client, at);
                let number = progress.tried;
                if removes(number) {
                    write_request(into, &[b"DEL", key.as_bytes()]);
                } else {
                    write_request(into, &[b"SET", key.as_bytes(), &value(&key, number)]);
                }
                Sent::Slot(at, number)
            }
            _ => {
                self.pair.tried += 1;
                let number = self.pair.tried.to_string();
                write_request(into, &[b"MULTI"]);
                for side in ["left", "right"] {
                    let key = format!("{side}:{client}");
                    write_request(into, &[b"SET", key.as_bytes(), number.as_bytes()]);
                }
                write_request(into, &[b"EXEC"]);
                Sent::Pair(self.pair.tried)
            }
        }
    }

    /// Reads and checks the reply to a request, and records the write as acknowledged.
    fn read_reply(&mut self, sent: Sent, connection: &mut Connection) -> io::Result<()> {
        let line = |text: &str| take_reply(&mut format!("{text}\r\n").into_bytes()).unwrap();
        match sent {
            Sent::Counter(number) => {
                let progress = &mut self.counters[number as usize];
                let expected = progress.acknowledged + 1;
                assert_eq!(connection.read_reply()?, line(&format!(":{expected}")), "{sent:?}");
                progress.acknowledged = expected;
            }
            Sent::Slot(at, number) => {
                let expected = if removes(number) { ":1" } else { "+OK" };
                assert_eq!(connection.read_reply()?, line(expected), "{sent:?}");
                self.slots[at as usize].acknowledged = number;
            }
            Sent::Pair(number) => {
                for expected in ["+OK", "+QUEUED", "+QUEUED"] {
                    assert_eq!(connection.read_reply()?, line(expected), "{sent:?}");
                }
                let done = Reply::Array(vec![line("+OK"), line("+OK")]);
                assert_eq!(connection.read_reply()?, done, "{sent:?}");
                self.pair.acknowledged = number;
            }
        }
        Ok(())
    }

    /// Writes until the connection breaks.
    fn work(&mut self, client: usize, socket: &Path, replies: &AtomicU64) {
        let Ok(mut connection) = Connection::open_unix(socket) else { return };
        let depth = DEPTHS[client];
        let mut sent = VecDeque::new();
        let mut request = Vec::new();
        loop {
            // Refill the pipeline. Some iterations then drain it completely, and others only
            // halfway.
            while sent.len() < depth {
                sent.push_back(self.next(client, &mut request));
            }
            let broken = connection.send_bytes(&request).is_err();
            request.clear();
            let left = if self.steps.is_multiple_of(3) { depth / 2 } else { 0 };
            while sent.len() > left {
                let next = sent.pop_front().expect("there are more than some");
                if self.read_reply(next, &mut connection).is_err() {
                    return;
                }
                replies.fetch_add(1, Ordering::Relaxed);
            }
            if broken {
                return;
            }
        }
    }

    /// Checks the server's data against the model, and then updates the model to match.
    fn check(&mut self, client: usize, connection: &mut Connection) {
        let number = |bytes: Option<Vec<u8>>| {
            bytes.map_or(0, |bytes| String::from_utf8(bytes).unwrap().parse().unwrap())
        };
        for (at, progress) in self.counters.iter_mut().enumerate() {
            let key = counter(client, at as u64);
            progress.confirm(number(get(connection, &key)), &key);
        }
        let left = number(get(connection, &format!("left:{client}")));
        let right = number(get(connection, &format!("right:{client}")));
        assert_eq!(left, right, "client {client}: half of a transaction");
        self.pair.confirm(left, "a pair");
        for (at, progress) in self.slots.iter_mut().enumerate() {
            let key = slot(client, at as u64);
            let found = get(connection, &key);
            let possible = (progress.acknowledged..=progress.tried).find(|number| {
                let is_absent = *number == 0 || removes(*number);
                found == (!is_absent).then(|| value(&key, *number))
            });
            let found = possible.unwrap_or_else(|| {
                let shown = found.map(|bytes| bytes.escape_ascii().to_string());
                panic!("{key}: {shown:?}, known {progress:?}")
            });
            progress.confirm(found, &key);
        }
    }
}

// --- the rounds ---

/// Runs the clients until they have received the given number of replies, then calls `end` to stop
/// the server while they are still writing.
fn load<R>(
    server: TestServer,
    known: &mut [ClientModel],
    enough: u64,
    end: impl FnOnce(TestServer) -> R,
) -> R {
    let replies = AtomicU64::new(0);
    let socket = server.socket().to_owned();
    std::thread::scope(|scope| {
        for (client, known) in known.iter_mut().enumerate() {
            let socket = &socket;
            let replies = &replies;
            scope.spawn(move || known.work(client, socket, replies));
        }
        eventually("enough replies", || replies.load(Ordering::Relaxed) >= enough);
        end(server)
    })
}

fn check(server: &TestServer, known: &mut [ClientModel]) {
    let mut connection = server.client();
    for (client, known) in known.iter_mut().enumerate() {
        known.check(client, &mut connection);
    }
}

#[test]
fn what_was_acknowledged_survives_kill_9_under_load() {
    let rounds = if is_exhaustive() { 100 } else { quick_or_full(3, 10) };
    let place = TestDir::new();
    let mut known = vec![ClientModel::default(); DEPTHS.len()];
    // Use small files so that the kill can land in the middle of a checkpoint or compaction.
    let small = ["--segment-size", "256KiB", "--checkpoint-interval", "64KiB"];
    for round in 0..rounds {
        let durability = if round % 3 == 2 { "os" } else { "always" };
        let settings = [&small[..], &["--durability", durability]].concat();
        let server = place.serve(&settings);
        check(&server, &mut known);
        // Every tenth round kills the server immediately after startup.
        let enough = if round % 10 == 9 { 0 } else { 1 + round * 1733 % 6000 };
        load(server, &mut known, enough, TestServer::kill);
    }
    let server = place.serve(&small);
    check(&server, &mut known);
    assert_eq!(server.terminate(), Some(0));
    assert!(known.iter().all(|known| known.pair.acknowledged > 0), "{known:?}");
    place.run(&["verify"]).success();
}

#[test]
fn a_server_shuts_down_cleanly_under_load() {
    let place = TestDir::new();
    let mut known = vec![ClientModel::default(); DEPTHS.len()];
    for round in 0..3 {
        let server = place.serve(&[]);
        check(&server, &mut known);
        let checkpoint = place.store().join("segments").join("checkpoint");
        let _ = std::fs::remove_file(&checkpoint);
        let code = load(server, &mut known, 2000 + 1000 * round, TestServer::terminate);
        assert_eq!(code, Some(0));
        assert!(checkpoint.exists(), "the next start has all to read");
        place.run(&["verify"]).success();
    }
    let server = place.serve(&[]);
    check(&server, &mut known);
}
