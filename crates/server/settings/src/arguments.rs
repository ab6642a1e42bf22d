//! The command-line arguments of `aryavarth serve`, which has one option per setting.
//!
//! ```text
//!  CLI:     aryavarth serve --port 7  ─▶ ServerArguments ─ to_args ─▶ the server's command line
//!  server:  aryavarth-server --port=7 ─▶ ServerArguments ─▶ Sources
//! ```
//!
//! The CLI parses the same arguments as the server, so that it can provide help, completions and
//! error messages without running the server.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use aryavarth_topology::{ReplicationFactor, ShardCount, Sharding, StartupMode};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};

use super::aliases::{ALIASES, Alias};
use super::redis::SYNONYMS;
use super::setting::{CommandLineFlag, flags};

/// Settings that are also global options of `aryavarth`. The CLI's defaults for them differ from
/// the server's, so only explicitly given values are passed on.
const SHARED: [&str; 2] = ["dir", "durability"];

/// Settings whose value may span several arguments, as in `redis-server --save 60 1`.
const MULTI_VALUE_SETTINGS: [&str; 7] = [
    "bind",
    "client-output-buffer-limit",
    "latency-tracking-info-percentiles",
    "replicaof",
    "save",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
];

/// Id of the hidden positional argument that collects everything other than options and their first
/// values.
const WORDS: &str = "words";

/// The error for a stray positional argument. It does not echo the argument, which may be part of a
/// password.
const STRAY_WORD: &str = "an argument belongs to no option: quote a value with spaces, and name a \
    TOML file with --config. For a redis.conf, start aryavarth-server through a link named \
    redis-server\n";

/// The `--help` heading for cluster options.
const CLUSTER: &str = "A node of a cluster";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerTask {
    #[default]
    Serve,
    /// Report the health of the server that is already running with these settings.
    CheckHealth,
    /// Validate the settings and report any problems.
    CheckConfig,
}

/// The arguments of `aryavarth serve`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerArguments {
    /// Path of the configuration file.
    pub file: Option<PathBuf>,
    pub task: ServerTask,
    /// Names and values of the settings that were given as options.
    pub flags: Vec<(String, String)>,
    /// Whether the node bootstraps a new cluster. `--join` is an ordinary setting and is not stored
    /// here.
    pub start: StartupMode,
}

/// Adds all server arguments to the clap command of the `aryavarth-server` binary.
pub fn add_server_arguments(command: clap::Command) -> clap::Command {
    let address = Arg::new("addr")
        .long("addr")
        .short_alias('p')
        .value_name("[HOST:]PORT")
        .help("Address to listen on for clients: the same as --bind and --port");
    let shared = flags().filter(|flag| SHARED.contains(&flag.name)).map(argument);
    ServerArguments::augment_args(command.arg(address).args(shared))
}

fn own_flags() -> impl Iterator<Item = CommandLineFlag> {
    flags().filter(|flag| !SHARED.contains(&flag.name))
}

fn argument(flag: CommandLineFlag) -> Arg {
    // Drop everything after the first semicolon, because that part of the description applies only
    // to the configuration file.
    let allowed = flag.allowed.split(';').next().unwrap_or_default();
    let default = if flag.default.is_empty() { "none" } else { &flag.default };
    let help = format!("{} [values: {allowed}] [default: {default}]", flag.help);
    let synonyms = SYNONYMS.iter().filter(|(_, usual)| *usual == flag.name).map(|(name, _)| *name);
    let argument = Arg::new(flag.name).long(flag.name).aliases(synonyms).help(help);
    if matches!(flag.name, "cluster" | "replicated") {
        return argument
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("yes")
            .value_name("YES")
            .help_heading(CLUSTER);
    }
    argument.value_name("VALUE").help_heading(flag.heading).allow_hyphen_values(true)
}

fn alias_argument(alias: &Alias) -> Arg {
    Arg::new(alias.name).long(alias.name).value_name("VALUE").conflicts_with(alias.of).hide(true)
}

impl Args for ServerArguments {
    fn augment_args(command: clap::Command) -> clap::Command {
        let file = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help("File with settings, in TOML [default: the variable ARYAVARTH_CONFIG]");
        let check = Arg::new("check-health")
            .long("check-health")
            .action(ArgAction::SetTrue)
            .help("Check the health of the running server with these settings, and exit");
        let validate = Arg::new("check-config")
            .long("check-config")
            .action(ArgAction::SetTrue)
            .conflicts_with("check-health")
            .help("Check the names, values and combinations of these settings, and exit");
        membership_arguments(command.args([file, check, validate]))
            .args(own_flags().map(argument))
            .args(ALIASES.iter().map(alias_argument))
            .arg(Arg::new(WORDS).action(ArgAction::Append).hide(true))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        ServerArguments::augment_args(command)
    }
}

