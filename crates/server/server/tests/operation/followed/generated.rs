//! Runs random write commands from the whole command table on a primary, and checks that its
//! replica ends up with the same data.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_testkit::{eventually, quick_or_full};
use redis::{Connection, Value};

use super::{client, info, run};
use crate::operation::service::Service;

const WRITES: &str = include_str!("writes.txt");
/// Write commands that are kept out of [`WRITES`], because running them often would leave little
/// data to compare.
const RARE: [&str; 6] = [
    "SWAPDB 0 1",
    "FUNCTION LOAD REPLACE #!lua\tname=one\nredis.register_function('one',function()return(1)end)",
    "FLUSHDB",
    "FUNCTION FLUSH",
    "SWAPDB 1 0",
    "FLUSHALL",
];
/// The first letters of the generated keys. Keys with the same letter usually have the same data
/// type.
const KINDS: [&str; 11] = ["b", "j", "s", "p", "l", "e", "h", "z", "g", "x", "y"];

type Words = Vec<Vec<u8>>;

struct Generator {
    random: fastrand::Rng,
    /// A `DUMP` payload to substitute into generated commands.
    dump: Vec<u8>,
}

fn templates() -> impl Iterator<Item = &'static str> {
    WRITES.lines().filter(|line| !line.starts_with('#'))
}

impl Generator {
    fn pick<'w>(&mut self, words: impl IntoIterator<Item = &'w str>) -> &'w str {
        let words: Vec<&str> = words.into_iter().collect();
        words[self.random.usize(..words.len())]
    }

    fn command(&mut self) -> Words {
        let template = self.pick(templates());
        self.expand(template)
    }

    fn expand(&mut self, template: &str) -> Words {
        let chosen: Vec<&str> = template.split(' ').map(|it| self.pick(it.split('|'))).collect();
        chosen.iter().flat_map(|it| it.split('+')).flat_map(|it| self.argument(it)).collect()
    }

    fn argument(&mut self, kind: &str) -> Words {
        // Generate enough elements for the collection to switch to the large representation.
        let many = |each: &dyn Fn(usize) -> Vec<String>| {
            (0..140).flat_map(each).map(String::into_bytes).collect()
        };
        let long = |number: usize| format!("{number:070}");
        let word = match kind {
            "_" => return Vec::new(),
            "dump" => return vec![self.dump.clone()],
            "names" => return many(&|number| vec![long(number), long(number + 140)]),
            "pairs" => return many(&|number| vec![long(number), number.to_string()]),
            "scored" => return many(&|number| vec![(number % 9).to_string(), long(number)]),
            "any" => format!("{}{}", self.pick(KINDS), self.random.u8(..2)),
            kind if KINDS.contains(&kind) => format!("{kind}{}", self.random.u8(..2)),
            "name" if self.random.bool() => long(self.random.usize(..6)),
            "name" => self.pick(["a", "b", "c", "7"]).to_owned(),
            "value" => "v".repeat([0, 1, 3, 70, 3000][self.random.usize(..5)]),
            "number" => self.random.i8(-3..6).to_string(),
            "score" => self.pick(["1", "0.1", "-2.5", "1e300", "inf", "3e-7"]).to_owned(),
            "offset" => self.pick(["0", "9", "5000", "70000"]).to_owned(),
            "id" => format!("1-{}", self.random.u8(..12)),
            "group" => self.pick(["first", "second"]).to_owned(),
            "consumer" => self.pick(["ann", "bob"]).to_owned(),
            word => word.to_owned(),
        };
        vec![word.into_bytes()]
    }

    /// Generates the requests for one random command, transaction or script.
    fn step(&mut self) -> Vec<Words> {
        match self.random.u8(..30) {
            0 => vec![self.expand("SELECT 0|0|0|1")],
            1..3 => {
                let commands = [self.command(), self.command(), self.command()];
                [&[self.expand("MULTI")][..], &commands, &[self.expand("EXEC")]].concat()
            }
            3 => {
                let script = "redis.pcall(unpack(ARGV));redis.pcall(unpack(ARGV))";
                vec![[self.expand(&format!("EVAL {script} 0")), self.command()].concat()]
            }
            _ => vec![self.command()],
        }
    }
}

fn send(client: &mut Connection, commands: &[Words]) -> Vec<Value> {
    let mut packed = Vec::new();
    for words in commands {
        packed.extend(redis::Cmd::new().arg(words).get_packed_command());
    }
    client.send_packed_command(&packed).unwrap();
    commands.iter().map(|_| client.recv_response().unwrap()).collect()
}

/// Removes consumer timestamps and the internal layout of entries from a stream's description.
/// These details are not replicated, even by Redis.
fn comparable(value: Value) -> Value {
    let Value::Array(items) = value else { return value };
    let is_local = |item: &Value| {
        let names =
            ["seen-time", "active-time", "radix-tree-keys", "radix-tree-nodes", "iids-duplicates"];
        names.iter().any(|name| *item == Value::BulkString(name.as_bytes().to_vec()))
    };
    let kept = (0..items.len()).filter(|at| *at == 0 || !is_local(&items[at - 1]));
    Value::Array(kept.map(|at| comparable(items[at].clone())).collect())
}

