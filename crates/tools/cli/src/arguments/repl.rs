//! Arguments of `aryavarth cli`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, ArgAction, Args};

use super::target::RedisCliTarget;
use super::tools::ToolArgs;
use crate::units::parse_duration;

#[derive(Debug, Args)]
#[command(disable_help_flag = true, args = other_options())]
pub struct ReplArgs {
    #[command(flatten)]
    pub target: RedisCliTarget,
    /// Print raw replies even when the output is a terminal
    #[arg(long, conflicts_with_all = ["formatted", "json"])]
    pub raw: bool,
    /// Print formatted replies even when the output is not a terminal
    #[arg(long, alias = "no-raw", conflicts_with = "json")]
    pub formatted: bool,
    /// Print replies as CSV
    #[arg(long, conflicts_with_all = ["raw", "formatted", "json"])]
    pub csv: bool,
    /// Stop at the first error reply
    #[arg(short = 'e', long)]
    pub stop_on_error: bool,
    /// Use RESP3: maps, sets, doubles and booleans keep their type
    #[arg(short = '3', long)]
    pub resp3: bool,
    /// Send the command this many times, or `forever`
    #[arg(
        short,
        long,
        value_name = "N",
        default_value = "1",
        value_parser = RepeatCount::parse,
        allow_negative_numbers = true,
        requires = "command"
    )]
    pub repeat: RepeatCount,
    /// Wait this long between repetitions; a number without a unit is in seconds
    #[arg(short, long, value_name = "TIME", value_parser = parse_interval, requires = "work")]
    pub interval: Option<Duration>,
    /// Take the last argument of the command from standard input
    #[arg(short = 'x', long, requires = "command")]
    pub stdin_argument: bool,
    /// Command and arguments to send, given after all options [default: open a prompt, or read
    /// commands from standard input]
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
    #[command(flatten)]
    pub tool: ToolArgs,
}

/// Defines `--help` without the short form `-h`, and the `redis-cli` flags `-c` and `-2`, which are
/// accepted but only request the default behavior.
fn other_options() -> [Arg; 3] {
    let default = |id, short: char| Arg::new(id).short(short).action(ArgAction::SetTrue).hide(true);
    [
        Arg::new("help").long("help").action(ArgAction::Help).help("Print help"),
        default("follow_moved", 'c'),
        default("resp2", '2').conflicts_with("resp3"),
    ]
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.map_or_else(|| parse_duration(text), Ok)
}

/// The number of times that a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepeatCount {
    Times(u64),
    /// Repeat the command until the process is interrupted.
    Forever,
}

impl RepeatCount {
    fn parse(text: &str) -> std::result::Result<RepeatCount, String> {
        match (text, text.parse()) {
            ("forever" | "-1", _) => Ok(RepeatCount::Forever),
            (_, Ok(times)) if times > 0 => Ok(RepeatCount::Times(times)),
            _ => Err("write a positive number, or `forever`".to_owned()),
        }
    }
}
