//! The `aryavarth-server` binary, which `aryavarth serve` locates and executes in place of itself.
//!
//! The program builds its configuration from a file, the environment and command-line flags. It
//! then either runs the server until it is asked to shut down, or performs a single check and
//! exits:
//!
//! ```text
//!  file, environment, flags ─▶ Config
//!     ├─ by default ─────▶ set up logging and signals ─▶ start_node ─▶ run until shutdown
//!     ├─ --check-config ─▶ exit after validating the settings
//!     └─ --check-health ─▶ query the running server's health endpoint
//! ```
//!
//! Signal handlers are installed before the server starts, so that a long startup can be
//! interrupted. Once the server is running, the first termination signal triggers a graceful
//! shutdown and a second one exits immediately.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use aryavarth_base::heap::CountingAllocator;
use aryavarth_diagnostics::arguments::{
    SecretValueScope, hide_secrets, original_arguments, version_option,
};
use aryavarth_diagnostics::command_line::shell_quote;
use aryavarth_diagnostics::exit::Exit;
use aryavarth_diagnostics::failure::{
    Failure, OutputStyle, Result, print_to_stderr, report_usage_error, stderr_is_terminal,
};
use aryavarth_diagnostics::logical_backup;
use aryavarth_node::{NodeError, StartupMode};
use aryavarth_os::crashes::install_crash_handlers;
use aryavarth_os::logging::ConsoleStream;
use aryavarth_os::panics::exit_on_panic;
use aryavarth_os::signals::{self, Signal};
use aryavarth_os::{heap, logging, process};
use aryavarth_server::{Error, RunningServer, Server, start_node_with_hook};
use aryavarth_settings::{
    Config, ConfigSources, LogFormat, ServerArguments, ServerTask, SettingOrigin, Switch,
    add_server_arguments, is_secret,
};
use clap::{Arg, ArgAction, FromArgMatches};
use parking_lot::Mutex;

/// Termination signals within this interval count as one, because a parent process may forward a
/// signal that the terminal has already delivered.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

/// The allocator that measures the memory used by requests and indexes. Without it, only individual
/// large allocations could be limited.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[path = "main/archive.rs"]
mod archive;
#[path = "main/fork.rs"]
mod fork;
#[cfg(feature = "simulation")]
#[path = "main/planted_panic.rs"]
mod planted_panic;
#[path = "main/redis.rs"]
mod redis;

fn main() -> ExitCode {
    hide_secrets(|option| {
        // The alias of a renamed command acts as a password, so hide it too.
        let is_secret = is_secret(option) || option.eq_ignore_ascii_case(b"rename-command");
        if is_secret { SecretValueScope::All } else { SecretValueScope::None }
    });
    if redis::is_invoked_as_redis() {
        return redis::main();
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == archive::MODE_FLAG) {
        return archive::main();
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == fork::MODE_FLAG) {
        return fork::main();
    }
    let (arguments, style) = match read_arguments() {
        Ok(read) => read,
        Err(error) => return report_usage_error(&error),
    };
    finish(run(arguments), style)
}

/// Flushes pending log messages, prints the error if there is one, and returns the exit code. If
/// the log output is blocked, this waits only briefly.
fn finish(outcome: Result<()>, style: OutputStyle) -> ExitCode {
    let code = outcome.as_ref().map_or_else(Failure::exit_code, |()| ExitCode::SUCCESS);
    if let Err(failure) = outcome {
        logging::enqueue_print(move || _ = failure.report(style));
    }
    logging::flush();
    code
}

/// Flushes the log and exits the process without a graceful shutdown.
fn exit_now(exit: Exit) -> ! {
    logging::flush();
    std::process::exit(i32::from(exit.code()))
}

fn read_arguments() -> std::result::Result<(ServerArguments, OutputStyle), clap::Error> {
    let json = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .help("Print errors as JSON, one object per line");
    let command = clap::Command::new("aryavarth-server")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Serve a store to Redis clients; the same as `aryavarth serve`")
        .disable_version_flag(true)
        .args([json, version_option()]);
    let matches = add_server_arguments(command).try_get_matches_from(original_arguments())?;
    Ok((
        ServerArguments::from_arg_matches(&matches)?,
        OutputStyle::from_json_flag(matches.get_flag("json")),
    ))
}

fn run(arguments: ServerArguments) -> Result<()> {
    let environment = std::env::vars_os().collect();
    let mut sources = ConfigSources {
        file: arguments.file,
        environment,
        flags: arguments.flags,
        ..ConfigSources::default()
    };
    if arguments.task == ServerTask::CheckHealth {
        sources.remove_security_env_vars();
    }
    let config = Config::load(&sources).map_err(|error| failure(error.into()))?;
    match arguments.task {
        ServerTask::Serve => {
            serve(config, &sources, arguments.start, ConsoleStream::Stderr, |_| {})
        }
        ServerTask::CheckHealth => check_health(&config),
        ServerTask::CheckConfig => Ok(()),
    }
}

