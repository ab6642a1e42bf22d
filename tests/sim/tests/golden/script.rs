//! The interpreter for golden scripts, which executes them line by line and collects the output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth_node::AdminRequest;
use aryavarth_replication::Timing;
use aryavarth_server::simulation::{SimServer, SimulatedClientSocket};
use aryavarth_settings::Routing;
use aryavarth_sim::simulation::{ClusterPlan, MachineId, NoReplyReason, ScriptedCluster};
use aryavarth_testkit::golden::{preserve_matching_patterns, run_steps, show, split_args};
use aryavarth_testkit::{Reply, encode_request, take_reply};
use aryavarth_topology::{Mode, ReplicationFactor, ShardCount, Sharding};

use super::node_logs;

/// Maximum number of attempts for a script line that is retried. `RETRY_DELAY` is the delay between
/// attempts.
const TRIES: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Overall time limit for retrying a line, which matters when each attempt is slow.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Session {
    plan: ClusterPlan,
    cluster: Option<ScriptedCluster>,
    connections: BTreeMap<String, Connection>,
    /// The name of the current connection: a machine number, optionally followed by a label.
    current: String,
    /// The confirmation code of the most recent recovery plan.
    code: String,
    images: BTreeMap<MachineId, SimDisk>,
    /// The highest request latency since the last `!slowest` directive.
    slowest: Duration,
}

struct Connection {
    end: SimulatedClientSocket,
    received: Vec<u8>,
}

/// Runs a script and returns its text with the actual output in place of the expected output.
pub fn run(script: &str) -> String {
    node_logs::start_capture();
    let mut session = Session::new();
    run_steps(script, &['>', '@', '!', '~'], |line, expected| {
        let got = session.run_line(line, expected);
        let violation = session.cluster.as_ref().and_then(ScriptedCluster::first_violation);
        assert_eq!(violation, None, "after {line:?}");
        got
    })
}

impl Session {
    pub fn new() -> Session {
        let plan = ClusterPlan {
            sharding: Sharding::Fixed(ShardCount::new(3).unwrap()),
            factor: ReplicationFactor::Three,
            routing: Routing::Redirect,
        };
        let current = "1".to_owned();
        let code = String::new();
        Session {
            plan,
            cluster: None,
            connections: BTreeMap::new(),
            current,
            code,
            images: BTreeMap::new(),
            slowest: Duration::ZERO,
        }
    }

    /// Executes a command or directive and returns its output. A line starting with `~` is retried
    /// until the output matches `expected`.
    pub fn run_line(&mut self, line: &str, expected: &[&str]) -> Vec<String> {
        let (line, tries) = match line.strip_prefix('~') {
            Some(line) => (line, TRIES),
            None => (line, 1),
        };
        let mut got = Vec::new();
        let mut deadline = None;
        for attempt in 0..tries {
            if attempt > 0 {
                let now = self.cluster().now();
                if now > *deadline.get_or_insert(now + RETRY_TIMEOUT) {
                    break;
                }
                self.cluster().wait(RETRY_DELAY);
            }
            let actual = self.perform(line);
            got = preserve_matching_patterns(expected, &actual.lines().collect::<Vec<_>>());
            if got == expected {
                break;
            }
        }
        got
    }

