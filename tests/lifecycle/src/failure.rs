//! The ways in which a run can fail, and helpers for retrying until a condition holds.

use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use aryavarth_client::ConnectionError;
use aryavarth_testkit::{TIMEOUT, assert_no_process_failed};

pub type Result<T = ()> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub enum Failure {
    /// A genuine failure: the data differs, a server panicked or exited unexpectedly, or a required
    /// operation failed.
    Fault(String),
    /// A transient disturbance, such as an unplanned election, left the outcome unknown. The run is
    /// repeated.
    Disturbed(String),
}

impl Failure {
    /// Converts this failure into a transient one, so that `retry` tries again.
    pub fn into_transient(self) -> Failure {
        Failure::Disturbed(self.to_string())
    }

    /// Prefixes the message with the activity that failed.
    pub fn with_context(self, activity: &str) -> Failure {
        match self {
            Failure::Fault(text) => Failure::Fault(format!("{activity}: {text}")),
            Failure::Disturbed(text) => Failure::Disturbed(format!("{activity}: {text}")),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Failure::Fault(text) | Failure::Disturbed(text)) = self;
        formatter.write_str(text)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Disturbed(error.to_string())
    }
}

impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Failure {
        io::Error::from(error).into()
    }
}

pub fn fail_with<T>(text: impl Into<String>) -> Result<T> {
    Err(Failure::Fault(text.into()))
}

/// Repeats `attempt` while it fails transiently. Reaching the timeout counts as a genuine failure.
pub fn retry<T>(goal: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(Failure::Disturbed(text)) if begun.elapsed() > TIMEOUT => {
                return fail_with(format!("timeout while waiting for {goal}: {text}"));
            }
            Err(Failure::Disturbed(_)) => {
                assert_no_process_failed();
                thread::sleep(Duration::from_millis(10) + begun.elapsed() / 10);
            }
            outcome => return outcome,
        }
    }
}

pub fn eventually(goal: &str, mut condition: impl FnMut() -> Result<bool>) -> Result {
    retry(goal, || condition()?.then_some(()).ok_or(Failure::Disturbed("not yet".into())))
}

/// Sleeps to give a bug time to show itself. On a busy machine the bug may be missed, but the test
/// never fails spuriously.
pub fn sleep_millis(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}
