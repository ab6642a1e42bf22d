//! The site is the deployment under test: a standalone server, or three nodes that form a
//! replicated server or a sharded cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

use crate::client::{Client, CommandArgs, call, format_reply, info};
use crate::failure::{Failure, Result, eventually, fail_with, retry};
use crate::process::{self, Server, address, free_port};
use crate::settings::{Configuration, RENAMED_COMMAND_PREFIX, RENAMED_COMMANDS};

/// The information that a client needs to connect to the deployment under test or to a Redis
/// server.
#[derive(Clone)]
pub struct Endpoint {
    pub is_redis: bool,
    port: u16,
    has_renamed_commands: bool,
}

impl Endpoint {
    /// Returns the endpoint of a single server, such as the model or another Redis.
    pub fn for_server(server: &Server) -> Endpoint {
        Endpoint { is_redis: true, port: server.port, has_renamed_commands: false }
    }

    pub fn connect(&self) -> Result<Client> {
        Client::connect(self.port)
    }

    /// Rewrites `commands` to use this endpoint's names for any renamed commands.
    pub fn apply_command_renames(&self, mut commands: Vec<CommandArgs>) -> Vec<CommandArgs> {
        for command in commands.iter_mut().filter(|_| self.has_renamed_commands) {
            // Generated `EVAL` calls have exactly one key, followed by the command to run.
            let at = if command[0] == b"EVAL" { 4 } else { 0 };
            if RENAMED_COMMANDS.iter().any(|name| name.as_bytes() == command[at]) {
                command[at].splice(..0, RENAMED_COMMAND_PREFIX.bytes());
            }
        }
        commands
    }
}

pub struct DeploymentUnderTest {
    pub nodes: Vec<Server>,
    /// The URL in `backup-to`, if the configuration has one.
    pub backups: String,
    configuration: Configuration,
    command_line: PathBuf,
    /// The values applied with [`DeploymentUnderTest::set`], which are verified after later events.
    settings: BTreeMap<&'static str, String>,
}

impl DeploymentUnderTest {
    /// Prepares a deployment without starting any node. The first node uses `dir`, which may
    /// already contain a store. `users` is written to each node's ACL file.
    pub fn new(
        programs: &Path,
        configuration: &Configuration,
        dir: &Path,
        users: &[u8],
    ) -> Result<DeploymentUnderTest> {
        let backups = dir.with_extension("backups");
        std::fs::create_dir_all(&backups)?;
        let backups = format!("file://{}", backups.display());
        let count = if configuration.satisfies("topology=single") { 1 } else { 3 };
        let peers: Vec<String> = (0..count).map(|_| address(free_port())).collect();
        let mut nodes = Vec::new();
        for (at, peer) in peers.iter().enumerate() {
            let dir =
                if at == 0 { dir.to_owned() } else { format!("{}-{at}", dir.display()).into() };
            let mut lines = configuration.config_lines();
            lines.push("admin-address \"\"".into());
            lines.push(format!("aclfile {}", dir.with_extension("acl").display()));
            std::fs::write(dir.with_extension("acl"), users)?;
            if configuration.satisfies("backup-to=yes") {
                lines.push(format!("backup-to {backups}"));
            }
            if configuration.satisfies("topology=replicated") {
                lines.push(format!("sentinel-port {}", free_port()));
            }
            if count > 1 {
                let secret = dir.with_extension("secret");
                std::fs::write(&secret, "the secret of all nodes")?;
                lines.push(format!("cluster-secret-file {}", secret.display()));
                lines.push(format!("peer-address {peer}\njoin {}", peers.join(",")));
            }
            let mut node = Server::new(programs.join("aryavarth-server"), &dir, &lines.join("\n"))?;
            node.starts_cold = configuration.satisfies("memory-budget=tiny");
            nodes.push(node);
        }
        let command_line = programs.join("aryavarth");
        Ok(DeploymentUnderTest {
            nodes,
            backups,
            configuration: configuration.clone(),
            command_line,
            settings: BTreeMap::new(),
        })
    }

    pub fn endpoint(&self) -> Endpoint {
        Endpoint {
            is_redis: false,
            port: self.nodes[0].port,
            has_renamed_commands: self.configuration.satisfies("commands=renamed"),
        }
    }

    pub fn port(&self) -> u16 {
        self.nodes[0].port
    }

    pub fn address(&self) -> String {
        address(self.port())
    }

    pub fn dir(&self) -> String {
        self.nodes[0].dir.display().to_string()
    }

