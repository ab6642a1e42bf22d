//! `KEYS` and `SCAN`.
//!
//! A cursor of `SCAN` is the number of a [`ScanPosition`]. A key that exists from the first call to
//! the last is returned at least once. In a transaction, the call with cursor 0 returns uncommitted
//! keys, and no call returns keys that the transaction has removed. In a cluster, the keys are
//! those of the command's [`Scope`].
//!
//! Each store has its own order of keys. So on a replicated server, where a client may reach another
//! node at any time, a cursor also names its node.

use std::ops::ControlFlow;
use std::sync::Arc;

use aryavarth::{Keyspace, ScanPosition, ValueTag};

use crate::command::definition::Command;
use crate::command::element_scan::parse_cursor;
use crate::data::all_keys::{Asker, each_entry};
use crate::data::context::Context;
use crate::data::uncommitted::View;
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Fragment, Reply};
use crate::server::Server;
use crate::server::scope::Scope;
use crate::session::ReadFrom;
use crate::spec::arg;
use crate::value::glob::{self, Pattern, Prefix};
use crate::value::integer;
use crate::value::types::ValueType;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("keys", keys)
        .arity(2)
        .readonly()
        .categories("keyspace dangerous")
        .about_all_keys()
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .docs(
            "Find all keys matching the given pattern",
            "1.0.0",
            "O(N) with N being the number of keys in the database, under the assumption that \
             the key names in the database and the given pattern have limited length.",
        )
        .arguments(&[arg::pattern("pattern")]),
    Command::new("scan", scan)
        .arity(-2)
        .readonly()
        .about_all_keys()
        .tips(&["nondeterministic_output", "request_policy:special"])
        .docs(
            "Incrementally iterate the keys space",
            "2.8.0",
            "O(1) for every call. O(N) for a complete iteration, including enough command \
             calls for the cursor to return back to 0. N is the number of elements inside the \
             collection.",
        )
        .arguments(&[
            arg::integer("cursor"),
            arg::pattern("pattern").token("MATCH").optional(),
            arg::integer("count").token("COUNT").optional(),
            arg::string("type").token("TYPE").optional().since("6.0.0"),
        ]),
];

/// The default of `COUNT`, as in Redis.
const DEFAULT_COUNT: usize = 10;
/// The highest `COUNT` that the worker serves itself; above it, a job does.
const AT_ONCE: usize = 1000;
/// In a store with more keys, a job serves every call: each sorts one table of the index, 1/4096 of
/// all keys.
const LARGE_STORE: u64 = 1 << 24;

/// Number of bits of a cursor that are the position. The node's mark takes 16 more, so a cursor fits
/// into a double, as in JavaScript and Lua.
const POSITION_BITS: u32 = 36;
const NODE_MARKS: u64 = u16::MAX as u64;

const CURSOR_OF_OTHER_NODE: CommandError =
    CommandError::text("ERR invalid cursor: another node has returned it");

/// `KEYS pattern`
fn keys(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let pattern = &args[1];
    if let Prefix::Exact(key) = glob::prefix(pattern) {
        // One lookup rather than one of every key.
        cx.turn_to(key);
        let found = Scope::of(cx.server(), cx.session.reads).has(key) && cx.exists(key)?;
        reply.array(usize::from(found));
        if found {
            reply.bulk(key);
        }
        return Ok(());
    }
    let (view, scope, pattern) =
        (View::of(cx), Scope::of(cx.server(), cx.session.reads), pattern.to_vec());
    let asker = Asker::of(cx);
    cx.offload(reply, move |server, reply| {
        view.await_commit(server)?;
        let mut found = Found::new(reply.fragment());
        all_keys(server, &asker, (&view, &scope), &pattern, &mut found)?;
        found.show(reply);
        Ok(())
    })
}

fn all_keys(
    server: &Arc<Server>,
    asker: &Asker,
    (view, scope): (&View, &Scope),
    pattern: &[u8],
    found: &mut Found,
) -> CommandResult {
    let matches = Matches::new(Some(pattern));
    let accept = |key: &[u8]| scope.has(key) && matches.accept(key);
    let now = server.store.now();
    view.uncommitted(now).filter(|key| accept(key)).for_each(|key| found.add(key));
    each_entry(server, asker, |entry| {
        if view.fate(entry.key, now).is_none() && accept(entry.key) {
            found.add(entry.key);
        }
        ControlFlow::Continue(())
    })
}

/// The options of `SCAN`.
struct Scan {
    from: ScanPosition,
    count: usize,
    pattern: Option<Vec<u8>>,
    types: Types,
}

/// The types that `TYPE` selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Types {
    All,
    One(ValueType),
    /// The name is no type. As in Redis, this is no error.
    None,
}

