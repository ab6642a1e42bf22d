//! The Pub/Sub commands: `SUBSCRIBE`, `UNSUBSCRIBE`, `PSUBSCRIBE`, `PUNSUBSCRIBE`, `SSUBSCRIBE`,
//! `SUNSUBSCRIBE`, `PUBLISH`, `SPUBLISH` and `PUBSUB`. There are three kinds of subscription:
//!
//! ```text
//!  channel         receives the messages published to that channel on any node
//!  pattern         receives the messages of all channels whose names match the pattern
//!  shard channel   hashes to a slot, like a key; clients subscribe on the shard's leader
//! ```

use std::sync::Arc;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{ChannelArguments, CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_connections::clients::{Publication, SubscriptionKind};
use aryavarth_connections::notify::registry::{PatternSearch, SubscriberRegistry};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult, NO_MEMORY};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Command as Request, OwnedRequest, Protocol, Reply};
use aryavarth_types::glob::{self, Pattern, STEPS_PER_MILLISECOND};

use crate::command::{Command, RegisteredCommand};
use crate::psync::replica::sentinels;
use crate::run::ServerContext;
use crate::run::unit::DeferredEffect;
use crate::server::Server;

/// Maximum length in bytes of a channel name for which pattern matching is assumed to be fast.
const SHORT_CHANNEL: usize = 256;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("subscribe", subscribe)
        .arity(-2)
        .flags("pubsub noscript loading stale")
        .subscribes()
        .channels(ChannelArguments::All)
        .docs("Starts to receive the messages of channels", "2.0.0", "O(N) for N channels")
        .arguments(&[arg::string("channel").multiple()]),
    Command::new("unsubscribe", unsubscribe)
        .arity(-1)
        .flags("pubsub noscript loading stale")
        .subscribes()
        .docs("Ends the subscriptions to some or all channels", "2.0.0", "O(N) for N channels")
        .arguments(&[arg::string("channel").optional().multiple()]),
    Command::new("psubscribe", psubscribe)
        .arity(-2)
        .flags("pubsub noscript loading stale")
        .subscribes()
        .channels(ChannelArguments::Patterns)
        .docs(
            "Starts to receive the messages of channels whose names fit patterns",
            "2.0.0",
            "O(N) for N patterns",
        )
        .arguments(&[arg::block("pattern", &[arg::pattern("pattern")]).multiple()]),
    Command::new("punsubscribe", punsubscribe)
        .arity(-1)
        .flags("pubsub noscript loading stale")
        .subscribes()
        .docs("Ends the subscriptions to some or all patterns", "2.0.0", "O(N) for N patterns")
        .arguments(&[arg::pattern("pattern").optional().multiple()]),
    Command::new("ssubscribe", ssubscribe)
        .arity(-2)
        .flags("pubsub noscript loading stale")
        .keys_in_range(1, -1, 1, "not_key")
        .subscribes()
        .channels(ChannelArguments::All)
        .docs("Starts to receive the messages of shard channels", "7.0.0", "O(N) for N channels")
        .arguments(&[arg::string("shardchannel").multiple()]),
    Command::new("sunsubscribe", sunsubscribe)
        .arity(-1)
        .flags("pubsub noscript loading stale")
        .keys_in_range(1, -1, 1, "not_key")
        .subscribes()
        .docs(
            "Ends the subscriptions to some or all shard channels",
            "7.0.0",
            "O(N) for N channels",
        )
        .arguments(&[arg::string("shardchannel").optional().multiple()]),
    Command::new("publish", publish)
        .may_take_long_if(|args| args[1].len() > SHORT_CHANNEL)
        .property(CommandProperties::REPLAYABLE)
        .property(CommandProperties::PUBLISHES)
        .arity(3)
        .flags("fast pubsub loading stale")
        .channels(ChannelArguments::First)
        .node_independent()
        .docs(
            "Sends a message to a channel's subscribers, on all nodes",
            "2.0.0",
            "O(N) for N receivers, subscribed patterns and nodes",
        )
        .arguments(&[arg::string("channel"), arg::string("message")]),
    Command::new("spublish", spublish)
        .property(CommandProperties::REPLAYABLE)
        .property(CommandProperties::PUBLISHES)
        .arity(3)
        .flags("fast pubsub loading stale")
        .key(1, "not_key")
        .channels(ChannelArguments::First)
        .docs("Sends a message to a shard channel's subscribers", "7.0.0", "O(N) for N receivers")
        .arguments(&[arg::string("shardchannel"), arg::string("message")]),
    Command::container("pubsub", SUBCOMMANDS).docs(
        "Shows channels and their subscriptions",
        "2.8.0",
        "See each subcommand",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("pubsub|channels", channels)
        .may_take_long_if(|args| args.len() > 2)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("pubsub loading stale")
        .docs(
            "Lists the channels that have subscribers",
            "2.8.0",
            "O(N) for N channels with subscribers",
        )
        .arguments(&[arg::pattern("pattern").optional()]),
    Command::new("pubsub|numpat", count_patterns)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("pubsub loading stale")
        .docs("Counts the distinct patterns that have subscribers", "2.8.0", "O(1)"),
    Command::new("pubsub|numsub", count_subscribers)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .server_scoped()
        .flags("pubsub loading stale")
        .docs(
            "Counts each channel's subscribers, without those of patterns",
            "2.8.0",
            "O(N) for N named channels",
        )
        .arguments(&[arg::string("channel").optional().multiple()]),
    Command::new("pubsub|shardchannels", shard_channels)
        .may_take_long_if(|args| args.len() > 2)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("pubsub loading stale")
        .docs(
            "Lists the shard channels that have subscribers",
            "7.0.0",
            "O(N) for N channels with subscribers",
        )
        .arguments(&[arg::pattern("pattern").optional()]),
    Command::new("pubsub|shardnumsub", count_shard_subscribers)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .server_scoped()
        .flags("pubsub loading stale")
        .docs("Counts each shard channel's subscribers", "7.0.0", "O(N) for N named channels")
        .arguments(&[arg::string("shardchannel").optional().multiple()]),
    Command::new("pubsub|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of PUBSUB", "6.2.0", "O(1)"),
];

