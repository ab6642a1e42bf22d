//! `cluster start`: runs a local cluster as child processes until Ctrl-C is pressed.
//!
//! ```text
//!  this process ─┬─ node 1: serve --cluster --init   127.0.0.1:7001, peers at :17001, DIR/node-1
//!                ├─ node 2: serve --cluster --join   127.0.0.1:7002, peers at :17002, DIR/node-2
//!                └─ …                                node N logs to DIR/node-N.log
//! ```
//!
//! If the directory was used by an earlier run, all nodes of that cluster are restarted.
#![expect(
    clippy::disallowed_methods,
    reason = "it starts processes, and looks after their files and time"
)]

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;
use aryavarth_client::Address;
use aryavarth_topology::ShardId;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::report::fetch_status;
use crate::arguments::StartArgs;
use crate::command_line::{CommandLine, shell_quote};
use crate::commands::serve;
use crate::exit::Exit;
use crate::failure::{Failure, Result, print_to_stderr};
use crate::remote::{Endpoint, ServerConnection};

/// Offset from a node's client port to its peer port.
const PEER_PORT_OFFSET: u16 = 10_000;
/// Offset from a node's client port to its admin port.
const ADMIN_PORT_OFFSET: u16 = 20_000;
/// Name of the identity file whose presence shows that a node's directory already belongs to a
/// cluster.
const IDENTITY_FILE: &str = "cluster.toml";
/// How often the state of the nodes is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a local node to respond.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the nodes are given to shut down gracefully before they are killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster node running as a child process.
struct Process {
    number: u16,
    child: Child,
    /// Whether the process has exited and the user has been told.
    has_ended: bool,
}

/// Runs the local cluster until a signal arrives or all nodes have exited.
pub(super) fn run(arguments: &StartArgs, directory: &Path) -> Result<()> {
    let asked = Arc::new(AtomicUsize::new(0));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let asked = Arc::clone(&asked);
        let note = move || _ = asked.fetch_add(1, Ordering::SeqCst);
        // Signals are counted so that the first can request a graceful shutdown and the second can
        // force it.
        watch(signal, note)?;
    }
    fs::create_dir_all(directory).map_err(|error| io(directory, &error))?;
    let numbers = numbers(arguments, directory);
    refuse_running(arguments, directory, &numbers)?;
    check_ports(arguments, &numbers)?;
    let secret = secret(directory)?;
    let mut nodes = Vec::new();
    let is_new =
        |number: &u16| !arguments.node_directory(directory, *number).join(IDENTITY_FILE).exists();
    // Existing members start first, so that new nodes can join them.
    let (new, old): (Vec<u16>, Vec<u16>) = numbers.into_iter().partition(is_new);
    for number in old.iter().chain(&new).copied() {
        let is_new = new.contains(&number);
        let member = match (is_new, old.first()) {
            (true, _) => member(arguments, &nodes, &asked),
            (false, first) => first.copied().filter(|first| *first != number),
        };
        match start(arguments, directory, &secret, number, member) {
            Ok(child) => {
                nodes.push(Process { number, child, has_ended: false });
                // New nodes start one at a time so that their ids are assigned in order. Existing
                // members start together, because they need each other for a quorum.
                if let Some(member) = member.filter(|_| is_new) {
                    await_member(arguments, member, nodes.len(), &asked);
                }
            }
            Err(failure) => {
                stop(&mut nodes, &asked);
                return Err(failure);
            }
        }
    }
    if await_healthy(arguments, directory, &mut nodes, &asked) {
        print_banner(arguments, directory, &nodes);
    }
    while asked.load(Ordering::SeqCst) == 0 && report_exits(&mut nodes, directory) > 0 {
        std::thread::sleep(POLL_INTERVAL);
    }
    let all_died = asked.load(Ordering::SeqCst) == 0;
    stop(&mut nodes, &asked);
    match all_died {
        true => Err(Failure::new(Exit::Io, "all nodes have exited; see their logs".to_owned())),
        false => Ok(()),
    }
}