fn membership_arguments(command: clap::Command) -> clap::Command {
    let shown = |arg: Arg| arg.help_heading(CLUSTER);
    command
        // The next three options are hidden because they are meant for tests and `cluster start`.
        // If `--init` were left in a service definition, a node that lost its volume would
        // bootstrap a second cluster.
        .arg(
            Arg::new("init")
                .long("init")
                .action(ArgAction::SetTrue)
                .conflicts_with("join")
                .hide(true),
        )
        .arg(
            Arg::new("shards")
                .long("shards")
                .value_name("NUMBER")
                .value_parser(clap::value_parser!(u16).range(1..=1024))
                .requires("init")
                .hide(true),
        )
        .arg(
            Arg::new("replication-factor")
                .long("replication-factor")
                .value_name("NUMBER")
                .value_parser(["1", "3", "5"])
                .requires("init")
                .hide(true),
        )
        .arg(shown(
            Arg::new("peer-addr")
                .long("peer-addr")
                .value_name("HOST:PORT")
                .conflicts_with("peer-address")
                .help("Address at which other nodes reach this node; an alias for --peer-address"),
        ))
}

impl FromArgMatches for ServerArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ServerArguments, clap::Error> {
        let mut arguments = ServerArguments::default();
        arguments.update_from_arg_matches(matches)?;
        Ok(arguments)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.file = matches.get_one("config").cloned();
        if matches.get_flag("check-health") {
            self.task = ServerTask::CheckHealth;
        }
        if matches.get_flag("check-config") {
            self.task = ServerTask::CheckConfig;
        }
        self.read_membership(matches)?;
        self.read_settings(matches)?;
        self.read_address(matches)?;
        for name in SHARED {
            let given = matches.try_get_raw(name).ok().flatten();
            if matches.value_source(name) == Some(ValueSource::CommandLine)
                && let Some(value) = given.and_then(Iterator::last)
            {
                self.flags.push((name.to_owned(), value.to_string_lossy().into_owned()));
            }
        }
        Ok(())
    }
}

impl ServerArguments {
    fn read_settings(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let positions = matches.indices_of(WORDS).into_iter().flatten();
        let mut words: BTreeMap<usize, &String> =
            positions.zip(matches.get_many(WORDS).into_iter().flatten()).collect();
        for name in ALIASES.iter().map(|it| it.name).chain(own_flags().map(|it| it.name)) {
            let Some(mut value) = matches.get_one::<String>(name).cloned() else { continue };
            if let Some(first) =
                matches.index_of(name).filter(|_| MULTI_VALUE_SETTINGS.contains(&name))
            {
                for word in (first + 1..).map_while(|position| words.remove(&position)) {
                    value.extend([" ", word]);
                }
            }
            self.flags.push((name.to_owned(), value));
        }
        if words.is_empty() { Ok(()) } else { Err(wrong(STRAY_WORD.to_owned())) }
    }

    fn read_membership(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if matches.get_flag("init") {
            let shards = match matches.get_one::<u16>("shards") {
                Some(shards) => {
                    let count = ShardCount::new(*shards);
                    Sharding::Fixed(count.map_err(|error| wrong(error.to_string()))?)
                }
                None => Sharding::DEFAULT,
            };
            let factor = match matches.get_one::<String>("replication-factor").map(String::as_str) {
                Some("1") => ReplicationFactor::One,
                Some("5") => ReplicationFactor::Five,
                _ => ReplicationFactor::Three,
            };
            self.start = StartupMode::Found { shards, factor };
        }
        if let Some(address) = matches.get_one::<String>("peer-addr") {
            self.flags.push(("peer-address".to_owned(), address.clone()));
        }
        Ok(())
    }

    /// Converts `--addr` to `bind` and `port`.
    fn read_address(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if matches.value_source("addr") != Some(ValueSource::CommandLine) {
            return Ok(());
        }
        let Some(address) = matches.get_one::<String>("addr") else { return Ok(()) };
        let is_port = address.bytes().all(|byte| byte.is_ascii_digit());
        let settings: &[&str] = if is_port { &["port"] } else { &["bind", "port"] };
        if let Some(other) = settings.iter().find(|name| matches.contains_id(name)) {
            let text = format!("--addr and --{other} exclude each other\n");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, text));
        }
        if is_port {
            self.flags.push(("port".to_owned(), address.clone()));
            return Ok(());
        }
        let (host, port) =
            address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).ok_or_else(|| {
                wrong(format!(
                    "--addr {address}: write the address to listen on as HOST:PORT or PORT\n"
                ))
            })?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let host = if host == "localhost" { "127.0.0.1 -::1" } else { host };
        self.flags.push(("bind".to_owned(), host.to_owned()));
        self.flags.push(("port".to_owned(), port.to_owned()));
        Ok(())
    }

    /// Converts the parsed arguments back into a command line for `aryavarth-server`.
    pub fn to_args(&self) -> Vec<OsString> {
        let mut args = Vec::new();
        args.extend(self.file.iter().map(|file| flag("config", file)));
        match self.task {
            ServerTask::Serve => {}
            ServerTask::CheckHealth => args.push("--check-health".into()),
            ServerTask::CheckConfig => args.push("--check-config".into()),
        }
        if let StartupMode::Found { shards, factor } = &self.start {
            args.push("--init".into());
            if let Sharding::Fixed(count) = shards {
                args.push(flag("shards", count.to_string()));
            }
            args.push(flag("replication-factor", factor.get().to_string()));
        }
        args.extend(self.flags.iter().map(|(name, value)| flag(name, value)));
        args
    }
}