/// Returns an error if a subscriber or monitor may not run this command. RESP2 subscribers are
/// restricted because they could not distinguish a reply from a message.
#[cold]
pub(crate) fn subscriber_mode_error(
    session: &Session,
    spec: &RegisteredCommand,
) -> Option<CommandError> {
    let is_monitor = session.is_monitor();
    let is_of_keys = spec.flags.intersects(Flags::READONLY.with(Flags::WRITE));
    if is_monitor && (is_of_keys || spec.has_property(CommandProperties::PUBLISHES)) {
        return Some(CommandError::text("ERR Replica can't interact with the keyspace"));
    }
    let is_allowed = spec.subscribes || spec.has_property(CommandProperties::RUNS_WHILE_SUBSCRIBED);
    let may_mix = session.protocol() == Protocol::Three || !session.client().is_subscriber();
    if is_allowed || may_mix {
        return None;
    }
    Some(CommandError::new(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context",
        spec.full_name
    )))
}

/// `SUBSCRIBE channel [channel …]`
fn subscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args[1] == *sentinels::HELLO_CHANNEL {
        sentinels::warn_on_first_sentinel(cx.server().cluster.as_deref(), &cx.server().replica);
    }
    begin(cx, args, SubscriptionKind::Channel, reply)
}

/// `PSUBSCRIBE pattern [pattern …]`
fn psubscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    args.iter().skip(1).try_for_each(glob::check_complexity)?;
    begin(cx, args, SubscriptionKind::Pattern, reply)
}

/// `SSUBSCRIBE shardchannel [shardchannel …]`
fn ssubscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        return Err(CommandError::text("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    begin(cx, args, SubscriptionKind::Shard, reply)
}

/// `UNSUBSCRIBE [channel …]`
fn unsubscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    end(cx, args, SubscriptionKind::Channel, reply);
    Ok(())
}

