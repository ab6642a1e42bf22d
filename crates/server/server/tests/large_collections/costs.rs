//! Tests that a small update appends little to the log, regardless of the type and size of the
//! value.

use std::collections::BTreeSet;

use aryavarth_testkit::{Connection, Reply, TestServer, sample, sample_in_round};

use crate::cost_table::{CostSection, MAX_BYTES, MeasuredValue, TABLE, execute, sections};

/// Number of operations measured for each row of the cost table and each value size.
const OPERATIONS: u64 = 32;

/// Command names taken from the reply to `COMMAND`, such as `get` and `xgroup|create`.
#[derive(Default)]
struct Commands {
    with_keys: BTreeSet<String>,
    writing: BTreeSet<String>,
}

impl Commands {
    fn of_server() -> Commands {
        let server = TestServer::new().start();
        let mut commands = Commands::default();
        commands.add(&server.client().query(&["COMMAND"]).unwrap());
        commands
    }

    fn add(&mut self, entries: &Reply) {
        for entry in items(entries) {
            let [Reply::Bulk(name), _, flags, .., keys, subcommands] = items(entry) else {
                panic!("not a command: {entry:?}");
            };
            let name = String::from_utf8_lossy(name).into_owned();
            if items(flags).contains(&Reply::Simple("write".to_owned())) {
                self.writing.insert(name.clone());
            }
            if !items(keys).is_empty() {
                self.with_keys.insert(name);
            }
            self.add(subcommands);
        }
    }

    fn writes(&self, command: &str) -> bool {
        names(command).iter().any(|name| self.writing.contains(name))
    }
}

fn items(reply: &Reply) -> &[Reply] {
    let Reply::Array(items) = reply else { panic!("not an array: {reply:?}") };
    items
}

/// Returns the two names that a command line could refer to: `command` and `command|subcommand`.
fn names(command: &str) -> [String; 2] {
    [1, 2].map(|words| command.split(' ').take(words).collect::<Vec<_>>().join("|").to_lowercase())
}

/// Returns the total number of bytes that writes have appended to the log.
fn log_size(client: &mut Connection) -> u64 {
    let Ok(Reply::Bulk(info)) = client.query(&["INFO", "persistence"]) else { panic!("no INFO") };
    let info = String::from_utf8(info).unwrap();
    info.split_once("aryavarth_appended_bytes:").unwrap().1.lines().next().unwrap().parse().unwrap()
}

/// Returns the average number of log bytes appended by each command in `row`, which is a row of the
/// cost table. Each command is committed as its own batch.
fn appended(client: &mut Connection, subject: &mut MeasuredValue, row: &[&str]) -> Vec<u64> {
    let mut samples = vec![Vec::new(); row.len()];
    let mut before = log_size(client);
    for _ in 0..OPERATIONS {
        for (line, samples) in subject.next_operation(row).into_iter().zip(&mut samples) {
            execute(client, &[line]);
            let after = log_size(client);
            samples.push(after - before);
            before = after;
        }
    }
    samples.iter().map(|bytes| bytes.iter().sum::<u64>() / bytes.len() as u64).collect()
}

/// Returns a report line for each command that appends too much, and for each write that changes
/// nothing and therefore proves nothing.
fn offenders(section: &CostSection, commands: &Commands) -> Vec<String> {
    let server = TestServer::new().set("durability", "interval:1s").start();
    let client = &mut server.client();
    let mut found = Vec::new();
    let rows = section.rows.iter().filter(|row| row.iter().any(|it| commands.writes(it)));
    for (round, row) in (0..).zip(sample(rows, 2)) {
        let sizes = sample_in_round(section.sizes.clone(), section.sizes.len() as u64, round + 2);
        let sizes = Vec::from_iter(sizes);
        let measure = |size: &usize| {
            let mut subject = MeasuredValue::new(client, section, *size, row);
            appended(client, &mut subject, row)
        };
        let by_size: Vec<Vec<u64>> = sizes.iter().map(measure).collect();
        for (place, command) in row.iter().enumerate() {
            let bytes: Vec<u64> = by_size.iter().map(|averages| averages[place]).collect();
            let line = format!("{} {sizes:?}: {bytes:?} B: {command}", section.name);
            eprintln!("{line}");
            let allowed = u64::from(commands.writes(command))..=MAX_BYTES;
            if !bytes.iter().all(|bytes| allowed.contains(bytes)) {
                found.push(line);
            }
        }
    }
    found
}

#[test]
fn a_small_change_appends_at_most_a_kibibyte() {
    let commands = Commands::of_server();
    let found: Vec<String> = sections().iter().flat_map(|it| offenders(it, &commands)).collect();
    assert!(found.is_empty(), "not within 1 to {MAX_BYTES} bytes:\n{}", found.join("\n"));
}

#[test]
fn each_command_with_keys_has_a_row_or_a_reason() {
    let mut missing = Commands::of_server().with_keys;
    for name in sections().into_iter().flat_map(|it| it.rows).flatten().flat_map(names) {
        missing.remove(&name);
    }
    for line in TABLE.lines().filter_map(|line| line.strip_prefix("omit ")) {
        for name in line.split_once(": ").expect("a reason").0.split(' ') {
            assert!(missing.remove(name), "{name} is omitted, but has a row or no keys");
        }
    }
    assert!(missing.is_empty(), "add these to bench/costs.txt: {missing:?}");
}

#[test]
fn all_rows_run_without_errors() {
    let server = TestServer::new().set("durability", "interval:1s").start();
    for (round, section) in (0..).zip(sections()) {
        for row in sample_in_round(&section.rows, 3, round) {
            MeasuredValue::new(&mut server.client(), &section, section.sizes[0], row);
        }
    }
}
