//! The CLI subcommands, one per module. They operate on either a store directory or a server.
//!
//! Commands that access only a few keys open the store without background threads, while bulk
//! commands enable background maintenance.

mod advice;
mod backup;
mod batch_writer;
mod changes;
mod cli;
mod cluster;
mod compact;
mod completions;
mod copy;
mod count;
mod definitions;
mod export;
mod get;
mod import;
mod keyspaces;
mod list;
mod log;
mod migrate;
mod rm;
mod serve;
mod set;
mod skipped;
mod stats;
mod unreadable;
mod verify;

use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::disk::OsDisk;
use aryavarth::{Create, Durability, KvStore, Maintenance, Options, StoreAccess};
use aryavarth_client::{Address, NodeAddress};
use aryavarth_diagnostics::known_files::{KnownFiles, check_offline_write, mark_files_outdated};

use crate::arguments::{Arguments, Command, ConnectionArgs};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::logical_backup;
use crate::output::{Output, OutputStyle};
use crate::remote::{
    ClusterIngest, Endpoint, RemoteIngest, RemoteStore, retry_across_failovers,
    warn_about_visible_password,
};
use crate::store::{
    Directory, IngestTarget, Store, belongs_to_cluster, check_no_interrupted_restore,
    invalidate_change_stream,
};

pub enum StoreLocation {
    Directory(PathBuf),
    Server(Box<Endpoint>),
}

/// State shared by all subcommands: the location of the store and the options for opening it.
pub struct Context {
    location: StoreLocation,
    durability: Durability,
    lock_timeout: Duration,
    /// The keyspace selected with `--keyspace`, if any.
    keyspace: Option<String>,
    /// Name of the subcommand being run.
    command: &'static str,
    server: ConnectionArgs,
    style: OutputStyle,
}

impl Context {
    pub fn location(&self) -> &StoreLocation {
        &self.location
    }

    /// Returns the connection options, for commands that connect to an additional server, such as
    /// `import --from`.
    pub fn connection_args(&self) -> &ConnectionArgs {
        &self.server
    }

    /// Returns the store's directory. Fails with [`Exit::Usage`] if the user specified a server
    /// instead.
    pub fn directory(&self) -> Result<&Path> {
        match &self.location {
            StoreLocation::Directory(directory) => Ok(directory),
            StoreLocation::Server(endpoint) => Err(self.local_store_required_error(endpoint)),
        }
    }

    /// Returns the engine options for a command that only reads.
    pub fn read_options(&self) -> Options {
        Options::default()
            .durability(self.durability)
            .create(Create::Never)
            .maintenance(Maintenance::OnClose)
            .lock_timeout(self.lock_timeout)
    }

    /// Opens the store in `directory` read-only, so that its format is not upgraded. KVS1 logs are
    /// the exception, because they cannot be read until they have been converted.
    pub fn open_directory_for_read(&self, directory: &Path) -> aryavarth::Result<KvStore> {
        match KvStore::open_with(directory, self.read_options().access(StoreAccess::ReadOnly)) {
            Err(aryavarth::Error::NotConverted { .. }) => {
                self.open_writable_if_permitted(directory)
            }
            opened => opened,
        }
    }

    /// Opens the store in `directory`. Falls back to read-only mode if the user lacks write
    /// permission or the file system is read-only.
    pub fn open_writable_if_permitted(&self, directory: &Path) -> aryavarth::Result<KvStore> {
        match KvStore::open_with(directory, self.read_options()) {
            Err(error) if error.is_access_denied() => {
                KvStore::open_with(directory, self.read_options().access(StoreAccess::ReadOnly))
            }
            opened => opened,
        }
    }

    /// Opens the store for a command that only reads.
    pub fn open_for_read(&self) -> Result<Store> {
        match &self.location {
            StoreLocation::Directory(directory) => {
                let directory = self.select_keyspace(self.open_directory_for_read(directory)?)?;
                Ok(Store::Directory(Box::new(directory)))
            }
            StoreLocation::Server(_) => self.open_for_write(Create::Never),
        }
    }

    /// Opens the store for a short command that may write. `create` determines whether a missing
    /// store is created.
    pub fn open_for_write(&self, create: Create) -> Result<Store> {
        match &self.location {
            StoreLocation::Directory(directory) => {
                let directory = self.open(directory, create, Maintenance::OnClose, None)?;
                Ok(Store::Directory(Box::new(directory)))
            }
            StoreLocation::Server(endpoint) => {
                Ok(Store::Server(Box::new(RemoteStore::new(endpoint.connect()?))))
            }
        }
    }

