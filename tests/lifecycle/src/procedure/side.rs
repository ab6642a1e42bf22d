//! The servers and files of one side. Both sides run this code; they differ only in a program.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use aryavarth_resp::Value;

use super::files::{self, Tree};
use super::history::Served;
use super::script::{Action, Control, FileChange, Program, Step};
use super::sentinel;
use super::verdict::{Outcome, Place, Refusal};
use crate::client::{Client, Words, call, info, info_sections, text, words};
use crate::failure::{Result, eventually, fault, linger};
use crate::process::{self, Server};

/// The start of each `redis.conf`. These make Redis quick, and its files independent of timing.
const SETTINGS: &str =
    "hz 100\nrepl-diskless-sync-delay 0\nappendfsync always\nshutdown-timeout 50\n";
/// For so long after a transfer, its client may still write the file. After a kill, a start cannot distinguish
/// that file from a copy, and keeps the later writes.
const FETCH_DELAY: Duration = Duration::from_millis(6100);
/// Fields of `INFO` that are 0 when the files are complete.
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
    /// The names of the settings that the script has put into its `redis.conf`.
    in_file: Vec<String>,
}

impl Instance {
    /// The names of the settings in its file and in its arguments.
    fn given_settings(&self) -> impl Iterator<Item = &str> {
        let options = self.server.arguments.iter().filter_map(|it| it.strip_prefix("--"));
        options.chain(self.in_file.iter().map(String::as_str))
    }

    fn dir(&self) -> &Path {
        let mut rest = self.server.arguments.iter().skip_while(|it| *it != "--dir");
        rest.nth(1).map_or(&self.server.dir, Path::new)
    }
}

pub struct Side {
    root: PathBuf,
    tested: PathBuf,
    /// The real `redis-server`. Its tools are beside it.
    redis: PathBuf,
    instances: BTreeMap<String, Instance>,
    last_fetch: Option<Instant>,
}