/// Returns all of a server's keys and function libraries in a form that can be compared.
fn contents(client: &mut Connection) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    all.insert("functions".to_owned(), format!("{:?}", run::<Value>(client, "FUNCTION LIST")));
    for database in 0..2 {
        let () = run(client, &format!("SELECT {database}"));
        for key in run::<Vec<String>>(client, "KEYS *") {
            let kind: String = run(client, &format!("TYPE {key}"));
            let read = |line: &str| line.replace('?', &key);
            let value = match &kind[..] {
                "string" => run(client, &read("DIGEST ?")),
                "list" => format!("{:?}", run::<Vec<String>>(client, &read("LRANGE ? 0 -1"))),
                "set" => format!("{:?}", run::<BTreeSet<String>>(client, &read("SMEMBERS ?"))),
                "hash" => {
                    format!("{:?}", run::<BTreeMap<String, String>>(client, &read("HGETALL ?")))
                }
                "zset" => format!("{:?}", run::<Value>(client, &read("ZRANGE ? 0 -1 WITHSCORES"))),
                "stream" => {
                    format!("{:?}", comparable(run(client, &read("XINFO STREAM ? FULL COUNT 0"))))
                }
                _ => run::<Vec<u8>>(client, &read("DUMP ?")).escape_ascii().to_string(),
            };
            let deadline: i64 = run(client, &read("PEXPIRETIME ?"));
            all.insert(format!("{database} {key}"), format!("{kind} {deadline} {value}"));
        }
    }
    all
}

#[test]
fn every_command_that_writes_is_generated() {
    let service = Service::start(&[]);
    let writes: Vec<String> = run(&mut client(&service), "COMMAND LIST FILTERBY ACLCAT write");
    let text = format!("{WRITES} {}", RARE.join(" ")).to_lowercase();
    let words: BTreeSet<&str> = text.split(['|', ' ', '\n']).collect();
    // These commands are exempt because they are cluster-only or write the same record as
    // `FUNCTION LOAD`.
    let others = ["cluster|repair", "restore-asking", "function|delete", "function|restore"];
    let is_missing = |name: &&String| {
        let is_other = others.contains(&name.as_str()) || name.starts_with("ft.");
        !name.split('|').all(|word| words.contains(word)) && !is_other
    };
    assert!(writes.len() > 100);
    assert_eq!(writes.iter().filter(is_missing).collect::<Vec<_>>(), [""; 0]);
}

/// Set `SEED=n` to generate a different sequence of commands.
#[test]
fn a_replica_has_the_same_data_after_any_commands() {
    compare_with_replica("0s");
}

#[test]
fn a_replica_of_the_change_stream_has_the_same_data() {
    compare_with_replica("1h");
}

fn compare_with_replica(changes_keep: &str) {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let [source, replica] = [changes_keep, "0s"]
        .map(|keep| Service::start(&[("durability", "os"), ("changes-keep", keep)]));
    let mut writer = client(&source);
    let mut readers = [client(&source), client(&replica)];
    let () = run(&mut writer, "HIMPORT PREPARE fields a b");
    let mut generator = Generator { random: fastrand::Rng::with_seed(seed), dump: Vec::new() };
    send(&mut writer, &[generator.expand("RPUSH l0 names")]);
    generator.dump = run(&mut writer, "DUMP l0");
    let mut connections = None;
    for round in 0..32 {
        if round == 5 {
            // Start replicating now, so that the snapshot is taken and sent concurrently with the
            // next writes.
            let () = run(&mut readers[1], &format!("REPLICAOF 127.0.0.1 {}", source.port));
        }
        // Use `durability always` in some rounds, so that batches are still in flight while later
        // commands run.
        source.set("durability", if round % 4 == 1 { "always" } else { "os" }).unwrap();
        let mut commands: Vec<Words> =
            (0..quick_or_full(12, 80)).flat_map(|_| generator.step()).collect();
        if round >= 8 && round % 4 == 0 {
            commands.insert(0, generator.expand(RARE[round / 4 - 2]));
        }
        send(&mut writer, &commands);
        if round < 7 {
            continue;
        }
        eventually("the replica has all", || run::<u8>(&mut writer, "WAIT 1 1000") == 1);
        // Check that the replica has not reconnected. It does so after rejecting a command, and the
        // new snapshot would hide the divergence.
        let now = info(&mut writer, "total_connections_received");
        assert_eq!(connections.get_or_insert_with(|| now.clone()), &now, "round {round}");
        let [wanted, found] = readers.each_mut().map(contents);
        assert_eq!(found.keys().collect::<Vec<_>>(), wanted.keys().collect::<Vec<_>>());
        for (key, value) in &wanted {
            assert_eq!(&found[key], value, "{key} in round {round}");
        }
    }
}