    /// Opens the store in a directory for a command that may write.
    fn open(
        &self,
        directory: &Path,
        create: Create,
        maintenance: Maintenance,
        imported_rdb: Option<&Path>,
    ) -> Result<Directory> {
        // Do not create a store if `--keyspace` was given, because a new store would not contain
        // that keyspace.
        let create = if self.keyspace.is_some() { Create::Never } else { create };
        if create == Create::IfMissing {
            logical_backup::reject_backup_directory(directory)?;
        }
        if matches!(KvStore::find_store_folder(&OsDisk::new(), directory), Ok(None)) {
            check_offline_write(directory, None, imported_rdb)?;
        }
        let options = self.read_options().create(create).maintenance(maintenance);
        let store = KvStore::open_with(directory, options)?;
        self.reject_unreplicated_write(&store)?;
        // Compare the files only now that the store is locked, because a server would change them.
        let known = KnownFiles::read(directory).map_err(|error| {
            Failure::from_file_error("read the list of Redis files in", directory, &error)
        })?;
        check_offline_write(directory, Some(&known), imported_rdb)?;
        let selected = self.select_keyspace(store)?;
        if self.may_write() {
            self.mark_files_outdated(directory)?;
            invalidate_change_stream(&selected.store)?;
        }
        Ok(selected)
    }

    /// Marks the RDB and append-only files in `directory` as outdated, because they will not
    /// contain this command's writes, and prints a warning.
    fn mark_files_outdated(&self, directory: &Path) -> Result<()> {
        let marked = mark_files_outdated(directory).map_err(|error| {
            Failure::from_file_error("mark the files for a Redis in", directory, &error)
        })?;
        if !marked.is_empty() {
            let names: Vec<String> = marked.iter().map(|file| file.display().to_string()).collect();
            let text = format!(
                "this command changes only the store, so its copies in Redis format were marked as \
                 outdated ({}). Aryavarth does not need them. If Redis or a backup script does, \
                 start the server and stop it with SHUTDOWN SAVE, which writes new ones",
                names.join(", ")
            );
            crate::failure::warn(self.style, Exit::Io, &text);
        }
        Ok(())
    }

    /// Selects the keyspace given with `--keyspace`. Fails with [`Exit::NotFound`] if it does not
    /// exist.
    pub fn select_keyspace(&self, store: KvStore) -> Result<Directory> {
        // Reads with `--keyspace` are allowed even if a dataset replacement was interrupted, so
        // that data can be rescued when the server cannot start.
        if self.keyspace.is_none() || self.may_write() {
            check_no_interrupted_restore(&store)?;
        }
        Directory::new(store, self.keyspace.as_deref())
    }

    /// Returns the name given with `--keyspace`, if any.
    pub fn keyspace(&self) -> Option<&str> {
        self.keyspace.as_deref()
    }

    /// Rejects direct writes to a cluster node's directory, because they would bypass replication.
    fn reject_unreplicated_write(&self, store: &KvStore) -> Result<()> {
        if !self.may_write() || !belongs_to_cluster(store) {
            return Ok(());
        }
        let text = format!(
            "{} belongs to a node of a cluster, and a write to it would not be replicated: start the node \
             (`serve --cluster`) and write with --addr",
            store.directory().display()
        );
        Err(Failure::new(Exit::Refused, text))
    }

    /// Opens the store for bulk loading. A local store runs background maintenance during the load.
    /// `imported_rdb` is the source of the data if that is an RDB file, which may be in the store's
    /// own directory.
    pub fn open_for_ingest(&self, imported_rdb: Option<&Path>) -> Result<IngestTarget> {
        match &self.location {
            StoreLocation::Directory(directory) => {
                let directory =
                    self.open(directory, Create::IfMissing, Maintenance::Background, imported_rdb)?;
                Ok(IngestTarget::for_directory(directory))
            }
            StoreLocation::Server(endpoint) => open_server_ingest(endpoint),
        }
    }

    /// Returns whether the command applies to database 0, either alone or together with the other
    /// databases.
    pub fn includes_database_zero(&self) -> bool {
        match &self.location {
            StoreLocation::Server(endpoint) => endpoint.address.database.unwrap_or(0) == 0,
            StoreLocation::Directory(_) => self
                .keyspace()
                .is_none_or(|name| aryavarth_topology::Database::FIRST.keyspace_name() == name),
        }
    }
}

/// Connects to a server, or to all nodes of its cluster, for bulk loading.
fn open_server_ingest(endpoint: &Endpoint) -> Result<IngestTarget> {
    let mut link = endpoint.connect()?;
    Ok(match retry_across_failovers(&mut link, |link, _| ClusterIngest::connect(link))? {
        Some(cluster) => IngestTarget::Cluster(Box::new(cluster)),
        None => IngestTarget::Server(Box::new(RemoteIngest::begin(link)?)),
    })
}

pub fn run(arguments: Arguments, output: &mut Output) -> Result<()> {
    crate::files::reject_url(&arguments.dir)?;
    let context = Context {
        location: location(&arguments.server, arguments.dir, &arguments.command, output.style())?,
        durability: arguments.durability,
        lock_timeout: arguments.lock_timeout,
        keyspace: arguments.keyspace,
        command: arguments.command.name(),
        server: arguments.server,
        style: output.style(),
    };
    if let StoreLocation::Server(endpoint) = &context.location {
        refuse_database(&endpoint.address, &arguments.command)?;
    } else if arguments.is_dir_default && arguments.command.needs_named_store() {
        return Err(context.unnamed_store_error());
    }
    if arguments.is_dir_default && arguments.command.can_use_server() {
        context.warn_if_local_server_running(output.style());
    }
    dispatch(arguments.command, &context, output).map_err(|failure| context.add_hint(failure))
}

