//! Implements `redis-cli --cluster` with the subcommands `call`, `check`, `create` and `info`. All
//! others fail with a pointer to `aryavarth cluster`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::rc::Rc;

use aryavarth_client::{Address, NodeAddress};
use aryavarth_resp::{Command, Value, cmd};

use super::create::{INTERVAL, MAX_POLLS, cluster_disabled_error, create};
use super::failure;
use super::options::Options;
use crate::failure::Result;
use crate::output::Output;
use crate::remote::{CliFlavor, CommandAccess, Endpoint, ServerConnection};
use crate::repl::ReplyFormat;

const SLOTS: usize = 16_384;

const HELP: &str = "\
Subcommands of --cluster:
  create HOST:PORT...        Make a cluster of these nodes.
  check HOST:PORT            List the nodes, and check that each slot has a leader.
  info HOST:PORT             Count the keys, slots and replicas of each leader.
  call HOST:PORT COMMAND...  Send a command to each node.
    --cluster-only-masters   Skip the replicas.
    --cluster-only-replicas  Skip the leaders.
  help                       Show this text.

Aryavarth assigns slots and replicas automatically: see `aryavarth cluster --help`.
";

/// One node, parsed from a line of `CLUSTER NODES`.
struct Node {
    id: String,
    place: NodeAddress,
    is_replica: bool,
    /// If this node is a replica, the id of its leader.
    leader: String,
    /// The node's slots, as inclusive `(first, last)` ranges.
    ranges: Vec<(usize, usize)>,
}

impl Node {
    fn parse(line: &str, asked: &Address) -> Option<Node> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [id, address, flags, leader, _, _, _, _, ranges @ ..] = &fields[..] else {
            return None;
        };
        let (host, port) = address.split('@').next()?.rsplit_once(':')?;
        // A node that does not know its own address reports an empty host, so use the host that was
        // queried.
        let host = if host.is_empty() { asked.host.clone() } else { host.to_owned() };
        let ranges = ranges.iter().filter(|range| !range.starts_with('[')).filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let first = first.parse().ok()?;
            let last = last.parse().ok()?;
            (first <= last && last < SLOTS).then_some((first, last))
        });
        Some(Node {
            id: (*id).to_owned(),
            place: NodeAddress { host, port: port.parse().ok()? },
            is_replica: flags.contains("slave"),
            leader: (*leader).to_owned(),
            ranges: ranges.collect(),
        })
    }

    fn name(&self) -> String {
        format!("{}:{}", self.place.host, self.place.port)
    }

    fn slots(&self) -> usize {
        self.ranges.iter().map(|(first, last)| last + 1 - first).sum()
    }
}

/// One node's view of the cluster, and whether all other nodes agree with it.
struct Survey {
    nodes: Vec<Node>,
    all_agree: bool,
    covers_all_slots: bool,
}

impl Survey {
    fn of(endpoint: &Endpoint, listed: Vec<Node>) -> Result<Survey> {
        let here = leaders_by_slot(&listed);
        let mut all_agree = true;
        for node in &listed {
            all_agree =
                all_agree && leaders_by_slot(&nodes(&endpoint.for_node(&node.place))?) == here;
        }
        Ok(Survey { nodes: listed, all_agree, covers_all_slots: here.len() == SLOTS })
    }

    /// Polls until all nodes agree on the slot assignment, or the attempts run out. Waiting is
    /// necessary because a new cluster rebalances its leaders, and nodes learn of each transfer at
    /// different times.
    fn once_agreed(endpoint: &Endpoint) -> Result<Survey> {
        for _ in 1..MAX_POLLS {
            let survey = Survey::of(endpoint, nodes(endpoint)?)?;
            if survey.all_agree && survey.covers_all_slots {
                return Ok(survey);
            }
            std::thread::sleep(INTERVAL);
        }
        Survey::of(endpoint, nodes(endpoint)?)
    }
}

fn leaders_by_slot(nodes: &[Node]) -> BTreeMap<usize, Rc<str>> {
    let ranges = nodes.iter().flat_map(|node| node.ranges.iter().map(move |range| (node, range)));
    // Insert incrementally, because `collect` would first buffer every slot of every range, even if
    // the ranges overlap.
    let mut leaders = BTreeMap::new();
    for (node, (first, last)) in ranges {
        let id: Rc<str> = Rc::from(node.id.as_str());
        leaders.extend((*first..=*last).map(|slot| (slot, Rc::clone(&id))));
    }
    leaders
}

