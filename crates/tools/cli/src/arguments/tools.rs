//! Exposes the special modes of `redis-cli`, such as `--scan` and `--bigkeys`, as options of `cli`.
//! This module only collects them; `redis_cli` interprets them.

use std::ffi::OsString;

use clap::{Arg, ArgGroup, ArgMatches, Args, FromArgMatches};

/// An option's name, the placeholder for its value (if it takes one), and its help text.
type Row = (&'static str, Option<&'static str>, &'static str);

const TOOLS: [Row; 10] = [
    ("scan", None, "Print all keys"),
    ("bigkeys", None, "Find the keys with the most elements"),
    ("memkeys", None, "Find the keys that use the most memory"),
    ("hotkeys", None, "Find the keys that are used most; needs an LFU policy"),
    ("stat", None, "Print statistics continuously"),
    ("latency", None, "Measure the round-trip time of PING, in milliseconds"),
    (
        "latency-history",
        None,
        "Like --latency, but start a new measurement every 15 seconds or --interval",
    ),
    ("pipe", None, "Bulk-load commands in the Redis protocol from standard input"),
    ("rdb", Some("FILE"), "Save the data as an RDB file"),
    ("eval", Some("FILE"), "Run a Lua script: --eval FILE KEY … , ARGUMENT …"),
];

const DETAILS: [Row; 3] = [
    ("pattern", Some("PATTERN"), "Scan only the keys that match this glob pattern"),
    ("count", Some("N"), "Number of keys to request with each SCAN"),
    ("pipe-timeout", Some("SECONDS"), "How long --pipe waits for the last reply"),
];

/// The arguments to pass to the `redis-cli` emulation. Empty if no tool such as `--scan` was
/// selected.
#[derive(Debug)]
pub struct ToolArgs(pub Vec<OsString>);

fn argument((name, value, help): Row) -> Arg {
    let argument = Arg::new(name).long(name).help(help).help_heading("Tools of redis-cli");
    let argument = argument.conflicts_with_all(["json", "stdin_argument", "resp3"]);
    let argument = if name == "eval" { argument } else { argument.conflicts_with("command") };
    match value {
        Some(value) => argument.value_name(value).value_parser(clap::value_parser!(OsString)),
        None => argument.action(clap::ArgAction::SetTrue),
    }
}

impl Args for ToolArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let names = TOOLS.map(|(name, ..)| name);
        command
            .args(TOOLS.map(argument))
            .args(DETAILS.map(|row| argument(row).requires("tool")))
            .group(ArgGroup::new("tool").args(names))
            .group(ArgGroup::new("work").arg("command").args(names).multiple(true))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        ToolArgs::augment_args(command)
    }
}

impl FromArgMatches for ToolArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ToolArgs, clap::Error> {
        let mut words = Vec::new();
        for (name, value_name, _) in TOOLS.into_iter().chain(DETAILS) {
            let value = value_name.and_then(|_| matches.get_one::<OsString>(name));
            if value.is_some() || (value_name.is_none() && matches.get_flag(name)) {
                words.push(format!("--{name}").into());
                words.extend(value.cloned());
            }
        }
        Ok(ToolArgs(words))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        ToolArgs::from_arg_matches(matches).map(|tool| *self = tool)
    }
}
