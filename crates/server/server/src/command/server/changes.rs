//! `CHANGES`: reads the change stream.

use aryavarth_acl::spec::arg;
use aryavarth_base::clock;
use aryavarth_keyspace::changes::{Page, Position, Query, Start, keys_of};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::Deferred;
use aryavarth_keyspace::handles::waiting::BlockTimeout;
use aryavarth_node::{Authority, Clustered};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::ShardId;
use aryavarth_types::integer;

use crate::command::Command;
use crate::consumers::Consumer;
use crate::jobs::Recipient;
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
    let mut query = Query { shard: ShardId(1), start, prefix: Vec::new(), count: COUNT };
    let mut until = Some(clock::monotonic());
    let mut shard = None;
    for at in (2..args.len()).step_by(2) {
        let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
        match args[at].to_ascii_uppercase().as_slice() {
            b"PREFIX" => query.prefix = value.to_vec(),
            b"COUNT" => query.count = positive(value)?,
            b"BLOCK" => {
                until = BlockTimeout::millis(value)?.span().map(|it| clock::monotonic() + it)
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
    let recipient = Recipient::new(cx.session.client().worker(), cx.session);
    let consumer = Consumer { recipient, query, until, reply: write_page };
    server.consumers.add(server.data.shutdown(), stream, consumer)?;
    cx.after = Some(Deferred::Task);
    Ok(())
}

fn start(word: &[u8]) -> Result<Start, CommandError> {
    match Position::parse(word) {
        _ if word == b"$" => Ok(Start::Newest),
        Some(Position::ZERO) => Ok(Start::Oldest),
        Some(position) => Ok(Start::After(position)),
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
fn led(cluster: &Clustered, shard: ShardId) -> Result<ShardId, CommandError> {
    let map = cluster.shards.slots().map().filter(|map| shard.0 <= map.most().get());
    // An unknown shard is a retryable error, because other nodes may have learned of a split before
    // this one.
    let unknown = CommandError::retry("TRYAGAIN This node knows of no such shard yet");
    let slots = map.ok_or(NO_SHARD)?.slots_of(shard).ok_or(unknown)?;
    let view = cluster.views.newest();
    let leader = match cluster.shards.of(shard).authority() {
        Authority::Elsewhere(node) => Some(node),
        Authority::Absent => view.leaders.get(&shard).copied(),
        Authority::Leads(_) | Authority::Unsure => None,
    };
    let other = leader.filter(|node| Some(*node) != view.myself);
    let Some(address) = other.and_then(|node| view.client_address(node)) else { return Ok(shard) };
    let moved = format!("MOVED {} {}:{}", slots.start(), address.host(), address.port());
    Err(CommandError::Retry(moved.into()))
}

fn write_page(page: &Page, reply: &mut Reply<'_>) {
    let position = |reply: &mut Reply<'_>, name: &[u8], position: Position| {
        reply.bulk(name);
        reply.bulk(position.to_string().as_bytes());
    };
    reply.map(3);
    position(reply, b"position", page.position);
    reply.field("more").boolean(page.has_more);
    reply.field("changes").array(page.changes.len());
    for change in &page.changes {
        let command = change.command.args();
        reply.map(5);
        position(reply, b"position", change.position);
        position(reply, b"batch", change.batch);
        reply.field("db").integer(change.database.0.into());
        reply.field("key").bulk_or_null(keys_of(command).next());
        reply.field("command").bulks(command.iter());
    }
}
