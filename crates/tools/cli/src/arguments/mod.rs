//! The command line. The doc comments of arguments are the texts of `--help`.

mod changes;
mod cluster;
mod habits;
mod keyspaces;
mod migrate;
mod repl;
mod server;
mod target;
mod tools;

use std::ffi::{OsStr, OsString};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use aryavarth::Durability;
use aryavarth_settings::ServerArguments;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::examples;
use crate::exit::{self, Exit};
use crate::failure::{Failure, Result};
use crate::files::Place;
use crate::formats::{ExportFormat, Format};
use crate::spelling::from_base64;
use crate::units::{parse_durability, parse_size, parse_span};

pub use changes::Changes;
pub use cluster::{
    Add, Chosen, Cluster, ClusterCommand, Drain, Factor, Fork, Init, Recover, Remove, SetAddress,
    Start, Status, Transfer,
};
pub use keyspaces::{Keyspaces, KeyspacesCommand, Span};
pub use migrate::{Finish, Migrate, MigrateCommand};
pub use repl::{Cli, Repeat};
pub use server::Server;

/// The help heading of the options of all commands.
const GLOBAL: &str = "Options of all commands";

/// Read and write a durable key-value store
#[derive(Debug, Parser)]
#[command(name = "aryavarth", version, after_help = exit::table())]
#[command(disable_version_flag = true, arg = aryavarth_diagnostics::arguments::version_option())]
pub struct Arguments {
    /// Directory of the store
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        env = "ARYAVARTH_DIR",
        default_value = ".",
        value_name = "DIR"
    )]
    pub dir: PathBuf,

    /// Whether neither an option nor a variable has named `dir`.
    #[arg(skip)]
    pub is_dir_default: bool,

    /// Keyspace of the store in --dir; `aryavarth keyspaces` lists them [default: default]
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "NAME")]
    pub keyspace: Option<String>,

    #[command(flatten)]
    pub server: Server,

    /// What an acknowledged write survives: always (power cut), interval:TIME (process death; a
    /// power cut loses at most TIME), os (process death)
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        default_value = "always",
        value_name = "always|interval:TIME|os",
        value_parser = parse_durability
    )]
    pub durability: Durability,

    /// How long to wait if another process has the store open
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        default_value = "5s",
        value_name = "TIME",
        value_parser = parse_span
    )]
    pub lock_timeout: Duration,

    /// Print results and errors as JSON, one object per line
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,

    #[command(subcommand)]
    pub command: Command,
}

