//! The processes of a run, and what events do with them.
//!
//! The model is a real Redis that gets each command and no event. After each event, our site must
//! have its data. Events that need another Redis start a peer of the same release.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use aryavarth_resp::Value;

use crate::arguments::expand;
use crate::client::{Client, Words, call, info, text, words, words_with};
use crate::contents::{CLOCK_LEAD, Contents, Tolerance};
use crate::failure::{Result, eventually, fault, retry};
use crate::modules;
use crate::process::{self, Server};
use crate::settings::Configuration;
use crate::site::{Endpoint, Site};

const PEER_SETTINGS: &str =
    "save \"\"\nrepl-diskless-sync-delay 0\nrepl-backlog-size 16mb\nhz 100\n";

const FIRST_USERS: &[u8] = b"user default on nopass ~* &* +@all\n";

/// The directories of the programs.
pub struct Programs {
    pub ours: PathBuf,
    /// Whether ours are of the build for tests. Others cannot be made to panic.
    pub have_planted_panics: bool,
    /// By the choices of the setting `model`.
    pub models: Vec<(&'static str, PathBuf)>,
}

pub struct World<'a> {
    pub configuration: Configuration,
    pub site: Site,
    pub model: Server,
    programs: &'a Programs,
    root: &'a Path,
    /// Makes names of directories and values of markers unique.
    counter: Cell<u32>,
    begun: Instant,
    tolerance: Tolerance,
}

impl<'a> World<'a> {
    pub fn start(
        programs: &'a Programs,
        configuration: &Configuration,
        root: &'a Path,
    ) -> Result<World<'a>> {
        let users = root.join("model.acl");
        fs::write(&users, FIRST_USERS)?;
        let settings =
            format!("{PEER_SETTINGS}{}aclfile {}", modules::redis_settings(), users.display());
        let mut model =
            Server::new(redis(programs, configuration), &root.join("model"), &settings)?;
        model.start()?;
        let mut site = Site::new(&programs.ours, configuration, &root.join("site"), FIRST_USERS)?;
        site.found()?;
        Ok(World {
            configuration: configuration.clone(),
            site,
            model,
            programs,
            root,
            counter: Cell::new(0),
            begun: Instant::now(),
            tolerance: Tolerance::default(),
        })
    }

    pub fn can_plant_panics(&self) -> bool {
        self.programs.have_planted_panics
    }

    pub fn next_number(&self) -> u32 {
        self.counter.replace(self.counter.get() + 1)
    }

    /// A path that is not in use.
    pub fn path(&self, name: &str) -> String {
        self.root.join(format!("{}-{name}", self.next_number())).display().to_string()
    }

    /// Runs our command line, which must succeed.
    pub fn command_line(&self, arguments: &[&str]) -> Result<String> {
        process::run(&self.programs.ours.join("aryavarth"), arguments).map_err(|failure| {
            // A command may refuse to go on after an election that no event asked for.
            let may_elect = self.configuration.has("topology!=single");
            let is_passing = may_elect && failure.to_string().contains("try again");
            if is_passing { failure.transient() } else { failure }
        })
    }

    /// A Redis that is not started yet.
    pub fn peer_in(&self, dir: &str, settings: &str) -> Result<Server> {
        let program = redis(self.programs, &self.configuration);
        Server::new(
            program,
            dir.as_ref(),
            &format!("{PEER_SETTINGS}{}{settings}", modules::redis_settings()),
        )
    }

    pub fn empty_peer(&self, settings: &str) -> Result<Server> {
        let mut peer = self.peer_in(&self.path("peer"), settings)?;
        peer.start()?;
        Ok(peer)
    }

    /// A Redis with the data of the model.
    pub fn peer(&self) -> Result<Server> {
        call(self.model.port, "SAVE")?;
        self.peer_with_file(&self.model.dir.join("dump.rdb"))
    }

    pub fn peer_with_file(&self, rdb: &Path) -> Result<Server> {
        let mut peer = self.peer_in(&self.path("peer"), "")?;
        if let Err(error) = fs::copy(rdb, peer.dir.join("dump.rdb")) {
            return fault(format!("{}: {error}", rdb.display()));
        }
        peer.start()?;
        Ok(peer)
    }

    /// A Redis that follows the server at `port`, and has loaded its snapshot.
    pub fn replica_of(&self, port: u16) -> Result<Server> {
        let replica = self.empty_peer(&format!("replicaof 127.0.0.1 {port}"))?;
        await_link(replica.port)?;
        Ok(replica)
    }

    /// A running site with the users of the model.
    pub fn site_in(&self, dir: &str, configuration: &Configuration) -> Result<Site> {
        let users = fs::read(self.root.join("model.acl"))?;
        let mut site = Site::new(&self.programs.ours, configuration, dir.as_ref(), &users)?;
        site.found()?;
        Ok(site)
    }

    /// The configuration of the run, for a single server.
    pub fn single(&self) -> Configuration {
        let mut configuration = self.configuration.clone();
        configuration.set("topology=single").expect("a choice of the table");
        configuration
    }

    /// Replaces our site with one whose first node starts in `dir`.
    pub fn move_to(&mut self, dir: &str) -> Result {
        self.site.kill();
        self.site = self.site_in(dir, &self.configuration)?;
        Ok(())
    }

    /// Sends commands to our site and to the model.
    pub fn write(&self, lines: &[String]) -> Result {
        self.write_to(&self.site.endpoint(), lines)
    }

    /// Sends commands to `target` in a pipeline, and to the model.
    pub fn write_to(&self, target: &Endpoint, lines: &[String]) -> Result {
        write_to_both(target, self.model.port, lines).map(drop)
    }

    /// Waits until `replica` has all that was written to `source`.
    pub fn await_replica(&self, source: &Endpoint, replica: &Endpoint) -> Result {
        let number = self.next_number().to_string();
        let markers = ["{a}marker", "{b}marker", "{c}marker"];
        self.write_to(source, &markers.map(|key| format!("SET {key} {number}")))?;
        eventually("a replica to catch up", || {
            let replies =
                replica.connect()?.require(&markers.map(|key| words(&format!("GET {key}"))))?;
            Ok(replies.iter().all(|reply| text(reply) == number))
        })
    }

    pub fn wanted(&self) -> Result<Contents> {
        Contents::read(&Endpoint::of(&self.model), &Contents::default())
    }

    /// Fails unless `endpoint` has the data of the model.
    pub fn compare(&mut self, name: &str, endpoint: &Endpoint) -> Result {
        let wanted = self.wanted()?;
        let found = Contents::read(endpoint, &wanted).map_err(|it| it.during(name))?;
        self.require_same(name, &wanted, &found)
    }

    pub fn require_same(&mut self, name: &str, wanted: &Contents, found: &Contents) -> Result {
        self.tolerance.others = self.begun.elapsed() + CLOCK_LEAD;
        wanted.require_same(name, found, &self.tolerance)
    }

    /// The check after each event. It then gives the model our deadlines, which may differ by the
    /// time between two commands, so that each later event must keep them to the millisecond.
    pub fn check(&mut self) -> Result {
        aryavarth_testkit::check_processes();
        let wanted = self.wanted()?;
        let found = Contents::read(&self.site.endpoint(), &wanted)?;
        self.require_same("our data", &wanted, &found)?;
        let mut commands = Vec::new();
        for ((database, key), entry) in &found.keys {
            for (field, deadline) in &entry.deadlines {
                commands.push(words(&format!("SELECT {database}")));
                commands.push(match field {
                    None => words_with(&format!("PEXPIREAT ? {deadline}"), key),
                    Some(field) => {
                        let head = words_with(&format!("HPEXPIREAT ? {deadline} FIELDS 1"), key);
                        [head, vec![field.clone()]].concat()
                    }
                });
            }
        }
        Client::connect(self.model.port)?.require(&commands)?;
        self.tolerance.exact = found.deadlines().collect();
        self.site.check_settings()?;
        self.check_users()
    }

    fn check_users(&self) -> Result {
        let wanted = users(&mut Client::connect(self.model.port)?)?;
        for at in 0..self.site.nodes.len() {
            let found = retry("the users", || users(&mut self.site.connect_to_node(at)?))?;
            if found != wanted {
                return fault(format!("users: wanted {wanted:?}, found {found:?}"));
            }
        }
        Ok(())
    }
}

