//! Connections to the source and target servers of a migration.

use std::time::Duration;

use aryavarth_client::{Address, Info, NodeAddress};
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::Mode;

use crate::commands::{Context, cluster, parse_address_option};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;
use crate::remote::{
    CommandAccess, DisconnectPolicy, Endpoint, ServerConnection, ServerKind, SlotLeaders,
};

/// Maximum number of polls while waiting for a target node to start or stop replicating.
const ATTEMPTS: usize = 100;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The Redis deployment whose data is being migrated.
pub(super) struct MigrationSource {
    /// The server that the user specified on the command line.
    pub endpoint: Endpoint,
    /// The address to pass to `REPLICAOF`. For a Sentinel, the host is prefixed with the master's
    /// name and `@`.
    pub named: NodeAddress,
    /// The source's masters. There is more than one only in a cluster.
    pub masters: Vec<Master>,
}

pub(super) struct Master {
    pub link: ServerConnection,
    /// The master's `INFO` reply at the time of connecting.
    pub info: Info,
}

/// The Aryavarth server that the data is being migrated to.
pub(super) struct MigrationTarget {
    /// The connection to the target. If the target is a cluster, then as soon as one of its nodes
    /// starts replicating from the source, the connection switches to that node.
    pub link: ServerConnection,
    /// The target's `INFO` reply at the time of connecting.
    pub info: Info,
    /// The address of the Redis server that the target was already replicating from when this
    /// command started, if any.
    pub followed: Option<NodeAddress>,
    /// The target's cluster mode, or `None` for a standalone server.
    pub mode: Option<Mode>,
    /// Client addresses of all nodes in the target's cluster.
    nodes: Vec<NodeAddress>,
}

/// A position in a master's replication stream.
pub(super) struct ReplicationPosition {
    history: String,
    /// Replication offset, in bytes.
    offset: u64,
    /// In a cluster, the master's slots, including any that are being migrated.
    slots: Option<String>,
}

impl MigrationSource {
    /// Connects to a standalone Redis, the master reported by a Sentinel, or all masters of a
    /// cluster.
    pub fn connect(
        url: &str,
        master_name: Option<&str>,
        context: &Context,
        output: &Output,
    ) -> Result<MigrationSource> {
        let address = parse_address_option("the old server", url, output.style())?;
        let mut named = NodeAddress { host: address.host.clone(), port: address.port };
        let endpoint = Endpoint::from_url(context.connection_args(), address)?;
        let mut link = endpoint.connect()?;
        let info = link.info("default")?;
        let places = match info.mode() {
            Some("sentinel") => {
                let (name, place) = master_of_sentinel(&info, master_name)?;
                named.host = format!("{name}@{}", named.host);
                vec![place]
            }
            Some("cluster") if ServerKind::from_info(&info) == ServerKind::Redis => {
                SlotLeaders::fetch(&mut link)?
                    .map_or(Vec::new(), |leaders| leaders.addresses().to_vec())
            }
            Some("cluster") => {
                let text = format!(
                    "{} belongs to a sharded Aryavarth, which has no replicas",
                    link.name()
                );
                let advice = "stop its writers, and copy it with `aryavarth import --from`";
                return Err(
                    Failure::new(Exit::Refused, text).with_hint_if_exit_code(Exit::Refused, advice)
                );
            }
            _ => vec![named.clone()],
        };
        let masters = places.iter().map(|place| Master::connect(link.connect_to_node(place)?));
        let masters: Vec<Master> = masters.collect::<Result<_>>()?;
        if masters.is_empty() {
            return Err(Failure::new(Exit::Refused, format!("{} names no masters", link.name())));
        }
        Ok(MigrationSource { endpoint, named, masters })
    }

    /// Returns the name of the source for use in messages.
    pub fn name(&self) -> String {
        match &self.masters[..] {
            [only] => only.link.name().to_owned(),
            _ => format!("the cluster of {}", self.endpoint.address),
        }
    }

    pub fn is_cluster(&self) -> bool {
        self.masters[0].info.mode() == Some("cluster")
    }

    /// Returns the current replication position of every master.
    pub fn replication_positions(&mut self) -> Result<Vec<ReplicationPosition>> {
        self.masters.iter_mut().map(Master::position).collect()
    }
}

impl Master {
    fn connect(mut link: ServerConnection) -> Result<Master> {
        let info = link.info("default")?;
        if info.get("role") != Some("master") {
            // A replica cannot be the source, because it may be stale and writes to its master
            // could not be blocked.
            let failure = Failure::new(Exit::Refused, format!("{} is a replica", link.name()));
            return Err(failure.with_hint_if_exit_code(Exit::Refused, "name its master in the URL"));
        }
        Ok(Master { link, info })
    }

