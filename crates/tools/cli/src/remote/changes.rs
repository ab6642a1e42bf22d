//! Tracks which keys change on a server while they are being copied.
//!
//! Broadcast client tracking makes the server push the name of every modified key. Two `PING` round
//! trips then act as a barrier that flushes all pending notifications.
//!
//! ```text
//!  CLIENT TRACKING ON BCAST ─▶ invalidate [key …] ─▶ the keys to copy again
//!  PING, PING ─▶ after the second reply, all earlier writes have been reported
//! ```
//!
//! On Redis 5, or for users who may not run `CLIENT TRACKING`, the fallback is to compare command
//! statistics. These reveal that something was written, but not what.

use std::collections::HashSet;

use aryavarth_resp::{ErrorKind, ErrorReply, Value, cmd};

use super::cluster::SlotLeaders;
use super::link::{CommandAccess, ServerConnection};
use super::replies::{expect_bytes, failure_from_reply};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Number of changed keys at which they are copied early to limit memory use. `MANY_BYTES` is the
/// corresponding limit on their total length.
const MANY_KEYS: usize = 100_000;
const MANY_BYTES: usize = 16 << 20;

/// Tracks changed keys on a server, or on all leaders of a cluster.
pub struct ChangeTracker {
    leaders: Option<SlotLeaders>,
    pub nodes: Vec<TrackedNode>,
}

/// A connection to one tracked node, and the keys that have changed on it.
pub struct TrackedNode {
    link: ServerConnection,
    means: DetectionMethod,
    keys: HashSet<Vec<u8>>,
    bytes: usize,
    /// Whether the server has invalidated all keys, as it does after `FLUSHALL`.
    is_flushed: bool,
    /// A second connection to the node, used to read the changed keys.
    reader: Option<ServerConnection>,
}

enum DetectionMethod {
    /// The server pushes the names of changed keys through `CLIENT TRACKING`.
    Tracking,
    /// Writes are detected from the server's command statistics. `writes` holds the names of all
    /// write commands, and `calls` is their total call count when tracking began.
    Statistics { writes: HashSet<String>, calls: u64 },
    /// Changes cannot be detected, because the server permits neither tracking nor statistics.
    Nothing,
}

impl ChangeTracker {
    /// Starts tracking changes on the server that `link` is connected to, or on all leaders of its
    /// cluster.
    pub fn watch(link: &mut ServerConnection) -> Result<ChangeTracker> {
        let leaders = SlotLeaders::wait_for_all_leaders(link)?;
        let links = match &leaders {
            None => vec![link.open_second_connection()?],
            Some(leaders) => leaders
                .addresses()
                .iter()
                .map(|place| link.connect_to_node(place))
                .collect::<Result<_>>()?,
        };
        let nodes = links.into_iter().map(TrackedNode::begin).collect::<Result<_>>()?;
        Ok(ChangeTracker { leaders, nodes })
    }

    /// Receives the notifications for all writes acknowledged before this call. Fails if some of
    /// the changes cannot be determined.
    pub fn receive_notifications(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(TrackedNode::receive_notifications)
    }

    /// Returns whether so many keys have changed that they should be copied now to limit memory
    /// use.
    pub fn has_large_backlog(&self) -> bool {
        let sum = |size: fn(&TrackedNode) -> usize| self.nodes.iter().map(size).sum::<usize>();
        sum(|node| node.keys.len()) >= MANY_KEYS || sum(|node| node.bytes) >= MANY_BYTES
    }

    /// Fails if any shard has changed leader since tracking began, because writes on the new leader
    /// may have been missed.
    pub fn check_leaders_unchanged(&mut self) -> Result<()> {
        let (Some(before), Some(node)) = (&self.leaders, self.nodes.first_mut()) else {
            return Ok(());
        };
        if SlotLeaders::fetch(node.read_connection()?)?
            .is_some_and(|now| now.has_same_leaders(before))
        {
            return Ok(());
        }
        let text = "leaders have changed meanwhile, so writes may be missing: try again";
        Err(Failure::new(Exit::Unreachable, text))
    }