/// Formats an option as `--name=value`, which works even if the value is empty or starts with a
/// dash.
fn flag(name: &str, value: impl AsRef<OsStr>) -> OsString {
    let mut argument = OsString::from(format!("--{name}="));
    argument.push(value);
    argument
}

fn wrong(text: String) -> clap::Error {
    clap::Error::raw(ErrorKind::ValueValidation, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, ConfigSources, SETTINGS};

    fn parse(words: impl IntoIterator<Item = OsString>) -> Result<ServerArguments, clap::Error> {
        let command =
            add_server_arguments(clap::Command::new("aryavarth-server").no_binary_name(true));
        let mut arguments =
            ServerArguments::from_arg_matches(&command.try_get_matches_from(words)?)?;
        arguments.flags.sort_unstable();
        Ok(arguments)
    }

    fn parse_line(line: &str) -> Result<ServerArguments, clap::Error> {
        parse(line.split(' ').map(OsString::from))
    }

    #[test]
    fn the_help_of_each_setting_names_its_unit_and_its_choices() {
        for flag in flags() {
            let setting = SETTINGS.iter().find(|it| it.name == flag.name).unwrap();
            let help = argument(flag).get_help().unwrap().to_string();
            assert!(help.contains(setting.unit), "{help}");
            assert!(setting.choices.iter().all(|choice| help.contains(choice)), "{help}");
        }
    }

    #[test]
    fn the_clap_definition_is_valid() {
        add_server_arguments(clap::Command::new("aryavarth-server")).debug_assert();
    }

    #[test]
    fn the_server_gets_the_arguments_of_the_command_line() {
        for line in [
            "--config a.toml --check-health",
            "--check-config --maxmemory 1Gi",
            "--dir /data --durability os --slowlog-log-slower-than -1 --admin-address=",
            "--cluster --init",
            "--cluster=no --init --shards 4 --replication-factor 1",
            "--cluster --join 10.0.0.1:16379 --peer-addr 10.0.0.2:16379 --addr [::1]:7",
        ] {
            let arguments = parse_line(line).unwrap();
            assert_ne!(arguments, ServerArguments::default(), "{line}");
            assert_eq!(parse(arguments.to_args()).unwrap(), arguments, "{line}");
        }
    }

    #[test]
    fn the_spellings_of_redis_give_the_same_settings() {
        let load = |line: &str| {
            let typed = parse(line.split(' ').map(|it| it.replace('+', " ").into())).unwrap();
            let flags = parse(typed.to_args()).unwrap().flags;
            let config =
                Config::load(&ConfigSources { flags, ..ConfigSources::default() }).unwrap();
            Vec::from_iter(SETTINGS.iter().map(|setting| (setting.show)(&config)))
        };
        for (habit, usual) in [
            ("--addr 7", "--port 7"),
            ("--addr localhost:7", "--port 7"),
            ("-p 7 --bind ::1 127.0.0.2", "--port 7 --bind ::1+127.0.0.2"),
            ("--durability everysec", "--durability interval:1s"),
            ("--appendfsync no --loglevel warning", "--durability os --log-level warn"),
            ("--save 60 1 9 2 --slaveof db 7", "--save 60+1+9+2 --replicaof db+7"),
        ] {
            assert_eq!(load(habit), load(usual), "{habit}");
        }
        for line in [
            "redis.conf",
            "--requirepass a b",
            "--save 60 --cluster 1",
            "--appendfsync no --durability always",
        ] {
            assert!(parse_line(line).is_err(), "{line}");
        }
        assert!(MULTI_VALUE_SETTINGS.iter().all(|name| flags().any(|flag| flag.name == *name)));
    }

    #[test]
    fn addr_sets_bind_and_port() {
        let flags = parse_line("--addr [::1]:7").unwrap().flags;
        let expected = [("bind", "::1"), ("port", "7")];
        assert_eq!(flags, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert!(parse_line("--addr 127.0.0.1").is_err());
        assert!(parse_line("--addr 127.0.0.1:7 --port 8").is_err());
    }
}
