//! A minimal fake Redis server with fault injection. It supports strings, expiry and transactions,
//! keeps its data in a map, and uses one thread per connection.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use aryavarth_types::rdb;
use parking_lot::Mutex;

type Words = Vec<Vec<u8>>;

/// A fault to inject when the fake server receives a particular command.
#[derive(Clone)]
pub enum Fault {
    /// The connection is closed without a reply.
    HangsUp,
    /// The server never replies to the command.
    IsSilent,
    /// The server replies with this error.
    Refuses(&'static str),
    /// The server replies with this error once, and then behaves normally.
    RefusesOnce(&'static str),
    /// Simulates a concurrent client by overwriting the key with this value and expiry right after
    /// the command runs.
    Overwrites(&'static str, i64),
}

#[derive(Clone, PartialEq)]
enum Value {
    String(Vec<u8>),
    /// A non-string value, with its type name and `DUMP` payload. If there is no payload, `DUMP`
    /// returns an error.
    Other(&'static str, Option<Vec<u8>>),
}

type Keys = BTreeMap<Vec<u8>, (Value, Option<i64>)>;

#[derive(Default)]
struct State {
    /// The keys of the selected database. The selection is shared by all connections.
    keys: Keys,
    database: u64,
    /// The keys of the other databases.
    others: BTreeMap<u64, Keys>,
    password: Option<&'static str>,
    /// Maximum accepted value length in bytes, if there is a limit.
    longest_value: Option<usize>,
    /// Extra lines to append to the `INFO` reply.
    info: &'static str,
    /// The reply to `CLUSTER SLOTS`. Empty for a standalone server.
    slots: String,
    faults: Vec<(&'static str, usize, Fault)>,
    asked: Vec<String>,
}

impl State {
    fn select(&mut self, database: u64) {
        self.others.insert(self.database, std::mem::take(&mut self.keys));
        self.keys = self.others.remove(&database).unwrap_or_default();
        self.database = database;
    }

    /// Returns the per-database lines of `INFO`, or an empty string if only the selected database
    /// has keys.
    fn databases(&self) -> String {
        let others = self.others.iter().filter(|(_, keys)| !keys.is_empty());
        let line = |(number, keys): (&u64, &Keys)| format!("db{number}:keys={}\r\n", keys.len());
        let others: String = others.map(line).collect();
        if others.is_empty() { others } else { line((&self.database, &self.keys)) + &others }
    }
}

/// A handle to the fake server. Its threads run until the test process exits.
#[derive(Clone)]
pub struct FakeServer {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl FakeServer {
    pub fn start() -> FakeServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let fake = FakeServer { port, state: Arc::default() };
        let server = fake.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let server = server.clone();
                thread::spawn(move || server.serve(stream.unwrap()));
            }
        });
        fake
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }

    pub fn require_password(&self, password: &'static str) {
        self.state.lock().password = Some(password);
    }

    pub fn set_max_value_length(&self, length: usize) {
        self.state.lock().longest_value = Some(length);
    }

    /// Adds lines to the reply to `INFO`.
    pub fn set_extra_info(&self, info: &'static str) {
        self.state.lock().info = info;
    }

    /// Makes this server report itself as the leader of a single-shard cluster.
    pub fn report_as_leader(&self, replica: &FakeServer) {
        let nodes = [self, replica].map(|it| format!("*2\r\n$9\r\n127.0.0.1\r\n:{}\r\n", it.port));
        self.state.lock().slots = format!("*1\r\n*4\r\n:0\r\n:16383\r\n{}", nodes.concat());
    }

    /// Injects `fault` into every call of `command` after the first `calls_to_skip` calls.
    pub fn inject_fault(&self, command: &'static str, calls_to_skip: usize, fault: Fault) {
        self.state.lock().faults.push((command, calls_to_skip, fault));
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Selects a database until the next client connects, which resets the selection to 0.
    pub fn select(&self, database: u64) {
        self.state.lock().select(database);
    }

    pub fn put(&self, key: &[u8], value: &[u8], expires_at: Option<i64>) {
        let value = Value::String(value.to_vec());
        self.state.lock().keys.insert(key.to_vec(), (value, expires_at));
    }

    pub fn put_non_string(&self, key: &[u8], kind: &'static str) {
        self.state.lock().keys.insert(key.to_vec(), (Value::Other(kind, None), None));
    }

    /// Adds a non-string value with the given type name and `DUMP` payload.
    pub fn put_dump_payload(&self, key: &[u8], kind: &'static str, payload: Vec<u8>) {
        let value = Value::Other(kind, Some(payload));
        self.state.lock().keys.insert(key.to_vec(), (value, None));
    }

    /// Returns the `RESTORE` payload that was stored under `key`.
    pub fn restored_payload(&self, key: &[u8]) -> Option<Vec<u8>> {
        match &self.state.lock().keys.get(key)?.0 {
            Value::Other(_, payload) => payload.clone(),
            Value::String(_) => None,
        }
    }

    /// Returns the value and expiry of a string key.
    pub fn get(&self, key: &[u8]) -> Option<(Vec<u8>, Option<i64>)> {
        match self.state.lock().keys.get(key)? {
            (Value::String(value), expires_at) => Some((value.clone(), *expires_at)),
            (Value::Other(..), _) => None,
        }
    }

    pub fn len(&self) -> usize {
        self.state.lock().keys.len()
    }

    /// Returns the names of all commands received so far.
    pub fn received_commands(&self) -> Vec<String> {
        self.state.lock().asked.clone()
    }

    fn serve(&self, stream: TcpStream) {
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let mut writer = stream;
        self.select(0);
        let mut is_known = self.state.lock().password.is_none();
        let mut queued: Option<Vec<Words>> = None;
        let mut broken = false;
        while let Some(words) = read(&mut reader) {
            let name = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
            let reply = match self.fault(&name) {
                Some(Fault::HangsUp) => return,
                Some(Fault::IsSilent) => continue,
                Some(Fault::Refuses(error) | Fault::RefusesOnce(error)) => {
                    broken = true;
                    format!("-{error}\r\n").into_bytes()
                }
                Some(Fault::Overwrites(value, expires_at)) => {
                    let reply = self.answer(&words);
                    self.put(&words[1], value.as_bytes(), Some(expires_at));
                    reply
                }
                None => match (name.as_str(), &mut queued) {
                    ("AUTH", _) => {
                        let password = self.state.lock().password.unwrap_or("");
                        is_known = words.last().unwrap() == password.as_bytes();
                        if is_known {
                            b"+OK\r\n".to_vec()
                        } else {
                            b"-WRONGPASS invalid username-password pair\r\n".to_vec()
                        }
                    }
                    _ if !is_known => b"-NOAUTH Authentication required.\r\n".to_vec(),
                    ("MULTI", _) => {
                        (queued, broken) = (Some(Vec::new()), false);
                        b"+OK\r\n".to_vec()
                    }
                    ("DISCARD", _) => {
                        (queued, broken) = (None, false);
                        b"+OK\r\n".to_vec()
                    }
                    ("EXEC", _) if broken => b"-EXECABORT Transaction discarded\r\n".to_vec(),
                    ("EXEC", _) => {
                        let commands = queued.take().unwrap();
                        let mut reply = format!("*{}\r\n", commands.len()).into_bytes();
                        for words in commands {
                            reply.extend(self.answer(&words));
                        }
                        reply
                    }
                    (_, Some(commands)) => {
                        commands.push(words);
                        b"+QUEUED\r\n".to_vec()
                    }
                    (_, None) => self.answer(&words),
                },
            };
            if writer.write_all(&reply).is_err() {
                return;
            }
        }
    }

    fn fault(&self, name: &str) -> Option<Fault> {
        let mut state = self.state.lock();
        state.asked.push(name.to_owned());
        let fault = state.faults.iter_mut().find(|(command, ..)| *command == name)?;
        if fault.1 == 0 {
            if matches!(fault.2, Fault::RefusesOnce(_)) {
                fault.1 = usize::MAX;
            }
            return Some(fault.2.clone());
        }
        fault.1 -= 1;
        None
    }

    fn answer(&self, words: &Words) -> Vec<u8> {
        let state = &mut *self.state.lock();
        let name = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
        let key = words.get(1).cloned().unwrap_or_default();
        let found = state.keys.get(&key).cloned();
        let is_aryavarth = state.info.contains("aryavarth_version");
        match name.as_str() {
            "PING" => b"+PONG\r\n".to_vec(),
            "SELECT" => {
                state.select(String::from_utf8_lossy(&key).parse().unwrap());
                b"+OK\r\n".to_vec()
            }
            "CLUSTER" if !state.slots.is_empty() => state.slots.clone().into_bytes(),
            "CLIENT" => b"+OK\r\n".to_vec(),
            "INFO" => {
                let info = state.info;
                let databases = state.databases();
                let text =
                    format!("# Server\r\nredis_version:7.2.0\r\ntcp_port:1\r\n{info}{databases}");
                bulk(text.as_bytes())
            }
            "DBSIZE" => integer(state.keys.len() as i64),
            "HELLO" => b"%1\r\n+server\r\n+fake\r\n".to_vec(),
            "GET" => match found {
                Some((Value::String(value), _)) => bulk(&value),
                Some(_) => b"-WRONGTYPE Operation against a key\r\n".to_vec(),
                None => b"$-1\r\n".to_vec(),
            },
            "STRLEN" => match found {
                Some((Value::String(value), _)) => integer(value.len() as i64),
                Some(_) => b"-WRONGTYPE Operation against a key\r\n".to_vec(),
                None => integer(0),
            },
            "TYPE" => match found {
                Some((Value::String(_), _)) => b"+string\r\n".to_vec(),
                Some((Value::Other(kind, _), _)) => format!("+{kind}\r\n").into_bytes(),
                None => b"+none\r\n".to_vec(),
            },
            "DUMP" => match found {
                Some((Value::Other(_, Some(payload)), _)) => bulk(&payload),
                Some(_) => b"-ERR unknown command 'DUMP'\r\n".to_vec(),
                None => b"$-1\r\n".to_vec(),
            },
            "RESTORE" => {
                let expires_at = String::from_utf8_lossy(&words[2]).parse::<i64>().ok();
                let value = Value::Other("restored", Some(words[3].clone()));
                state.keys.insert(key, (value, expires_at.filter(|at| *at != 0)));
                b"+OK\r\n".to_vec()
            }
            "FT._DUMP" if is_aryavarth => b"*0\r\n".to_vec(),
            "FUNCTION" if key == b"DUMP" && is_aryavarth => bulk(&rdb::encode_functions(&[])),
            "FUNCTION" if key == b"DUMP" => b"-ERR unknown command 'FUNCTION'\r\n".to_vec(),
            "FUNCTION" => b"+OK\r\n".to_vec(),
            "PEXPIRETIME" => integer(found.map_or(-2, |(_, at)| at.unwrap_or(-1))),
            "PTTL" => integer(found.map_or(-2, |(_, at)| at.map_or(-1, |_| 3_600_000))),
            "EXISTS" => integer(i64::from(found.is_some())),
            "DEL" => {
                let removed =
                    words[1..].iter().filter(|key| state.keys.remove(*key).is_some()).count();
                integer(removed as i64)
            }
            "SET" if state.longest_value.is_some_and(|longest| words[2].len() > longest) => {
                format!("-ERR the value has {} bytes\r\n", words[2].len()).into_bytes()
            }
            "SET" => {
                let options: Vec<String> = words[3..]
                    .iter()
                    .map(|word| String::from_utf8_lossy(word).to_ascii_uppercase())
                    .collect();
                let has = |name: &str| options.iter().position(|option| option == name);
                if (has("NX").is_some() && found.is_some())
                    || (has("XX").is_some() && found.is_none())
                {
                    return b"$-1\r\n".to_vec();
                }
                let number = |at: usize| options[at + 1].parse::<i64>().unwrap();
                let expires_at = has("PXAT").map(number).or_else(|| has("PX").map(number));
                state.keys.insert(key, (Value::String(words[2].clone()), expires_at));
                b"+OK\r\n".to_vec()
            }
            "SCAN" => scan(state, words),
            _ => format!("-ERR unknown command '{name}'\r\n").into_bytes(),
        }
    }
}

/// Answers `SCAN` in two pages. The last key of the first page is repeated in the second, to
/// exercise deduplication.
fn scan(state: &State, words: &Words) -> Vec<u8> {
    let pattern = words.iter().position(|word| word == b"MATCH").map(|at| &words[at + 1]);
    let prefix: Vec<u8> = pattern.map_or_else(Vec::new, |pattern| {
        let pattern = pattern.strip_suffix(b"*").unwrap();
        pattern.iter().copied().filter(|byte| *byte != b'\\').collect()
    });
    let keys: Vec<&Vec<u8>> = state.keys.keys().filter(|key| key.starts_with(&prefix)).collect();
    let half = keys.len() / 2;
    let (next, page) = if words[1] == b"0" {
        ("7", &keys[..half])
    } else {
        ("0", &keys[half.saturating_sub(1)..])
    };
    let mut reply = format!("*2\r\n${}\r\n{next}\r\n*{}\r\n", next.len(), page.len()).into_bytes();
    page.iter().for_each(|key| reply.extend(bulk(key)));
    reply
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

fn integer(number: i64) -> Vec<u8> {
    format!(":{number}\r\n").into_bytes()
}

fn read(reader: &mut impl BufRead) -> Option<Words> {
    let number = |mark: char, reader: &mut dyn BufRead| {
        let mut line = String::new();
        reader.read_line(&mut line).ok().filter(|bytes| *bytes > 0)?;
        line.trim_end().strip_prefix(mark)?.parse::<usize>().ok()
    };
    let length = number('*', reader)?;
    let mut words = Vec::new();
    for _ in 0..length {
        let mut word = vec![0; number('$', reader)? + 2];
        reader.read_exact(&mut word).ok()?;
        word.truncate(word.len() - 2);
        words.push(word);
    }
    Some(words)
}