    /// Fails if a node that does not support key tracking has received writes.
    pub fn check_no_untracked_writes(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(TrackedNode::check_no_untracked_writes)
    }

    /// Returns the total number of write commands executed, or `None` if any node does not report
    /// it.
    pub fn write_command_count(&mut self) -> Result<Option<u64>> {
        let mut sum = Some(0);
        for node in &mut self.nodes {
            sum = match DetectionMethod::without_tracking(node.read_connection()?)? {
                DetectionMethod::Statistics { calls, .. } => sum.map(|sum| sum + calls),
                _ => None,
            };
        }
        Ok(sum)
    }

    /// Returns the total number of expired keys, or `None` if any node does not report it.
    pub fn expired_key_count(&mut self) -> Result<Option<u64>> {
        let mut sum = Some(0);
        for node in &mut self.nodes {
            let info = info(node.read_connection()?, "stats")?;
            let lines = info.as_deref().unwrap_or_default().lines();
            let expired = lines.filter_map(|line| line.strip_prefix("expired_keys:")).next();
            let expired = expired.and_then(|number| number.trim().parse::<u64>().ok());
            sum = sum.zip(expired).map(|(sum, expired)| sum + expired);
        }
        Ok(sum)
    }
}

impl TrackedNode {
    fn begin(mut link: ServerConnection) -> Result<TrackedNode> {
        // Switch to RESP3, which is required to receive push messages on the same connection.
        let hello = link.try_query(&cmd("HELLO").number_arg(3), CommandAccess::Reads)?;
        let track = cmd("CLIENT").arg("TRACKING").arg("ON").arg("BCAST");
        let tracks = !matches!(hello, Value::Error(_))
            && link.try_query(&track, CommandAccess::Reads)?.is_ok();
        let means = if tracks {
            DetectionMethod::Tracking
        } else {
            DetectionMethod::without_tracking(&mut link)?
        };
        let keys = HashSet::new();
        Ok(TrackedNode { link, means, keys, bytes: 0, is_flushed: false, reader: None })
    }

    fn receive_notifications(&mut self) -> Result<()> {
        if !matches!(self.means, DetectionMethod::Tracking) {
            return Ok(());
        }
        // Send two `PING`s. The server pushes invalidations at the end of an event loop iteration,
        // so some may arrive after the first reply, but all arrive before the second.
        for _ in 0..2 {
            let ping = cmd("PING").to_resp_bytes();
            self.link
                .send(&ping)
                .map_err(|broken| self.link.connection_lost_error(&broken, CommandAccess::Reads))?;
            loop {
                match self.link.receive() {
                    Ok(Value::Push { kind, data }) if kind == "invalidate" => {
                        self.record_invalidation(data)
                    }
                    Ok(Value::Push { .. }) => {}
                    Ok(_) => break,
                    Err(broken) => {
                        return Err(self.link.connection_lost_error(&broken, CommandAccess::Reads));
                    }
                }
            }
        }
        if !self.is_flushed {
            return Ok(());
        }
        let text = format!("{}: all keys were removed meanwhile (FLUSHALL)", self.link.name());
        Err(Failure::new(Exit::Unreachable, text))
    }

    fn record_invalidation(&mut self, data: Vec<Value>) {
        let Some(Value::Array(keys)) = data.into_iter().next() else {
            self.is_flushed = true;
            return;
        };
        for key in keys {
            if let Value::Bulk(key) = key {
                let length = key.len();
                self.bytes += if self.keys.insert(key) { length } else { 0 };
            }
        }
    }

    /// Removes and returns the keys that have changed since the last call.
    pub fn take_changed_keys(&mut self) -> Vec<Vec<u8>> {
        self.bytes = 0;
        std::mem::take(&mut self.keys).into_iter().collect()
    }

    /// Takes ownership of the connection that [`read_connection`](TrackedNode::read_connection)
    /// returns. Give it back afterwards with `restore_read_connection`.
    pub fn take_read_connection(&mut self) -> Result<ServerConnection> {
        self.read_connection()?;
        Ok(self.reader.take().expect("it was opened"))
    }