    pub fn perform(&mut self, line: &str) -> String {
        if let Some(name) = line.strip_prefix('@') {
            self.current = name.to_owned();
            return String::new();
        }
        if let Some(command) = line.strip_prefix("> ") {
            let words = split_args(command).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
            return show::format_reply(&self.call(&words));
        }
        let (directive, rest) = line.split_once(' ').unwrap_or((line, ""));
        match directive {
            "!send" => {
                let words = split_args(rest).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
                assert!(self.send(&words), "no node to send to: {line}");
            }
            "!read" => return show::format_reply(&self.reply()),
            "!shards" => {
                self.plan.sharding = Sharding::Fixed(ShardCount::new(number(rest)).unwrap())
            }
            "!growing" => {
                self.plan.sharding = Sharding::Growing(ShardCount::new(number(rest)).unwrap());
            }
            "!factor" => self.plan.factor = ReplicationFactor::new(number(rest)).unwrap(),
            "!routing" if rest == "forward" => self.plan.routing = Routing::Forward,
            "!replicated" => self.cluster().configure(Mode::Replicated, Timing::default()),
            "!start" => return self.start(machines(rest)),
            "!launch" => self.cluster().start_without_waiting(MachineId(number(rest))).unwrap(),
            "!repairs" => self.cluster().enable_repairs(number(rest.trim_end_matches('s'))),
            "!corrupt" | "!wipe" | "!forge" | "!image" | "!rollback" | "!exists" => {
                return self.use_disk(directive, rest);
            }
            "!repeat" => return self.repeat(rest),
            "!log" => return node_logs::lines_containing(rest),
            "!slowest" => return format!("{} ms\n", std::mem::take(&mut self.slowest).as_millis()),
            "!status" => {
                let machine = self.machine();
                let summary = self.cluster().inspect(machine, SimServer::health_summary).flatten();
                return format!("{}\n", summary.expect("the node runs"));
            }
            "!advice" => return self.advice(),
            "!problems" => return self.problems(),
            "!differences" => return self.differences(),
            "!admin" => return self.request(rest),
            "!recover" => return self.recover(None),
            "!confirm" => return self.recover(Some(self.code.clone())),
            "!ended" => {
                let why = self.cluster().exit_reason(MachineId(number(rest)));
                return why.map_or_else(|| "no\n".to_owned(), |why| format!("{why}\n"));
            }
            "!release" => self.cluster().release = number(rest),
            "!versions" => return self.cluster().format_versions(),
            "!table" => return self.cluster().topology_table(),
            "!crash" => self.end(rest, CrashPlan::LoseUnsynced),
            "!kill" => self.end(rest, CrashPlan::KillProcess),
            "!clock" => {
                let (machine, ahead) = rest.split_once(' ').expect("a machine, and seconds");
                let ahead: i64 = number(ahead.trim_end_matches('s'));
                self.cluster().set_clock_skew(MachineId(number(machine)), 1000 * ahead);
            }
            "!pause" => self.cluster().pause(MachineId(number(rest))),
            "!resume" => self.cluster().resume(MachineId(number(rest))),
            "!cut" => self.cluster().partition(&rest.split('|').map(machines).collect::<Vec<_>>()),
            "!fill" => {
                machines(rest).into_iter().for_each(|machine| self.cluster().fill_disk(machine))
            }
            "!free" => machines(rest)
                .into_iter()
                .for_each(|machine| self.cluster().remove_disk_limit(machine)),
            "!compact" => {
                let outcomes =
                    machines(rest).into_iter().map(|machine| self.cluster().compact(machine));
                return outcomes.filter_map(Result::err).map(|why| format!("{why}\n")).collect();
            }
            "!repair" => self.cluster().partition(&[]),
            "!sleep" => {
                let millis = rest.strip_suffix("ms").unwrap_or_else(|| panic!("no span: {rest}"));
                self.cluster().wait(Duration::from_millis(number(millis)));
            }
            _ => panic!("not a line of a script: {line:?}"),
        }
        String::new()
    }

    fn use_disk(&mut self, directive: &str, rest: &str) -> String {
        let (machine, text) = rest.split_once(' ').unwrap_or((rest, ""));
        let machine = MachineId(number(machine));
        let disk = self.cluster().disk(machine).expect("the machine was started").clone();
        match directive {
            "!forge" => {
                let mut words = text.split(' ');
                self.cluster()
                    .tamper_with_values(machine, words.next().unwrap(), words.next())
                    .unwrap();
            }
            "!corrupt" | "!wipe" => {
                let (text, before) = text
                    .split_once(" -")
                    .map_or((text, 0_u64), |(text, before)| (text, number(before)));
                // Clamp the offset so that the segment header stays intact.
                let start = |at: u64| at.saturating_sub(before).max(at.min(64));
                let zeros = |at: u64| vec![0; (at - start(at)) as usize + text.len()];
                let places =
                    self.cluster().corrupt_matching_bytes(machine, text.as_bytes(), |path, at| {
                        match directive {
                            "!corrupt" => disk.flip_bit(path, start(at), 0),
                            _ => disk.overwrite(path, start(at), &zeros(at)),
                        }
                    });
                assert!(places > 0, "machine {machine} has no {text:?}");
            }
            "!image" => _ = self.images.insert(machine, disk.crashed_image(CrashPlan::KillProcess)),
            "!rollback" => {
                let image = self.images.remove(&machine).expect("an image was taken");
                self.cluster().restore_disk_image(machine, image);
            }
            _ => {
                let exists = disk.files().iter().any(|(path, _)| path.starts_with(text));
                return if exists { "yes\n" } else { "no\n" }.to_owned();
            }
        }
        String::new()
    }

    fn problems(&mut self) -> String {
        let machine = self.machine();
        let show = |server: &SimServer| {
            let problems = server.health_summary()?.problems.into_iter().map(|it| it.what + "\n");
            let readiness = server.not_ready_reason().map(|why| format!("not ready: {why}\n"));
            Some(problems.chain(readiness).collect())
        };
        self.cluster().inspect(machine, show).flatten().expect("the node runs")
    }

    fn advice(&mut self) -> String {
        let machine = self.machine();
        let summary = self.cluster().inspect(machine, SimServer::health_summary).flatten();
        let problems = summary.expect("the node runs").problems;
        problems.into_iter().filter_map(|problem| Some(problem.action? + "\n")).collect()
    }

    fn differences(&mut self) -> String {
        let machine = self.machine();
        let show = |server: &SimServer| {
            let counts = server.node()?.member()?.repair_counts();
            let problems =
                server.health_summary()?.problems.into_iter().map(|problem| problem.what + "\n");
            let problems: String = problems.filter(|what| what.contains("differ")).collect();
            Some(format!(
                "{:?} comparisons, {:?} mismatches\n{problems}",
                counts.comparisons, counts.mismatches
            ))
        };
        self.cluster().inspect(machine, show).flatten().expect("the node runs")
    }

