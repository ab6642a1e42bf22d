//! Finds out which keys of a server change while they are copied.
//!
//! ```text
//!  CLIENT TRACKING ON BCAST ─▶ invalidate [key …] ─▶ the keys to copy again
//!  PING, PING ─▶ after the second reply, all earlier writes are known
//! ```
//!
//! Redis 5 and users without permission for `CLIENT TRACKING` have only the statistics of commands,
//! which reveal that something was written, but not what.

use std::collections::HashSet;

use aryavarth_resp::{ErrorKind, ErrorReply, Value, cmd};

use super::cluster::Leaders;
use super::link::{Effect, Link};
use super::replies::{bytes, refusal};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The number and the length of changed keys from which on they are [many](Changes::are_many).
const MANY_KEYS: usize = 100_000;
const MANY_BYTES: usize = 16 << 20;

/// Watches a server, or all leaders of a cluster.
pub struct Changes {
    leaders: Option<Leaders>,
    pub nodes: Vec<Watched>,
}

/// One node and its changed keys.
pub struct Watched {
    link: Link,
    means: Means,
    keys: HashSet<Vec<u8>>,
    bytes: usize,
    /// Whether all keys may have changed at once, as after `FLUSHALL`.
    is_flushed: bool,
    /// A second connection, to read the keys.
    reader: Option<Link>,
}

enum Means {
    /// The server sends the keys.
    Tracking,
    /// The names of all commands that write, and how often they had run at the beginning.
    Statistics { writes: HashSet<String>, calls: u64 },
    /// The server does not permit any of them.
    Nothing,
}

impl Changes {
    /// Watches the server behind `link`, or the nodes of its cluster, from now on.
    pub fn watch(link: &mut Link) -> Result<Changes> {
        let leaders = Leaders::wait_for(link)?;
        let links = match &leaders {
            None => vec![link.again()?],
            Some(leaders) => {
                leaders.places().iter().map(|place| link.beside(place)).collect::<Result<_>>()?
            }
        };
        let nodes = links.into_iter().map(Watched::begin).collect::<Result<_>>()?;
        Ok(Changes { leaders, nodes })
    }

    /// Learns of all writes that were acknowledged before. Fails if some of them cannot be known.
    pub fn collect(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Watched::collect)
    }

    /// Whether so many keys have changed that they should be copied now, to save memory.
    pub fn are_many(&self) -> bool {
        let sum = |size: fn(&Watched) -> usize| self.nodes.iter().map(size).sum::<usize>();
        sum(|node| node.keys.len()) >= MANY_KEYS || sum(|node| node.bytes) >= MANY_BYTES
    }

    /// Fails if shards have moved to other leaders since the beginning: their writes are unknown.
    pub fn check_leaders(&mut self) -> Result<()> {
        let (Some(before), Some(node)) = (&self.leaders, self.nodes.first_mut()) else {
            return Ok(());
        };
        if Leaders::of(node.reader()?)?.is_some_and(|now| now.agrees_with(before)) {
            return Ok(());
        }
        let text = "leaders have changed meanwhile, so writes may be missing: try again";
        Err(Failure::new(Exit::Unreachable, text))
    }

    /// Checks the servers that do not report their changed keys. Fails if they were written to.
    pub fn check_statistics(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Watched::check_statistics)
    }

    /// How often commands that write have run. `None` if a node does not report it.
    pub fn writes(&mut self) -> Result<Option<u64>> {
        let mut sum = Some(0);
        for node in &mut self.nodes {
            sum = match Means::without_tracking(node.reader()?)? {
                Means::Statistics { calls, .. } => sum.map(|sum| sum + calls),
                _ => None,
            };
        }
        Ok(sum)
    }

    /// The number of keys that have expired. `None` if a node does not report it.
    pub fn expired(&mut self) -> Result<Option<u64>> {
        let mut sum = Some(0);
        for node in &mut self.nodes {
            let info = info(node.reader()?, "stats")?;
            let lines = info.as_deref().unwrap_or_default().lines();
            let expired = lines.filter_map(|line| line.strip_prefix("expired_keys:")).next();
            let expired = expired.and_then(|number| number.trim().parse::<u64>().ok());
            sum = sum.zip(expired).map(|(sum, expired)| sum + expired);
        }
        Ok(sum)
    }
}

impl Watched {
    fn begin(mut link: Link) -> Result<Watched> {
        // Only version 3 of the protocol has push messages on the same connection.
        let hello = link.try_ask(&cmd("HELLO").number(3), Effect::Reads)?;
        let track = cmd("CLIENT").arg("TRACKING").arg("ON").arg("BCAST");
        let tracks =
            !matches!(hello, Value::Error(_)) && link.try_ask(&track, Effect::Reads)?.is_ok();
        let means = if tracks { Means::Tracking } else { Means::without_tracking(&mut link)? };
        let keys = HashSet::new();
        Ok(Watched { link, means, keys, bytes: 0, is_flushed: false, reader: None })
    }

