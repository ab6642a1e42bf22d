//! Generates a random procedure from a seed, either for one server and its files or for a primary
//! with two replicas.
//!
//! A step is marked with `try`, which allows Aryavarth to reject it, only if it involves files or
//! settings changed by the operator. All other steps must succeed.

use fastrand::Rng;

use super::script::Procedure;
use crate::generator::Generator;
use crate::settings::Configuration;

/// Alternative persistence configurations, as lines of `redis.conf`. None of their save points is
/// reached during a run.
const PERSISTENCE: [&[&str]; 7] = [
    &["dbfilename dump.rdb"],
    &["save 3600 1"],
    &["save 3600 1", "appendonly no"],
    &["appendonly yes"],
    &["appendonly yes", "save \"\""],
    &["save \"\""],
    KEEPS_NOTHING,
];
/// A configuration that persists nothing. Without `swapdb`, a Redis replica would store each
/// snapshot from its primary in its RDB file.
const KEEPS_NOTHING: &[&str] = &["save \"\"", "appendonly no", "repl-diskless-load swapdb"];
const CHANGES: [&str; 4] = ["appendonly yes", "appendonly no", "save \"\"", "save \"3600 1\""];
/// The server names, in the order in which Sentinel prefers to promote them.
const SERVERS: [&str; 3] = ["a", "b", "c"];

/// Generates a random operator procedure with `length` episodes. An episode is a group of related
/// steps, such as a restart and the actions around it.
pub fn generate_procedure(seed: u64, length: usize) -> Procedure {
    let mut author =
        ProcedureBuilder { random: Rng::with_seed(seed), text: String::new(), backups: vec![] };
    let model = author.pick(&["redis-8.8", "redis-8.8", "valkey-9.1", "redis-7.0"]);
    author.add(&format!("settings model={model}"));
    match seed % 6 {
        0 => author.group(length, Failover::ByHand),
        3 => author.group(length, Failover::BySentinel),
        _ => author.single(length),
    }
    author.text.parse().expect("a drawn procedure is valid")
}

#[derive(Clone, Copy, PartialEq)]
enum Failover {
    ByHand,
    BySentinel,
}

struct ProcedureBuilder {
    random: Rng,
    text: String,
    /// The path of each backup and the path to which it is restored.
    backups: Vec<(String, &'static str)>,
}

impl ProcedureBuilder {
    fn add(&mut self, steps: &str) {
        self.text.extend(steps.split(", ").map(|step| format!("{step}\n")));
    }

    fn add_lines(&mut self, lines: &[impl AsRef<str>]) {
        self.text.extend(lines.iter().map(|line| format!("    {}\n", line.as_ref())));
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }

    fn write(&mut self, server: &str) {
        // Use only commands that the oldest Redis version supports, so that any version can serve
        // as the reference model.
        let mut oldest = Configuration::default();
        oldest.set("model=redis-7.0").expect("a choice of the table");
        let lines = Generator::new(&mut self.random, &oldest).short_pipeline();
        self.add(&format!("write {server}"));
        self.add_lines(&lines);
    }

    fn end(&mut self, server: &str) {
        let step =
            self.pick(&["stop ?", "stop ?", "kill ?", "kill ?", "stop ? NOSAVE", "stop ? SAVE"]);
        self.add(&step.replace('?', server));
    }

    fn configure(&mut self) {
        let lines = self.pick(&PERSISTENCE);
        self.add_lines(lines);
    }

    /// Adds a step that sends `command`. Aryavarth is allowed to reject `BGREWRITEAOF` on a server
    /// configured to persist nothing.
    fn call(&mut self, server: &str, command: &str) {
        let may_refuse = command == "BGREWRITEAOF" && self.text.contains(KEEPS_NOTHING[2]);
        self.add(&format!("{}call {server} {command}", if may_refuse { "try " } else { "" }));
    }

    /// Adds `steps` that back up `original`. Each `?` in `steps` is replaced with the path of the
    /// new backup.
    fn back_up(&mut self, steps: &str, original: &'static str) {
        let path = format!("backups/{}", self.backups.len());
        self.add(&steps.replace('?', &path));
        self.backups.push((path, original));
    }

    fn single(&mut self, length: usize) {
        self.add("start a");
        self.configure();
        for _ in 0..length {
            self.write("a");
            let mut is_disturbed = false;
            for _ in 0..self.random.usize(..4) {
                is_disturbed |= self.while_running();
            }
            self.end("a");
            for _ in 0..self.random.usize(..3) {
                is_disturbed |= self.while_stopped();
            }
            let changes_settings = self.random.u8(..5) == 0;
            self.add(if is_disturbed || changes_settings { "try start a" } else { "start a" });
            if changes_settings {
                self.configure();
            }
        }
    }