/// Fails with [`Exit::Usage`] if the address selects a database but the command applies to all
/// databases.
fn refuse_database(address: &Address, command: &Command) -> Result<()> {
    let replaces = match command {
        Command::Backup(_) => false,
        Command::Restore(restore) => restore.replace,
        Command::Migrate(migrate) => migrate.replace,
        _ => return Ok(()),
    };
    // Accept a URL that selects database 0, because most application URLs end in `/0`. It is still
    // rejected if the command would replace data.
    let Some(number) = address.database.filter(|number| *number > 0 || replaces) else {
        return Ok(());
    };
    let name = command.name();
    let text = format!("`{name}` applies to all databases: remove /{number} from the address");
    Err(Failure::new(Exit::Usage, text))
}

fn location(
    server: &ConnectionArgs,
    directory: PathBuf,
    command: &Command,
    style: OutputStyle,
) -> Result<StoreLocation> {
    let addresses = match (command, server.addr.as_deref().filter(|text| !text.is_empty())) {
        (command, _) if !command.can_use_server() => Vec::new(),
        (Command::Cli(_) | Command::Migrate(_) | Command::Changes(_), None) => {
            vec![Address::local()]
        }
        (_, text) => text.map_or(Ok(Vec::new()), |text| addresses(text, style))?,
    };
    let mut addresses = addresses.into_iter();
    let Some(first) = addresses.next() else { return Ok(StoreLocation::Directory(directory)) };
    let others = addresses.map(|Address { host, port, .. }| NodeAddress { host, port }).collect();
    let endpoint = match command {
        Command::Cli(_) => {
            let password = crate::redis_cli::PASSWORD_VARIABLES
                .iter()
                .find_map(|name| std::env::var(name).ok());
            Endpoint::from_cli_args(server, first, password, style)?
        }
        _ => Endpoint::from_args(server, first, style)?,
    };
    Ok(StoreLocation::Server(Box::new(Endpoint { others, ..endpoint })))
}

/// Parses `--addr`, which may be a server address, a Unix socket path or a comma-separated list of
/// cluster nodes.
fn addresses(text: &str, style: OutputStyle) -> Result<Vec<Address>> {
    if text.starts_with('/') {
        return Ok(vec![Address { host: text.to_owned(), ..Address::local() }]);
    }
    // Do not split a URL at commas, because its password may contain one.
    if text.contains("://") {
        return Ok(vec![parse_address_option("--addr", text, style)?]);
    }
    text.split(',').map(|text| parse_address_option("--addr", text.trim(), style)).collect()
}

/// Parses the address passed to the option named `option`. Fails with [`Exit::Usage`] if it is
/// invalid.
pub fn parse_address_option(option: &str, text: &str, style: OutputStyle) -> Result<Address> {
    let address = Address::parse(text)
        .map_err(|detail| Failure::new(Exit::Usage, format!("{option}: {detail}")))?;
    let is_typed = aryavarth_diagnostics::arguments::original_arguments().iter().any(|typed| {
        let typed = typed.as_encoded_bytes();
        typed.ends_with(text.as_bytes())
    });
    if address.password.is_some() && is_typed {
        warn_about_visible_password(option, style);
    }
    Ok(address)
}

fn dispatch(command: Command, context: &Context, output: &mut Output) -> Result<()> {
    match command {
        Command::Set(arguments) => set::run(arguments, context),
        Command::Get(arguments) => get::run(&arguments, context, output),
        Command::Rm(arguments) => rm::run(&arguments, context),
        Command::List(arguments) => list::run(&arguments, context, output),
        Command::Count(arguments) => count::run(&arguments, context, output),
        Command::Keyspaces(arguments) => keyspaces::run(arguments, context, output),
        Command::Stats => stats::run(context, output),
        Command::Verify => verify::run(context, output),
        Command::Compact(arguments) => compact::run(&arguments, context, output),
        Command::Backup(arguments) => backup::run(&arguments, context, output),
        Command::Restore(arguments) => backup::restore(&arguments, context, output),
        Command::Backups(arguments) => backup::list(&arguments, output),
        Command::Import(arguments) => import::run(arguments, context, output),
        Command::Export(arguments) => export::run(&arguments, context, output),
        Command::Migrate(arguments) => migrate::run(&arguments, context, output),
        Command::Changes(arguments) => changes::run(&arguments, context, output),
        Command::Cli(arguments) => cli::run(&arguments, context, output),
        Command::Log(arguments) => log::run(&arguments, context, output),
        Command::Serve(arguments) => serve::run(&arguments, output.style()),
        Command::Cluster(arguments) => cluster::run(&arguments, context, output),
        Command::Completions(arguments) => completions::run(&arguments, output),
    }
}
