//! The processes that take part in a run, and the operations that events perform on them.
//!
//! The model is a real Redis that receives every command but goes through none of the events. After
//! each event, the site under test must contain the same data as the model. Events that need
//! another Redis start a "peer" of the same version.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use aryavarth_resp::Value;

use crate::arguments::expand_script_line;
use crate::client::{Client, CommandArgs, args_with_key, call, format_reply, info, split_args};
use crate::contents::{DatasetContents, ExpiryTolerance, MAX_CLOCK_JUMP_AFTER_KILL};
use crate::failure::{Result, eventually, fail_with, retry};
use crate::modules;
use crate::process::{self, Server};
use crate::settings::Configuration;
use crate::site::{DeploymentUnderTest, Endpoint};

const PEER_SETTINGS: &str =
    "save \"\"\nrepl-diskless-sync-delay 0\nrepl-backlog-size 16mb\nhz 100\n";

const FIRST_USERS: &[u8] = b"user default on nopass ~* &* +@all\n";

/// The directories that contain the Aryavarth and Redis binaries.
pub struct BinaryDirs {
    pub ours: PathBuf,
    /// Whether the Aryavarth binaries come from the test build, the only one that supports panic
    /// injection.
    pub have_planted_panics: bool,
    /// The directory of `redis-server` for each choice of the `model` setting.
    pub models: Vec<(&'static str, PathBuf)>,
}

pub struct TestEnvironment<'a> {
    pub configuration: Configuration,
    pub site: DeploymentUnderTest,
    pub model: Server,
    programs: &'a BinaryDirs,
    root: &'a Path,
    /// A counter that makes directory names and marker values unique.
    counter: Cell<u32>,
    begun: Instant,
    tolerance: ExpiryTolerance,
}

