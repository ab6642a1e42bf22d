//! Runs each measurement in a child process that reports to the parent in lines of JSON.
//!
//! The parent spawns its own binary with `--child TASK`. The child writes one message per line to
//! standard output, prefixed with a marker so that anything a store prints is not mistaken for a
//! message. The exchange ends with [`Message::Failed`] or at the end of the output.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::Result;
use crate::workloads::{self, Message, Task};

const FLAG: &str = "--child";
const MARK: &str = "@@";
const POLL: Duration = Duration::from_millis(50);
/// How long a child keeps writing after it reports that it is ready to be killed.
const MID_WRITE: Duration = Duration::from_millis(300);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Returns the serialized task if this process was started as a child.
pub fn task_from_args() -> Option<String> {
    let mut args = std::env::args().skip(1);
    if args.next()? == FLAG { args.next() } else { None }
}

/// Runs the serialized task in the child process and reports the results to the parent.
pub fn run(task: &str) -> ExitCode {
    // SAFETY: this `prctl` call only sets the signal that the process receives when its parent
    // exits.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) };
    let done = serde_json::from_str(task)
        .map_err(Into::into)
        .and_then(|task| workloads::run(&task, &mut say));
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&Message::Failed(error.to_string()));
            ExitCode::FAILURE
        }
    }
}

fn say(message: &Message) {
    let text = serde_json::to_string(message).expect("messages are plain data");
    let mut out = std::io::stdout().lock();
    // Ignore write errors: if the parent has exited, the child is about to be killed anyway.
    let _ = writeln!(out, "{MARK}{text}").and_then(|()| out.flush());
}

/// Installs signal handlers so that an interrupt or termination request stops the run cleanly and
/// the scratch files are removed.
pub fn catch_interrupts() {
    extern "C" fn note(_: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    let handler = note as extern "C" fn(libc::c_int) as libc::sighandler_t;
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is allowed in a signal handler.
        unsafe { libc::signal(signal, handler) };
    }
}

/// Returns whether a signal has requested the run to stop.
pub fn interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Runs `task` in a child process, killing it if it exceeds `limit`. Returns its messages,
/// including any failure.
pub fn supervise(task: &Task, limit: Duration) -> Result<Vec<Message>> {
    let mut child = Guard(
        Command::new(std::env::current_exe()?)
            .args([FLAG, &serde_json::to_string(task)?])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?,
    );
    let (messages, errors) = listen(&mut child.0)?;
    let mut received = Vec::new();
    let ended = follow(&mut child.0, &messages, limit, &mut received);
    let status = child.0.wait()?;
    if !ended {
        received.push(Message::Failed(if interrupted() {
            "interrupted".into()
        } else {
            format!("killed after {} s", limit.as_secs())
        }));
    }
    let killed_on_request = received.iter().any(|message| matches!(message, Message::Ready));
    let explained = received.iter().any(|message| matches!(message, Message::Failed(_)));
    if !status.success() && !killed_on_request && !explained {
        let errors = errors.join().unwrap_or_default();
        received.push(Message::Failed(format!("{status}: {}", last_words(&errors))));
    }
    Ok(received)
}

/// Returns the last two meaningful lines of error output. For a panic, these are its location and
/// message.
fn last_words(errors: &str) -> String {
    let telling = |line: &&str| !line.trim().is_empty() && !line.starts_with("note:");
    let lines: Vec<&str> = errors.lines().filter(telling).collect();
    lines[lines.len().saturating_sub(2)..].join(" ")
}

/// Kills and reaps the child process when dropped.
struct Guard(Child);

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn listen(child: &mut Child) -> Result<(Receiver<Message>, JoinHandle<String>)> {
    let output = child.stdout.take().ok_or("the child has no output")?;
    let mut errors = child.stderr.take().ok_or("the child has no error output")?;
    let (send, messages) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let message = line.strip_prefix(MARK).and_then(|text| serde_json::from_str(text).ok());
            if message.is_some_and(|message| send.send(message).is_err()) {
                break;
            }
        }
    });
    let errors = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = errors.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    });
    Ok((messages, errors))
}

/// Collects messages until the child exits. Returns `false` if it had to be killed because of the
/// time limit or an interrupt.
fn follow(
    child: &mut Child,
    messages: &Receiver<Message>,
    limit: Duration,
    received: &mut Vec<Message>,
) -> bool {
    let begin = Instant::now();
    loop {
        match messages.recv_timeout(POLL) {
            Ok(message) => {
                if matches!(message, Message::Ready) {
                    std::thread::sleep(MID_WRITE);
                    let _ = child.kill();
                }
                received.push(message);
            }
            Err(RecvTimeoutError::Disconnected) => return true,
            Err(RecvTimeoutError::Timeout) if begin.elapsed() < limit && !interrupted() => {}
            Err(RecvTimeoutError::Timeout) => {
                let _ = child.kill();
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_words_of_a_panic_are_its_message() {
        let errors = "noise\nthread 'main' panicked at a.rs:1:\nit broke\nnote: run with\n\n";
        assert_eq!(last_words(errors), "thread 'main' panicked at a.rs:1: it broke");
        assert_eq!(last_words(""), "");
    }
}