impl Types {
    fn accept(self, tag: ValueTag) -> bool {
        match self {
            Types::All => true,
            Types::One(value_type) => ValueType::of(tag) == Some(value_type),
            Types::None => false,
        }
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
fn scan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let asked = parse(args, position(cx, &args[1])?)?;
    let (view, scope) = (View::of(cx), Scope::of(cx.server(), cx.session.reads));
    let keyspace = cx.keyspace();
    let is_short = asked.count <= AT_ONCE && keyspace.len() <= LARGE_STORE;
    if is_short && !view.has_to_wait() {
        return Ok(go_over((cx.server(), keyspace), &view, &scope, &asked, reply)?);
    }
    let keyspace = keyspace.clone();
    cx.offload(reply, move |server, reply| {
        view.await_commit(server)?;
        Ok(go_over((server, &keyspace), &view, &scope, &asked, reply)?)
    })
}

/// Serves one call. Writes nothing if it fails.
fn go_over(
    (server, keyspace): (&Server, &Keyspace),
    view: &View,
    scope: &Scope,
    asked: &Scan,
    reply: &mut Reply<'_>,
) -> aryavarth::Result<()> {
    let matches = Matches::new(asked.pattern.as_deref());
    let accept = |key: &[u8], tag| asked.types.accept(tag) && scope.has(key) && matches.accept(key);
    let (now, is_first) = (server.store.now(), asked.from == ScanPosition::START);
    let mut found = Found::new(reply.fragment());
    if is_first {
        let shown = view.tagged(now).filter(|(key, tag)| accept(key, *tag));
        shown.for_each(|(key, _)| found.add(key));
    }
    let scanned = keyspace.scan(asked.from, asked.count, |entry| {
        let is_there = match view.fate(entry.key, now) {
            None => true,
            // Shown above, in the first call.
            Some(is_there) => is_there && !is_first,
        };
        if is_there && accept(entry.key, entry.tag) {
            found.add(entry.key);
        }
    })?;
    if let Some(error) = scanned.corruption {
        // An error would have no cursor, and so end the client's way through the keys here.
        tracing::error!(%error, "SCAN left out a key that cannot be read");
    }
    reply.array(2);
    let cursor = scanned.next.map_or(0, |next| node_mark(server) << POSITION_BITS | next.number());
    reply.bulk(integer::Text::of_u64(cursor).as_bytes());
    found.show(reply);
    Ok(())
}

/// The part of a cursor that names this node; 0 unless the server is replicated.
fn node_mark(server: &Server) -> u64 {
    server.replicated_node().map_or(0, |node| node.0 % NODE_MARKS + 1)
}

/// Where the scan with this cursor continues.
fn position(cx: &Context<'_, '_>, cursor: &[u8]) -> Result<ScanPosition, CommandError> {
    let (cursor, mark) = (parse_cursor(cursor)?, node_mark(cx.server()));
    if mark == 0 || cursor >> POSITION_BITS == mark {
        // A cursor from another server may be past the end.
        let position = ScanPosition::from_number(cursor - (mark << POSITION_BITS));
        return Ok(position.unwrap_or(ScanPosition::LAST));
    }
    match cx.session.reads {
        // A client that alternates between followers would begin again for ever.
        ReadFrom::Replicas { .. } if cursor != 0 => Err(CURSOR_OF_OTHER_NODE),
        // After a change of the leader, the scan begins again. It may return a key twice anyway.
        _ => Ok(ScanPosition::START),
    }
}

fn parse(args: Args<'_>, from: ScanPosition) -> Result<Scan, CommandError> {
    let mut asked = Scan { from, count: DEFAULT_COUNT, pattern: None, types: Types::All };
    let mut number = 2;
    while number < args.len() {
        let Some(value) = args.get(number + 1) else { return Err(CommandError::Syntax) };
        if args.is(number, "COUNT") {
            let count = whole(value)?;
            asked.count = usize::try_from(count).map_err(|_| CommandError::Syntax)?;
            if asked.count == 0 {
                return Err(CommandError::Syntax);
            }
        } else if args.is(number, "MATCH") {
            asked.pattern = Some(value.to_vec());
        } else if args.is(number, "TYPE") {
            asked.types = ValueType::named(value).map_or(Types::None, Types::One);
        } else {
            return Err(CommandError::Syntax);
        }
        number += 2;
    }
    Ok(asked)
}

/// A pattern that keys are compared with; `None` accepts all.
pub(crate) struct Matches(Option<Pattern>);

impl Matches {
    pub(crate) fn new(pattern: Option<&[u8]>) -> Matches {
        let pattern = pattern.filter(|pattern| glob::prefix(pattern) != Prefix::Every);
        Matches(pattern.map(Pattern::new))
    }

    pub(crate) fn accept(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|pattern| pattern.matches(key))
    }
}

/// Keys gathered for a reply before their number is known.
pub(crate) struct Found {
    keys: Fragment,
    count: usize,
}

impl Found {
    pub(crate) fn new(keys: Fragment) -> Found {
        Found { keys, count: 0 }
    }

    pub(crate) fn add(&mut self, key: &[u8]) {
        self.keys.reply().bulk(key);
        self.count += 1;
    }

    pub(crate) fn show(&self, reply: &mut Reply<'_>) {
        reply.array(self.count);
        reply.append(&self.keys);
    }
}
