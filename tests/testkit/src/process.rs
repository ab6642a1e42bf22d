//! The processes that a test starts, and their logs.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use crate::wait::{TIMEOUT, poll};
use crate::watch::ProcessMonitor;

/// Returns the path of a workspace binary from the same build as the test, or from the directory in
/// the `PROGRAMS` environment variable if that is set. Panics with build instructions if the binary
/// is missing.
pub fn binary_path(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("PROGRAMS") {
        return PathBuf::from(directory).join(name);
    }
    let test = std::env::current_exe().unwrap();
    let found = test.ancestors().map(|folder| folder.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is not built: run `cargo test --workspace`"))
}

/// Builds a command with no standard input and without the environment variables meant for the test
/// or the user's own shell.
pub(crate) fn isolated_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in ["ADDR", "DIR", "FAULTS"] {
        command.env_remove(format!("ARYAVARTH_{name}"));
    }
    command.stdin(Stdio::null());
    command
}

/// Arranges for the child to be killed when the spawning thread exits, even if the test itself is
/// killed.
pub(crate) fn kill_on_thread_exit(command: &mut Command) {
    let arrange = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure that runs between fork and exec makes a single system call and does not
    // allocate.
    unsafe { command.pre_exec(arrange) };
}

/// Sends a signal to the process with the given ID. `signal` is written as for the `kill` command,
/// such as `-STOP`.
pub fn send_signal(process: &str, signal: &str) {
    let signal = match signal {
        "-CONT" => Signal::CONT,
        "-HUP" => Signal::HUP,
        "-INT" => Signal::INT,
        "-STOP" => Signal::STOP,
        "-TERM" => Signal::TERM,
        _ => panic!("unknown signal {signal}"),
    };
    kill_process(Pid::from_raw(process.parse().unwrap()).unwrap(), signal).unwrap();
}

/// The file to which processes append their output.
pub struct Log(pub PathBuf);

impl Log {
    /// Returns the contents of the log, which is empty until a process has been started.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.0).unwrap_or_default()).into_owned()
    }

    /// Returns the last lines of the log, for use in failure messages.
    pub fn tail(&self) -> String {
        last_lines(&self.text())
    }
}

pub(crate) fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

/// A child process that is killed on drop. The test fails if the process panics or exits
/// unexpectedly.
pub struct Process(Arc<ProcessMonitor>);

impl Process {
    pub fn spawn(command: &mut Command, log: &Log) -> io::Result<Process> {
        let output = File::options().create(true).append(true).open(&log.0)?;
        let mut reader = File::open(&log.0)?;
        reader.seek(SeekFrom::End(0))?;
        let child =
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Process(ProcessMonitor::start(child, reader)))
    }

    pub fn id(&self) -> u32 {
        self.0.lock().child.id()
    }

    /// Waits up to two seconds for the server to flush its queued log lines.
    ///
    /// The server logs asynchronously, so a reply can arrive before the log line for its command.
    /// The queue is known to be empty once the log writer thread is asleep. Returns immediately on
    /// systems without `/proc`.
    pub(crate) fn wait_for_log_flush(&self) {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.id())) else { return };
        for thread in threads.flatten() {
            let is_writing = || {
                let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
                stat.contains("(aryavarth-log) R") || stat.contains("(aryavarth-log) D")
            };
            let begun = Instant::now();
            while is_writing() && begun.elapsed() < Duration::from_secs(2) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Allows the process to exit on its own from now on. A panic or crash still fails the test.
    pub fn allow_exit(&self) {
        self.0.lock().may_exit = true;
    }

    pub fn expect_no_exit(&self) {
        self.0.lock().may_exit = false;
    }

    /// Sends a signal to the process if it is still running. Sending `-TERM` also marks the exit as
    /// expected.
    pub fn signal(&self, signal: &str) {
        if self.status().is_some() {
            return;
        }
        if signal == "-TERM" {
            self.allow_exit();
        }
        send_signal(&self.id().to_string(), signal);
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn status(&self) -> Option<ExitStatus> {
        self.0.lock().poll_exit_status()
    }

    /// Waits until `is_ready` returns true. Panics with the server's log if the process exits or
    /// [`TIMEOUT`] elapses first.
    pub fn await_ready(&mut self, log: &Log, mut is_ready: impl FnMut() -> bool) {
        let ready =
            poll(TIMEOUT, || if is_ready() { Some(Ok(())) } else { self.status().map(Err) });
        assert_eq!(ready, Some(Ok(())), "the server does not start: {}", log.text());
    }

    /// Marks the exit as expected and waits for it. Returns `None` if the process is still running
    /// after [`TIMEOUT`].
    pub fn await_exit(&mut self) -> Option<ExitStatus> {
        self.allow_exit();
        poll(TIMEOUT, || self.status())
    }

    /// Sends `SIGTERM` and waits for a graceful shutdown. Returns `None` if the process is still
    /// running after [`TIMEOUT`].
    pub fn terminate(&mut self) -> Option<ExitStatus> {
        self.signal("-TERM");
        self.await_exit()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.lock().kill();
    }
}