impl Arguments {
    /// Parses the command line. `--help` and `--version` are errors, too.
    pub fn read(words: &[OsString]) -> std::result::Result<Arguments, clap::Error> {
        let mut command = Arguments::command();
        let matches = habits::find_matches(&mut command, words)?;
        let mut arguments = Arguments::from_arg_matches(&matches)?;
        arguments.is_dir_default = matches.value_source("dir") == Some(ValueSource::DefaultValue);
        let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        match (is_typed("dir"), is_typed("addr")) {
            // `serve` listens at this address.
            (true, true) if matches!(arguments.command, Command::Serve(_)) => {}
            (true, true) => {
                let message = "--dir and --addr exclude each other";
                return Err(command.error(ErrorKind::ArgumentConflict, message));
            }
            // `cli` does not use a directory.
            (true, false) if matches!(arguments.command, Command::Cli(_)) => {}
            (true, false) if matches!(arguments.command, Command::Migrate(_)) => {
                let message =
                    "`migrate` needs a running server: name it with --to instead of --dir";
                return Err(command.error(ErrorKind::ArgumentConflict, message));
            }
            (true, false) if matches!(arguments.command, Command::Changes(_)) => {
                let message = "`changes` needs a running server: name it with --addr. `log` prints the records of a directory";
                return Err(command.error(ErrorKind::ArgumentConflict, message));
            }
            // An option on the command line takes precedence over an environment variable.
            (true, false) => arguments.server.addr = None,
            (false, _) => {}
        }
        if let Command::Migrate(Migrate { to: Some(to), .. }) = &arguments.command {
            arguments.server.addr = Some(to.clone());
        }
        if let Command::Cli(cli) = &arguments.command {
            let typed = arguments.server.addr.clone().filter(|_| is_typed("addr"));
            let applied = habits::refuse_late_options(words, &cli.command)
                .and_then(|()| cli.target.apply(&mut arguments.server, typed.as_deref()));
            applied.map_err(|message| command.error(ErrorKind::ArgumentConflict, message))?;
        }
        let logins = ["user", "password", "password_file", "tls", "cacert", "cert", "tls_key"];
        if matches!(arguments.command, Command::Serve(_)) && logins.into_iter().any(is_typed) {
            let message = "--user, --password, --tls and similar options are for clients; for a server, use --requirepass, \
                           --aclfile and --tls-port (`aryavarth serve --help`)";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        // An empty variable counts as not set.
        let has_address = arguments.server.addr.as_ref().is_some_and(|addr| !addr.is_empty());
        let has_server = arguments.command.may_have_server() && has_address;
        if is_typed("durability") && has_server {
            let message = "--durability applies only to directories: a server has its own setting";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if is_typed("keyspace") && has_server {
            let message = "--keyspace applies only to directories: choose the database of a server with \
                           --addr redis://HOST:PORT/N";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if is_typed("keyspace") && !arguments.command.has_keyspace() {
            let message = "--keyspace is for commands that read or write keys: this one applies to all keyspaces";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        Ok(arguments)
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a value to a key
    #[command(alias = "SET", after_help = examples::SET)]
    Set(Set),
    /// Print the value of a key
    #[command(alias = "GET", after_help = examples::GET)]
    Get(Get),
    /// Remove keys
    #[command(visible_aliases = ["remove", "del"], aliases = ["DEL", "delete", "unlink"], after_help = examples::RM)]
    Rm(Rm),
    /// Print all keys; only those of an ordered keyspace have an order
    #[command(aliases = ["ls", "scan"], after_help = examples::LIST)]
    List(List),
    /// Print the number of keys
    #[command(alias = "dbsize", after_help = examples::COUNT)]
    Count(Count),
    /// List, create or drop keyspaces: separate sets of keys in one store
    #[command(after_help = examples::KEYSPACES)]
    Keyspaces(Keyspaces),
    /// Print sizes and counters
    #[command(alias = "info", after_help = examples::STATS)]
    Stats,
    /// Check all data of the store for corruption; changes nothing
    #[command(after_help = examples::VERIFY)]
    Verify,
    /// Reclaim the space of old values and removed keys
    #[command(after_help = examples::COMPACT)]
    Compact(Compact),
    /// Back up a directory, a server or a cluster
    #[command(after_help = examples::BACKUP)]
    Backup(Backup),
    /// Restore a backup to a new directory, or to a running server or cluster
    #[command(after_help = examples::RESTORE)]
    Restore(Restore),
    /// List and verify backups
    #[command(after_help = examples::BACKUPS)]
    Backups(Backups),
    /// Load the records of a file, or of a Redis server
    #[command(after_help = examples::IMPORT)]
    Import(Import),
    /// Write all records to a file, in the order in which they were stored
    #[command(after_help = examples::EXPORT)]
    Export(Export),
    /// Take over from a running Redis without downtime
    #[command(after_help = examples::MIGRATE)]
    Migrate(Migrate),
    /// Print the changes of a server's keys, and wait for more
    #[command(after_help = examples::CHANGES)]
    Changes(Changes),
    /// Open a prompt for a server, or send it commands
    #[command(after_help = examples::CLI)]
    Cli(Cli),
    /// Print the log, one JSON object per record
    #[command(after_help = examples::LOG)]
    Log(Log),
    /// Run a server for Redis clients
    #[command(alias = "server")]
    Serve(ServerArguments),
    /// Run, inspect or change a cluster
    Cluster(Cluster),
    /// Print a completion script for a shell
    #[command(after_help = examples::COMPLETIONS)]
    Completions(Completions),
}

impl Command {
    /// Whether the command uses `--addr`.
    pub fn may_have_server(&self) -> bool {
        !matches!(self, Command::Completions(_) | Command::Serve(_) | Command::Backups(_))
    }

    /// Whether the command uses `--keyspace`.
    pub fn has_keyspace(&self) -> bool {
        matches!(
            self,
            Command::Set(_)
                | Command::Get(_)
                | Command::Rm(_)
                | Command::List(_)
                | Command::Count(_)
                | Command::Import(_)
                | Command::Export(_)
                | Command::Log(_)
        )
    }

    /// The name of the command.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Set(_) => "set",
            Command::Get(_) => "get",
            Command::Rm(_) => "rm",
            Command::List(_) => "list",
            Command::Count(_) => "count",
            Command::Keyspaces(_) => "keyspaces",
            Command::Stats => "stats",
            Command::Verify => "verify",
            Command::Compact(_) => "compact",
            Command::Backup(_) => "backup",
            Command::Restore(_) => "restore",
            Command::Backups(_) => "backups",
            Command::Import(_) => "import",
            Command::Export(_) => "export",
            Command::Migrate(_) => "migrate",
            Command::Changes(_) => "changes",
            Command::Cli(_) => "cli",
            Command::Log(_) => "log",
            Command::Serve(_) => "serve",
            Command::Cluster(_) => "cluster",
            Command::Completions(_) => "completions",
        }
    }
}

/// Parses the budget of a compaction, in bytes per second.
fn parse_budget(text: &str) -> std::result::Result<u64, String> {
    const LEAST: u64 = 64 << 10;
    let bytes = parse_size(text)?;
    if bytes < LEAST { Err("at least 64KiB".to_owned()) } else { Ok(bytes) }
}

#[derive(Clone, Copy, Debug, Args)]
pub struct KeySpelling {
    /// Keys are given in base64, for binary keys
    #[arg(long)]
    key_base64: bool,
}

impl KeySpelling {
    /// The bytes of a key given as `text`. Fails if it should be base64 and is not.
    pub fn bytes(self, text: &OsStr) -> Result<Vec<u8>> {
        let bytes = text.as_encoded_bytes();
        if !self.key_base64 {
            return Ok(bytes.to_vec());
        }
        from_base64(bytes).map_err(|detail| {
            Failure::new(Exit::Usage, format!("key {} is {detail}", text.display()))
        })
    }
}

#[derive(Debug, Args)]
pub struct Set {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// The value; - reads it from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    pub value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "PATH", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Remove the key after this time, such as 500ms, 10s, 5m, 1h, 2d
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    pub ttl: Option<Duration>,
    /// Write only a new key; exit code 1 if the key exists
    #[arg(long, conflicts_with = "if_present")]
    pub if_absent: bool,
    /// Set the value only if the key exists; exit code 1 if it does not
    #[arg(long)]
    pub if_present: bool,
    #[command(flatten)]
    pub spelling: KeySpelling,
}

#[derive(Debug, Args)]
pub struct Get {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// Print exactly the bytes of the value, without a newline after it
    #[arg(long, conflicts_with_all = ["output", "json"])]
    pub raw: bool,
    /// Write exactly the bytes of the value to a file
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    pub spelling: KeySpelling,
}

#[derive(Debug, Args)]
pub struct Rm {
    /// The keys; if some do not exist, the others are removed all the same
    #[arg(required = true, allow_negative_numbers = true)]
    pub keys: Vec<OsString>,
    #[command(flatten)]
    pub spelling: KeySpelling,
}

#[derive(Debug, Args)]
pub struct List {
    /// Only keys that begin with this prefix
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub span: Span,
    /// Begin with the last key; only in an ordered keyspace
    #[arg(long)]
    pub reverse: bool,
    /// Print at most this many keys
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Print key, tab and value, both escaped as in the format tsv. Lists, hashes and other
    /// collections are printed as JSON
    #[arg(long)]
    pub values: bool,
    #[command(flatten)]
    pub spelling: KeySpelling,
}

#[derive(Debug, Args)]
pub struct Count {
    /// Only keys that begin with this prefix
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub span: Span,
    #[command(flatten)]
    pub spelling: KeySpelling,
}

#[derive(Debug, Args)]
pub struct Compact {
    /// Read and write at most this many bytes per second, such as 64MiB; at least 64KiB [default:
    /// no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_budget)]
    pub budget: Option<u64>,
}

#[derive(Debug, Args)]
pub struct Backup {
    /// A new or empty directory, or an unused prefix in object storage: s3://BUCKET/PREFIX
    #[arg(value_name = "TARGET")]
    pub to: PathBuf,
    /// Copy the files of --dir instead; on the same file system, this takes no time and no space
    #[arg(long)]
    pub hard_links: bool,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// The target of `backup` or of BGSAVE TO, or the URL of a server's `backup-to`
    #[arg(value_name = "SOURCE")]
    pub backup: PathBuf,
    /// With --addr: replace the keys and functions that the server has
    #[arg(long)]
    pub replace: bool,
    /// From `backup-to`: restore this moment instead of the newest one. A time in UTC, such as
    /// 2026-12-21T10:15:00Z, or a position of `changes`
    #[arg(long, value_name = "TIME|POSITION")]
    pub until: Option<String>,
    /// The store whose backups are restored, if there are several; `backups` lists them
    #[arg(long, value_name = "ID")]
    pub history: Option<String>,
    /// Restore only the keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "replace")]
    pub prefix: Option<OsString>,
    /// Leave out keys that cannot be restored, with a warning for each; without it, the first such
    /// key fails the restore
    #[arg(long)]
    pub skip_unreadable: bool,
}

#[derive(Debug, Args)]
pub struct Backups {
    /// The target of `backup`, or the URL of a server's `backup-to`
    pub source: PathBuf,
    /// Read no object, and so check no checksum
    #[arg(long)]
    pub list_only: bool,
}

#[derive(Debug, Args)]
pub struct Import {
    /// The file, which may be an RDB file of Redis or Valkey (dump.rdb); - for standard input
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    pub file: Option<Place>,
    /// Copy the keys of a Redis server with their times of expiry: PORT, HOST:PORT,
    /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// (with TLS). Without DATABASE,
    /// copies all databases into those with the same numbers
    #[arg(long, value_name = "URL", conflicts_with_all = ["format", "acknowledge"])]
    pub from: Option<String>,
    /// From Redis: copy only keys that match this glob pattern
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Option<OsString>,
    /// From Redis or jsonl: copy only this database, into the one of --addr or --keyspace
    #[arg(long, value_name = "N")]
    pub db: Option<u64>,
    /// From Redis: exit code 9 if some keys cannot be copied
    #[arg(long)]
    pub strict: bool,
    /// Leave out keys and lines that are invalid, too long, or refused by the server, with a warning
    /// for each; without it, they fail the import
    #[arg(long, conflicts_with = "strict")]
    pub skip_unreadable: bool,
    /// Replace search indexes and libraries of functions that have the same names; without it, those
    /// of the target stay, with a warning if they differ
    #[arg(long)]
    pub replace_definitions: bool,
    /// Format of the file [default: RDB files of Redis are recognised by their first bytes, and
    /// others by their names: jsonl for .jsonl, .ndjson, .json and -; tsv for .tsv; lines for .txt]
    #[arg(long)]
    pub format: Option<Format>,
    /// Records in a batch; after a crash, a batch is stored as a whole or not at all. A batch also
    /// ends at 4 MiB
    #[arg(long, value_name = "N", default_value = "1000")]
    pub batch: NonZeroUsize,
    /// Print the number of stored records after each batch
    #[arg(long)]
    pub acknowledge: bool,
}

#[derive(Debug, Args)]
pub struct Export {
    /// The file; - for standard output
    pub file: Place,
    /// Format of the file [default: from its name: jsonl for .jsonl, .ndjson, .json and -; tsv for
    /// .tsv; lines for .txt; rdb for .rdb]
    #[arg(long)]
    pub format: Option<ExportFormat>,
    /// Skip corrupt records with a warning; exit code 3 if there are any. If the store is too
    /// corrupt to open, a key whose newest record is corrupt may get an older value, and a removed
    /// key may reappear
    #[arg(long)]
    pub skip_damaged: bool,
    /// Leave out keys whose values are invalid, with a warning for each; without it, the first such
    /// key fails the export
    #[arg(long)]
    pub skip_unreadable: bool,
    /// Write the file even if it lacks something, such as other databases in tsv; without it, the
    /// command fails and counts what would be lost
    #[arg(long)]
    pub allow_loss: bool,
}

#[derive(Debug, Args)]
pub struct Log {
    /// Also print the position and the bytes of each record
    #[arg(long)]
    pub physical: bool,
    /// Print at most this many records
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
}

#[derive(Debug, Args)]
pub struct Completions {
    /// The shell
    pub shell: clap_complete::Shell,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Arguments::command().debug_assert();
    }

    /// The one would be taken for the other, which clap itself notices only when it is asked for.
    #[test]
    fn no_command_names_an_option_like_one_that_all_have() {
        fn check(command: &clap::Command, all: &[&clap::Arg]) {
            for option in command.get_subcommands().flat_map(clap::Command::get_arguments) {
                let long = option.get_long();
                let same = |other: &&clap::Arg| {
                    other.get_id() == option.get_id()
                        || (long.is_some() && other.get_long() == long)
                };
                assert!(!all.iter().any(same), "{} {}", command.get_name(), option.get_id());
            }
            command.get_subcommands().for_each(|command| check(command, all));
        }
        let command = Arguments::command();
        let all: Vec<_> = command.get_arguments().filter(|option| option.is_global_set()).collect();
        assert!(!all.is_empty());
        check(&command, &all);
    }
}