/// Runs the server until it is asked to shut down. Calls `announce` once it is ready.
fn serve(
    config: Config,
    sources: &ConfigSources,
    start: StartupMode,
    console: ConsoleStream,
    announce: impl FnOnce(&RunningServer),
) -> Result<()> {
    process::apply_memory_setting(&config);
    heap::limit_retained_memory(process::usable_memory());
    logical_backup::reject_backup_directory(&config.dir)?;
    let format = config.log_format;
    if let Some(path) = &config.logfile {
        let opened = logging::open_log(path);
        opened.map_err(|error| Failure::from_file_error("open the log", path, &error))?;
    }
    let renamed = aryavarth_server::rename_commands(&config.redis.renamed_commands);
    renamed.map_err(|error| Failure::new(Exit::Usage, error))?;
    config.mode().set_for_process();
    let logging = logging::init(&config, console);
    let logging = logging.map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    if config.daemonize == Switch::Yes && !redis::is_invoked_as_redis() {
        tracing::warn!("`daemonize` ignored: it applies only under the name redis-server");
    }
    exit_on_panic(Exit::Panicked.code().into());
    let started = install_crash_handlers(&config).and_then(|()| watch_signals());
    let started = started.map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    let before_serving = || started.serves_clients.store(true, Ordering::SeqCst);
    let running = start_node_with_hook(config, sources, start, &before_serving).map_err(failure)?;
    running.server().set_log_level_handle(logging);
    started.set(running.server());
    #[cfg(feature = "simulation")]
    planted_panic::install_panic_trigger(running.server());
    running.notify_ready();
    announce(&running);
    if format == LogFormat::Text {
        greet(&running, console);
    }
    let server = Arc::clone(running.server());
    running.wait().map_err(failure)?;
    if format == LogFormat::Text && stderr_is_terminal() {
        let text = format!("Stopped: {}.", server.shutdown_summary());
        logging::enqueue_print(move || print_to_stderr(&text));
    }
    Ok(())
}

/// Converts a server error into an exit code and message.
fn failure(error: Error) -> Failure {
    let exit = match &error {
        Error::Config(_) | Error::NoListener | Error::Users(_) | Error::User { .. } => Exit::Usage,
        Error::Cluster(NodeError::Setting { .. }) | Error::Backups(_) => Exit::Usage,
        Error::Cluster(refusal) if refusal.is_startup_rejection() => Exit::Refused,
        _ => Exit::Io,
    };
    match error {
        Error::Store(error) => error.into(),
        Error::Listen { ref source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
            let advice = "stop the program that listens there, or choose another address: --port \
                          sets the port for clients, and --admin-address that of the console";
            Failure::new(exit, error.to_string()).with_hint_if_exit_code(exit, advice)
        }
        error => Failure::new(exit, error.to_string()),
    }
}

// --- Health checks of a running server ---

fn check_health(config: &Config) -> Result<()> {
    let Some(address) = config.admin_address else {
        let text = "no `admin-address` to ask at".to_owned();
        return Err(Failure::new(Exit::Usage, text));
    };
    let failed = |error: io::Error| match error.kind() {
        // The server responded, but reported why it is unhealthy.
        io::ErrorKind::Other => Failure::new(Exit::Io, format!("{address}: {error}")),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            Failure::new(Exit::Unreachable, format!("{address}: no answer in time"))
        }
        _ => Failure::new(Exit::Unreachable, format!("{address}: {error}")),
    };
    aryavarth_server::probe_health(address).map_err(failed)?;
    // Without an explicit `admin-address`, a server uses the next free port, so the response may
    // have come from a different server.
    if config.setting_origin("admin-address") != SettingOrigin::Default {
        return Ok(());
    }
    let served = aryavarth_server::fetch_client_addresses(address).map_err(failed)?;
    match own_address(config) {
        Some(own) if !served.is_empty() && !served.iter().any(|one| one.ends_with(&own)) => {
            let others = served.join(", ");
            let text = format!(
                "{address}: the server of {others} answers there: give this one an `admin-address` of its own"
            );
            Err(Failure::new(Exit::Io, text))
        }
        _ => Ok(()),
    }
}

/// Returns the port or Unix socket path on which a server with this configuration listens for
/// clients.
fn own_address(config: &Config) -> Option<String> {
    let port = [config.port, config.tls_port].into_iter().find(|port| *port != 0);
    let path = config.unixsocket.as_ref().map(|path| path.display().to_string());
    port.map(|port| format!(":{port}")).or(path)
}

// --- Signal handling ---

/// Gives the signal handler access to the server once it has started.
#[derive(Default)]
struct Started {
    server: OnceLock<Weak<Server>>,
    /// Whether a standalone server may have acknowledged writes, even if `server` is not set yet.
    serves_clients: AtomicBool,
    /// Whether a reload signal arrived before the server had started.
    reload: AtomicBool,
}