    pub fn restore_read_connection(&mut self, link: ServerConnection) {
        self.reader = Some(link);
    }

    /// Returns the connection used for reading keys, opening it if necessary.
    pub fn read_connection(&mut self) -> Result<&mut ServerConnection> {
        // Reconnect if necessary, because the server may have closed an idle connection.
        if self.reader.as_ref().is_none_or(ServerConnection::is_closed) {
            self.reader = Some(self.link.open_second_connection()?);
        }
        Ok(self.reader.as_mut().expect("it was opened"))
    }

    fn check_no_untracked_writes(&mut self) -> Result<()> {
        let name = self.link.name().to_owned();
        match &self.means {
            DetectionMethod::Tracking => Ok(()),
            DetectionMethod::Statistics { writes, calls } => {
                let now = write_calls(&mut self.link, writes)?;
                if now == Some(*calls) {
                    return Ok(());
                }
                let text =
                    format!("{name} was written to meanwhile, and does not report which keys");
                Err(Failure::new(Exit::OutcomeUnknown, text))
            }
            DetectionMethod::Nothing => {
                let text = format!(
                    "{name} may have been written to meanwhile: its user may run neither CLIENT TRACKING \
                     nor INFO, which show that"
                );
                Err(Failure::new(Exit::Refused, text))
            }
        }
    }
}

impl DetectionMethod {
    fn without_tracking(link: &mut ServerConnection) -> Result<DetectionMethod> {
        let Value::Array(commands) = link.try_query(&cmd("COMMAND"), CommandAccess::Reads)? else {
            return Ok(DetectionMethod::Nothing);
        };
        let mut writes = HashSet::new();
        commands.iter().for_each(|command| collect_write_commands(command, &mut writes));
        let calls = write_calls(link, &writes)?;
        Ok(calls.map_or(DetectionMethod::Nothing, |calls| DetectionMethod::Statistics {
            writes,
            calls,
        }))
    }
}

/// Adds the names of a command and its subcommands to `writes` if they have the `write` flag.
fn collect_write_commands(command: &Value, writes: &mut HashSet<String>) {
    let Value::Array(fields) = command else { return };
    let text = |value: &Value| match value {
        Value::Simple(text) => Some(text.to_lowercase()),
        Value::Bulk(text) => Some(String::from_utf8_lossy(text).to_lowercase()),
        _ => None,
    };
    let [name, _, Value::Array(flags) | Value::Set(flags), rest @ ..] = &fields[..] else { return };
    if flags.iter().any(|flag| text(flag).as_deref() == Some("write")) {
        writes.extend(text(name));
    }
    if let Some(Value::Array(subcommands)) = rest.get(6) {
        subcommands.iter().for_each(|command| collect_write_commands(command, writes));
    }
}

/// Returns the total call count of the given write commands, or `None` if the user may not read
/// command statistics.
fn write_calls(link: &mut ServerConnection, writes: &HashSet<String>) -> Result<Option<u64>> {
    let Some(info) = info(link, "commandstats")? else { return Ok(None) };
    let calls = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        writes.get(name)?;
        rest.split(',').next()?.parse::<u64>().ok()
    };
    Ok(Some(info.lines().filter_map(calls).sum()))
}

/// Fetches one section of `INFO`. Returns `None` if the server rejects the request.
fn info(link: &mut ServerConnection, section: &str) -> Result<Option<String>> {
    match link.try_query(&cmd("INFO").arg(section), CommandAccess::Reads)? {
        Value::Error(error) if is_permanent(&error) => Ok(None),
        Value::Error(error) => Err(failure_from_reply(&error, link.endpoint())),
        reply => {
            let text = expect_bytes("INFO", reply, link.name())?.unwrap_or_default();
            Ok(Some(String::from_utf8_lossy(&text).into_owned()))
        }
    }
}

fn is_permanent(error: &ErrorReply) -> bool {
    matches!(error.kind(), ErrorKind::NoPermission | ErrorKind::Generic)
}