    fn collect(&mut self) -> Result<()> {
        if !matches!(self.means, Means::Tracking) {
            return Ok(());
        }
        // The server sends the changes at the end of a round of its event loop. Those of the same
        // round arrive after the first reply.
        for _ in 0..2 {
            let ping = cmd("PING").packed();
            self.link.send(&ping).map_err(|broken| self.link.lost(&broken, Effect::Reads))?;
            loop {
                match self.link.receive() {
                    Ok(Value::Push { kind, data }) if kind == "invalidate" => self.note(data),
                    Ok(Value::Push { .. }) => {}
                    Ok(_) => break,
                    Err(broken) => return Err(self.link.lost(&broken, Effect::Reads)),
                }
            }
        }
        if !self.is_flushed {
            return Ok(());
        }
        let text = format!("{}: all keys were removed meanwhile (FLUSHALL)", self.link.name());
        Err(Failure::new(Exit::Unreachable, text))
    }

    fn note(&mut self, data: Vec<Value>) {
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

    /// The keys that have changed since the last call.
    pub fn take(&mut self) -> Vec<Vec<u8>> {
        self.bytes = 0;
        std::mem::take(&mut self.keys).into_iter().collect()
    }

    /// The connection of [`reader`](Watched::reader), to be returned with `keep_reader`.
    pub fn take_reader(&mut self) -> Result<Link> {
        self.reader()?;
        Ok(self.reader.take().expect("it was opened"))
    }

    pub fn keep_reader(&mut self, link: Link) {
        self.reader = Some(link);
    }

    /// A connection to read keys.
    pub fn reader(&mut self) -> Result<&mut Link> {
        // The server may close a connection that was not used for long.
        if self.reader.as_ref().is_none_or(Link::is_closed) {
            self.reader = Some(self.link.again()?);
        }
        Ok(self.reader.as_mut().expect("it was opened"))
    }

    fn check_statistics(&mut self) -> Result<()> {
        let name = self.link.name().to_owned();
        match &self.means {
            Means::Tracking => Ok(()),
            Means::Statistics { writes, calls } => {
                let now = write_calls(&mut self.link, writes)?;
                if now == Some(*calls) {
                    return Ok(());
                }
                let text =
                    format!("{name} was written to meanwhile, and does not report which keys");
                Err(Failure::new(Exit::OutcomeUnknown, text))
            }
            Means::Nothing => {
                let text = format!(
                    "{name} may have been written to meanwhile: its user may run neither CLIENT TRACKING \
                     nor INFO, which show that"
                );
                Err(Failure::new(Exit::Refused, text))
            }
        }
    }
}

impl Means {
    fn without_tracking(link: &mut Link) -> Result<Means> {
        let Value::Array(commands) = link.try_ask(&cmd("COMMAND"), Effect::Reads)? else {
            return Ok(Means::Nothing);
        };
        let mut writes = HashSet::new();
        commands.iter().for_each(|command| note_write(command, &mut writes));
        let calls = write_calls(link, &writes)?;
        Ok(calls.map_or(Means::Nothing, |calls| Means::Statistics { writes, calls }))
    }
}

/// Adds the names of a command and its subcommands if they write.
fn note_write(command: &Value, writes: &mut HashSet<String>) {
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
        subcommands.iter().for_each(|command| note_write(command, writes));
    }
}

/// How often commands that write have run. `None` if the user may not know.
fn write_calls(link: &mut Link, writes: &HashSet<String>) -> Result<Option<u64>> {
    let Some(info) = info(link, "commandstats")? else { return Ok(None) };
    let calls = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        writes.get(name)?;
        rest.split(',').next()?.parse::<u64>().ok()
    };
    Ok(Some(info.lines().filter_map(calls).sum()))
}

/// A section of `INFO`. `None` if the server refuses to show it.
fn info(link: &mut Link, section: &str) -> Result<Option<String>> {
    match link.try_ask(&cmd("INFO").arg(section), Effect::Reads)? {
        Value::Error(error) if is_lasting(&error) => Ok(None),
        Value::Error(error) => Err(refusal(&error, link.endpoint())),
        reply => {
            let text = bytes("INFO", reply, link.name())?.unwrap_or_default();
            Ok(Some(String::from_utf8_lossy(&text).into_owned()))
        }
    }
}

fn is_lasting(error: &ErrorReply) -> bool {
    matches!(error.kind(), ErrorKind::NoPermission | ErrorKind::Generic)
}
