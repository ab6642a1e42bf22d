//! Compatibility mode: when invoked as `redis-server` or `valkey-server`, this program accepts
//! Redis's command line and configuration file.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use aryavarth_diagnostics::arguments::original_arguments;
use aryavarth_diagnostics::exit::Exit;
use aryavarth_diagnostics::failure::{Failure, OutputStyle, Result};
use aryavarth_node::StartupMode;
use aryavarth_os::logging::ConsoleStream;
use aryavarth_settings::{
    Config, ConfigSources, RedisArguments, RedisInvocation, SENTINEL_UNSUPPORTED_MESSAGE, Switch,
};
use aryavarth_topology::Address;

/// The program names that select Redis compatibility mode.
const NAMES: [&str; 2] = ["redis-server", "valkey-server"];

/// Sentinel program names, which the container image provides only so that the program can explain
/// what to use instead.
const SENTINEL_NAMES: [&str; 2] = ["redis-sentinel", "valkey-sentinel"];

/// Offset of the peer port from the client port, as in Redis Cluster.
const PEERS_ABOVE: u16 = 10_000;

/// Environment variable that marks the child process started by `daemonize yes`.
const IN_BACKGROUND: &str = "REDIS_SERVER_IN_BACKGROUND";

const USAGE: &str = "\
Usage: redis-server [FILE] [--OPTION VALUE …]… [-]
       redis-server -v | --version | -h | --help

FILE is a redis.conf. Each option of that file can also be given on the command line; with `-`, more lines are read from
standard input. Variables such as ARYAVARTH_REQUIREPASS set defaults.

Examples:
       redis-server                                      with defaults, on port 6379
       redis-server /etc/redis/6379.conf
       redis-server --port 7777 --requirepass secret
       redis-server /etc/myredis.conf --loglevel verbose
       echo 'maxmemory 128mb' | redis-server -

This is Aryavarth, which stores data durably and in its own format. All settings: docs/configuration.md";

/// Returns whether the program was invoked under one of the Redis or Valkey program names.
pub fn is_invoked_as_redis() -> bool {
    has_name_in(&NAMES) || has_name_in(&SENTINEL_NAMES)
}

fn has_name_in(names: &[&str]) -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.file_name().is_some_and(|name| names.iter().any(|known| name == *known))
}

pub fn main() -> ExitCode {
    if has_name_in(&SENTINEL_NAMES) {
        return Failure::new(Exit::Usage, SENTINEL_UNSUPPORTED_MESSAGE).report(OutputStyle::Text);
    }
    let call = match RedisInvocation::parse(original_arguments().iter().skip(1).cloned()) {
        Ok(call) => call,
        Err(text) => return Failure::new(Exit::Usage, text).report(OutputStyle::Text),
    };
    let outcome = match call {
        RedisInvocation::Version => print(&format!(
            // Programs that start Redis for their tests read the version from this line.
            "Redis server v={} sha=00000000:0 malloc=libc bits={} build=aryavarth-{}",
            aryavarth_server::REDIS_VERSION,
            usize::BITS,
            env!("CARGO_PKG_VERSION"),
        )),
        RedisInvocation::Help => print(USAGE),
        RedisInvocation::Serve(arguments) => serve(arguments),
    };
    super::finish(outcome, OutputStyle::Text)
}

/// Fills in a cluster node's peer and announce addresses, which Redis would detect automatically.
fn choose_cluster_addresses(config: &mut Config) {
    if config.cluster == Switch::No {
        return;
    }
    let port = if config.port == 0 { config.tls_port } else { config.port };
    let bound = config.bind.iter().map(|bind| bind.address).find(|ip| !ip.is_unspecified());
    let is_protected =
        config.protected_mode == Switch::Yes && config.requirepass.reveal().is_none();
    let own = bound.or_else(|| outgoing_address().filter(|_| !is_protected));
    let own =
        config.peer_address.map(|peer| peer.ip()).or(own).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let peer_port = match config.cluster_port {
        0 => port.checked_add(PEERS_ABOVE),
        chosen => Some(chosen),
    };
    config.peer_address = config.peer_address.or(peer_port.map(|port| SocketAddr::new(own, port)));
    if config.announce_address.is_none() && bound.is_none() {
        config.announce_address = Address::new(&own.to_string(), port).ok();
    }
}