/// Finds a running cluster member through which a new node can join. Not every started node
/// qualifies, because nodes that were removed from the cluster exit on their own.
fn member(arguments: &StartArgs, nodes: &[Process], asked: &AtomicUsize) -> Option<u16> {
    let since = Instant::now();
    while !nodes.is_empty() && asked.load(Ordering::SeqCst) == 0 && since.elapsed() < ANSWER_TIMEOUT
    {
        let answers = |node: &&Process| {
            let endpoint = endpoint(port(arguments, node.number));
            let status =
                ServerConnection::open(&endpoint).and_then(|mut link| fetch_status(&mut link));
            status.is_ok_and(|status| !status.nodes.is_empty())
        };
        if let Some(node) = nodes.iter().find(answers) {
            return Some(node.number);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    nodes.first().map(|node| node.number)
}

fn watch(signal: i32, note: impl Fn() + Send + 'static) -> Result<()> {
    let failed =
        |error: std::io::Error| Failure::new(Exit::Io, format!("cannot watch signals: {error}"));
    let mut signals = signal_hook::iterator::Signals::new([signal]).map_err(failed)?;
    std::thread::spawn(move || signals.forever().for_each(|_| note()));
    Ok(())
}

fn port(arguments: &StartArgs, number: u16) -> u16 {
    arguments.port + number - 1
}

/// Returns the numbers of the nodes to start.
///
/// These are the first `--nodes` nodes, plus any others that already have a data directory, because
/// the cluster depends on them. An extra node is skipped if it is already running.
fn numbers(arguments: &StartArgs, directory: &Path) -> Vec<u16> {
    let is_left = |number: &u16| {
        arguments.node_directory(directory, *number).exists()
            && TcpListener::bind(("127.0.0.1", port(arguments, *number))).is_ok()
    };
    let others = (arguments.nodes + 1..=StartArgs::MAX_NODES).filter(is_left);
    (1..=arguments.nodes).chain(others).collect()
}

/// Fails with [`Exit::Locked`] if any of the nodes is already running.
fn refuse_running(arguments: &StartArgs, directory: &Path, numbers: &[u16]) -> Result<()> {
    let running = |number: &u16| {
        let store = arguments.node_directory(directory, *number);
        let folder = KvStore::find_store_folder(&OsDisk::new(), store).ok()??;
        holder(&folder.join("lock")).map(|pid| (*number, pid))
    };
    let Some((number, pid)) = numbers.iter().find_map(running) else { return Ok(()) };
    let text = format!("this cluster runs already: node {number} is process {pid}");
    let Some(address) = client_address(&pid) else { return Err(Failure::new(Exit::Locked, text)) };
    let status = CommandLine::for_server(&address).append_unquoted("cluster status");
    let text = format!("{text}, at {address}");
    Err(Failure::new(Exit::Locked, text)
        .with_hint_if_exit_code(Exit::Locked, format!("{status} shows its state")))
}

/// Returns the PID of the process that holds a store's lock file, or `None` if it is not locked.
fn holder(lock: &Path) -> Option<String> {
    let mut file = File::open(lock).ok()?;
    if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return None;
    }
    let mut pid = String::new();
    file.read_to_string(&mut pid).ok()?;
    Some(pid.trim().to_owned())
}

/// Returns the `--addr` argument of a running process, or `None` if it cannot be determined, as on
/// systems other than Linux.
fn client_address(pid: &str) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut arguments = line.split(|byte| *byte == 0);
    arguments.find(|argument| *argument == b"--addr")?;
    String::from_utf8(arguments.next()?.to_vec()).ok()
}

/// Checks that all ports are free before the first node is started.
fn check_ports(arguments: &StartArgs, numbers: &[u16]) -> Result<()> {
    for number in numbers {
        let client = port(arguments, *number);
        for port in [client, client + PEER_PORT_OFFSET, client + ADMIN_PORT_OFFSET] {
            if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
                let text = format!(
                    "port {port} of 127.0.0.1 cannot be used ({error}): choose others with --port"
                );
                return Err(Failure::new(Exit::Usage, text));
            }
        }
    }
    Ok(())
}

/// Returns the path of the cluster's shared secret, generating the file on first use.
fn secret(directory: &Path) -> Result<PathBuf> {
    let path = directory.join("secret");
    // Regenerate an empty file, which is left behind if the disk was full when it was created.
    if fs::metadata(&path).is_ok_and(|secret| secret.len() > 0) {
        return Ok(path);
    }
    let mut bytes = [0; 24];
    File::open("/dev/urandom")
        .and_then(|mut random| random.read_exact(&mut bytes))
        .map_err(|error| io(Path::new("/dev/urandom"), &error))?;
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path)
        .map_err(|error| io(&path, &error))?;
    writeln!(file, "{}", URL_SAFE_NO_PAD.encode(bytes)).map_err(|error| io(&path, &error))?;
    Ok(path)
}

