//! Takes a snapshot that is consistent across all shards of a cluster.
//!
//! Each shard leader is told to pause writes and take a snapshot (`HOLD`). Writes resume
//! (`RELEASE`) only after every leader has replied. There is therefore an instant at which all
//! shards are paused, and every snapshot reflects the state at that instant.
//!
//! ```text
//!  node 1   HOLD ├──── writes wait ───┼──┤ RELEASE
//!  node 2     HOLD ├──────────────────┼────┤ RELEASE
//!                                snapshot time: writes are paused on every node
//! ```
//!
//! A node also resumes writes if the connection closes or a timeout expires, in which case its part
//! of the backup fails.

use std::time::Duration;

use aryavarth_backup::{BackupSlotRange, ShardSnapshotInfo};
use aryavarth_client::NodeAddress;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::ChangeStreamPosition;
use aryavarth_topology::status::ClusterStatus;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::remote::{CommandAccess, ServerConnection, unexpected_reply_error};

/// Reply timeout for a request that may have to wait for another copy of the node's store to
/// finish.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The source from which a node reads its data for a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DumpSource {
    Snapshot,
    /// Read from a copy of the node's store. This is the fallback when concurrent writes exceed the
    /// limits of a snapshot.
    Copy,
}

impl DumpSource {
    fn add_to(self, command: Command) -> Command {
        if self == DumpSource::Copy { command.arg("COPY") } else { command }
    }
}

/// A connection to a node that has taken its snapshot. It also lists the shards that the node will
/// send, in the order in which they are sent.
pub(super) struct SnapshotSource {
    pub link: ServerConnection,
    pub shards: Vec<(u16, ShardSnapshotInfo)>,
}

/// Takes a consistent snapshot and returns the nodes to read it from, which together cover every
/// slot exactly once. `status` is `None` for a standalone server.
pub(super) fn take_consistent_snapshot(
    link: ServerConnection,
    status: Option<&ClusterStatus>,
    basis: DumpSource,
) -> Result<Vec<SnapshotSource>> {
    let has_several =
        |it: &&ClusterStatus| it.shards.iter().filter(|it| it.slots.is_some()).count() > 1;
    let mut sources = match status.filter(has_several) {
        Some(status) => hold_all(leaders(&link, status)?, basis)?,
        None => vec![begin(link, basis)?],
    };
    let mut all: Vec<&mut ShardSnapshotInfo> =
        sources.iter_mut().flat_map(|it| &mut it.shards).map(|(_, copied)| copied).collect();
    all.sort_by_key(|it| it.slots.first);
    let overlap = all.windows(2).any(|pair| pair[0].slots.last >= pair[1].slots.first);
    if overlap || BackupSlotRange::ALL.first_uncovered_slot(all.iter().map(|it| it.slots)).is_some()
    {
        return Err(Failure::new(Exit::Unreachable, "the leaders of the shards are changing"));
    }
    let time = all.iter().map(|it| it.time).max().unwrap_or(0);
    all.iter_mut().for_each(|it| it.time = time);
    Ok(sources)
}

/// Connects to every shard leader. This is done before pausing writes, so that an unreachable node
/// cannot prolong the pause.
fn leaders(link: &ServerConnection, status: &ClusterStatus) -> Result<Vec<ServerConnection>> {
    let shards = || status.shards.iter().filter(|it| it.slots.is_some());
    if shards().any(|it| it.leader.is_none()) {
        return Err(Failure::new(Exit::Unreachable, "a shard has no leader"));
    }
    let leaders = status.nodes.iter().filter(|node| shards().any(|it| it.leader == Some(node.id)));
    let places = leaders.map(|node| NodeAddress::parse(&node.client).filter(|_| !node.myself));
    places
        .map(|place| {
            place.map_or_else(|| link.open_second_connection(), |it| link.connect_to_node(&it))
        })
        .collect()
}

fn hold_all(mut links: Vec<ServerConnection>, basis: DumpSource) -> Result<Vec<SnapshotSource>> {
    let held = ask_all(&mut links, &basis.add_to(cmd("DUMPDATA").arg("HOLD")))?;
    ask_all(&mut links, &cmd("DUMPDATA").arg("RELEASE"))?;
    links.into_iter().zip(held).map(|(link, reply)| source(link, reply.elements())).collect()
}

fn ask_all(links: &mut [ServerConnection], command: &Command) -> Result<Vec<Value>> {
    links.iter_mut().try_for_each(|link| send(link, &command.to_resp_bytes()))?;
    links.iter_mut().map(|link| link.read_successful_reply(CommandAccess::Reads)).collect()
}

/// Starts the dump of a server with a single shard, which does not need the two-phase `HOLD` and
/// `RELEASE`.
fn begin(mut link: ServerConnection, basis: DumpSource) -> Result<SnapshotSource> {
    let timeout = link.endpoint().timeout;
    if basis == DumpSource::Copy {
        link.set_timeout(Some(COPY_TIMEOUT));
    }
    let begun = link
        .query(&basis.add_to(cmd("DUMPDATA").arg("BEGIN").number_arg(0)), CommandAccess::Reads)?;
    link.set_timeout(Some(timeout));
    source(link, &[begun])
}

fn source(link: ServerConnection, shards: &[Value]) -> Result<SnapshotSource> {
    let parse = |it| shard(it).ok_or_else(|| unexpected_reply_error("DUMPDATA", it, link.name()));
    let shards = shards.iter().map(parse).collect::<Result<_>>()?;
    Ok(SnapshotSource { link, shards })
}

fn shard(reply: &Value) -> Option<(u16, ShardSnapshotInfo)> {
    let [shard, first, last, time, Value::Bulk(settings)] = reply.elements() else { return None };
    let slots =
        BackupSlotRange { first: parse_integer_reply(first)?, last: parse_integer_reply(last)? };
    let settings = String::from_utf8(settings.clone()).ok()?;
    Some((
        parse_integer_reply(shard)?,
        ShardSnapshotInfo {
            position: ChangeStreamPosition::ZERO,
            time: parse_integer_reply(time)?,
            slots,
            settings,
        },
    ))
}

pub(super) fn send(link: &mut ServerConnection, commands: &[u8]) -> Result<()> {
    link.send(commands).map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))
}

pub(super) fn parse_integer_reply<N: TryFrom<i64>>(value: &Value) -> Option<N> {
    let Value::Integer(number) = value else { return None };
    N::try_from(*number).ok()
}