/// Sends commands to `target`, and to the Redis at the port `model`. Returns those that Redis has got.
pub fn write_to_both(target: &Endpoint, model: u16, lines: &[String]) -> Result<Vec<Words>> {
    let expanded = lines.iter().map(|line| expand(line, model));
    let mut commands = expanded.collect::<Result<Vec<_>>>()?.concat();
    let replies = send(target, &commands)?;
    for (command, reply) in commands.iter_mut().zip(&replies) {
        if command[0] == b"SPOP" && !reply.elements().is_empty() {
            let members = reply.elements().iter().filter_map(|it| Some(it.bytes()?.to_vec()));
            *command = words_with("SREM ?", &command[1]).into_iter().chain(members).collect();
        }
    }
    let wanted = Client::connect(model)?.one_by_one(&commands)?;
    for ((command, reply), wanted) in commands.iter().zip(replies).zip(wanted) {
        if matches!(reply, Value::Error(_)) != matches!(wanted, Value::Error(_)) {
            let shown = Value::Array(command.iter().take(3).cloned().map(Value::Bulk).collect());
            let shown = text(&shown);
            let wanted = text(&wanted);
            let reply = text(&reply);
            return fault(format!("{shown}: wanted {wanted:.200}, found {reply:.200}"));
        }
    }
    Ok(commands)
}

/// The `redis-server` of the model.
pub fn redis(programs: &Programs, configuration: &Configuration) -> PathBuf {
    let model = programs.models.iter().find(|model| model.0 == configuration.choice("model"));
    model.expect("a directory for each model").1.join("redis-server")
}

/// Waits until the replica at `port` has loaded a snapshot.
pub fn await_link(port: u16) -> Result {
    eventually("the link of a replica", || Ok(info(port, "master_link_status")? == "up"))
}

/// Our site gets the commands in one pipeline.
fn send(target: &Endpoint, commands: &[Words]) -> Result<Vec<Value>> {
    if target.is_redis {
        return target.connect()?.one_by_one(commands);
    }
    target.connect()?.pipeline(&target.renamed(commands.to_vec()))
}

/// The passwords and permissions of each user.
fn users(client: &mut Client) -> Result<Vec<String>> {
    let mut names: Vec<String> = client.call("ACL USERS")?.elements().iter().map(text).collect();
    names.sort();
    let describe = |name: &String| {
        let user = client.call(&format!("ACL GETUSER {name}"))?;
        let parts = ["passwords", "keys", "channels"].map(|part| text(user.field(part)));
        let may = |command| Ok(client.attempt(&format!("ACL DRYRUN {name} {command}"))?.is_ok());
        let allowed = ["GET a:1", "SET a:1 x", "LPOP a:1"]
            .map(may)
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        Ok(format!("{name} {} {allowed:?}", parts.join(" ")))
    };
    names.iter().map(describe).collect()
}
