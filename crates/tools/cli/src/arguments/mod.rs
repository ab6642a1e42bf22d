//! Defines the command-line arguments. Their doc comments become the `--help` text.

mod changes;
mod cluster;
mod keyspaces;
mod migrate;
mod repl;
mod server;
mod target;
mod tools;
mod usage_hints;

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
use crate::files::FileArg;
use crate::formats::{ExportFormat, Format};
use crate::json_encoding::from_base64;
use crate::units::{parse_durability, parse_duration, parse_size};

pub use changes::ChangesArgs;
pub use cluster::{
    AddNodeArgs, ClusterArgs, ClusterCommand, DrainArgs, ForkArgs, InitArgs, NodeSelection,
    RecoverArgs, RemoveNodeArgs, ReplicationFactorArgs, SetAddressArgs, StartArgs, StatusArgs,
    TransferLeaderArgs,
};
pub use keyspaces::{KeyRangeArgs, KeyspacesArgs, KeyspacesCommand};
pub use migrate::{FinishMigrationArgs, MigrateArgs, MigrateCommand};
pub use repl::{RepeatCount, ReplArgs};
pub use server::ConnectionArgs;

/// The `--help` heading under which the global options are listed.
const GLOBAL: &str = "Options of all commands";

/// Read and write a durable key-value store
#[derive(Debug, Parser)]
#[command(name = "aryavarth", version, after_help = exit::help_table())]
#[command(disable_version_flag = true, arg = aryavarth_diagnostics::arguments::version_option())]
pub struct Arguments {
    /// Directory of the store. The default applies to set, get, rm, list and count, and to starting
    /// a server; commands such as backup need --dir or --addr
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        env = "ARYAVARTH_DIR",
        default_value = ".",
        value_name = "DIR"
    )]
    pub dir: PathBuf,

    /// Whether `dir` has its default value, because neither `--dir` nor `ARYAVARTH_DIR` was given.
    #[arg(skip)]
    pub is_dir_default: bool,

    /// Keyspace to use within --dir; list them with `aryavarth keyspaces` [default: default]
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "NAME")]
    pub keyspace: Option<String>,

    #[command(flatten)]
    pub server: ConnectionArgs,

    /// When writes are synced to disk: always (survives a power failure), interval:TIME (survives a
    /// process crash; a power failure loses at most TIME), os (survives a process crash)
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        default_value = "always",
        value_name = "always|interval:TIME|os",
        value_parser = parse_durability
    )]
    pub durability: Durability,

    /// How long to wait if another process has the store open, such as 500ms or 10s
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        default_value = "5s",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    pub lock_timeout: Duration,

    /// Print results and errors as JSON, one object per line
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,

    #[command(subcommand)]
    pub command: Command,
}