/// Returns this machine's address on its default route, without sending any packets.
fn outgoing_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // This address is reserved for documentation (RFC 5737).
    socket.connect((Ipv4Addr::new(198, 51, 100, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn print(text: &str) -> Result<()> {
    writeln!(io::stdout(), "{text}").map_err(|_| Failure::ReaderGone)
}

fn serve(mut arguments: RedisArguments) -> Result<()> {
    if arguments.reads_input {
        let read = io::stdin().read_to_string(&mut arguments.input);
        read.map_err(|error| {
            Failure::from_file_error("read", Path::new("standard input"), &error)
        })?;
    }
    // Make the path absolute, because the server changes its working directory and `CONFIG REWRITE`
    // must still find the file.
    arguments.file = arguments.file.map(|file| std::path::absolute(&file).unwrap_or(file));
    arguments.directory = std::env::current_dir().unwrap_or_default();
    let input = arguments.input.clone();
    let environment = std::env::vars_os().collect();
    let sources = ConfigSources { environment, redis: Some(arguments), ..ConfigSources::default() };
    let mut config = Config::load(&sources).map_err(|error| super::failure(error.into()))?;
    let is_in_background = std::env::var_os(IN_BACKGROUND).is_some();
    if config.daemonize == Switch::Yes && !is_in_background {
        return start_in_background(&input);
    }
    if is_in_background {
        // `setsid` fails only if the process already has its own session.
        let _ = rustix::process::setsid();
    }
    enter_directory(&mut config)?;
    choose_cluster_addresses(&mut config);
    let usual_pid_file = is_in_background.then(|| PathBuf::from("/var/run/redis.pid"));
    let pid_file = config.pidfile.clone().or(usual_pid_file);
    // When running in the background, log to standard error. Standard output is used only to tell
    // the parent process that the server is ready.
    let console = if is_in_background { ConsoleStream::Stderr } else { ConsoleStream::Stdout };
    let log_ready = ready_message(&config);
    let has_logfile = config.logfile.is_some();
    let outcome = super::serve(config, &sources, StartupMode::Resume, console, |running| {
        if let Some(path) = &pid_file {
            write_pid(path);
        }
        running.server().loading.on_finished(log_ready);
        if is_in_background {
            // Flush the log first, because startup scripts read the log file as soon as the parent
            // process has exited.
            aryavarth_os::logging::flush();
            // Ignore write errors, because the parent that waits for this line may have exited.
            let _ = writeln!(io::stdout(), "ready");
        }
    });
    if let Some(path) = &pid_file {
        remove(path);
    }
    // Write the failure to the log as well. Programs that launch Redis search its log for the
    // reason why it failed, such as "Address already in use".
    if let Err(Failure::Reported { message, .. }) = &outcome
        && (has_logfile || !is_output_merged())
    {
        tracing::error!("{message}");
    }
    outcome
}

/// Returns a function that logs the same readiness message as Redis. Programs that launch Redis
/// wait for that message.
fn ready_message(config: &Config) -> fn() {
    match (config.port, config.tls_port) {
        (0, 0) => || tracing::info!("* Ready to accept connections unix"),
        (0, _) => || tracing::info!("* Ready to accept connections tls"),
        _ => || tracing::info!("* Ready to accept connections tcp"),
    }
}

/// Returns whether standard output and standard error are the same file.
fn is_output_merged() -> bool {
    let files = [rustix::fs::fstat(io::stdout()), rustix::fs::fstat(io::stderr())];
    let [output, errors] = files.map(|file| file.ok().map(|file| (file.st_dev, file.st_ino)));
    output == errors
}

/// Changes the working directory to `dir`, so that relative paths are resolved from there, as in
/// Redis.
fn enter_directory(config: &mut Config) -> Result<()> {
    let entered = std::env::set_current_dir(&config.dir).and_then(|()| std::env::current_dir());
    config.dir = entered.map_err(|error| Failure::from_file_error("enter", &config.dir, &error))?;
    Ok(())
}

// --- daemonize ---

/// Starts this program again without a terminal, and waits until it is ready.
fn start_in_background(input: &str) -> Result<()> {
    let failed = |error| Failure::new(Exit::Io, format!("start in the background: {error}"));
    let mut child = spawn(input).map_err(failed)?;
    let ready = child.stdout.take().map_or(Ok(0), |mut output| output.read(&mut [0]));
    if ready.map_err(failed)? > 0 {
        return Ok(());
    }
    let status = child.wait().map_err(failed)?;
    let text = format!(
        "the server in the background ended ({status}): start it with `--daemonize no` to see why"
    );
    Err(Failure::new(Exit::Io, text))
}

fn spawn(input: &str) -> io::Result<Child> {
    let words = original_arguments();
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(&words[0]).args(&words[1..]).env(IN_BACKGROUND, "yes");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()))?;
    Ok(child)
}

#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
fn write_pid(path: &Path) {
    if let Err(error) = std::fs::write(path, format!("{}\n", std::process::id())) {
        tracing::warn!(file = %path.display(), %error, "failed to write the PID file");
    }
}

#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
fn remove(path: &Path) {
    // The PID file does not exist if startup failed.
    let _ = std::fs::remove_file(path);
}
