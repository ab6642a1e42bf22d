//! The servers and files on one side of the comparison. The Redis side and the Aryavarth side run
//! the same code and differ only in the server binary.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use aryavarth_resp::Value;

use super::files::{self, DirectorySnapshot};
use super::history::ObservedState;
use super::script::{Action, ControlAction, FileChange, Program, Step};
use super::sentinel;
use super::verdict::{DataLocation, Outcome, RejectedStep};
use crate::client::{Client, CommandArgs, call, format_reply, info, info_sections, split_args};
use crate::failure::{Result, eventually, fail_with, sleep_millis};
use crate::process::{self, Server};

/// The first lines of every `redis.conf`. They make Redis react quickly and keep the contents of
/// its files independent of timing.
const SETTINGS: &str =
    "hz 100\nrepl-diskless-sync-delay 0\nappendfsync always\nshutdown-timeout 50\n";
/// How long to wait after downloading a snapshot before copying files.
///
/// During this time, the server assumes that the client may still be writing the downloaded file.
/// If the server were killed and restarted, it would mistake a restored RDB file for that download
/// and would not load it.
const FETCH_DELAY: Duration = Duration::from_millis(6100);
/// Fields of `INFO` that are all 0 once the server has finished writing its files.
const PENDING_WORK: [&str; 4] = [
    "rdb_bgsave_in_progress",
    "aof_rewrite_scheduled",
    "aof_rewrite_in_progress",
    "aof_buffer_length",
];

#[derive(Clone, Copy, PartialEq)]
enum State {
    Stopped,
    Running,
    Paused,
    Stopping,
}

struct Instance {
    server: Server,
    program: Program,
    state: State,
    /// The names of the settings that the script has written to this server's `redis.conf`.
    in_file: Vec<String>,
}

impl Instance {
    /// Returns the names of the settings given in the server's configuration file or on its command
    /// line.
    fn given_settings(&self) -> impl Iterator<Item = &str> {
        let options = self.server.arguments.iter().filter_map(|it| it.strip_prefix("--"));
        options.chain(self.in_file.iter().map(String::as_str))
    }

    fn dir(&self) -> &Path {
        let mut rest = self.server.arguments.iter().skip_while(|it| *it != "--dir");
        rest.nth(1).map_or(&self.server.dir, Path::new)
    }
}

pub struct TestDeployment {
    root: PathBuf,
    tested: PathBuf,
    /// The path of the real `redis-server`. Tools such as `redis-cli` are in the same directory.
    redis: PathBuf,
    instances: BTreeMap<String, Instance>,
    last_fetch: Option<Instant>,
}

impl TestDeployment {
    pub fn new(
        root: &Path,
        tested_binary: PathBuf,
        redis_binary: PathBuf,
    ) -> Result<TestDeployment> {
        fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        Ok(TestDeployment {
            root,
            tested: tested_binary,
            redis: redis_binary,
            instances: BTreeMap::new(),
            last_fetch: None,
        })
    }