impl Arguments {
    /// Parses and validates the command line. As usual with clap, `--help` and `--version` are also
    /// returned as errors.
    pub fn parse_command_line(words: &[OsString]) -> std::result::Result<Arguments, clap::Error> {
        let mut command = Arguments::command();
        let matches = usage_hints::parse_with_hints(&mut command, words)?;
        let mut arguments = Arguments::from_arg_matches(&matches)?;
        arguments.is_dir_default = matches.value_source("dir") == Some(ValueSource::DefaultValue);
        let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        match (is_typed("dir"), is_typed("addr")) {
            // `serve` accepts both `--dir` and `--addr`, because it uses the address to listen on.
            (true, true) if matches!(arguments.command, Command::Serve(_)) => {}
            (true, true) => {
                let message = "--dir and --addr exclude each other";
                return Err(command.error(ErrorKind::ArgumentConflict, message));
            }
            // `cli` ignores `--dir`, so an address from the environment still applies.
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
        if let Command::Migrate(MigrateArgs { to: Some(to), .. }) = &arguments.command {
            arguments.server.addr = Some(to.clone());
        }
        if let Command::Cli(cli) = &arguments.command {
            let typed = arguments.server.addr.clone().filter(|_| is_typed("addr"));
            let applied = usage_hints::reject_misplaced_options(words, &cli.command)
                .and_then(|()| cli.target.apply(&mut arguments.server, typed.as_deref()));
            applied.map_err(|message| command.error(ErrorKind::ArgumentConflict, message))?;
        }
        let logins = ["user", "password", "password_file", "tls", "cacert", "cert", "tls_key"];
        if matches!(arguments.command, Command::Serve(_)) && logins.into_iter().any(is_typed) {
            let message = "--user, --password, --tls and similar options are for clients; for a server, use --requirepass, \
                           --aclfile and --tls-port (`aryavarth serve --help`)";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        // An empty environment variable is treated as unset.
        let has_address = arguments.server.addr.as_ref().is_some_and(|addr| !addr.is_empty());
        let has_server = arguments.command.can_use_server() && has_address;
        // An unset shell variable in `--addr "$SERVER"` must not select a directory instead.
        if is_typed("addr") && !has_address && arguments.command.needs_named_store() {
            return Err(command.error(ErrorKind::InvalidValue, "--addr: the address is empty"));
        }
        if is_typed("durability") && has_server {
            let message = "--durability applies only to directories: a server has its own setting";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if is_typed("keyspace") && has_server {
            let message = "--keyspace applies only to directories: choose the database of a server with \
                           --addr redis://HOST:PORT/N";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if is_typed("keyspace") && !arguments.command.accepts_keyspace() {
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
    Set(SetArgs),
    /// Print the value of a key
    #[command(alias = "GET", after_help = examples::GET)]
    Get(GetArgs),
    /// Remove keys
    #[command(visible_aliases = ["remove", "del"], aliases = ["DEL", "delete", "unlink"], after_help = examples::RM)]
    Rm(RmArgs),
    /// Print all keys (sorted only if the keyspace is ordered)
    #[command(aliases = ["ls", "scan"], after_help = examples::LIST)]
    List(ListArgs),
    /// Print the number of keys
    #[command(alias = "dbsize", after_help = examples::COUNT)]
    Count(CountArgs),
    /// List, create or drop keyspaces: separate sets of keys in one store
    #[command(after_help = examples::KEYSPACES)]
    Keyspaces(KeyspacesArgs),
    /// Print storage sizes and other statistics
    #[command(alias = "info", after_help = examples::STATS)]
    Stats,
    /// Check the whole store for corruption without modifying it
    #[command(after_help = examples::VERIFY)]
    Verify,
    /// Reclaim the disk space used by overwritten values and deleted keys
    #[command(after_help = examples::COMPACT)]
    Compact(CompactArgs),
    /// Back up a directory, a server or a cluster
    #[command(after_help = examples::BACKUP)]
    Backup(BackupArgs),
    /// Restore a backup to a new directory, or to a running server or cluster
    #[command(after_help = examples::RESTORE)]
    Restore(RestoreArgs),
    /// List and verify backups
    #[command(after_help = examples::BACKUPS)]
    Backups(ListBackupsArgs),
    /// Import records from a file or a Redis server
    #[command(after_help = examples::IMPORT)]
    Import(ImportArgs),
    /// Write all records to a file, in the order in which they were stored
    #[command(after_help = examples::EXPORT)]
    Export(ExportArgs),
    /// Take over from a running Redis without downtime
    #[command(after_help = examples::MIGRATE)]
    Migrate(MigrateArgs),
    /// Print a server's change stream and follow new changes
    #[command(after_help = examples::CHANGES)]
    Changes(ChangesArgs),
    /// Open an interactive prompt, or send commands to a server
    #[command(after_help = examples::CLI)]
    Cli(ReplArgs),
    /// Print the store's log of writes, one JSON object per record
    #[command(after_help = examples::LOG)]
    Log(LogArgs),
    /// Run a server for Redis clients
    #[command(alias = "server")]
    Serve(ServerArguments),
    /// Run, inspect or change a cluster
    Cluster(ClusterArgs),
    /// Print a completion script for a shell
    #[command(after_help = examples::COMPLETIONS)]
    Completions(CompletionsArgs),
}

impl Command {
    /// Returns whether the command connects to a server when `--addr` is given.
    pub fn can_use_server(&self) -> bool {
        !matches!(self, Command::Completions(_) | Command::Serve(_) | Command::Backups(_))
    }

    /// Returns whether the command refuses to default to the current directory. This applies to
    /// commands that administer a whole store, because their success on a stray store would be
    /// mistaken for a backup, a check or an import of the intended one.
    pub fn needs_named_store(&self) -> bool {
        match self {
            Command::Keyspaces(_)
            | Command::Stats
            | Command::Verify
            | Command::Compact(_)
            | Command::Backup(_)
            | Command::Restore(_)
            | Command::Import(_)
            | Command::Export(_)
            | Command::Log(_) => true,
            Command::Set(_)
            | Command::Get(_)
            | Command::Rm(_)
            | Command::List(_)
            | Command::Count(_)
            | Command::Backups(_)
            | Command::Migrate(_)
            | Command::Changes(_)
            | Command::Cli(_)
            | Command::Serve(_)
            | Command::Cluster(_)
            | Command::Completions(_) => false,
        }
    }

    /// Returns whether the command accepts `--keyspace`.
    pub fn accepts_keyspace(&self) -> bool {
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

    /// Returns the subcommand's name as typed on the command line.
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

/// Parses the I/O rate limit for compaction, in bytes per second.
fn parse_budget(text: &str) -> std::result::Result<u64, String> {
    const LEAST: u64 = 64 << 10;
    let bytes = parse_size(text)?;
    if bytes < LEAST { Err("at least 64KiB".to_owned()) } else { Ok(bytes) }
}

#[derive(Clone, Copy, Debug, Args)]
pub struct KeyEncoding {
    /// Interpret keys as base64, which allows binary keys
    #[arg(long)]
    key_base64: bool,
}

impl KeyEncoding {
    /// Converts a key argument to bytes. Fails if `--key-base64` is set and `text` is not valid
    /// base64.
    pub fn decode_key(self, text: &OsStr) -> Result<Vec<u8>> {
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
pub struct SetArgs {
    /// Key to write
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// Value to store, or - to read it from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    pub value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "PATH", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Expire the key after this duration, such as 500ms, 10s, 5m, 1h, 2d
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub ttl: Option<Duration>,
    /// Set the value only if the key does not exist; exit code 1 if it does
    #[arg(long, conflicts_with = "if_present")]
    pub if_absent: bool,
    /// Set the value only if the key exists; exit code 1 if it does not
    #[arg(long)]
    pub if_present: bool,
    #[command(flatten)]
    pub spelling: KeyEncoding,
}

#[derive(Debug, Args)]
pub struct GetArgs {
    /// Key to read
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// Print the raw bytes of the value, without a trailing newline
    #[arg(long, conflicts_with_all = ["output", "json"])]
    pub raw: bool,
    /// Write the raw bytes of the value to a file
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    #[command(flatten)]
    pub spelling: KeyEncoding,
}

#[derive(Debug, Args)]
pub struct RmArgs {
    /// Keys to remove; a missing key does not prevent removal of the others
    #[arg(required = true, allow_negative_numbers = true)]
    pub keys: Vec<OsString>,
    #[command(flatten)]
    pub spelling: KeyEncoding,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only keys that begin with this prefix
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub span: KeyRangeArgs,
    /// List keys in descending order (requires an ordered keyspace)
    #[arg(long)]
    pub reverse: bool,
    /// Print at most this many keys
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Print each key and its value, separated by a tab and escaped as in the tsv format. Lists,
    /// hashes and other collections are printed as JSON
    #[arg(long)]
    pub values: bool,
    #[command(flatten)]
    pub spelling: KeyEncoding,
}

#[derive(Debug, Args)]
pub struct CountArgs {
    /// Count only keys that begin with this prefix
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub span: KeyRangeArgs,
    #[command(flatten)]
    pub spelling: KeyEncoding,
}

#[derive(Debug, Args)]
pub struct CompactArgs {
    /// Read and write at most this many bytes per second, such as 64MiB; at least 64KiB [default:
    /// no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_budget)]
    pub budget: Option<u64>,
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A new or empty directory, or an unused prefix in object storage: s3://BUCKET/PREFIX
    #[arg(value_name = "TARGET")]
    pub to: PathBuf,
    /// Back up --dir by hard-linking its files; on the same file system, this is instant and uses
    /// no extra space
    #[arg(long)]
    pub hard_links: bool,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Backup to restore: a location written by `backup` or BGSAVE TO, or a server's `backup-to`
    /// URL
    #[arg(value_name = "SOURCE")]
    pub backup: PathBuf,
    /// With --addr, replace the server's existing keys and functions
    #[arg(long)]
    pub replace: bool,
    /// Restore a continuous backup (`backup-to`) to this point instead of its latest state: a UTC
    /// time such as 2026-12-21T10:15:00Z, or a position printed by `changes`
    #[arg(long, value_name = "TIME|POSITION")]
    pub until: Option<String>,
    /// Which store's backups to restore if the source holds several; list the ids with `backups`
    #[arg(long, value_name = "ID")]
    pub history: Option<String>,
    /// Restore only the keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "replace")]
    pub prefix: Option<OsString>,
    /// Skip keys that cannot be restored and warn about each, instead of failing at the first one
    #[arg(long)]
    pub skip_unreadable: bool,
}

#[derive(Debug, Args)]
pub struct ListBackupsArgs {
    /// A location written by `backup`, or a server's `backup-to` URL
    pub source: PathBuf,
    /// List the backups without reading them or verifying their checksums
    #[arg(long)]
    pub list_only: bool,
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// File to import, which may be a Redis or Valkey RDB file (dump.rdb); - for standard input
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    pub file: Option<FileArg>,
    /// Copy keys and their expiry times from a Redis server: PORT, HOST:PORT,
    /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// (with TLS). Without DATABASE,
    /// all databases are copied and keep their numbers
    #[arg(long, value_name = "URL", conflicts_with_all = ["format", "acknowledge"])]
    pub from: Option<String>,
    /// When importing from Redis, copy only keys that match this glob pattern
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Option<OsString>,
    /// When importing from Redis or jsonl, copy only this database, into the one selected by --addr
    /// or --keyspace
    #[arg(long, value_name = "N")]
    pub db: Option<u64>,
    /// When importing from Redis, exit with code 9 if any key cannot be copied
    #[arg(long)]
    pub strict: bool,
    /// Skip keys and lines that are invalid, too long or rejected by the server and warn about
    /// each, instead of failing the import
    #[arg(long, conflicts_with = "strict")]
    pub skip_unreadable: bool,
    /// Overwrite search indexes and function libraries of the same name; by default the existing
    /// ones are kept, with a warning if they differ
    #[arg(long)]
    pub replace_definitions: bool,
    /// File format [default: RDB files are detected by their header, and other formats by the file
    /// name: jsonl for .jsonl, .ndjson, .json and -; tsv for .tsv; lines for .txt]
    #[arg(long)]
    pub format: Option<Format>,
    /// Number of records per batch. Each batch is stored atomically, even in a crash, and ends
    /// early once it reaches 4 MiB
    #[arg(long, value_name = "N", default_value = "1000")]
    pub batch: NonZeroUsize,
    /// Print the number of stored records after each batch
    #[arg(long)]
    pub acknowledge: bool,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// File to write, or - for standard output
    pub file: FileArg,
    /// File format [default: inferred from the file name: jsonl for .jsonl, .ndjson, .json and -;
    /// tsv for .tsv; lines for .txt; rdb for .rdb]
    #[arg(long)]
    pub format: Option<ExportFormat>,
    /// Skip corrupt records with a warning; exit code 3 if there are any. If the store is too
    /// corrupt to open, a key whose newest record is corrupt may get an older value, and a removed
    /// key may reappear
    #[arg(long)]
    pub skip_damaged: bool,
    /// Skip keys with invalid values and warn about each, instead of failing at the first one
    #[arg(long)]
    pub skip_unreadable: bool,
    /// Export even if the format cannot hold all the data, such as multiple databases in tsv; by
    /// default the command fails and reports what would be lost
    #[arg(long)]
    pub allow_loss: bool,
}

#[derive(Debug, Args)]
pub struct LogArgs {
    /// Also print the position and the bytes of each record
    #[arg(long)]
    pub physical: bool,
    /// Print at most this many records
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
}

#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    pub shell: clap_complete::Shell,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Arguments::command().debug_assert();
    }

    /// A subcommand option with the same name as a global option would be confused with it, and
    /// clap only detects the clash when the option is accessed.
    #[test]
    fn no_subcommand_option_shadows_a_global_option() {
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