/// Starts a node that joins through `member`, or creates a cluster if there is none.
fn start(
    arguments: &StartArgs,
    directory: &Path,
    secret: &Path,
    number: u16,
    member: Option<u16>,
) -> Result<Child> {
    let own = arguments.node_directory(directory, number);
    fs::create_dir_all(&own).map_err(|error| io(&own, &error))?;
    let client = port(arguments, number);
    let log_path = log_path(directory, number);
    let log = OpenOptions::new().create(true).append(true).mode(0o640).open(&log_path);
    let log = log.map_err(|error| io(&log_path, &error))?;
    let mut command = Command::new(serve::server_binary());
    command
        .args([mode_option(arguments), "--admin-address"])
        .arg(format!("127.0.0.1:{}", client + ADMIN_PORT_OFFSET))
        .arg("--dir")
        .arg(&own)
        .arg("--addr")
        .arg(format!("127.0.0.1:{client}"))
        .arg("--peer-addr")
        .arg(format!("127.0.0.1:{}", client + PEER_PORT_OFFSET))
        .arg("--cluster-secret-file")
        .arg(secret)
        // Use a separate process group so that Ctrl-C reaches only this process, which then stops
        // the nodes gracefully.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    // Clear environment settings that are meant for another server, because they could prevent this
    // process from connecting to the nodes.
    let settings = std::env::vars_os().map(|(name, _)| name);
    for name in settings.filter(|name| name.as_encoded_bytes().starts_with(b"ARYAVARTH_")) {
        command.env_remove(name);
    }
    match member {
        None => {
            let shards = arguments.shards.map(|shards| shards.to_string());
            command.arg("--init").args(shards.iter().flat_map(|shards| ["--shards", shards]))
        }
        Some(member) => {
            let peer = port(arguments, member) + PEER_PORT_OFFSET;
            command.arg("--join").arg(format!("127.0.0.1:{peer}"))
        }
    };
    let mut child = command.spawn().map_err(|error| serve::server_launch_error(&error))?;
    if let Some(stderr) = child.stderr.take() {
        std::thread::spawn(move || relay(number, stderr, log));
    }
    Ok(child)
}

/// Copies a node's standard error to its log file, and echoes error lines to the user.
fn relay(number: u16, stderr: std::process::ChildStderr, mut log: File) {
    for line in BufReader::new(stderr).lines().map_while(std::result::Result::ok) {
        // Ignore write errors and keep draining the pipe, so that an unwritable log file does not
        // stop the node.
        let _ = writeln!(log, "{line}");
        if line.contains(" ERROR ") || line.starts_with("error") {
            print_to_stderr(&format!("node-{number} | {line}"));
        }
    }
}

fn log_path(directory: &Path, number: u16) -> PathBuf {
    directory.join(format!("node-{number}.log"))
}