    pub fn path(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    pub fn server(&self, name: &str) -> &Server {
        &self.instances[name].server
    }

    fn state(&self, name: &str) -> State {
        self.instances.get(name).map_or(State::Stopped, |it| it.state)
    }

    /// Returns the running servers, excluding Sentinels.
    fn running(&self) -> impl Iterator<Item = (&String, &Instance)> {
        let serves = |it: &Instance| it.state == State::Running && it.program != Program::Sentinel;
        self.instances.iter().filter(move |(_, instance)| serves(instance))
    }

    /// Returns the running servers whose data does not depend on timing, which excludes replicas of
    /// a primary that is shutting down.
    pub fn comparable_servers(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, _) in self.running() {
            if self.primary_name(name)?.is_none_or(|it| self.state(&it) != State::Stopping) {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    /// Returns the name of the server that `name` replicates from, if any.
    pub fn primary_name(&self, name: &str) -> Result<Option<String>> {
        let port = replication(self.server(name).port, "master_port")?;
        let mut all = self.instances.iter();
        let known = all.find(|(_, it)| it.server.port.to_string() == port);
        Ok((!port.is_empty()).then(|| known.map_or(port, |(name, _)| name.clone())))
    }

    pub fn data_location(&self, name: &str) -> Result<DataLocation> {
        let instance = &self.instances[name];
        let settings = call(instance.server.port, "CONFIG GET dir dbfilename save append*")?;
        let get = |name| settings.field(name).text().unwrap_or_default().to_owned();
        let dir = PathBuf::from(get("dir"));
        let appends = get("appendonly") == "yes";
        let append_only = ["appenddirname", "appendfilename"].map(|name| dir.join(get(name)));
        let is_given = |name| instance.given_settings().any(|it| it == name);
        Ok(DataLocation {
            dbfilename: get("dbfilename"),
            append_only: append_only.into_iter().filter(|_| appends).collect(),
            keeps_nothing: !appends && get("save").is_empty() && is_given("appendonly"),
            dir,
        })
    }

    /// Returns the reason why `action` is impossible in the current state, if it is.
    pub fn unmet_precondition(&self, action: &Action) -> Option<String> {
        match action {
            Action::Start(name, ..) => {
                (self.state(name) != State::Stopped).then(|| format!("{name} runs"))
            }
            Action::Write(name) | Action::Control(name, _) => {
                let is_possible = match (action, self.state(name)) {
                    (Action::Control(_, ControlAction::Resume), state) => state == State::Paused,
                    (Action::Control(_, ControlAction::Stop(_)), State::Stopping) => true,
                    (_, state) => state == State::Running,
                };
                (!is_possible).then(|| format!("{name} is not in the state for it"))
            }
            Action::Files(FileChange::Remove(_)) => None,
            Action::Files(
                FileChange::Copy(path, _)
                | FileChange::Move(path, _)
                | FileChange::Cut(path, _)
                | FileChange::Verify(path),
            ) => (!self.path(path).exists()).then(|| format!("{} is missing", path.display())),
        }
    }

    /// Executes a step on this deployment. Write steps are skipped, because the caller sends them
    /// to both deployments together.
    pub fn run_step(&mut self, step: &Step) -> Result<Outcome> {
        if let Some(message) = self.unmet_precondition(&step.action) {
            let (code, subjects, files) = Default::default();
            return Ok(Outcome::Refused(RejectedStep { code, message, subjects, files }));
        }
        match &step.action {
            Action::Start(name, ..) => {
                self.prepare(step)?;
                self.start(name)
            }
            Action::Control(name, control) => self.control(name, control),
            Action::Files(change) => self.change_files(change),
            Action::Write(_) => Ok(Outcome::Done(String::new())),
        }
    }

    /// Replaces `@NAME` with that server's port, and a leading `./` with this side's root
    /// directory.
    fn expand(&self, word: &str) -> String {
        if let Some(path) = word.strip_prefix("./") {
            return self.root.join(path).display().to_string();
        }
        let instance = word.strip_prefix('@').and_then(|name| self.instances.get(name));
        instance.map_or(word.to_owned(), |it| it.server.port.to_string())
    }

    /// Sets up the binary, arguments and configuration file for the server of a `start` step.
    pub fn prepare(&mut self, step: &Step) -> Result {
        let Action::Start(name, program, arguments) = &step.action else { return Ok(()) };
        let (arguments, base, lines) = match program {
            Program::Sentinel => (vec!["--sentinel".into()], "", sentinel::settings(&arguments[0])),
            _ => {
                (arguments.iter().map(|it| self.expand(it)).collect(), SETTINGS, step.lines.clone())
            }
        };
        let program = *program;
        let expand = |line: &String| line.split(' ').map(|it| self.expand(it)).collect::<Vec<_>>();
        let lines: Vec<Vec<String>> = lines.iter().map(expand).collect();
        let file = if program == Program::Tested { &self.tested } else { &self.redis };
        if !self.instances.contains_key(name) {
            let server = Server::new(file.clone(), &self.root.join(name), base)?;
            let instance = Instance { server, program, state: State::Stopped, in_file: Vec::new() };
            self.instances.insert(name.to_owned(), instance);
        }
        let instance = self.instances.get_mut(name).expect("it was inserted");
        if !lines.is_empty() {
            let text: String = lines.iter().map(|words| words.join(" ") + "\n").collect();
            instance.server.configure(&format!("{base}{text}"))?;
            instance.in_file = lines.iter().map(|words| words[0].clone()).collect();
        }
        (instance.program, instance.server.program) = (program, file.clone());
        instance.server.arguments = arguments;
        fs::create_dir_all(&instance.server.dir)?;
        Ok(fs::create_dir_all(instance.dir())?)
    }

    fn start(&mut self, name: &str) -> Result<Outcome> {
        let instance = self.instances.get_mut(name).expect("a server that was prepared");
        let before = DirectorySnapshot::read(instance.dir())?;
        let Some(message) = instance.server.try_start()? else {
            instance.state = State::Running;
            if instance.program == Program::Sentinel {
                sentinel::prepare(instance.server.port)?;
            }
            return Ok(Outcome::Done(String::new()));
        };
        let subjects = instance.given_settings().map(str::to_owned).chain(before.names()).collect();
        let files = [before, DirectorySnapshot::read(instance.dir())?];
        Ok(Outcome::Refused(RejectedStep { code: String::new(), message, subjects, files }))
    }

    fn control(&mut self, name: &str, control: &ControlAction) -> Result<Outcome> {
        let port = self.server(name).port;
        match control {
            ControlAction::Call(words) => return self.call(name, words),
            ControlAction::Info(fields) => {
                let field = |field: &String| Ok(format!("{field}:{} ", info(port, field)?));
                return Ok(Outcome::Done(fields.iter().map(field).collect::<Result<_>>()?));
            }
            ControlAction::Fetch(path) => {
                let path = self.path(path);
                files::create_parent(&path)?;
                self.tool("redis-cli", &["-p", &port.to_string(), "--rdb"], &path)?;
                self.last_fetch = Some(Instant::now());
            }
            ControlAction::Failover => {
                let ports: Vec<u16> = self.running().map(|(_, it)| it.server.port).collect();
                sentinel::fail_over(port, &ports)?;
            }
            ControlAction::Stop(options) => {
                let is_stopping = self.state(name) == State::Stopping;
                let server = self.enter(name, State::Stopped);
                if !options.is_empty() {
                    server.allow_exit();
                    let command = split_args(&format!("SHUTDOWN {}", options.join(" ")));
                    if let Ok(reply) = Client::connect(port)?.send_without_retry(&command) {
                        return fail_with(format!(
                            "SHUTDOWN has replied: {}",
                            format_reply(&reply)
                        ));
                    }
                } else if !is_stopping {
                    server.signal("-TERM");
                }
                server.await_exit()?;
            }
            ControlAction::BeginStop => {
                self.enter(name, State::Stopping).signal("-TERM");
                sleep_millis(1500);
            }
            ControlAction::Kill => self.enter(name, State::Stopped).kill(),
            ControlAction::Pause => self.enter(name, State::Paused).signal("-STOP"),
            ControlAction::Resume => self.enter(name, State::Running).signal("-CONT"),
        }
        Ok(Outcome::Done(String::new()))
    }

    fn enter(&mut self, name: &str, state: State) -> &mut Server {
        let instance = self.instances.get_mut(name).expect("a server that was started");
        instance.state = state;
        &mut instance.server
    }

    /// Sends the commands of a `call` step, stopping at the first error reply.
    fn call(&self, name: &str, words: &[String]) -> Result<Outcome> {
        let instance = &self.instances[name];
        let before = DirectorySnapshot::read_redis_files(instance.dir())?;
        let mut client = Client::connect(instance.server.port)?;
        let mut replies = Vec::new();
        for command in words.split(|word| word == ";") {
            let command: CommandArgs =
                command.iter().map(|word| self.expand(word).into()).collect();
            match client.send_without_retry(&command)? {
                Value::Error(error) => {
                    let code = error.code().to_owned();
                    let message = error.to_string();
                    let files = [before, DirectorySnapshot::read_redis_files(instance.dir())?];
                    let refusal = RejectedStep { code, message, subjects: Vec::new(), files };
                    return Ok(Outcome::Refused(refusal));
                }
                reply => replies.push(format_reply(&reply)),
            }
        }
        Ok(Outcome::Done(replies.join(" ; ")))
    }

    fn change_files(&self, change: &FileChange) -> Result<Outcome> {
        match change {
            FileChange::Copy(from, to) => {
                if let Some(fetch) = self.last_fetch {
                    thread::sleep(FETCH_DELAY.saturating_sub(fetch.elapsed()));
                }
                files::copy(&self.path(from), &self.path(to))?;
            }
            FileChange::Move(from, to) => files::rename(&self.path(from), &self.path(to))?,
            FileChange::Remove(path) => files::remove(&self.path(path))?,
            FileChange::Cut(path, bytes) => files::truncate_by(&self.path(path), *bytes)?,
            FileChange::Verify(path) => {
                let is_rdb = path.extension().is_some_and(|it| it == "rdb");
                let tool = if is_rdb { "redis-check-rdb" } else { "redis-check-aof" };
                // Skip the check for Valkey 9.1, whose checker mistakes its own base file for a
                // command log and rejects it.
                if is_rdb || !has_base_of_valkey(&self.path(path))? {
                    self.tool(tool, &[], &self.path(path))?;
                }
            }
        }
        Ok(Outcome::Done(String::new()))
    }

    fn tool(&self, name: &str, options: &[&str], file: &Path) -> Result {
        let file = file.display().to_string();
        process::run(&self.redis.with_file_name(name), &[options, &[&file]].concat()).map(drop)
    }

    /// Starts a real Redis on the RDB file `file` and returns the state that it serves.
    pub fn load_rdb_in_redis(&self, file: &Path) -> Result<ObservedState> {
        let dir = self.root.join("reader");
        let mut reader = Server::new(self.redis.clone(), &dir, "")?;
        fs::copy(file, dir.join("dump.rdb"))?;
        reader.start()?;
        ObservedState::read(reader.port)
    }

    /// Waits until replication and background saves are idle, as a careful operator would before
    /// the next step.
    pub fn await_idle(&self) -> Result {
        let sentinels = self.instances.values().filter(|it| it.program == Program::Sentinel);
        for watcher in sentinels.filter(|it| it.state == State::Running).map(|it| it.server.port) {
            for (name, instance) in self.running() {
                sentinel::wait_for_discovery(watcher, instance.server.port)
                    .map_err(|it| it.with_context(name))?;
            }
        }
        // Go through the servers twice, so that a replica of a replica also catches up.
        for (name, _) in self.running().chain(self.running()) {
            eventually(&format!("{name} to catch up"), || self.has_caught_up(name))?;
        }
        for (name, instance) in self.running() {
            eventually(&format!("{name} to miss its former replicas"), || {
                self.knows_replicas(name)
            })?;
            eventually(&format!("{name} to write its files"), || {
                let state = info_sections(instance.server.port, "persistence")?;
                Ok(PENDING_WORK.iter().all(|field| state.numeric_field(field).unwrap_or(0) == 0))
            })?;
        }
        Ok(())
    }

    /// Returns whether every running server that `name` lists as a replica still replicates from
    /// it.
    fn knows_replicas(&self, name: &str) -> Result<bool> {
        let replicas = info_sections(self.server(name).port, "replication")?;
        for (other, instance) in self.running() {
            let listed = format!("port={},state=", instance.server.port);
            if replicas.fields().any(|(_, replica)| replica.contains(&listed))
                && self.primary_name(other)?.as_deref() != Some(name)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_caught_up(&self, name: &str) -> Result<bool> {
        let Some(primary) = self.primary_name(name)? else { return Ok(true) };
        let port = self.server(name).port;
        match self.state(&primary) {
            State::Paused | State::Stopping => Ok(true),
            State::Stopped => Ok(replication(port, "master_link_status")? == "down"),
            State::Running => {
                let source = self.server(&primary).port;
                let replicas = info_sections(source, "replication")?;
                let online = format!("port={port},state=online");
                Ok(replicas.fields().any(|(_, replica)| replica.contains(&online))
                    && replication(port, "master_link_status")? == "up"
                    && ObservedState::read(port)? == ObservedState::read(source)?)
            }
        }
    }
}

/// Returns the value of a field in `INFO replication`, or an empty string if the field is missing.
fn replication(port: u16, field: &str) -> Result<String> {
    Ok(info_sections(port, "replication")?.get(field).unwrap_or_default().to_owned())
}

fn has_base_of_valkey(manifest: &Path) -> Result<bool> {
    let files = fs::read_dir(manifest.with_file_name(""))?.flatten();
    Ok(files.filter_map(|it| fs::read(it.path()).ok()).any(|bytes| bytes.starts_with(b"VALKEY")))
}
