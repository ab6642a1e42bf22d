//! `LATENCY`, which reports latency spikes and per-command latency histograms.

mod graph;

use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_connections::stats::CommandTotals;
use aryavarth_connections::stats::latency::LatencyHistory;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::Switch;
use aryavarth_write_path::metrics::BUCKETS;

use crate::command::{Command, RegisteredCommand, registry};
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::container("latency", SUBCOMMANDS).docs(
    "Shows recorded delays",
    "2.8.13",
    "See each subcommand",
)];

const SUBCOMMANDS: &[Command] = &[
    Command::new("latency|latest", latest)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs(
            "Shows the newest and the longest delay of each event",
            "2.8.13",
            "O(N) for N events",
        ),
    Command::new("latency|history", history)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(3)
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs(
            "Lists the time and duration of an event's recent delays",
            "2.8.13",
            "O(N) for N recorded delays",
        )
        .arguments(&[arg::string("event")]),
    Command::new("latency|reset", reset)
        .arity(-2)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .docs("Forgets the delays of some or all events", "2.8.13", "O(N) for N events")
        .arguments(&[arg::string("event").optional().multiple()]),
    Command::new("latency|doctor", doctor)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs(
            "Summarizes the recorded delays, and says where to look next",
            "2.8.13",
            "O(N) for N recorded delays",
        ),
    Command::new("latency|graph", graph)
        .arity(3)
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Draws the delays of an event as text", "2.8.13", "O(N) for N recorded delays")
        .arguments(&[arg::string("event")]),
    Command::new("latency|histogram", histogram)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .server_scoped()
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs(
            "Counts the calls of some or all commands by their duration",
            "7.0.0",
            "O(N) for N commands",
        )
        .arguments(&[arg::string("command").optional().multiple()]),
    Command::new("latency|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of LATENCY", "2.8.13", "O(1)"),
];

/// Index of the histogram bucket whose upper bound is 1024 nanoseconds, or about one microsecond.
const MICROSECOND: usize = 10;

/// `LATENCY LATEST`
fn latest(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let all = cx.server().diagnostics.latency().histories();
    reply.array_header(all.len());
    for (event, series) in &all {
        let last = series.samples.back();
        reply.array_header(4);
        reply.bulk(event.as_bytes());
        reply.integer(last.map_or(0, |sample| sample.at as i64));
        reply.integer(last.map_or(0, |sample| sample.millis as i64));
        reply.integer(series.longest as i64);
    }
    Ok(())
}

/// Returns the latency history of the named event, if it has one.
fn series(cx: &ServerContext<'_, '_>, event: &[u8]) -> Option<(&'static str, LatencyHistory)> {
    cx.server()
        .diagnostics
        .latency()
        .histories()
        .into_iter()
        .find(|(name, _)| name.as_bytes() == event)
}

/// `LATENCY HISTORY event`
fn history(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let samples = series(cx, &args[2]).map_or_else(Default::default, |(_, series)| series.samples);
    reply.array_header(samples.len());
    for sample in samples {
        reply.array_header(2);
        reply.integer(sample.at as i64);
        reply.integer(sample.millis as i64);
    }
    Ok(())
}

/// `LATENCY RESET [event …]`
fn reset(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names: Vec<&[u8]> = args.iter().skip(2).collect();
    reply.unsigned_integer(cx.server().diagnostics.latency().reset(&names));
    Ok(())
}

/// `LATENCY GRAPH event`
fn graph(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some((event, series)) = series(cx, &args[2]) else {
        let event = truncate_for_error(&args[2]);
        return Err(CommandError::new(format!("ERR No samples available for event '{event}'")));
    };
    reply.verbatim(&graph::draw(event, &series, aryavarth_base::clock::wall_clock_now().as_secs()));
    Ok(())
}

/// `LATENCY DOCTOR`
fn doctor(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    let all = server.diagnostics.latency().histories();
    let text = if !all.is_empty() {
        diagnosis(all.iter())
    } else if server.config.hot_settings().latency_monitor_threshold().is_none() {
        "Delays are not watched. To watch them: CONFIG SET latency-monitor-threshold \
         <milliseconds>.\n"
            .to_owned()
    } else {
        "No delay was as long as latency-monitor-threshold says.\n".to_owned()
    };
    reply.verbatim(&text);
    Ok(())
}

fn diagnosis<'a>(all: impl Iterator<Item = (&'a &'static str, &'a LatencyHistory)>) -> String {
    let mut text = String::from("Delays as long as latency-monitor-threshold says, or longer:\n\n");
    for (number, (event, series)) in all.enumerate() {
        let count = series.samples.len().max(1) as u64;
        let sum: u64 = series.samples.iter().map(|sample| sample.millis).sum();
        text.push_str(&format!(
            "{}. {event}: {count} delays, on average {} ms, the longest {} ms.\n",
            number + 1,
            sum / count,
            series.longest
        ));
    }
    text.push_str(
        "\n- SLOWLOG GET shows which commands were slow; INFO commandstats and LATENCY HISTOGRAM, \
         what they take as a rule.\n- A write waits for the disk: compare the durations of syncs \
         in INFO persistence, and what `durability` asks for.\n",
    );
    text
}

/// `LATENCY HISTOGRAM [command …]`
fn histogram(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let server = cx.server();
    let wanted: Vec<&'static RegisteredCommand> = match args.len() {
        2 => registry::all().collect(),
        _ => args
            .iter()
            .skip(2)
            .filter_map(registry::find_by_full_name)
            .flat_map(with_subcommands)
            .collect(),
    };
    let is_shown = server.config.snapshot().latency_tracking == Switch::Yes;
    let totals = wanted.iter().map(|spec| (spec, server.stats.command_totals(spec.id)));
    let totals: Vec<_> = totals.filter(|(_, totals)| is_shown && totals.calls > 0).collect();
    reply.map_header(totals.len());
    for (spec, totals) in totals {
        reply.bulk(spec.full_name.as_bytes());
        reply.map_header(2);
        reply.map_key("calls").integer(totals.calls as i64);
        reply.bulk(b"histogram_usec");
        let steps = cumulative(&totals);
        reply.map_header(steps.len());
        for (micros, count) in steps {
            reply.integer(micros as i64);
            reply.integer(count as i64);
        }
    }
    Ok(())
}

/// Iterates over a command followed by its subcommands.
fn with_subcommands(
    spec: &'static RegisteredCommand,
) -> impl Iterator<Item = &'static RegisteredCommand> {
    std::iter::once(spec).chain(spec.subcommands())
}

/// Returns `(microseconds, calls)` pairs that give how many calls took at most that long, omitting
/// empty buckets.
fn cumulative(totals: &CommandTotals) -> Vec<(u64, u64)> {
    let mut steps: Vec<(u64, u64)> = Vec::new();
    let mut sum = 0;
    for bucket in 0..BUCKETS {
        sum += totals.buckets[bucket];
        let known = steps.last().map_or(0, |step| step.1);
        if sum > known && bucket >= MICROSECOND {
            steps.push((Duration::from_nanos(1 << bucket).as_micros() as u64, sum));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_histogram_counts_up() {
        let mut totals = CommandTotals { buckets: vec![0; BUCKETS], ..Default::default() };
        totals.buckets[8] = 2;
        totals.buckets[10] = 1;
        totals.buckets[14] = 4;
        assert_eq!(cumulative(&totals), [(1, 3), (16, 7)]);
        assert_eq!(
            cumulative(&CommandTotals { buckets: vec![0; BUCKETS], ..Default::default() }),
            []
        );
    }
}
