//! The old server and the new one.

use aryavarth_resp::{Value, cmd};

use crate::commands::{Context, address};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;
use crate::remote::{Effect, Endpoint, Info, Link, NodeAddress, ServerKind};

/// The Redis whose data moves.
pub(super) struct Source {
    pub link: Link,
    /// As it was at the start.
    pub info: Info,
}

/// The server that takes over.
pub(super) struct Target {
    pub link: Link,
    /// As it was at the start.
    pub info: Info,
}

/// A place in the replication stream of the source.
pub(super) struct Position {
    history: String,
    /// In bytes.
    pub offset: u64,
}

impl Source {
    /// Connects to a Redis, or to the master that a Sentinel names.
    pub fn connect(
        url: &str,
        master_name: Option<&str>,
        context: &Context,
        output: &Output,
    ) -> Result<Source> {
        let address = address("the old server", url, output.style())?;
        let mut link = Endpoint::of_url(context.server(), address)?.connect()?;
        let mut info = Info::ask(&mut link, "default")?;
        if mode(&info) == Some("sentinel") {
            link = link.beside(&master_of_sentinel(&info, master_name)?)?;
            info = Info::ask(&mut link, "default")?;
        }
        if mode(&info) == Some("cluster") {
            let text = format!("{} is a node of a cluster, which cannot be followed", link.name());
            let advice = "stop its writers, and copy it with `aryavarth import --from`";
            return Err(Failure::new(Exit::Refused, text).hinted(Exit::Refused, advice));
        }
        if info.get("role") != Some("master") {
            // It may lack writes, and those to its master could not be stopped.
            let failure = Failure::new(Exit::Refused, format!("{} is a replica", link.name()));
            return Err(failure.hinted(Exit::Refused, "name its master in the URL"));
        }
        Ok(Source { link, info })
    }

    /// The end of its stream.
    pub fn position(&mut self) -> Result<Position> {
        let info = Info::ask(&mut self.link, "replication")?;
        let position = info.get("master_replid").zip(info.number("master_repl_offset"));
        let (history, offset) = position.ok_or_else(|| {
            Failure::new(Exit::Refused, format!("{} has no replication stream", self.link.name()))
        })?;
        Ok(Position { history: history.to_owned(), offset })
    }
}

/// Valkey has its own name for the field.
fn mode(info: &Info) -> Option<&str> {
    info.get("redis_mode").or_else(|| info.get("server_mode"))
}

fn master_of_sentinel(info: &Info, wanted: Option<&str>) -> Result<NodeAddress> {
    let masters = info.fields().filter_map(|(_, value)| {
        let (host, port) = Info::part(value, "address")?.rsplit_once(':')?;
        let address = NodeAddress { host: host.to_owned(), port: port.parse().ok()? };
        Some((Info::part(value, "name")?, address))
    });
    let mut masters: Vec<(&str, NodeAddress)> = masters.collect();
    let names = masters.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    masters.retain(|(name, _)| wanted.is_none_or(|wanted| wanted == *name));
    match <[_; 1]>::try_from(masters) {
        Ok([(_, address)]) => Ok(address),
        Err(_) => {
            let text = format!("choose a master of the Sentinel with --master-name: {names}");
            Err(Failure::new(Exit::Usage, text))
        }
    }
}

impl Target {
    pub fn connect(endpoint: &Endpoint) -> Result<Target> {
        let mut link = endpoint.connect()?;
        let info = Info::ask(&mut link, "default")?;
        let (what, advice) = match ServerKind::from_info(&info) {
            ServerKind::Standalone => return Ok(Target { link, info }),
            ServerKind::Redis => ("is no Aryavarth", "name the server that takes over with --to"),
            ServerKind::Cluster => (
                "is a node of a cluster, and only a single server can follow a Redis",
                "migrate to a single server, and then start it with --replicated --init",
            ),
        };
        let failure = Failure::new(Exit::Refused, format!("{} {what}", link.name()));
        Err(failure.hinted(Exit::Refused, advice))
    }

    /// The server that it followed at the start.
    pub fn followed(&self) -> Option<NodeAddress> {
        let port = self.info.get("master_port")?.parse().ok()?;
        Some(NodeAddress { host: self.info.get("master_host")?.to_owned(), port })
    }

    pub fn follows(&self, source: &Source) -> bool {
        let address = &source.link.endpoint().address;
        self.followed().is_some_and(|it| it.host == address.host && it.port == address.port)
    }

    /// The offset up to which it has applied the stream in which `position` is.
    pub fn applied_of(&mut self, position: &Position) -> Result<u64> {
        let info = Info::ask(&mut self.link, "replication")?;
        if info.get("master_link_status") != Some("up") {
            return Err(self.has_no_link(&info));
        }
        if info.get("aryavarth_source_replid") != Some(&position.history) {
            let text = format!("{} follows another server than the one named", self.link.name());
            return Err(Failure::new(Exit::Refused, text));
        }
        Ok(info.number("slave_repl_offset").unwrap_or(0))
    }

    pub fn follows_nothing(&self) -> Failure {
        Failure::new(Exit::Refused, format!("{} follows no Redis", self.link.name()))
            .hinted(Exit::Refused, "if `migrate finish` has run before, the move is complete")
    }

    pub fn has_no_link(&self, info: &Info) -> Failure {
        let why = info.get("aryavarth_source_error").unwrap_or("it has no whole snapshot yet");
        let text = format!("{} cannot follow the old server: {why}", self.link.name());
        let end = self.link.endpoint().command_line().words("cli REPLICAOF NO ONE");
        Failure::new(Exit::Unreachable, text).hinted(
            Exit::Unreachable,
            format!("it tries again, so remove the cause; or give up with {end}"),
        )
    }
}

/// The value of a setting; `None` if the server does not show it.
pub(super) fn setting(link: &mut Link, name: &str) -> Result<Option<u64>> {
    let reply = link.try_ask(&cmd("CONFIG").arg("GET").arg(name), Effect::Reads)?;
    let Value::Array(pair) = reply else { return Ok(None) };
    let Some(Value::Bulk(value)) = pair.get(1) else { return Ok(None) };
    Ok(str::from_utf8(value).ok().and_then(|value| value.parse().ok()))
}