    fn position(&mut self) -> Result<ReplicationPosition> {
        let info = self.link.info("replication")?;
        let position = info.get("master_replid").zip(info.numeric_field("master_repl_offset"));
        let position = position.filter(|_| info.get("role") == Some("master"));
        let (history, offset) = position.ok_or_else(|| {
            let text = format!("{} is no master any more", self.link.name());
            Failure::new(Exit::Refused, text)
                .with_hint_if_exit_code(Exit::Refused, "repeat this command")
        })?;
        let slots = (self.info.mode() == Some("cluster")).then(|| self.slots()).transpose()?;
        Ok(ReplicationPosition { history: history.to_owned(), offset, slots })
    }

    fn slots(&mut self) -> Result<String> {
        /// Number of fields that precede the slots in a line of `CLUSTER NODES`.
        const FIELDS: usize = 8;
        let reply = self.link.query(&cmd("CLUSTER").arg("NODES"), CommandAccess::Reads)?;
        let nodes = if let Value::Bulk(nodes) = &reply { &nodes[..] } else { &[] };
        let nodes = String::from_utf8_lossy(nodes);
        let own = nodes.lines().find(|line| line.contains(" myself,")).unwrap_or_default();
        Ok(own.split(' ').skip(FIELDS).collect::<Vec<_>>().join(" "))
    }
}

fn master_of_sentinel<'i>(info: &'i Info, wanted: Option<&str>) -> Result<(&'i str, NodeAddress)> {
    let masters = info.sentinel_masters().filter_map(|(name, address)| Some((name, address?)));
    let mut masters: Vec<(&str, NodeAddress)> = masters.collect();
    let names = masters.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    masters.retain(|(name, _)| wanted.is_none_or(|wanted| wanted == *name));
    match <[_; 1]>::try_from(masters) {
        Ok([master]) => Ok(master),
        Err(_) => {
            let text = format!("choose a master of the Sentinel with --master-name: {names}");
            Err(Failure::new(Exit::Usage, text))
        }
    }
}

impl MigrationTarget {
    pub fn connect(endpoint: &Endpoint) -> Result<MigrationTarget> {
        // Retry on disconnect, because a replicated server closes client connections when it elects
        // a leader.
        let mut link =
            Endpoint { on_close: DisconnectPolicy::Repeat, ..endpoint.clone() }.connect()?;
        let info = link.info("default")?;
        let status = match ServerKind::from_info(&info) {
            ServerKind::Standalone => None,
            ServerKind::Cluster => {
                Some(cluster::fetch_status(&mut link.open_second_connection()?)?)
            }
            ServerKind::Redis => {
                let failure =
                    Failure::new(Exit::Refused, format!("{} is no Aryavarth", link.name()));
                return Err(failure.with_hint_if_exit_code(
                    Exit::Refused,
                    "name the server that takes over with --to",
                ));
            }
        };
        let nodes = status.iter().flat_map(|status| &status.nodes);
        let nodes = nodes.filter_map(|node| Address::parse(&node.client).ok());
        let nodes = nodes.map(|Address { host, port, .. }| NodeAddress { host, port }).collect();
        let mode = status.map(|status| status.mode);
        let mut target = MigrationTarget { link, info, followed: None, mode, nodes };
        target.followed =
            target.replication_info()?.and_then(|it| address_in(it.get("aryavarth_source")?));
        Ok(target)
    }

    /// Returns `INFO replication` from the node that replicates from Redis, or `None` if the target
    /// is not replicating.
    pub fn replication_info(&mut self) -> Result<Option<Info>> {
        for attempt in 0..ATTEMPTS {
            let info = self.link.info("replication")?;
            let Some(node) = info.get("aryavarth_following_node") else {
                // Only a read-only replica counts. The followers of a replicated server also report
                // the replica role, but they accept writes and forward them.
                return Ok((info.numeric_field("slave_read_only") == Some(1)).then_some(info));
            };
            if let Some(node) = address_in(node).filter(|node| node.port > 0) {
                self.link.switch_to_node(&node)?;
            }
            if attempt > 0 {
                std::thread::sleep(RETRY_DELAY);
            }
        }
        Err(Failure::new(Exit::Unreachable, format!("{}: no leader is known", self.link.name())))
    }

    /// Calls `visit` for each target node, with a connection whose commands apply to that node
    /// only.
    pub fn for_each_node<T>(
        &mut self,
        mut visit: impl FnMut(&mut ServerConnection) -> Result<T>,
    ) -> Result<Vec<T>> {
        if self.mode.is_none() {
            return Ok(vec![visit(&mut self.link)?]);
        }
        let at_node = |node| {
            let mut link = self.link.connect_to_node(node)?;
            if self.mode == Some(Mode::Replicated) {
                link.pin_to_node()?;
            }
            visit(&mut link)
        };
        self.nodes.iter().map(at_node).collect()
    }