impl Side {
    pub fn new(root: &Path, tested: PathBuf, redis: PathBuf) -> Result<Side> {
        fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        Ok(Side { root, tested, redis, instances: BTreeMap::new(), last_fetch: None })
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

    /// The running servers, without Sentinels.
    fn running(&self) -> impl Iterator<Item = (&String, &Instance)> {
        let serves = |it: &Instance| it.state == State::Running && it.program != Program::Sentinel;
        self.instances.iter().filter(move |(_, instance)| serves(instance))
    }

    /// The servers that a client can read, and whose data does not depend on timing.
    pub fn comparable(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, _) in self.running() {
            if self.primary_of(name)?.is_none_or(|it| self.state(&it) != State::Stopping) {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    /// The name of the server that `name` follows.
    pub fn primary_of(&self, name: &str) -> Result<Option<String>> {
        let port = replication(self.server(name).port, "master_port")?;
        let mut all = self.instances.iter();
        let known = all.find(|(_, it)| it.server.port.to_string() == port);
        Ok((!port.is_empty()).then(|| known.map_or(port, |(name, _)| name.clone())))
    }

    pub fn place(&self, name: &str) -> Result<Place> {
        let instance = &self.instances[name];
        let settings = call(instance.server.port, "CONFIG GET dir dbfilename save append*")?;
        let get = |name| settings.field(name).text().unwrap_or_default().to_owned();
        let dir = PathBuf::from(get("dir"));
        let appends = get("appendonly") == "yes";
        let append_only = ["appenddirname", "appendfilename"].map(|name| dir.join(get(name)));
        let is_given = |name| instance.given_settings().any(|it| it == name);
        Ok(Place {
            dbfilename: get("dbfilename"),
            append_only: append_only.into_iter().filter(|_| appends).collect(),
            keeps_nothing: !appends && get("save").is_empty() && is_given("appendonly"),
            dir,
        })
    }

    /// Why an operator cannot take the step.
    pub fn obstacle(&self, action: &Action) -> Option<String> {
        match action {
            Action::Start(name, ..) => {
                (self.state(name) != State::Stopped).then(|| format!("{name} runs"))
            }
            Action::Write(name) | Action::Control(name, _) => {
                let is_possible = match (action, self.state(name)) {
                    (Action::Control(_, Control::Resume), state) => state == State::Paused,
                    (Action::Control(_, Control::Stop(_)), State::Stopping) => true,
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

    /// Takes any step but a write, which goes to both sides at once.
    pub fn take(&mut self, step: &Step) -> Result<Outcome> {
        if let Some(message) = self.obstacle(&step.action) {
            let (code, subjects, files) = Default::default();
            return Ok(Outcome::Refused(Refusal { code, message, subjects, files }));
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

    /// Replaces `@NAME` by the port of a server, and `./` by the directory of this side.
    fn expand(&self, word: &str) -> String {
        if let Some(path) = word.strip_prefix("./") {
            return self.root.join(path).display().to_string();
        }
        let instance = word.strip_prefix('@').and_then(|name| self.instances.get(name));
        instance.map_or(word.to_owned(), |it| it.server.port.to_string())
    }

    /// Gives the server of a `start` its program, its arguments and its file of settings.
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
        let before = Tree::read(instance.dir())?;
        let Some(message) = instance.server.try_start()? else {
            instance.state = State::Running;
            if instance.program == Program::Sentinel {
                sentinel::prepare(instance.server.port)?;
            }
            return Ok(Outcome::Done(String::new()));
        };
        let subjects = instance.given_settings().map(str::to_owned).chain(before.names()).collect();
        let files = [before, Tree::read(instance.dir())?];
        Ok(Outcome::Refused(Refusal { code: String::new(), message, subjects, files }))
    }

    fn control(&mut self, name: &str, control: &Control) -> Result<Outcome> {
        let port = self.server(name).port;
        match control {
            Control::Call(words) => return self.call(name, words),
            Control::Info(fields) => {
                let field = |field: &String| Ok(format!("{field}:{} ", info(port, field)?));
                return Ok(Outcome::Done(fields.iter().map(field).collect::<Result<_>>()?));
            }
            Control::Fetch(path) => {
                let path = self.path(path);
                files::create_parent(&path)?;
                self.tool("redis-cli", &["-p", &port.to_string(), "--rdb"], &path)?;
                self.last_fetch = Some(Instant::now());
            }
            Control::Failover => {
                let ports: Vec<u16> = self.running().map(|(_, it)| it.server.port).collect();
                sentinel::fail_over(port, &ports)?;
            }
            Control::Stop(options) => {
                let is_stopping = self.state(name) == State::Stopping;
                let server = self.enter(name, State::Stopped);
                if !options.is_empty() {
                    server.allow_exit();
                    let command = words(&format!("SHUTDOWN {}", options.join(" ")));
                    if let Ok(reply) = Client::connect(port)?.exchange(&command) {
                        return fault(format!("SHUTDOWN has replied: {}", text(&reply)));
                    }
                } else if !is_stopping {
                    server.signal("-TERM");
                }
                server.await_end()?;
            }
            Control::BeginStop => {
                self.enter(name, State::Stopping).signal("-TERM");
                linger(1500);
            }
            Control::Kill => self.enter(name, State::Stopped).kill(),
            Control::Pause => self.enter(name, State::Paused).signal("-STOP"),
            Control::Resume => self.enter(name, State::Running).signal("-CONT"),
        }
        Ok(Outcome::Done(String::new()))
    }

    fn enter(&mut self, name: &str, state: State) -> &mut Server {
        let instance = self.instances.get_mut(name).expect("a server that was started");
        instance.state = state;
        &mut instance.server
    }

    /// The first error ends the step.
    fn call(&self, name: &str, words: &[String]) -> Result<Outcome> {
        let instance = &self.instances[name];
        let before = Tree::read_files_of_redis(instance.dir())?;
        let mut client = Client::connect(instance.server.port)?;
        let mut replies = Vec::new();
        for command in words.split(|word| word == ";") {
            let command: Words = command.iter().map(|word| self.expand(word).into()).collect();
            match client.exchange(&command)? {
                Value::Error(error) => {
                    let code = error.code().to_owned();
                    let message = error.to_string();
                    let files = [before, Tree::read_files_of_redis(instance.dir())?];
                    let refusal = Refusal { code, message, subjects: Vec::new(), files };
                    return Ok(Outcome::Refused(refusal));
                }
                reply => replies.push(text(&reply)),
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
            FileChange::Cut(path, bytes) => files::cut(&self.path(path), *bytes)?,
            FileChange::Verify(path) => {
                let is_rdb = path.extension().is_some_and(|it| it == "rdb");
                let tool = if is_rdb { "redis-check-rdb" } else { "redis-check-aof" };
                // Valkey 9.1 takes its own base for a file of commands, and rejects it.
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

    /// What a real Redis serves if it starts on `file`.
    pub fn load(&self, file: &Path) -> Result<Served> {
        let dir = self.root.join("reader");
        let mut reader = Server::new(self.redis.clone(), &dir, "")?;
        fs::copy(file, dir.join("dump.rdb"))?;
        reader.start()?;
        Served::read(reader.port)
    }

    /// Waits until nothing changes by itself, as a careful operator does before the next step.
    pub fn await_quiet(&self) -> Result {
        let sentinels = self.instances.values().filter(|it| it.program == Program::Sentinel);
        for watcher in sentinels.filter(|it| it.state == State::Running).map(|it| it.server.port) {
            for (name, instance) in self.running() {
                sentinel::await_server(watcher, instance.server.port)
                    .map_err(|it| it.during(name))?;
            }
        }
        // The second round is for the replica of a replica.
        for (name, _) in self.running().chain(self.running()) {
            eventually(&format!("{name} to catch up"), || self.has_caught_up(name))?;
        }
        for (name, instance) in self.running() {
            eventually(&format!("{name} to miss its former replicas"), || {
                self.knows_replicas(name)
            })?;
            eventually(&format!("{name} to write its files"), || {
                let state = info_sections(instance.server.port, "persistence")?;
                Ok(PENDING_WORK.iter().all(|field| state.number(field).unwrap_or(0) == 0))
            })?;
        }
        Ok(())
    }

    /// Whether a server lists no running server as its replica that has stopped to follow it.
    fn knows_replicas(&self, name: &str) -> Result<bool> {
        let replicas = info_sections(self.server(name).port, "replication")?;
        for (other, instance) in self.running() {
            let listed = format!("port={},state=", instance.server.port);
            if replicas.fields().any(|(_, replica)| replica.contains(&listed))
                && self.primary_of(other)?.as_deref() != Some(name)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_caught_up(&self, name: &str) -> Result<bool> {
        let Some(primary) = self.primary_of(name)? else { return Ok(true) };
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
                    && Served::read(port)? == Served::read(source)?)
            }
        }
    }
}

/// A field of `INFO replication`; empty if it is missing.
fn replication(port: u16, field: &str) -> Result<String> {
    Ok(info_sections(port, "replication")?.get(field).unwrap_or_default().to_owned())
}

fn has_base_of_valkey(manifest: &Path) -> Result<bool> {
    let files = fs::read_dir(manifest.with_file_name(""))?.flatten();
    Ok(files.filter_map(|it| fs::read(it.path()).ok()).any(|bytes| bytes.starts_with(b"VALKEY")))
}