    /// Adds a random action on the running server. Returns whether the server may refuse to restart
    /// as a result.
    fn while_running(&mut self) -> bool {
        match self.random.u8(..12) {
            0..=2 => self.write("a"),
            3 => {
                let command = self.pick(&["SAVE", "BGSAVE", "BGREWRITEAOF"]);
                self.call("a", command);
            }
            4 => self.back_up("call a SAVE, copy a/dump.rdb ?", "a/dump.rdb"),
            5 => self.back_up("call a BGSAVE, copy a/dump.rdb ?", "a/dump.rdb"),
            6 => self.back_up("fetch a ?", "a/dump.rdb"),
            7 => {
                self.call("a", "BGREWRITEAOF");
                self.back_up("copy a/appendonlydir ?", "a/appendonlydir");
            }
            8 => self.add("fetch a a/dump.rdb"),
            9 => self.add("write a\n    FLUSHALL"),
            10 => {
                let change = self.pick(&CHANGES);
                self.add(&format!("try call a CONFIG SET {change}"));
                if self.random.bool() {
                    self.add("call a CONFIG REWRITE");
                }
                return true;
            }
            _ => {
                let backup = self.backups.iter().rfind(|(_, original)| *original == "a/dump.rdb");
                match backup.filter(|_| self.random.bool()) {
                    Some((path, original)) => self.add(&format!("copy {path} {original}")),
                    None => self.add("remove a/dump.rdb"),
                }
                return true;
            }
        }
        false
    }

    /// Appends a random step that manipulates the server's files while it is stopped. Returns
    /// whether the server may refuse to start afterwards.
    fn while_stopped(&mut self) -> bool {
        match self.random.u8(..8) {
            0 => self.back_up("copy a ?", "a"),
            1 => self.add("copy a moved, remove a, move moved a"),
            2 => {
                let files = self.pick(&[
                    "a/dump.rdb",
                    "a/appendonlydir",
                    "a/dump.rdb, remove a/appendonlydir",
                ]);
                self.add(&format!("remove {files}"));
                return true;
            }
            3 => {
                self.add("try start b --dir ./a --dbfilename other.rdb --save 3600 1");
                self.write("b");
                self.end("b");
                return true;
            }
            _ => {
                let Some((path, original)) = self.random.choice(&self.backups).cloned() else {
                    return false;
                };
                if original == "a/dump.rdb" && self.random.bool() {
                    self.add("remove a/appendonlydir");
                }
                self.add(&format!("copy {path} {original}"));
                return true;
            }
        }
        false
    }

    fn group(&mut self, length: usize, failover: Failover) {
        for (rank, server) in SERVERS.into_iter().enumerate() {
            self.add(&format!("start {server}\n    replica-priority {}", rank + 1));
            self.configure();
            if rank > 0 {
                self.add_lines(&["replicaof 127.0.0.1 @a"]);
            }
        }
        if failover == Failover::BySentinel {
            self.add("start-sentinel s a");
        }
        let mut primary = "a";
        self.write(primary);
        self.add("call a SAVE, copy a/dump.rdb backup.rdb");
        for _ in 0..length {
            primary = self.episode_of_group(primary, failover);
            self.write(primary);
        }
        if self.random.bool() {
            self.end(primary);
            self.add(&format!(
                "remove {primary}/appendonlydir, copy backup.rdb {primary}/dump.rdb"
            ));
            self.add(&format!("try start {primary}"));
        }
    }

    /// Adds a randomly chosen sequence of steps (an episode) for a primary and its replicas, and
    /// returns the server that is the primary afterwards. All servers are running before and after
    /// the episode.
    fn episode_of_group(&mut self, primary: &'static str, failover: Failover) -> &'static str {
        let replicas: Vec<&str> = SERVERS.into_iter().filter(|it| *it != primary).collect();
        let replica = self.pick(&replicas);
        if self.random.bool() {
            let server = self.pick(&SERVERS);
            let command = self.pick(&["SAVE", "BGSAVE", "BGREWRITEAOF"]);
            self.call(server, command);
            self.write(primary);
        }
        match self.random.u8(..8) {
            0 | 1 => {
                self.end(replica);
                self.write(primary);
                if self.random.u8(..4) == 0 {
                    self.add(&format!("remove {replica}"));
                }
                self.add(&format!("start {replica}"));
            }
            2 => {
                self.add(&format!("pause {replica}"));
                self.write(primary);
                self.add(&format!("resume {replica}, call {replica} CLIENT KILL TYPE master"));
            }
            3 | 4 => {
                self.lose_primary(primary, replica);
                self.add(&format!("start {primary}"));
            }
            choice => {
                let new = replicas[0];
                let other = replicas[1];
                let is_lost = choice > 5;
                if is_lost {
                    self.lose_primary(primary, replica);
                }
                let follow =
                    |server| format!("call {server} REPLICAOF 127.0.0.1 @{new} ; CONFIG REWRITE");
                match failover {
                    Failover::BySentinel => self.add("failover s"),
                    Failover::ByHand => {
                        self.add(&format!("call {new} REPLICAOF NO ONE ; CONFIG REWRITE"));
                        self.add(&follow(other));
                    }
                }
                self.write(new);
                if is_lost {
                    self.add(&format!("start {primary}"));
                }
                if failover == Failover::ByHand {
                    self.add(&follow(primary));
                }
                return new;
            }
        }
        primary
    }

    fn lose_primary(&mut self, primary: &str, replica: &str) {
        self.end(primary);
        if self.random.bool() {
            self.end(replica);
            self.add(&format!("start {replica}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_one_script_that_can_be_replayed() {
        for seed in 0..60 {
            let text = generate_procedure(seed, 6).to_string();
            assert_eq!(generate_procedure(seed, 6).to_string(), text);
            assert_eq!(text.parse::<Procedure>().unwrap().to_string(), text);
        }
    }
}
