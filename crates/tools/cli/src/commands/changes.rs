//! `changes`: prints a server's change stream and follows new changes.
//!
//! Each shard of a cluster has its own stream, so a cluster-wide position lists one position per
//! shard: `1:17…-3,33:17…-1`.
//!
//! # Invariant
//! - Changes to a key are printed in order, even across a shard split. This holds because a new
//!   shard always has a higher number than its parent, and the shards are first listed and then
//!   read to the end in ascending order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aryavarth_resp::{Command, Value, cmd};
use serde::Serialize;

use super::{Context, StoreLocation, cluster};
use crate::arguments::ChangesArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::json_encoding::{text_or_base64, to_base64};
use crate::output::{Output, OutputStyle};
use crate::remote::{CommandAccess, Endpoint, ServerConnection, unexpected_reply_error};
use crate::repl::words;

/// Delay after polling all shards, and before reconnecting.
const PAUSE: Duration = Duration::from_millis(50);
/// Number of polling rounds between refreshes of the shard list.
const ROUNDS_PER_LIST: u64 = 40;
/// How long a `CHANGES` request blocks on an unsharded server, in milliseconds. This is shorter
/// than the default `--wait` timeout.
const BLOCK: u64 = 500;
/// The position at which the change stream begins for a shard that was created by a split.
const BEGINNING: &str = "0-1";

struct Consumer<'c> {
    arguments: &'c ChangesArgs,
    endpoint: &'c Endpoint,
    is_sharded: bool,
    /// The position after which to resume reading each shard's stream.
    positions: BTreeMap<u16, String>,
    /// The connection to each shard's leader.
    links: BTreeMap<u16, ServerConnection>,
    /// Number of changes that `--limit` still allows.
    left: u64,
    rounds: u64,
}

/// One change, as printed in the JSON output.
#[derive(Serialize)]
struct Line<'l> {
    position: &'l str,
    batch: &'l str,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u16>,
    db: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'l str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<Vec<&'l str>>,
    /// Base64-encoded arguments, printed instead of `command` if any argument is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    command_base64: Option<Vec<String>>,
}

pub fn run(arguments: &ChangesArgs, context: &Context, output: &mut Output) -> Result<()> {
    let StoreLocation::Server(endpoint) = context.location() else { return Ok(()) };
    let mut link = endpoint.connect()?;
    // If the user is not permitted to run `INFO`, assume that the server is unsharded. If that is
    // wrong, the server will reject `CHANGES`.
    let info = link.info("cluster").ok();
    let is_sharded = info.is_some_and(|info| info.numeric_field("cluster_enabled") == Some(1));
    let positions = BTreeMap::new();
    let links = BTreeMap::new();
    let left = arguments.limit.unwrap_or(u64::MAX);
    let mut consumer =
        Consumer { arguments, endpoint, is_sharded, positions, links, left, rounds: 0 };
    consumer.begin(&mut link)?;
    drop(link);
    let mut has_warned = false;
    while consumer.left > 0 {
        match consumer.round(output) {
            Ok(()) if arguments.no_wait => break,
            Ok(()) => has_warned = false,
            Err(failure) if failure.has_exit_code(Exit::Unreachable) && !arguments.no_wait => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn(output.style(), Exit::Unreachable, "the server is unreachable: retrying");
                }
                consumer.links.clear();
            }
            Err(failure) => return Err(failure),
        }
        if is_sharded || has_warned {
            std::thread::sleep(PAUSE);
        }
    }
    Ok(())
}