impl<'a> TestEnvironment<'a> {
    pub fn start(
        programs: &'a BinaryDirs,
        configuration: &Configuration,
        root: &'a Path,
    ) -> Result<TestEnvironment<'a>> {
        let users = root.join("model.acl");
        fs::write(&users, FIRST_USERS)?;
        let settings =
            format!("{PEER_SETTINGS}{}aclfile {}", modules::redis_settings(), users.display());
        let mut model = Server::new(
            redis_server_path(programs, configuration),
            &root.join("model"),
            &settings,
        )?;
        model.start()?;
        let mut site = DeploymentUnderTest::new(
            &programs.ours,
            configuration,
            &root.join("site"),
            FIRST_USERS,
        )?;
        site.bootstrap()?;
        Ok(TestEnvironment {
            configuration: configuration.clone(),
            site,
            model,
            programs,
            root,
            counter: Cell::new(0),
            begun: Instant::now(),
            tolerance: ExpiryTolerance::default(),
        })
    }

    pub fn supports_panic_injection(&self) -> bool {
        self.programs.have_planted_panics
    }

    pub fn next_number(&self) -> u32 {
        self.counter.replace(self.counter.get() + 1)
    }

    /// Returns a new, unused path in the run's directory.
    pub fn new_temp_path(&self, name: &str) -> String {
        self.root.join(format!("{}-{name}", self.next_number())).display().to_string()
    }

    /// Runs the `aryavarth` command-line tool, which must succeed, and returns its output.
    pub fn run_cli(&self, arguments: &[&str]) -> Result<String> {
        process::run(&self.programs.ours.join("aryavarth"), arguments).map_err(|failure| {
            // An unplanned election can make the command fail. Treat such a failure as transient.
            let may_elect = self.configuration.satisfies("topology!=single");
            let is_passing = may_elect && failure.to_string().contains("try again");
            if is_passing { failure.into_transient() } else { failure }
        })
    }

    /// Prepares another Redis in `dir` without starting it.
    pub fn prepare_redis(&self, dir: &str, settings: &str) -> Result<Server> {
        let program = redis_server_path(self.programs, &self.configuration);
        Server::new(
            program,
            dir.as_ref(),
            &format!("{PEER_SETTINGS}{}{settings}", modules::redis_settings()),
        )
    }

    pub fn start_empty_redis(&self, settings: &str) -> Result<Server> {
        let mut peer = self.prepare_redis(&self.new_temp_path("peer"), settings)?;
        peer.start()?;
        Ok(peer)
    }

    /// Starts another Redis with a copy of the model's data.
    pub fn start_redis_with_model_data(&self) -> Result<Server> {
        call(self.model.port, "SAVE")?;
        self.start_redis_from_rdb(&self.model.dir.join("dump.rdb"))
    }

    pub fn start_redis_from_rdb(&self, rdb: &Path) -> Result<Server> {
        let mut peer = self.prepare_redis(&self.new_temp_path("peer"), "")?;
        if let Err(error) = fs::copy(rdb, peer.dir.join("dump.rdb")) {
            return fail_with(format!("{}: {error}", rdb.display()));
        }
        peer.start()?;
        Ok(peer)
    }

    /// Starts a Redis replica of the server at `port` and waits until it has loaded the snapshot.
    pub fn start_redis_replica(&self, port: u16) -> Result<Server> {
        let replica = self.start_empty_redis(&format!("replicaof 127.0.0.1 {port}"))?;
        wait_for_initial_sync(replica.port)?;
        Ok(replica)
    }

    /// Starts a new deployment in `dir`, with the same ACL users as the reference server.
    pub fn start_deployment_in(
        &self,
        dir: &str,
        configuration: &Configuration,
    ) -> Result<DeploymentUnderTest> {
        let users = fs::read(self.root.join("model.acl"))?;
        let mut site =
            DeploymentUnderTest::new(&self.programs.ours, configuration, dir.as_ref(), &users)?;
        site.bootstrap()?;
        Ok(site)
    }

    /// Returns the run's configuration with the topology changed to a standalone server.
    pub fn standalone_configuration(&self) -> Configuration {
        let mut configuration = self.configuration.clone();
        configuration.set("topology=single").expect("a choice of the table");
        configuration
    }

    /// Replaces the deployment under test with a new one whose first node starts in `dir`.
    pub fn replace_deployment(&mut self, dir: &str) -> Result {
        self.site.kill();
        self.site = self.start_deployment_in(dir, &self.configuration)?;
        Ok(())
    }

    /// Sends commands to both the deployment under test and the reference Redis server.
    pub fn write(&self, lines: &[String]) -> Result {
        self.write_to(&self.site.endpoint(), lines)
    }

    /// Sends commands to both `target` and the model.
    pub fn write_to(&self, target: &Endpoint, lines: &[String]) -> Result {
        write_to_target_and_model(target, self.model.port, lines).map(drop)
    }

    /// Waits until `replica` has applied everything written to `source` so far.
    pub fn await_replica(&self, source: &Endpoint, replica: &Endpoint) -> Result {
        let number = self.next_number().to_string();
        let markers = ["{a}marker", "{b}marker", "{c}marker"];
        self.write_to(source, &markers.map(|key| format!("SET {key} {number}")))?;
        eventually("a replica to catch up", || {
            let replies = replica
                .connect()?
                .pipeline_checked(&markers.map(|key| split_args(&format!("GET {key}"))))?;
            Ok(replies.iter().all(|reply| format_reply(reply) == number))
        })
    }

    pub fn expected_contents(&self) -> Result<DatasetContents> {
        DatasetContents::read(&Endpoint::for_server(&self.model), &DatasetContents::default())
    }

    /// Checks that `endpoint` contains the same data as the model.
    pub fn compare_with_model(&mut self, description: &str, endpoint: &Endpoint) -> Result {
        let wanted = self.expected_contents()?;
        let found =
            DatasetContents::read(endpoint, &wanted).map_err(|it| it.with_context(description))?;
        self.ensure_equal(description, &wanted, &found)
    }

    pub fn ensure_equal(
        &mut self,
        name: &str,
        wanted: &DatasetContents,
        found: &DatasetContents,
    ) -> Result {
        self.tolerance.others = self.begun.elapsed() + MAX_CLOCK_JUMP_AFTER_KILL;
        wanted.ensure_equal(name, found, &self.tolerance)
    }

    /// Compares the deployment under test with the reference server after an event.
    ///
    /// New expiration times may differ slightly, because the two sides ran each command at
    /// different times. After the comparison, the deployment's expiration times are copied to the
    /// reference server, so that later events must preserve them to the millisecond.
    pub fn check_data_matches_reference(&mut self) -> Result {
        aryavarth_testkit::assert_no_process_failed();
        let wanted = self.expected_contents()?;
        let found = DatasetContents::read(&self.site.endpoint(), &wanted)?;
        self.ensure_equal("our data", &wanted, &found)?;
        let mut commands = Vec::new();
        for ((database, key), entry) in &found.keys {
            for (field, deadline) in &entry.deadlines {
                commands.push(split_args(&format!("SELECT {database}")));
                commands.push(match field {
                    None => args_with_key(&format!("PEXPIREAT ? {deadline}"), key),
                    Some(field) => {
                        let head = args_with_key(&format!("HPEXPIREAT ? {deadline} FIELDS 1"), key);
                        [head, vec![field.clone()]].concat()
                    }
                });
            }
        }
        Client::connect(self.model.port)?.pipeline_checked(&commands)?;
        self.tolerance.exact = found.expiry_times().collect();
        self.site.check_settings_applied_on_all_nodes()?;
        self.check_users()
    }

    fn check_users(&self) -> Result {
        let wanted = users(&mut Client::connect(self.model.port)?)?;
        for at in 0..self.site.nodes.len() {
            let found = retry("the users", || users(&mut self.site.connect_to_node(at)?))?;
            if found != wanted {
                return fail_with(format!("users: wanted {wanted:?}, found {found:?}"));
            }
        }
        Ok(())
    }
}