    fn repeat(&mut self, rest: &str) -> String {
        let (times, lines) = rest.split_once(' ').expect("a count, and lines");
        let mut outputs = Vec::new();
        for round in 1..=number::<u32>(times) {
            let round = format!("{round:03}");
            for line in lines.split(" ; ") {
                let output = self.perform(&line.replace("$n", &round)).replace(&round, "$n");
                if !outputs.contains(&output) {
                    outputs.push(output);
                }
            }
        }
        outputs.concat()
    }

    pub fn cluster(&mut self) -> &mut ScriptedCluster {
        self.cluster.get_or_insert_with(|| ScriptedCluster::new(self.plan))
    }

    /// Starts the given nodes and returns the error messages of those that fail to start.
    fn start(&mut self, machines: BTreeSet<MachineId>) -> String {
        let outcomes = machines.into_iter().map(|machine| self.cluster().start(machine));
        let wrong = outcomes.filter_map(Result::err).map(|why| format!("{why}\n"));
        wrong.collect()
    }

    /// Sends an admin request to the current node and formats the outcome.
    fn request(&mut self, request: &str) -> String {
        let of = self.machine();
        match self.cluster().send_admin_request(of, read_request(request)) {
            Ok(()) => "OK\n".to_owned(),
            Err(refusal) => format!("(refused) {refusal}\n"),
        }
    }

    fn recover(&mut self, code: Option<String>) -> String {
        let of = self.machine();
        let is_confirmed = code.is_some();
        match self.cluster().recover(of, code) {
            Ok(_) if is_confirmed => "OK\n".to_owned(),
            Ok(recovery) => {
                self.code = recovery.code;
                recovery.lines.join("\n")
            }
            Err(refusal) => format!("(refused) {refusal}\n"),
        }
    }

    fn machine(&self) -> MachineId {
        MachineId(number(self.current.split_whitespace().next().unwrap_or_default()))
    }

    fn end(&mut self, machine: &str, plan: CrashPlan) {
        self.cluster().crash(MachineId(number(machine)), plan);
    }

    /// Sends a request on the current connection and waits for the reply.
    fn call(&mut self, words: &[Vec<u8>]) -> Reply {
        let sent = self.cluster().now();
        let reply = if self.send(words) { self.reply() } else { Reply::Closed };
        let waited = self.cluster().now() - sent;
        self.slowest = self.slowest.max(waited);
        reply
    }

    /// Sends a request on the current connection, opening it if necessary. Returns `false` if the
    /// node is not running.
    fn send(&mut self, words: &[Vec<u8>]) -> bool {
        let machine = self.machine();
        let cluster = self.cluster.get_or_insert_with(|| ScriptedCluster::new(self.plan));
        if self.connections.get(&self.current).is_some_and(|one| one.end.is_closed()) {
            self.connections.remove(&self.current);
        }
        if !self.connections.contains_key(&self.current) {
            let Some(end) = cluster.connect(machine) else { return false };
            let connection = Connection { end, received: Vec::new() };
            self.connections.insert(self.current.clone(), connection);
        }
        self.connections[&self.current].end.send(&encode_request(words));
        true
    }

    /// Waits for the next reply on the current connection.
    fn reply(&mut self) -> Reply {
        let cluster = self.cluster.as_mut().expect("a request was sent");
        let connection = self.connections.get_mut(&self.current).expect("a request was sent");
        loop {
            if let Some(reply) = take_reply(&mut connection.received) {
                return reply;
            }
            match cluster.receive(&connection.end) {
                Ok(bytes) => connection.received.extend(bytes),
                Err(nothing) => {
                    // Drop the connection, because a late reply would be mistaken for the reply to
                    // the next request.
                    self.connections.remove(&self.current);
                    return match nothing {
                        NoReplyReason::Closed => Reply::Closed,
                        NoReplyReason::Silence => Reply::Silence,
                    };
                }
            }
        }
    }
}

fn number<T: std::str::FromStr>(text: &str) -> T {
    text.trim().parse().unwrap_or_else(|_| panic!("no number: {text:?}"))
}

fn read_request(text: &str) -> AdminRequest {
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        ["drain", node] => AdminRequest::Drain(number(node)),
        ["undrain", node] => AdminRequest::Undrain(number(node)),
        ["remove", node] => AdminRequest::Remove(number(node)),
        ["remove", node, "force"] => AdminRequest::RemoveForced(number(node)),
        ["remove", node, "lost"] => AdminRequest::RemoveLost(number(node)),
        ["transfer", "all", to] => AdminRequest::Transfer { shard: None, to: number(to) },
        ["transfer", shard, to] => {
            AdminRequest::Transfer { shard: Some(number(shard)), to: number(to) }
        }
        ["finalize"] => AdminRequest::Finalize,
        ["replication-factor", factor] => AdminRequest::ReplicationFactor(number(factor)),
        _ => panic!("not a request: {text:?}"),
    }
}

fn machines(text: &str) -> BTreeSet<MachineId> {
    text.split_whitespace().map(|machine| MachineId(number(machine))).collect()
}