/// `PUNSUBSCRIBE [pattern …]`
fn punsubscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    end(cx, args, SubscriptionKind::Pattern, reply);
    Ok(())
}

/// `SUNSUBSCRIBE [shardchannel …]`
fn sunsubscribe(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    end(cx, args, SubscriptionKind::Shard, reply);
    Ok(())
}

/// Subscribes to each name in `args`, and writes a confirmation for each.
fn begin(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    kind: SubscriptionKind,
    reply: &mut Reply<'_>,
) -> CommandResult {
    // Reserve memory for the subscriptions now, because the connection only updates its memory
    // accounting after processing the current batch of requests.
    if !cx
        .turn
        .unit
        .memory_charge()
        .try_charge(args.iter().skip(1).map(|name| kind.memory_usage(name) - name.len()).sum())
    {
        return Err(NO_MEMORY);
    }
    for name in args.iter().skip(1) {
        let count = cx.server().notifier.subscribe(cx.session, kind, name);
        write_subscription_reply(reply, cx.spec.full_name, Some(name), count);
    }
    Ok(())
}

/// Unsubscribes from each name in `args`, or from everything of this kind if there are none, and
/// writes a confirmation for each.
fn end(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    kind: SubscriptionKind,
    reply: &mut Reply<'_>,
) {
    let subscriptions = cx.session.subscriptions();
    let names: Vec<Arc<[u8]>> = match args.len() {
        1 => subscriptions.into_iter().flat_map(|it| it.names(kind)).cloned().collect(),
        _ => args.iter().skip(1).map(Arc::from).collect(),
    };
    if names.is_empty() {
        write_subscription_reply(
            reply,
            cx.spec.full_name,
            None,
            subscriptions.map_or(0, |it| it.reported_subscription_count(kind)),
        );
    }
    for name in &names {
        let count = cx.server().notifier.unsubscribe(cx.session, kind, name);
        write_subscription_reply(reply, cx.spec.full_name, Some(name), count);
    }
}

/// Writes a subscribe or unsubscribe confirmation with the client's current subscription count.
pub(crate) fn write_subscription_reply(
    reply: &mut Reply<'_>,
    word: &str,
    name: Option<&[u8]>,
    count: usize,
) {
    reply.push_header(3);
    reply.bulk(word.as_bytes());
    reply.bulk_or_null(name);
    reply.unsigned_integer(count);
}

/// `PUBLISH channel message`
fn publish(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    let sender = cx.session.request_origin();
    let registry = server.notifier.registry();
    if let Some(matching) = registry.try_match_inline(&args[1]) {
        return send(cx, build_message(server, sender, args, &matching), reply);
    }
    let check = expect_comparisons(cx)?;
    if cx.mode == CommandMode::Transaction {
        let matching = match_all(registry, &args[1], check)?;
        return send(cx, build_message(server, sender, args, &matching), reply);
    }
    let request = OwnedRequest::from_args(args);
    cx.offload(reply, move |server, reply| {
        let args = request.args();
        let matching = match_all(server.notifier.registry(), &args[1], check)?;
        let message = build_message(server, sender, args, &matching);
        reply.unsigned_integer(message.receivers);
        server.publish(message);
        Ok(())
    })
}

/// Builds the publication for a `PUBLISH` request.
fn build_message(
    server: &Server,
    sender: RequestOrigin,
    args: Args<'_>,
    matching: &PatternSearch,
) -> Publication {
    let words = (&args[1], &args[2]);
    let mut message =
        server.notifier.registry().build_publication(SubscriptionKind::Channel, words, matching);
    // Do not relay a message from another node to the cluster, because that node sends it to every
    // node itself.
    if server.data.is_sharded() && sender != RequestOrigin::Node || server.primary.feed.is_enabled()
    {
        message.relayed = Some(args.iter().collect::<Request>().to_resp_bytes());
    }
    message
}