/// Runs the `--cluster` subcommand named by the first element of `words`.
pub fn run(options: &Options, words: &[OsString], output: &mut Output) -> Result<()> {
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let is_option = |word: &str| word.starts_with("--cluster-");
    let name = words[0].as_str();
    if name == "help" {
        return output.write_bytes(HELP.as_bytes());
    }
    if name == "create" {
        // Arguments without a colon are options and their values, such as `--cluster-replicas 1`,
        // and are ignored.
        let addresses = words.iter().filter(|word| word.contains(':')).map(|word| {
            let address = Address::parse(word);
            let address = address.map_err(|_| failure(format!("[ERR] {word} is not HOST:PORT")))?;
            Ok(Endpoint { address, ..options.endpoint.clone() })
        });
        let endpoints = addresses.collect::<Result<Vec<Endpoint>>>()?;
        create(&endpoints, output)?;
        return check(&endpoints[0], &Survey::once_agreed(&endpoints[0])?, output);
    }
    if !matches!(name, "call" | "check" | "info") {
        return Err(failure(format!(
            "--cluster {name} is not supported: nodes of Aryavarth place slots by themselves, see `aryavarth \
             cluster --help`"
        )));
    }
    let plain: Vec<&String> = words[1..].iter().filter(|word| !is_option(word)).collect();
    let invalid = || failure("[ERR] Name a node as HOST:PORT, or as HOST PORT");
    let (address, rest) = match &plain[..] {
        [host, port, rest @ ..] if !host.contains(':') && port.parse::<u16>().is_ok() => {
            (Address::parse(&format!("{host}:{port}")), rest)
        }
        [address, rest @ ..] if address.contains(':') => (Address::parse(address), rest),
        _ => return Err(invalid()),
    };
    let address = address.map_err(|_| invalid())?;
    let endpoint = Endpoint { address, ..options.endpoint.clone() };
    let nodes = nodes(&endpoint)?;
    match name {
        "call" => {
            let has = |option: &str| words.iter().any(|word| word == option);
            let chosen = nodes.iter().filter(|node| match node.is_replica {
                true => !has("--cluster-only-masters"),
                false => !has("--cluster-only-replicas"),
            });
            let command =
                rest.iter().map(|word| OsString::from(word).into_vec()).collect::<Vec<_>>();
            call(&endpoint, chosen, &command, output)
        }
        "info" => info(&endpoint, &nodes, output).map(drop),
        _ => check(&endpoint, &Survey::of(&endpoint, nodes)?, output),
    }
}

fn nodes(endpoint: &Endpoint) -> Result<Vec<Node>> {
    let mut link = endpoint.connect()?;
    let reply = link.try_query(&cmd("CLUSTER").arg("NODES"), CommandAccess::Reads)?;
    let nodes: Vec<Node> = match &reply {
        Value::Bulk(text) => String::from_utf8_lossy(text)
            .lines()
            .filter_map(|line| Node::parse(line, &endpoint.address))
            .collect(),
        _ => Vec::new(),
    };
    if nodes.is_empty() {
        return Err(cluster_disabled_error(endpoint));
    }
    Ok(nodes)
}

fn call<'a>(
    endpoint: &Endpoint,
    nodes: impl Iterator<Item = &'a Node>,
    command: &[Vec<u8>],
    output: &mut Output,
) -> Result<()> {
    if command.is_empty() {
        return Err(failure("[ERR] --cluster call needs a command after the address"));
    }
    let shown: Vec<_> = command.iter().map(|word| String::from_utf8_lossy(word)).collect();
    output.write_line(&format!(">>> Calling {}", shown.join(" ")))?;
    for node in nodes {
        let reply = connect_to_one(endpoint, node)?
            .try_query(&command.iter().collect::<Command>(), CommandAccess::Reads)?;
        let reply = ReplyFormat::Formatted.format_reply(&reply, command, CliFlavor::RedisCli);
        output.write_bytes(format!("{}: ", node.name()).as_bytes())?;
        output.write_bytes(&reply)?;
    }
    Ok(())
}

/// Connects as a cluster-aware client, so that the node answers only for its own keys instead of
/// forwarding.
fn connect_to_one(endpoint: &Endpoint, node: &Node) -> Result<ServerConnection> {
    let mut link = endpoint.for_node(&node.place).connect()?;
    link.declare_cluster_support()?;
    Ok(link)
}

/// Prints the key, slot and replica counts of each leader, followed by the totals.
fn info(endpoint: &Endpoint, nodes: &[Node], output: &mut Output) -> Result<()> {
    let mut keys = 0;
    let mut leaders = 0;
    for node in nodes.iter().filter(|node| !node.is_replica) {
        let mut link = connect_to_one(endpoint, node)?;
        let count = match link.try_query(&cmd("DBSIZE"), CommandAccess::Reads)? {
            Value::Integer(count) => count,
            _ => 0,
        };
        let replicas = nodes.iter().filter(|other| other.leader == node.id).count();
        let id = node.id.get(..8).unwrap_or(&node.id);
        let slots = node.slots();
        output.write_line(&format!(
            "{} ({id}...) -> {count} keys | {slots} slots | {replicas} slaves.",
            node.name()
        ))?;
        keys = count.saturating_add(keys);
        leaders += 1;
    }
    output.write_line(&format!("[OK] {keys} keys in {leaders} masters."))?;
    output.write_line(&format!("{:.2} keys per slot on average.", keys as f64 / SLOTS as f64))
}

/// Prints the nodes, and fails if a slot has no leader or the nodes disagree about the leaders. The
/// result lines match those of `redis-cli`, because scripts search for them.
fn check(endpoint: &Endpoint, survey: &Survey, output: &mut Output) -> Result<()> {
    let nodes = &survey.nodes;
    info(endpoint, nodes, output)?;
    output.write_line(&format!(">>> The nodes that {} knows", endpoint.address))?;
    for node in nodes {
        let (letter, kind) = if node.is_replica { ('S', "slave") } else { ('M', "master") };
        let ranges = node.ranges.iter().map(|(first, last)| format!("[{first}-{last}]"));
        let ranges = ranges.collect::<Vec<_>>().join(",");
        output.write_line(&format!("{letter}: {} {}", node.id, node.name()))?;
        output.write_line(&format!("   slots:{ranges} ({} slots) {kind}", node.slots()))?;
        if node.is_replica {
            output.write_line(&format!("   replicates {}", node.leader))?;
        }
    }
    if !survey.all_agree {
        return Err(failure("[ERR] Nodes don't agree about configuration!"));
    }
    output.write_line("[OK] All nodes agree about slots configuration.")?;
    if survey.covers_all_slots {
        return output.write_line("[OK] All 16384 slots covered.");
    }
    Err(failure("[ERR] Not all 16384 slots are covered by nodes."))
}
