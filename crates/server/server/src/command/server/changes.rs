//! `CHANGES`: reads the change stream.

use aryavarth_acl::spec::arg;
use aryavarth_base::clock;
use aryavarth_keyspace::changes::{
    ChangePage, ChangeQuery, ChangeQueryStart, ChangeStreamPosition, command_keys,
};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::DeferredWork;
use aryavarth_keyspace::handles::waiting::BlockTimeout;
use aryavarth_node::{ClusterHandle, ServingStatus};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::ShardId;
use aryavarth_types::integer;

use crate::command::Command;
use crate::consumers::ChangeConsumer;
use crate::jobs::ReplyRecipient;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("changes", changes)
    .arity(-2)
    .reads_all_values()
    .flags("admin noscript no_multi")
    .docs(
        "Reads the committed changes after a position, or waits for them",
        "7.0.0",
        "O(N) for N examined changes",
    )
    .arguments(&[
        arg::string("position"),
        arg::string("prefix").token("PREFIX").optional(),
        arg::COUNT,
        arg::integer("milliseconds").token("BLOCK").optional(),
        arg::integer("shard").token("SHARD").optional(),
    ])];

/// Maximum number of changes per reply if `COUNT` is not given.
const COUNT: usize = 1000;

const OFF: CommandError = CommandError::text(
    "ERR this server records no changes: start it with a time for changes-keep, such as --changes-keep 1h",
);

/// `CHANGES position|0|$ [PREFIX prefix] [COUNT count] [BLOCK milliseconds] [SHARD shard]`
fn changes(cx: &mut ServerContext<'_, '_>, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let start = start(&args[1])?;
    let mut query = ChangeQuery { shard: ShardId(1), start, prefix: Vec::new(), count: COUNT };
    let mut until = Some(clock::monotonic_now());
    let mut shard = None;
    for at in (2..args.len()).step_by(2) {
        let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
        match args[at].to_ascii_uppercase().as_slice() {
            b"PREFIX" => query.prefix = value.to_vec(),
            b"COUNT" => query.count = positive(value)?,
            b"BLOCK" => {
                until = BlockTimeout::parse_millis(value)?
                    .duration()
                    .map(|it| clock::monotonic_now() + it)
            }
            b"SHARD" => shard = Some(ShardId(positive(value)?)),
            _ => return Err(CommandError::Syntax),
        }
    }
    let server = cx.server();
    let stream = server.data.change_stream().ok_or(OFF)?;
    match (&server.cluster, shard) {
        (Some(cluster), Some(shard)) if server.data.is_sharded() => {
            query.shard = led(cluster, shard)?
        }
        (_, None) if server.data.is_sharded() => {
            return Err(CommandError::text(
                "ERR each shard has its own changes: name one with SHARD",
            ));
        }
        (_, None | Some(ShardId(1))) => {}
        (_, Some(_)) => return Err(NO_SHARD),
    }
    let recipient = ReplyRecipient::new(cx.session.client().worker_index(), cx.session);
    let consumer = ChangeConsumer { recipient, query, until, reply: write_page };
    server.consumers.add(server.data.shutdown_signal(), stream, consumer)?;
    cx.after = Some(DeferredWork::Task);
    Ok(())
}

fn start(word: &[u8]) -> Result<ChangeQueryStart, CommandError> {
    match ChangeStreamPosition::parse(word) {
        _ if word == b"$" => Ok(ChangeQueryStart::Newest),
        Some(ChangeStreamPosition::ZERO) => Ok(ChangeQueryStart::Oldest),
        Some(position) => Ok(ChangeQueryStart::After(position)),
        None => Err(CommandError::text(
            "ERR invalid position: use one of a reply, 0 for the oldest change, or $ for new ones",
        )),
    }
}

fn positive<N: TryFrom<i64>>(word: &[u8]) -> Result<N, CommandError> {
    let number = integer::parse_i64(word).filter(|number| *number > 0);
    let wrong = CommandError::text("ERR value is out of range, must be positive");
    number.and_then(|number| N::try_from(number).ok()).ok_or(wrong)
}

const NO_SHARD: CommandError = CommandError::text("ERR no such shard");

/// Checks that `shard` exists, and returns a `MOVED` error if another node leads it.
fn led(cluster: &ClusterHandle, shard: ShardId) -> Result<ShardId, CommandError> {
    let map = cluster.shards.slots().shard_map().filter(|map| shard.0 <= map.max_shards().get());
    // An unknown shard is a retryable error, because other nodes may have learned of a split before
    // this one.
    let unknown = CommandError::retry("TRYAGAIN This node knows of no such shard yet");
    let slots = map.ok_or(NO_SHARD)?.shard_slots(shard).ok_or(unknown)?;
    let view = cluster.views.latest_view();
    let leader = match cluster.shards.get(shard).serving_status() {
        ServingStatus::Elsewhere(node) => Some(node),
        ServingStatus::Absent => view.leaders.get(&shard).copied(),
        ServingStatus::Leads(_) | ServingStatus::Unsure => None,
    };
    let other = leader.filter(|node| Some(*node) != view.myself);
    let Some(address) = other.and_then(|node| view.client_address(node)) else { return Ok(shard) };
    let moved = format!("MOVED {} {}:{}", slots.start(), address.host(), address.port());
    Err(CommandError::Retry(moved.into()))
}

fn write_page(page: &ChangePage, reply: &mut Reply<'_>) {
    let position = |reply: &mut Reply<'_>, name: &[u8], position: ChangeStreamPosition| {
        reply.bulk(name);
        reply.bulk(position.to_string().as_bytes());
    };
    reply.map_header(3);
    position(reply, b"position", page.position);
    reply.map_key("more").boolean(page.has_more);
    reply.map_key("changes").array_header(page.changes.len());
    for change in &page.changes {
        let command = change.command.args();
        reply.map_header(5);
        position(reply, b"position", change.position);
        position(reply, b"batch", change.batch);
        reply.map_key("db").integer(change.database.0.into());
        reply.map_key("key").bulk_or_null(command_keys(command).next());
        reply.map_key("command").bulk_array(command.iter());
    }
}