impl Consumer<'_> {
    /// Resolves `--from` into a starting position for each shard.
    fn begin(&mut self, link: &mut ServerConnection) -> Result<()> {
        let from = self.arguments.from.as_str();
        if self.is_sharded && from.contains(':') {
            let part = |part: &str| {
                let (shard, position) = part.split_once(':')?;
                Some((shard.parse().ok()?, position.to_owned()))
            };
            let wrong =
                || Failure::new(Exit::Usage, "--from: use a position that `changes` has printed");
            self.positions = from.split(',').map(part).collect::<Option<_>>().ok_or_else(wrong)?;
            return Ok(());
        }
        for shard in self.shards(link)? {
            let position = match from {
                "now" | "$" => {
                    text(&self.ask(shard, cmd("CHANGES").arg("$"))?, "position").to_owned()
                }
                // A single position without a shard number was recorded before sharding was
                // enabled, so it applies only to shard 1. The other shards are read from the
                // beginning.
                exact if exact.contains('-') && !exact.ends_with("-0") && shard > 1 => {
                    BEGINNING.to_owned()
                }
                from => from.to_owned(),
            };
            self.positions.insert(shard, position);
        }
        Ok(())
    }

    fn shards(&self, link: &mut ServerConnection) -> Result<Vec<u16>> {
        if !self.is_sharded {
            return Ok(vec![1]);
        }
        let shards = cluster::fetch_status(link)?.shards.into_iter();
        Ok(shards.filter(|it| it.slots.is_some()).map(|it| it.shard).collect())
    }

    /// Prints all currently available changes, one shard after another.
    fn round(&mut self, output: &mut Output) -> Result<()> {
        if self.is_sharded && self.rounds.is_multiple_of(ROUNDS_PER_LIST) {
            for shard in self.shards(&mut self.endpoint.connect()?)? {
                self.positions.entry(shard).or_insert_with(|| BEGINNING.to_owned());
            }
        }
        for shard in self.positions.keys().copied().collect::<Vec<_>>() {
            while self.left > 0 && self.print_page(shard, output)? {}
        }
        self.rounds += 1;
        Ok(())
    }

    /// Fetches and prints one page of a shard's changes. Returns whether more are available.
    fn print_page(&mut self, shard: u16, output: &mut Output) -> Result<bool> {
        let mut request = cmd("CHANGES").arg(&self.positions[&shard]);
        if let Some(prefix) = &self.arguments.prefix {
            request = request.arg("PREFIX").arg(prefix.as_bytes());
        }
        if !self.is_sharded && !self.arguments.no_wait {
            request = request.arg("BLOCK").number_arg(BLOCK);
        }
        let page = self.ask(shard, request)?;
        for change in
            page.field("changes").elements().iter().take(self.left.try_into().unwrap_or(usize::MAX))
        {
            self.positions.insert(shard, text(change, "position").to_owned());
            self.print(shard, change, output)?;
            self.left -= 1;
        }
        output.flush()?;
        self.positions.insert(shard, text(&page, "position").to_owned());
        Ok(*page.field("more") == Value::Integer(1))
    }

    fn ask(&mut self, shard: u16, request: Command) -> Result<Value> {
        let link = match self.links.entry(shard) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(missing) => missing.insert(self.endpoint.connect()?),
        };
        let request =
            if self.is_sharded { request.arg("SHARD").number_arg(shard.into()) } else { request };
        let page = link.query(&request, CommandAccess::Reads)?;
        match text(&page, "position") {
            "" => Err(unexpected_reply_error("CHANGES", &page, link.name())),
            _ => Ok(page),
        }
    }

    fn print(&self, shard: u16, change: &Value, output: &mut Output) -> Result<()> {
        let of_shard = |(shard, position)| format!("{shard}:{position}");
        let position = match self.is_sharded {
            true => &self.positions.iter().map(of_shard).collect::<Vec<_>>().join(","),
            false => &self.positions[&shard],
        };
        let db = if let Value::Integer(db) = change.field("db") { *db } else { 0 };
        let command = || change.field("command").elements().iter().filter_map(Value::bytes);
        if output.style() == OutputStyle::Text {
            let mut line = format!("{position}\t{db}\t");
            for word in command() {
                let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
                match !word.is_empty() && word.iter().all(is_plain) {
                    true => line.push_str(&String::from_utf8_lossy(word)),
                    false => words::append_quoted(word, &mut line),
                }
                line.push(' ');
            }
            return output.write_line(line.trim_end());
        }
        let (key, key_base64) = change.field("key").bytes().map_or((None, None), text_or_base64);
        let words: Option<Vec<&str>> = command().map(|word| str::from_utf8(word).ok()).collect();
        let command_base64 = words.is_none().then(|| command().map(to_base64).collect());
        let batch = text(change, "batch");
        let shard = self.is_sharded.then_some(shard);
        output.write_json(&Line {
            position,
            batch,
            shard,
            db,
            key,
            key_base64,
            command: words,
            command_base64,
        })
    }
}

/// Returns the text of the field `name` in a reply, or an empty string if it is missing.
fn text<'v>(reply: &'v Value, name: &str) -> &'v str {
    reply.field(name).text().unwrap_or_default()
}