    /// Starts the deployment for the first time, bootstrapping a cluster if it has several nodes.
    pub fn bootstrap(&mut self) -> Result {
        self.nodes.iter_mut().try_for_each(Server::spawn)?;
        if self.nodes.len() > 1 {
            let address = self.address();
            let mut arguments = vec!["--addr", &address, "cluster", "init"];
            if self.configuration.satisfies("topology=sharded")
                && self.configuration.satisfies("shards=fixed")
            {
                arguments.extend(["--shards", "3"]);
            }
            retry("a new cluster", || {
                self.nodes.iter().try_for_each(Server::check_startup_error)?;
                process::run(&self.command_line, &arguments).map_err(Failure::into_transient)
            })?;
        }
        self.await_start()?;
        if !self.configuration.satisfies("topology=sharded") {
            return Ok(());
        }
        // Wait until the shards have different leaders, because the first node initially leads all
        // of them. If the shard count is not fixed, a cluster on a single host starts with two
        // shards.
        let wanted =
            if self.configuration.satisfies("shards=fixed") { self.nodes.len() } else { 2 };
        eventually("a leader for each shard", || {
            let slots = call(self.port(), "CLUSTER SLOTS")?;
            let leaders = slots.elements().iter().filter_map(|range| range.elements().get(2));
            Ok(leaders.map(format_reply).collect::<BTreeSet<_>>().len() == wanted)
        })
    }

    pub fn start(&mut self) -> Result {
        self.nodes.iter_mut().try_for_each(Server::spawn)?;
        self.await_start()
    }

    fn await_start(&mut self) -> Result {
        self.nodes.iter_mut().try_for_each(Server::wait_until_loaded)?;
        self.wait_until_healthy()
    }

    /// Waits until each shard has all its replicas.
    pub fn wait_until_healthy(&self) -> Result {
        if self.nodes.len() == 1 {
            return Ok(());
        }
        retry("a healthy cluster", || {
            let arguments = ["--json", "--addr", &self.address(), "cluster", "status"];
            let status = process::run(&self.command_line, &arguments);
            let status = status.map_err(Failure::into_transient)?;
            let is_healthy = status.contains("\"moves\":0")
                && status.matches("\"sight\":\"reachable\"").count() == self.nodes.len();
            is_healthy.then_some(()).ok_or(Failure::Disturbed(status))
        })
    }

    pub fn stop(&mut self) -> Result {
        // Stop the nodes concurrently. Otherwise each one would wait to hand leadership to a node
        // that is about to stop too.
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.nodes.iter_mut().map(|node| scope.spawn(|| node.stop())).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }

    pub fn kill(&mut self) {
        self.nodes.iter_mut().for_each(Server::kill);
    }

    /// Returns the index in `nodes` of a node that leads a shard.
    pub fn leader(&self) -> Result<usize> {
        retry("a leader", || {
            let leads = |node: &Server| info(node.port, "role").is_ok_and(|role| role == "master");
            self.nodes.iter().position(leads).ok_or(Failure::Disturbed("no node leads".into()))
        })
    }

    /// Applies a command that changes users or settings to the whole deployment. On a replicated
    /// server, it is sent to one node only, which must propagate it.
    pub fn configure(&self, line: &str) -> Result {
        match self.configuration.satisfies("topology=replicated") {
            true => call(self.port(), line).map(drop),
            false => self.call_on_every_node(line),
        }
    }

    /// Changes a setting and remembers the value, which every node must retain through all later
    /// events.
    pub fn set(&mut self, name: &'static str, value: &str) -> Result {
        self.configure(&format!("CONFIG SET {name} {value}"))?;
        self.settings.insert(name, value.to_owned());
        Ok(())
    }

    pub fn check_settings_applied_on_all_nodes(&self) -> Result {
        for (name, wanted) in &self.settings {
            for at in 0..self.nodes.len() {
                let get = || self.connect_to_node(at)?.call(&format!("CONFIG GET {name}"));
                let found = format_reply(retry("a setting", get)?.field(name));
                if found != *wanted {
                    return fail_with(format!("{name}: wanted {wanted}, found {found}"));
                }
            }
        }
        Ok(())
    }

    /// Sends a node-local command, such as `CONFIG REWRITE`, to every node.
    pub fn call_on_every_node(&self, line: &str) -> Result {
        (0..self.nodes.len()).try_for_each(|at| self.connect_to_node(at)?.call(line).map(drop))
    }

    /// Opens a connection that is served by the node at index `node_index` instead of being
    /// forwarded to the leader.
    pub fn connect_to_node(&self, node_index: usize) -> Result<Client> {
        let mut client = Client::connect(self.nodes[node_index].port)?;
        if self.configuration.satisfies("topology=replicated") {
            client.call("READONLY")?;
        }
        Ok(client)
    }

    /// Stops replicating from another server, and waits until the deployment accepts writes.
    pub fn promote(&self) -> Result {
        retry("REPLICAOF NO ONE", || call(self.port(), "REPLICAOF NO ONE"))?;
        self.await_writable()
    }

    pub fn await_writable(&self) -> Result {
        eventually("a server that accepts writes", || {
            let probes = ["{a}", "{b}", "{c}"]
                .map(|tag| crate::client::split_args(&format!("UNLINK {tag}")));
            let replies = Client::connect(self.port())?.pipeline(&probes)?;
            Ok(replies.iter().all(|reply| *reply == aryavarth_resp::Value::Integer(0)))
        })
    }
}
