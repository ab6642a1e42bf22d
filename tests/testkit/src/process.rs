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
use crate::watch::Watch;

/// A program of this workspace, from the same build as the test. Panics with advice if it is missing.
/// The variable `PROGRAMS` names the directory of another build.
pub fn program(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("PROGRAMS") {
        return PathBuf::from(directory).join(name);
    }
    let test = std::env::current_exe().unwrap();
    let found = test.ancestors().map(|folder| folder.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is not built: run `cargo test --workspace`"))
}

/// A command without input, and without the variables that are meant for the test or its user.
pub(crate) fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in ["ADDR", "DIR", "FAULTS", "EXHAUSTIVE"] {
        command.env_remove(format!("ARYAVARTH_{name}"));
    }
    command.stdin(Stdio::null());
    command
}

/// Kills the process when the thread that starts it ends, even if the test is killed.
pub(crate) fn end_with_thread(command: &mut Command) {
    let arrange = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: between fork and exec there is one system call, and nothing is allocated.
    unsafe { command.pre_exec(arrange) };
}

/// `signal` is an option of `kill`, such as `-STOP`.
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
    /// Empty before the first start.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.0).unwrap_or_default()).into_owned()
    }

    /// The last lines, for the message of a failure.
    pub fn end(&self) -> String {
        last_lines(&self.text())
    }
}

pub(crate) fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

/// A process that is killed when this is dropped. The test fails if it panics or ends unasked.
pub struct Process(Arc<Watch>);

impl Process {
    pub fn spawn(command: &mut Command, log: &Log) -> io::Result<Process> {
        let output = File::options().create(true).append(true).open(&log.0)?;
        let mut reader = File::open(&log.0)?;
        reader.seek(SeekFrom::End(0))?;
        let child =
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Process(Watch::begin(child, reader)))
    }

    pub fn id(&self) -> u32 {
        self.0.lock().child.id()
    }

    /// Waits until the server has written the lines that it has logged so far, but at most two seconds.
    ///
    /// A server logs through a queue, so a reply can arrive before the line about its command. Adding a
    /// line wakes the thread that writes the log, and that thread sleeps again only when the queue is
    /// empty. This function returns at once on systems without `/proc`.
    pub(crate) fn await_queued_log_lines(&self) {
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

    /// From now on, the process may end by itself, but not by a panic or a crash.
    pub fn allow_exit(&self) {
        self.0.lock().may_exit = true;
    }

    pub fn forbid_exit(&self) {
        self.0.lock().may_exit = false;
    }

    /// `-TERM` also allows the exit.
    pub fn signal(&self, signal: &str) {
        if self.status().is_some() {
            return;
        }
        if signal == "-TERM" {
            self.allow_exit();
        }
        send_signal(&self.id().to_string(), signal);
    }

    /// `None` while it runs.
    pub fn status(&self) -> Option<ExitStatus> {
        self.0.lock().check()
    }

    /// Waits until a server is ready. Panics with its log if it ends, or after [`TIMEOUT`].
    pub fn await_ready(&mut self, log: &Log, mut is_ready: impl FnMut() -> bool) {
        let ready =
            poll(TIMEOUT, || if is_ready() { Some(Ok(())) } else { self.status().map(Err) });
        assert_eq!(ready, Some(Ok(())), "the server does not start: {}", log.text());
    }

    /// Allows the exit, and waits for it. `None` if it still runs after [`TIMEOUT`].
    pub fn await_end(&mut self) -> Option<ExitStatus> {
        self.allow_exit();
        poll(TIMEOUT, || self.status())
    }

    /// A graceful shutdown. `None` if it still runs after [`TIMEOUT`].
    pub fn terminate(&mut self) -> Option<ExitStatus> {
        self.signal("-TERM");
        self.await_end()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.lock().kill();
    }
}