impl Started {
    fn set(&self, server: &Arc<Server>) {
        // This cannot fail, because the server is only set once.
        let _ = self.server.set(Arc::downgrade(server));
        self.reload_if_asked();
    }

    fn reload_later(&self) {
        self.reload.store(true, Ordering::SeqCst);
        // Check for a pending reload here as well. Startup may have just finished, and its own
        // check may have run before the reload flag was set.
        self.reload_if_asked();
    }

    fn reload_if_asked(&self) {
        if let Some(server) = self.server.get().and_then(Weak::upgrade)
            && self.reload.swap(false, Ordering::SeqCst)
        {
            server.handle_signal(Signal::Reload);
        }
    }
}

/// Installs the signal handler. SIGINT and SIGTERM normally trigger a graceful shutdown.
///
/// If the server is still starting, or if the signal is repeated, the process exits immediately.
/// This is safe because acknowledged writes are already in the log. However, if a standalone server
/// is already serving clients, the handler first waits for startup to finish, so that the final
/// save and backup are not skipped.
#[expect(clippy::disallowed_methods, reason = "the time between signals is no part of the store")]
fn watch_signals() -> io::Result<Arc<Started>> {
    let started = Arc::<Started>::default();
    let known = Arc::clone(&started);
    let asked = Mutex::new(None::<(Instant, u64)>);
    signals::spawn_signal_handler(move |signal| {
        if known.serves_clients.load(Ordering::SeqCst) {
            known.server.wait();
        }
        let server = known.server.get().map(Weak::upgrade);
        let ends = signal != Signal::Reload;
        let aborted = server.iter().flatten().next().map(|server| server.aborted_shutdown_count());
        let mut asked = asked.lock();
        // Forget an earlier signal if the shutdown that it triggered was aborted.
        asked.take_if(|(_, before)| aborted.is_some_and(|aborted| aborted != *before));
        match server {
            None if ends => {
                tracing::info!("stopped by a signal during startup");
                exit_now(Exit::Done);
            }
            Some(_) if ends && asked.is_some_and(|(at, _)| at.elapsed() >= SAME_SIGNAL) => {
                tracing::warn!("stopped immediately by a second signal");
                exit_now(Exit::OutcomeUnknown);
            }
            None => known.reload_later(),
            Some(Some(server)) => {
                if ends {
                    asked.get_or_insert_with(|| (Instant::now(), server.aborted_shutdown_count()));
                }
                server.handle_signal(signal);
            }
            _ => {}
        }
    })?;
    Ok(started)
}

// --- Startup banner ---

fn greet(running: &RunningServer, console: ConsoleStream) {
    let server = running.server();
    let config = server.config.snapshot();
    let addresses = server.instance.addresses().join(", ");
    let version = env!("CARGO_PKG_VERSION");
    let peers = config.peer_address.filter(|_| server.cluster.is_some());
    let peers = peers.map_or(String::new(), |peers| format!("  other nodes {peers}\n"));
    let admin = running.admin_address().map_or("none".to_owned(), |at| format!("http://{at}"));
    let greeting = format!(
        "Aryavarth {version}\n  \
           clients     {addresses}\n\
         {peers}  \
           directory   {}\n  \
           durability  {}\n  \
           console     {admin}\n  \
           try         {}\n\
         Ctrl-C ends it.",
        config.dir.display(),
        server.describe_durability(),
        try_line(&config),
    );
    // Ignore write errors, because the output pipe may be closed.
    logging::enqueue_print(move || _ = writeln!(console.writer(), "{greeting}"));
}

/// Returns an example command for the startup banner that connects to this server.
fn try_line(config: &Config) -> String {
    let program = command_line();
    match (config.port, &config.unixsocket) {
        (0, Some(path)) => format!("redis-cli -s {} set username john", shell_quote(path)),
        (0, None) => format!("{program} cli --tls --addr localhost:{}", config.tls_port),
        (port, _) => match reached_at(config, port) {
            usual if usual == SocketAddr::from((Ipv4Addr::LOCALHOST, 6379)) => {
                format!("{program} cli set username john")
            }
            address => format!("{program} --addr {address} cli set username john"),
        },
    }
}

/// Returns the name under which the user invoked the CLI, by removing the `-server` suffix that
/// `aryavarth serve` appends.
fn command_line() -> String {
    let own = std::env::args_os().next().unwrap_or_default();
    let own = own.to_string_lossy();
    if redis::is_invoked_as_redis() {
        return "aryavarth".to_owned();
    }
    own.strip_suffix("-server").unwrap_or("aryavarth").to_owned()
}

/// Returns the address at which a local client can reach the server, given its `bind` setting.
fn reached_at(config: &Config, port: u16) -> SocketAddr {
    let host = match config.bind.first().map(|bind| bind.address) {
        Some(IpAddr::V6(host)) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        Some(host) if !host.is_unspecified() => host,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    SocketAddr::new(host, port)
}
