//! Fails a test if one of its servers panics, crashes or exits unexpectedly.
//!
//! Each [`Process`](crate::Process) is checked whenever the thread that started it waits, and once
//! more after it exits. A failure is raised as a panic, so that retrying a request cannot hide it.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};

use rustix::process::Signal;

use crate::process::last_lines;

/// Text that identifies a failure in a log, as written by the server's panic hook, Rust's default
/// hook and the server's crash handler.
const PANIC_MESSAGES: [&str; 3] = ["thread panicked", "panicked at", "process crashed by"];
/// The exit code of a server after a panic. It is checked in addition to the log, because the
/// server may log to a file unknown to the test.
const PANICKED: i32 = 15;
const CRASHES: [Signal; 4] = [Signal::ABORT, Signal::BUS, Signal::ILL, Signal::SEGV];

thread_local! {
    static STARTED: RefCell<Vec<Weak<ProcessMonitor>>> = const { RefCell::new(Vec::new()) };
}

pub(crate) struct ProcessMonitor(Mutex<MonitoredProcess>);

pub(crate) struct MonitoredProcess {
    pub child: Child,
    pub may_exit: bool,
    log: File,
    /// The output of this process up to the most recent check.
    output: Vec<u8>,
}

impl ProcessMonitor {
    /// Starts monitoring `child`. `log` must be positioned at the start of the child's output.
    pub fn start(child: Child, log: File) -> Arc<ProcessMonitor> {
        let watched = MonitoredProcess { child, may_exit: false, log, output: Vec::new() };
        let watch = Arc::new(ProcessMonitor(Mutex::new(watched)));
        STARTED.with_borrow_mut(|started| {
            started.retain(|watch| watch.strong_count() > 0);
            started.push(Arc::downgrade(&watch));
        });
        watch
    }

    pub fn lock(&self) -> MutexGuard<'_, MonitoredProcess> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MonitoredProcess {
    /// Returns the exit status of the process, or `None` if it is still running. Panics if the
    /// process has failed.
    pub fn poll_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().unwrap();
        let Some(fault) = self.fault(status) else { return status };
        let end = last_lines(&String::from_utf8_lossy(&self.output));
        let report = format!("process {} {fault}\n{end}", self.child.id());
        assert!(std::thread::panicking(), "{report}");
        eprintln!("{report}");
        status
    }

    fn fault(&mut self, status: Option<ExitStatus>) -> Option<String> {
        // Scan the last line again, because it may have been incomplete at the previous check.
        let unchecked = self.output.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
        self.log.read_to_end(&mut self.output).unwrap();
        let text = String::from_utf8_lossy(&self.output[unchecked..]);
        let is_panic = |line: &&str| PANIC_MESSAGES.iter().any(|message| line.contains(message));
        if let Some(line) = text.lines().find(is_panic) {
            return Some(format!("logged a panic: {line}"));
        }
        let status = status?;
        let has_crashed = status.code() == Some(PANICKED)
            || CRASHES.iter().any(|signal| status.signal() == Some(signal.as_raw()));
        (has_crashed || !self.may_exit).then(|| format!("ended unasked, {status}"))
    }

    pub fn kill(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            self.child.kill().unwrap();
            // Treat the exit as expected only if our signal caused it. A process that was already
            // exiting reports a different exit status.
            self.may_exit |= self.child.wait().unwrap().signal() == Some(Signal::KILL.as_raw());
        }
        self.poll_exit_status();
    }
}

/// Panics if any process started by this thread has failed.
pub fn assert_no_process_failed() {
    for watch in STARTED.with_borrow(Vec::clone).iter().filter_map(Weak::upgrade) {
        watch.lock().poll_exit_status();
    }
}

/// Makes a panic in any thread of an in-process server exit the test program, just as it would exit
/// a real server. Otherwise it could go unnoticed, because many of these threads are never joined
/// and the async runtime ignores panics in tasks.
pub fn exit_on_server_panic() {
    exit_on_panic_in_server_code(|| {
        std::thread::current().name().is_some_and(|it| it.starts_with("aryavarth-"))
    });
}

/// Installs a panic hook like [`exit_on_server_panic`], for nodes that share a thread with their
/// test. `is_server` returns whether the panicking code belongs to a node. Only the first call in a
/// program has an effect.
pub fn exit_on_panic_in_server_code(is_server: fn() -> bool) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !is_server() {
                return default(panic);
            }
            let thread = std::thread::current();
            let name = thread.name().unwrap_or_default();
            // Write to stderr directly, because the test harness captures `eprintln` output and it
            // would be lost on exit.
            let _ = writeln!(io::stderr(), "server thread {name} {panic}");
            std::process::exit(PANICKED);
        }));
    });
}

/// Verifies that a test harness has called [`exit_on_panic_in_server_code`]. The calling test, named `test`, is
/// run again in a child process, where `trigger_panic` must make a node panic with the message
/// `planted`.
pub fn assert_panic_exits_process(test: &str, trigger_panic: impl FnOnce()) {
    const CHILD: &str = "TEST_PLANTS_PANIC";
    if std::env::var_os(CHILD).is_some() {
        return trigger_panic();
    }
    let program = std::env::current_exe().unwrap();
    let child = Command::new(program).arg(test).env(CHILD, "1").output().unwrap();
    assert_eq!(child.status.code(), Some(PANICKED), "{child:?}");
    assert!(String::from_utf8_lossy(&child.stderr).contains("planted"), "{child:?}");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::{Log, Process, eventually};

    fn shell(script: &str) -> Process {
        let file = tempfile::NamedTempFile::new().unwrap();
        Process::spawn(Command::new("sh").args(["-c", script]), &Log(file.path().into())).unwrap()
    }

    #[test]
    #[should_panic(expected = "ended unasked, exit status: 0")]
    fn an_exit_ends_each_wait() {
        let _process = shell("exit 0");
        eventually("never", || false);
    }

    #[test]
    #[should_panic(expected = "logged a panic")]
    fn a_logged_panic_fails_the_test_even_if_the_process_survives() {
        let _process = shell("echo thread panicked; kill -STOP $$");
        eventually("never", || false);
    }

    #[test]
    #[should_panic(expected = "exit status: 15")]
    fn a_panic_is_no_expected_exit() {
        assert_eq!(shell("exit 14").await_exit().unwrap().code(), Some(14));
        shell("exit 15").await_exit();
    }
}