/// Waits until `member` knows of `count` nodes. The wait is bounded, because the join may depend on
/// a node that has not been started yet.
fn await_member(arguments: &StartArgs, member: u16, count: usize, asked: &AtomicUsize) {
    let since = Instant::now();
    while asked.load(Ordering::SeqCst) == 0 && since.elapsed() < ANSWER_TIMEOUT {
        let status = ServerConnection::open(&endpoint(port(arguments, member)))
            .and_then(|mut link| fetch_status(&mut link));
        if status.is_ok_and(|status| status.nodes.len() >= count) {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until all running nodes have joined and received their replicas. Returns `false` if a
/// signal arrives or all nodes exit first.
fn await_healthy(
    arguments: &StartArgs,
    directory: &Path,
    nodes: &mut [Process],
    asked: &AtomicUsize,
) -> bool {
    let mut said = String::new();
    while asked.load(Ordering::SeqCst) == 0 {
        let running = report_exits(nodes, directory);
        let Some(first) = nodes.iter().find(|node| !node.has_ended) else { return false };
        let endpoint = endpoint(port(arguments, first.number));
        let text =
            match ServerConnection::open(&endpoint).and_then(|mut link| fetch_status(&mut link)) {
                Ok(status) => {
                    let active = status.nodes.iter().filter(|node| node.state == "active").count();
                    // There can be more active nodes than child processes if the user has added
                    // nodes manually.
                    if active >= running && status.is_stable() {
                        return true;
                    }
                    let shown = status
                        .shards
                        .iter()
                        .filter(|it| status.mode.is_group_visible(ShardId(it.shard)));
                    let voters = shown.map(|shard| shard.voters.len()).sum::<usize>();
                    format!("{active} of {running} nodes have joined; {voters} voting replicas")
                }
                Err(_) => format!("starting node {}", first.number),
            };
        if text != said {
            print_to_stderr(&text);
            said = text;
        }
        std::thread::sleep(2 * POLL_INTERVAL);
    }
    false
}

fn mode_option(arguments: &StartArgs) -> &'static str {
    if arguments.replicated { "--replicated" } else { "--cluster" }
}

fn endpoint(port: u16) -> Endpoint {
    let mut address = Address::local();
    "127.0.0.1".clone_into(&mut address.host);
    address.port = port;
    Endpoint::plaintext(address, ANSWER_TIMEOUT)
}

fn print_banner(arguments: &StartArgs, directory: &Path, nodes: &[Process]) {
    let running: Vec<u16> =
        nodes.iter().filter(|node| !node.has_ended).map(|node| node.number).collect();
    let Some(first) = running.first().map(|number| port(arguments, *number)) else { return };
    let mode = mode_option(arguments);
    let what = if arguments.replicated { "replicated server" } else { "cluster" };
    let mut text = format!("\nA {what} of {} nodes is running:\n", running.len());
    for number in running {
        let client = port(arguments, number);
        text.push_str(&format!(
            "  node {number}   127.0.0.1:{client}   http://127.0.0.1:{}/status   {}\n",
            client + ADMIN_PORT_OFFSET,
            log_path(directory, number).display()
        ));
    }
    text.push_str(&format!(
        "Try:\n  aryavarth cli --addr 127.0.0.1:{first} set user:1 alice\n  aryavarth cluster status --addr 127.0.0.1:{first}\n"
    ));
    let is_free = |number: &u16| !arguments.node_directory(directory, *number).exists();
    let next = (1..=StartArgs::MAX_NODES).find(is_free).unwrap_or(StartArgs::MAX_NODES + 1);
    let all = directory.display();
    let own = arguments.node_directory(directory, next);
    let secret = directory.join("secret");
    let own = shell_quote(own);
    let secret = shell_quote(secret);
    let client = port(arguments, next);
    text.push_str(&format!(
        "To add a node:\n  aryavarth serve {mode} --dir {own} --addr 127.0.0.1:{client} --peer-addr \
         127.0.0.1:{} --join 127.0.0.1:{} --cluster-secret-file {secret}\n\
         Ctrl-C stops the cluster; the same command starts it again with its data in {all}.",
        client + PEER_PORT_OFFSET,
        first + PEER_PORT_OFFSET,
    ));
    print_to_stderr(&text);
}

/// Reports any nodes that have exited since the last call, and returns the number still running.
fn report_exits(nodes: &mut [Process], directory: &Path) -> usize {
    let mut running = 0;
    for node in nodes {
        match node.child.try_wait() {
            Ok(Some(status)) if !node.has_ended => {
                node.has_ended = true;
                let how = match (status.code(), status.signal()) {
                    (Some(code), _) => format!("exited with code {code}"),
                    (None, Some(signal)) => format!("was killed by signal {signal}"),
                    (None, None) => "exited".to_owned(),
                };
                let number = node.number;
                let log = log_path(directory, node.number);
                let mut text = format!("node-{number} {how}; see {}", log.display());
                if status.code() == Some(i32::from(Exit::Refused.code())) {
                    let own = directory.join(format!("node-{number}"));
                    text.push_str(&format!(
                        ". If it was removed from the cluster, move {} away to let it join again",
                        own.display()
                    ));
                }
                print_to_stderr(&text);
            }
            Ok(Some(_)) => {}
            _ => running += 1,
        }
    }
    running
}

/// Stops the nodes gracefully. Kills them after a timeout or a second signal.
fn stop(nodes: &mut [Process], asked: &AtomicUsize) {
    let since = Instant::now();
    for node in &mut *nodes {
        if matches!(node.child.try_wait(), Ok(None)) {
            // Ignore errors, because the node may have just exited.
            let _ = send_sigterm(&node.child);
        }
    }
    while nodes.iter_mut().any(|node| matches!(node.child.try_wait(), Ok(None))) {
        if asked.load(Ordering::SeqCst) > 1 || since.elapsed() > SHUTDOWN_TIMEOUT {
            nodes.iter_mut().for_each(|node| _ = node.child.kill());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    print_to_stderr("All nodes have stopped.");
}

/// Sends `SIGTERM` to a node.
fn send_sigterm(child: &Child) -> std::io::Result<()> {
    let pid = rustix::process::Pid::from_child(child);
    Ok(rustix::process::kill_process(pid, rustix::process::Signal::TERM)?)
}

fn io(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Io, format!("{}: {error}", path.display()))
}
