//! Sends every command with the largest arguments that the limits allow, as an unprivileged user.
//!
//! ```text
//!  Three kinds of request are generated from COMMAND DOCS:
//!
//!  Many      repeats a repeatable argument many times
//!  Long      gives the first string argument the maximum length
//!  Extreme   sets all numbers to very high or very low values, for a key of each type
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_resp::{Command, Value, cmd};

use super::process::{Client, MAX_ARGUMENT_LENGTH, Server, parse_command};

/// Number of times that a repeatable argument is repeated.
const MANY: usize = 100_000;
/// Number of connections that send requests concurrently.
const CONNECTIONS: usize = 3;
/// How long to wait for a command's reply. Blocking commands use `TIMEOUT_IF_BLOCKED` instead.
const TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_IF_BLOCKED: Duration = Duration::from_millis(20);
/// Commands that are skipped because they close the connection, or because the test cannot find the
/// end of their reply by sending a marker after them.
const SKIPPED_COMMANDS: [&str; 11] = [
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "monitor",
    "quit",
    "multi",
    "client|reply",
    "client|kill",
    "reset",
    // `AUTH` is skipped because its failed attempts would make the server delay later logins.
    "auth",
    "flushall",
];

/// A key of each type, with the command that populates it.
const KEYS: [(&str, &str); 6] = [
    ("string", "SETRANGE string 30000000 x"),
    ("list", "RPUSH list a b c d"),
    ("hash", "HSET hash a 1 b 2 c 3"),
    ("set", "SADD set a b c d"),
    ("sorted", "ZADD sorted 1 a 2 b 3 c"),
    ("stream", "XADD stream * a 1"),
];

fn text(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        Value::Simple(text) => text.clone(),
        other => panic!("{other:?}"),
    }
}

/// Looks up a field in a map that is encoded as a RESP2 array.
fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Array(items) = map else { panic!("{map:?}") };
    items.chunks(2).find(|pair| text(&pair[0]) == name).map(|pair| &pair[1])
}

fn list(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(items)) => items,
        _ => &[],
    }
}