/// Prepares for pattern matching that would stall the worker. If a script or transaction is
/// running, it is moved to another thread. Returns a callback that the caller should invoke between
/// patterns to check whether it may continue.
fn expect_comparisons(
    cx: &mut ServerContext<'_, '_>,
) -> Result<impl Fn() -> CommandResult + use<>, CommandError> {
    if cx.mode == CommandMode::Transaction {
        cx.data_context().work_budget().declare_slow_operation()?;
    }
    Ok(cx.data_context().work_budget().disconnect_checker())
}

fn match_all(
    registry: &SubscriberRegistry,
    channel: &[u8],
    check: impl Fn() -> CommandResult,
) -> Result<PatternSearch, CommandError> {
    let mut matching = PatternSearch::default();
    while registry.continue_matching(channel, &mut matching).is_continue() {
        check()?;
    }
    Ok(matching)
}

/// `SPUBLISH shardchannel message`
fn spublish(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let registry = cx.server().notifier.registry();
    let mut message = registry.build_publication(
        SubscriptionKind::Shard,
        (&args[1], &args[2]),
        &PatternSearch::default(),
    );
    if cx.server().primary.feed.is_enabled() {
        message.relayed = Some(args.iter().collect::<Request>().to_resp_bytes());
    }
    send(cx, message, reply)
}

fn send(
    cx: &mut ServerContext<'_, '_>,
    message: Publication,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let receivers = message.receivers;
    if receivers > 0 || message.relayed.is_some() {
        let bytes = size_of::<Publication>() + message.size();
        if cx.mode == CommandMode::Transaction && !cx.turn.unit.memory_charge().try_charge(bytes) {
            return Err(NO_MEMORY);
        }
        cx.turn.unit.defer(DeferredEffect::Message(message));
    }
    reply.unsigned_integer(receivers);
    Ok(())
}

/// `PUBSUB CHANNELS [pattern]`
fn channels(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    list(cx, args, SubscriptionKind::Channel, reply)
}

/// `PUBSUB SHARDCHANNELS [pattern]`
fn shard_channels(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    list(cx, args, SubscriptionKind::Shard, reply)
}

fn list(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    kind: SubscriptionKind,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::wrong_subcommand("PUBSUB", &args[1]));
    }
    let pattern = args.get(2).map(Pattern::new_checked).transpose()?;
    let names = cx.server().notifier.registry().names(kind);
    let steps =
        |it: &Pattern| names.iter().map(|name| it.estimated_match_cost(name.len())).sum::<usize>();
    let is_long = pattern.as_ref().is_some_and(|it| steps(it) > STEPS_PER_MILLISECOND);
    let write = move |check: &dyn Fn() -> CommandResult, reply: &mut Reply<'_>| {
        let mut shown = Vec::new();
        for name in names {
            check()?;
            shown.extend(pattern.as_ref().is_none_or(|it| it.matches(&name)).then_some(name));
        }
        shown.sort_unstable();
        reply.bulk_array(&shown);
        Ok(())
    };
    if !is_long {
        return write(&|| Ok(()), reply);
    }
    let check = expect_comparisons(cx)?;
    cx.offload(reply, move |_, reply| write(&check, reply))
}

/// `PUBSUB NUMPAT`
fn count_patterns(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.unsigned_integer(cx.server().notifier.registry().len(SubscriptionKind::Pattern));
    Ok(())
}

/// `PUBSUB NUMSUB [channel …]`
fn count_subscribers(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    count(cx, args, SubscriptionKind::Channel, reply);
    Ok(())
}

/// `PUBSUB SHARDNUMSUB [shardchannel …]`
fn count_shard_subscribers(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    count(cx, args, SubscriptionKind::Shard, reply);
    Ok(())
}

fn count(
    cx: &ServerContext<'_, '_>,
    args: Args<'_>,
    kind: SubscriptionKind,
    reply: &mut Reply<'_>,
) {
    let registry = cx.server().notifier.registry();
    reply.array_header(2 * (args.len() - 2));
    for name in args.iter().skip(2) {
        reply.bulk(name);
        reply.unsigned_integer(registry.subscriber_count(kind, name));
    }
}
