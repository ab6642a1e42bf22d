//! `MEMORY`, which reports the memory usage of a key or of the server.
//!
//! Because values are stored on disk, a key's memory usage is defined as the size that it
//! contributes toward `maxmemory`.

use std::sync::Arc;

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::all_keys::{self, CountAccuracy};
use aryavarth_keyspace::handles::stored_size::stored_size;
use aryavarth_os::{process, system};
use aryavarth_resp::{Args, Reply};

use super::info::constants;
use crate::command::Command;
use crate::memory_report::MemoryReport;
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[Command::container("memory", SUBCOMMANDS).docs(
    "Shows what uses memory",
    "4.0.0",
    "See each subcommand",
)];

const SUBCOMMANDS: &[Command] = &[
    Command::new("memory|usage", usage)
        .arity(-3)
        .flags("readonly")
        .key(2, "RO")
        .docs(
            "Returns the size of a key with its value, as maxmemory counts it",
            "4.0.0",
            "O(N) for N sampled elements: 5 by default, all for 0",
        )
        .arguments(&[arg::KEY, arg::integer("count").token("SAMPLES").optional()]),
    Command::new("memory|stats", stats)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs(
            "Reports the memory of the process, the index and the clients",
            "4.0.0",
            "O(N) for N connections and databases",
        ),
    Command::new("memory|doctor", doctor)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs(
            "Says whether the index or the clients use much memory",
            "4.0.0",
            "O(N) for N connections",
        ),
    Command::new("memory|malloc-stats", malloc_stats)
        .arity(2)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Replies that the allocator has no statistics", "4.0.0", "O(1)"),
    Command::new("memory|purge", purge)
        .arity(2)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("Has no effect, and replies OK", "4.0.0", "O(1)"),
    Command::new("memory|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of MEMORY", "4.0.0", "O(1)"),
];

/// Default number of elements sampled to estimate the size of a large collection.
const SAMPLES: u64 = 5;

/// `MEMORY USAGE key [SAMPLES count]`
fn usage(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut samples = SAMPLES;
    for at in (3..args.len()).step_by(2) {
        let (true, Some(count)) = (args.matches_keyword(at, "SAMPLES"), args.get(at + 1)) else {
            return Err(CommandError::Syntax);
        };
        samples = u64::try_from(parse_integer(count)?).map_err(|_| CommandError::Syntax)?;
    }
    match stored_size(&mut cx.data_context(), &args[2], samples)? {
        Some(bytes) => reply.integer(bytes as i64),
        None => reply.null(),
    }
    Ok(())
}

/// `MEMORY STATS`
fn stats(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    // Counting keys involves looking up the server's internal keys, which may block on the disk.
    if server.data.is_larger_than_memory() {
        cx.offload(reply, write_stats)
    } else {
        write_stats(server, reply)
    }
}

fn write_stats(server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
    let store = server.data.store_stats();
    let report = MemoryReport::measure(server, &store);
    let key_count =
        |database| all_keys::key_count(&server.data, database, CountAccuracy::Estimated);
    let databases = server.data.databases().all().map(|database| (database, key_count(database)));
    let databases: Vec<_> = databases.filter(|(_, keys)| *keys > 0).collect();
    let keys: u64 = databases.iter().map(|(_, keys)| keys).sum();
    let counts = [
        ("peak.allocated", report.peak),
        ("total.allocated", report.used),
        ("replication.backlog", report.parts.backlog),
        ("clients.slaves", report.parts.replicas),
        ("clients.normal", report.parts.clients),
        ("aof.buffer", report.parts.append_only_buffer),
        ("lua.caches", report.parts.scripts),
        ("functions.caches", report.parts.functions),
        ("script.VMs", report.interpreters),
        ("overhead.total", report.overhead()),
        ("keys.count", keys),
        ("keys.bytes-per-key", report.dataset.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", report.dataset),
        ("allocator.allocated", report.allocated),
        ("allocator.active", report.unreclaimable_bytes()),
        ("allocator.resident", report.unreclaimable_bytes()),
        ("allocator-fragmentation.bytes", report.fragmentation_bytes()),
        ("rss-overhead.bytes", report.mapped),
        ("fragmentation.bytes", report.fragmentation_bytes()),
    ];
    let ratios = [
        ("dataset.percentage", report.dataset_percentage()),
        ("peak.percentage", report.peak_percentage()),
        ("allocator-fragmentation.ratio", report.fragmentation_ratio()),
        ("rss-overhead.ratio", report.mapped_memory_ratio()),
        ("fragmentation", report.fragmentation_ratio()),
        constants::MEMORY_STATS_RATIO,
    ];
    reply.map_header(counts.len() + constants::MEMORY_STATS.len() + databases.len() + ratios.len());
    for (name, count) in counts.into_iter().chain(constants::MEMORY_STATS) {
        reply.bulk(name.as_bytes());
        reply.integer(count as i64);
    }
    for (database, keys) in databases {
        // The index does not track its size per database, so estimate it from the key count. The
        // store's total also includes the elements of large collections.
        let share =
            u128::from(store.index_bytes) * u128::from(keys) / u128::from(store.keys.max(1));
        reply.bulk(format!("db.{database}").as_bytes());
        reply.map_header(2);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(share as i64);
        let (name, value) = constants::PER_DATABASE_MEMORY_STAT;
        reply.bulk(name.as_bytes());
        reply.integer(value);
    }
    for (name, number) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(number);
    }
    Ok(())
}

/// `MEMORY DOCTOR`
fn doctor(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    let index = server.data.store_stats().index_bytes;
    let clients = server.data.client_memory().total_bytes() as u64;
    // Exclude memory-mapped files, which the operating system can reclaim when it needs to.
    let own = process::unreclaimable_memory();
    let machine = system::total_memory();
    let mut text = String::new();
    if machine > 0 && own > machine / 4 * 3 {
        text.push_str(&format!(
            "The server has {own} of the machine's {machine} bytes in memory. "
        ));
    }
    if clients > index && clients > 64 << 20 {
        text.push_str(&format!(
            "Buffers of clients take {clients} bytes, more than the index: see tot-mem in CLIENT \
             LIST, and the settings client-output-buffer-limit and maxmemory-clients. "
        ));
    }
    if text.is_empty() {
        text.push_str("The use of memory is normal. ");
    }
    reply.verbatim(&format!(
        "{text}The index takes {index} bytes, buffers of clients {clients}; values are on disk.\n"
    ));
    Ok(())
}

/// `MEMORY MALLOC-STATS`: replies like a Redis server whose allocator keeps no statistics.
fn malloc_stats(
    _: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.verbatim("This allocator keeps no statistics");
    Ok(())
}

/// `MEMORY PURGE`: does nothing, because there is no memory to release.
fn purge(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.ok();
    Ok(())
}