    /// Opens a new connection to every reachable node. In a replicated server, each connection is
    /// pinned to its node.
    pub fn connect_to_reachable_nodes(&self) -> Result<Vec<ServerConnection>> {
        if self.mode.is_none() {
            return Ok(vec![self.link.open_second_connection()?]);
        }
        let links = self.nodes.iter().filter_map(|node| self.link.connect_to_node(node).ok());
        let pin = |mut link: ServerConnection| {
            if self.mode == Some(Mode::Replicated) {
                link.pin_to_node()?;
            }
            Ok(link)
        };
        links.map(pin).collect()
    }

    /// Sends a command to each node.
    pub fn send_to_all_nodes(&mut self, command: &Command) -> Result<()> {
        self.for_each_node(|link| link.query(command, CommandAccess::Writes)).map(drop)
    }

    /// Waits until every reachable node has stopped replicating from the source and accepts writes.
    pub fn await_promotion(&mut self) -> Result<()> {
        for mut link in self.nodes.iter().filter_map(|node| self.link.connect_to_node(node).ok()) {
            for _ in 0..ATTEMPTS {
                if link.info("replication")?.get("aryavarth_following_node").is_none() {
                    break;
                }
                std::thread::sleep(RETRY_DELAY / 10);
            }
        }
        Ok(())
    }

    pub fn replicates_from(&self, source: &MigrationSource) -> bool {
        self.followed.as_ref() == Some(&source.named)
    }

    /// Returns the address of the first master that the target replicates from.
    pub fn first_master(&mut self) -> Result<NodeAddress> {
        let info = self.replication_info()?.ok_or_else(|| self.not_replicating_error())?;
        info.get("aryavarth_master0")
            .and_then(address_in)
            .ok_or_else(|| self.link_down_error(&info))
    }

    /// Returns how many bytes the target must still apply to reach `positions`. `info` must be the
    /// target's `INFO replication`, taken while its link to the source was up.
    pub fn lag(&self, info: &Info, positions: &[ReplicationPosition]) -> Result<u64> {
        let lag = |position: &ReplicationPosition| {
            let masters = info.fields().filter(|(name, _)| name.starts_with("aryavarth_master"));
            let mut masters = masters.map(|(_, master)| master);
            let Some(master) =
                masters.find(|it| Info::subfield(it, "replid") == Some(&position.history))
            else {
                let text =
                    format!("{} follows another server than the one named", self.link.name());
                return Err(Failure::new(Exit::Refused, text));
            };
            if position
                .slots
                .as_deref()
                .is_some_and(|slots| Info::subfield(master, "slots") != Some(slots))
            {
                let failure = Failure::new(Exit::Refused, "slots of the old cluster are moving");
                return Err(
                    failure.with_hint_if_exit_code(Exit::Refused, "try again when they have moved")
                );
            }
            let applied = Info::subfield(master, "offset").and_then(|offset| offset.parse().ok());
            Ok(position.offset.saturating_sub(applied.unwrap_or(0)))
        };
        positions.iter().map(lag).sum()
    }

    pub fn not_replicating_error(&self) -> Failure {
        Failure::new(Exit::Refused, format!("{} follows no Redis", self.link.name()))
            .with_hint_if_exit_code(
                Exit::Refused,
                "if `migrate finish` has run before, the move is complete",
            )
    }

    pub fn link_down_error(&self, info: &Info) -> Failure {
        let why = info.get("aryavarth_source_error").unwrap_or("it has no whole snapshot yet");
        let text = format!("{} cannot follow the old server: {why}", self.link.name());
        let end = self.link.endpoint().command_line().append_unquoted("cli REPLICAOF NO ONE");
        let mut advice = format!("it tries again, so remove the cause; or give up with {end}");
        // Suggest an alternative, because managed Redis services often hide or forbid `PSYNC`.
        if why.to_ascii_lowercase().contains("psync") {
            advice += ", and copy the keys with `aryavarth import --from`, which needs no PSYNC";
        }
        Failure::new(Exit::Unreachable, text).with_hint_if_exit_code(Exit::Unreachable, advice)
    }
}

/// Parses the address from an `INFO` value of the form `host=…,port=…`.
fn address_in(value: &str) -> Option<NodeAddress> {
    let port = Info::subfield(value, "port")?.parse().ok()?;
    Some(NodeAddress { host: Info::subfield(value, "host")?.to_owned(), port })
}

/// Reads a numeric setting with `CONFIG GET`. Returns `None` if the server does not expose it.
pub(super) fn get_numeric_setting(link: &mut ServerConnection, name: &str) -> Result<Option<u64>> {
    Ok(get_setting(link, name)?.and_then(|value| value.parse().ok()))
}

/// Reads a setting with `CONFIG GET`. Returns `None` if the server does not expose it.
pub(super) fn get_setting(link: &mut ServerConnection, name: &str) -> Result<Option<String>> {
    let reply = link.try_query(&cmd("CONFIG").arg("GET").arg(name), CommandAccess::Reads)?;
    let Value::Array(pair) = reply else { return Ok(None) };
    let Some(Value::Bulk(value)) = pair.get(1) else { return Ok(None) };
    Ok(Some(String::from_utf8_lossy(value).into_owned()))
}