/// Collects the name and arguments of every command from the reply to `COMMAND DOCS`.
fn commands(table: &Value, found: &mut Vec<(String, Vec<Value>)>) {
    let Value::Array(table) = table else { panic!("{table:?}") };
    for pair in table.chunks(2) {
        match field(&pair[1], "subcommands") {
            Some(subcommands) => commands(subcommands, found),
            None => found.push((text(&pair[0]), list(field(&pair[1], "arguments")).to_vec())),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    Many,
    Long,
    Extreme(&'static str),
}

/// A builder for an oversized request, encoded as RESP.
struct Request<'k> {
    size: Size,
    key: &'k str,
    words: usize,
    bytes: Vec<u8>,
    /// Whether an argument has already been made oversized.
    is_large: bool,
}

impl Request<'_> {
    fn add(&mut self, word: &[u8]) {
        self.words += 1;
        self.bytes.extend(format!("${}\r\n", word.len()).bytes());
        self.bytes.extend_from_slice(word);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn add_argument(&mut self, argument: &Value) {
        let flags: Vec<String> = list(field(argument, "flags")).iter().map(text).collect();
        let has = |name| flags.iter().any(|flag| flag == name);
        let is_repeated = self.size == Size::Many && !self.is_large && has("multiple");
        if has("optional") && !is_repeated {
            return;
        }
        if let Some(token) = field(argument, "token") {
            self.add(text(token).as_bytes());
        }
        let words = self.words;
        let start = self.bytes.len();
        self.is_large |= is_repeated;
        self.add_value(argument);
        if is_repeated {
            let value = self.bytes[start..].to_vec();
            self.bytes.extend(value.repeat(MANY - 1));
            self.words += (self.words - words) * (MANY - 1);
        }
    }

    fn add_value(&mut self, argument: &Value) {
        let parts = list(field(argument, "arguments"));
        match &text(field(argument, "type").unwrap())[..] {
            "pure-token" => {}
            "oneof" => self.add_argument(&parts[0]),
            "block" => parts.iter().for_each(|part| self.add_argument(part)),
            "key" => self.add(self.key.as_bytes()),
            "integer" | "double" | "unix-time" => match self.size {
                Size::Extreme(number) => self.add(number.as_bytes()),
                _ => self.add(b"1"),
            },
            _ if self.size == Size::Long && !self.is_large => {
                self.is_large = true;
                self.add(&vec![b'1'; MAX_ARGUMENT_LENGTH]);
            }
            _ => self.add(b"1"),
        }
    }
}

/// Sends an oversized request of the given kind, reconnecting if the server has closed the
/// connection.
fn send(
    client: &mut Option<Client>,
    server: &Server,
    name: &str,
    arguments: &[Value],
    size: Size,
    key: &str,
) {
    let mut request = Request { size, key, words: 0, bytes: Vec::new(), is_large: false };
    name.split('|').for_each(|word| request.add(word.as_bytes()));
    arguments.iter().for_each(|argument| request.add_argument(argument));
    if !request.is_large && !matches!(size, Size::Extreme(_)) {
        return;
    }
    let waits = name.starts_with('b') && name != "bitcount" || name.starts_with("wait");
    let timeout = if waits { TIMEOUT_IF_BLOCKED } else { TIMEOUT };
    let mut connected = client.take().unwrap_or_else(|| guest(server));
    let header = format!("*{}\r\n", request.words);
    if connected.send(&[header.as_bytes(), &request.bytes], timeout) {
        *client = Some(connected);
    }
}

/// Opens a connection as an unprivileged user.
fn guest(server: &Server) -> Client {
    let mut client = server.connect();
    let login = cmd("AUTH").arg("guest").arg("guest");
    assert!(client.query(&login).is_some_and(|reply| reply.is_ok()));
    client
}

/// Returns requests that cause far more work or memory use than their own size suggests.
fn amplifying() -> Vec<Command> {
    let script = |text: &str| cmd("EVAL").arg(text).arg("0");
    let long = vec![b'x'; 5 << 20];
    let mut requests: Vec<Command> = [
        "SETBIT bits 4294967295 1",
        "BITOP NOT bits2 bits",
        "BITFIELD bits SET u8 4294967280 1",
        "COPY bits bits3",
        "GET bits",
        "GETRANGE bits 0 -1",
        "DUMP bits",
        "MGET bits bits bits bits",
        "APPEND bits x",
        "LCS string string",
        "SRANDMEMBER set -1000000000",
        "HRANDFIELD hash -1000000000 WITHVALUES",
        "ZRANDMEMBER sorted -1000000000 WITHSCORES",
        "SORT list BY nosort GET string GET string GET string",
        "DUMP string",
    ]
    .map(parse_command)
    .into();
    let many = |name: &str, word: &str| (0..1000).fold(cmd(name), |it, _| it.arg(word));
    requests.extend([many("MGET", "string"), many("SUNION", "set"), many("EXISTS", "string")]);
    requests.extend((0..8).map(|_| cmd("RPUSH").arg("long").arg(&long)));
    requests.extend((0..8).map(|_| cmd("XADD").arg("entries").arg("*").arg("f").arg(&long)));
    requests.extend(
        ["LRANGE long 0 -1", "XRANGE entries - +", "XREAD STREAMS entries 0"].map(parse_command),
    );
    requests.extend(
        [
            "return ('1'):rep(1e8) + 0",
            "local s = ('x'):rep(1e8) return struct.pack('ssssssssssss', s, s, s, s, s, s, s, s, s, s)",
            "local t = {} while true do t[#t + 1] = redis.call('GET', 'string') end",
            "local t = {} while true do t = {t, t} end",
            "return cjson.encode(('\\1'):rep(1e8))",
            "return redis.call('LRANGE', 'long', 0, -1)",
            "return redis.call('MGET', unpack((function() local t = {} \
             for i = 1, 1000 do t[i] = 'string' end return t end)()))",
        ]
        .map(script),
    );
    requests
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn each_command_with_the_largest_arguments_leaves_the_server_alive() {
    let mut server = Server::start(&[]);
    let mut admin = server.connect();
    let rules = "ACL SETUSER guest on >guest ~* &* +@all -@admin -@dangerous +sort +keys +info";
    assert!(admin.query(&parse_command(rules)).unwrap().is_ok());
    KEYS.iter().for_each(|(_, fill)| drop(admin.query(&parse_command(fill))));
    let mut all = Vec::new();
    commands(&admin.query(&parse_command("COMMAND DOCS")).unwrap(), &mut all);
    assert!(all.len() > 300, "{} commands", all.len());
    all.retain(|(name, _)| !SKIPPED_COMMANDS.contains(&&name[..]));

    let watch = server.start_latency_probe();
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut client = None;
                while let Some((name, arguments)) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let mut send =
                        |size, key| send(&mut client, &server, name, arguments, size, key);
                    send(Size::Many, "new");
                    send(Size::Long, "new");
                    for (key, _) in KEYS {
                        send(Size::Extreme("2147483647"), key);
                        send(Size::Extreme("-2147483648"), key);
                    }
                }
            });
        }
    });
    assert!(server.is_running(), "{}", server.log());
    let mut client = guest(&server);
    for (number, request) in amplifying().iter().enumerate() {
        KEYS.iter().for_each(|(_, fill)| drop(admin.query(&parse_command(fill))));
        if !client.send(&[&request.to_resp_bytes()], TIMEOUT) {
            assert!(server.is_running(), "request {number} ends the server: {}", server.log());
            client = guest(&server);
        }
    }
    assert!(server.is_running(), "{}", server.log());
    watch.assert_low_latency();
}

/// The request itself fits into the client memory limit, but the copies made on its way to the log
/// would not.
#[test]
fn a_write_that_is_too_long_for_the_memory_is_refused() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    assert!(client.query(&parse_command("CONFIG SET proto-max-bulk-len 512mb")).unwrap().is_ok());
    let reply = client.query(&parse_command("RPUSH key").arg(vec![b'x'; 200 << 20]));
    assert!(format!("{reply:?}").contains("maxmemory-clients"), "{reply:?}: {}", server.log());
    assert!(
        client
            .query(&parse_command("SET key").arg(vec![b'x'; MAX_ARGUMENT_LENGTH]))
            .unwrap()
            .is_ok()
    );
    assert!(server.is_running());
    // Segments must not be memory-mapped, so that the data can be larger than the address space.
    assert!(!server.memory_mappings().contains(".seg"));
}