/// Sends commands to `target` and to the Redis on port `model`. Returns the commands in the form
/// that was sent to Redis.
pub fn write_to_target_and_model(
    target: &Endpoint,
    model: u16,
    lines: &[String],
) -> Result<Vec<CommandArgs>> {
    let expanded = lines.iter().map(|line| expand_script_line(line, model));
    let mut commands = expanded.collect::<Result<Vec<_>>>()?.concat();
    let replies = send(target, &commands)?;
    for (command, reply) in commands.iter_mut().zip(&replies) {
        if command[0] == b"SPOP" && !reply.elements().is_empty() {
            let members = reply.elements().iter().filter_map(|it| Some(it.bytes()?.to_vec()));
            *command = args_with_key("SREM ?", &command[1]).into_iter().chain(members).collect();
        }
    }
    let wanted = Client::connect(model)?.send_sequentially(&commands)?;
    for ((command, reply), wanted) in commands.iter().zip(replies).zip(wanted) {
        if matches!(reply, Value::Error(_)) != matches!(wanted, Value::Error(_)) {
            let shown = Value::Array(command.iter().take(3).cloned().map(Value::Bulk).collect());
            let shown = format_reply(&shown);
            let wanted = format_reply(&wanted);
            let reply = format_reply(&reply);
            return fail_with(format!("{shown}: wanted {wanted:.200}, found {reply:.200}"));
        }
    }
    Ok(commands)
}

/// Returns the path of the `redis-server` binary for the configured model.
pub fn redis_server_path(programs: &BinaryDirs, configuration: &Configuration) -> PathBuf {
    let model = programs.models.iter().find(|model| model.0 == configuration.choice("model"));
    model.expect("a directory for each model").1.join("redis-server")
}

/// Waits until the replica at `port` has loaded a snapshot.
pub fn wait_for_initial_sync(port: u16) -> Result {
    eventually("the link of a replica", || Ok(info(port, "master_link_status")? == "up"))
}

/// Sends commands as one pipeline if `target` is Aryavarth, or one at a time if it is Redis.
fn send(target: &Endpoint, commands: &[CommandArgs]) -> Result<Vec<Value>> {
    if target.is_redis {
        return target.connect()?.send_sequentially(commands);
    }
    target.connect()?.pipeline(&target.apply_command_renames(commands.to_vec()))
}

/// Returns a description of each user's passwords and permissions.
fn users(client: &mut Client) -> Result<Vec<String>> {
    let mut names: Vec<String> =
        client.call("ACL USERS")?.elements().iter().map(format_reply).collect();
    names.sort();
    let describe = |name: &String| {
        let user = client.call(&format!("ACL GETUSER {name}"))?;
        let parts = ["passwords", "keys", "channels"].map(|part| format_reply(user.field(part)));
        let may = |command| Ok(client.try_call(&format!("ACL DRYRUN {name} {command}"))?.is_ok());
        let allowed = ["GET a:1", "SET a:1 x", "LPOP a:1"]
            .map(may)
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        Ok(format!("{name} {} {allowed:?}", parts.join(" ")))
    };
    names.iter().map(describe).collect()
}
