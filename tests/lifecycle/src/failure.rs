//! Why a run ends early, and waiting for a condition.

use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use aryavarth_client::ConnectionError;
use aryavarth_testkit::{TIMEOUT, check_processes};

pub type Result<T = ()> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub enum Failure {
    /// The data differs, a server has panicked or ended unasked, or
    /// an operation that must succeed has failed.
    Fault(String),
    /// The outcome is unknown, as after an election that no event asked for. The run is repeated.
    Disturbed(String),
}

impl Failure {
    /// Makes `retry` try again.
    pub fn transient(self) -> Failure {
        Failure::Disturbed(self.to_string())
    }

    /// Puts what was being done before the message.
    pub fn during(self, activity: &str) -> Failure {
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

pub fn fault<T>(text: impl Into<String>) -> Result<T> {
    Err(Failure::Fault(text.into()))
}

/// Repeats `attempt` as long as it is disturbed. The timeout is a fault.
pub fn retry<T>(goal: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(Failure::Disturbed(text)) if begun.elapsed() > TIMEOUT => {
                return fault(format!("timeout while waiting for {goal}: {text}"));
            }
            Err(Failure::Disturbed(_)) => {
                check_processes();
                thread::sleep(Duration::from_millis(10) + begun.elapsed() / 10);
            }
            outcome => return outcome,
        }
    }
}

pub fn eventually(goal: &str, mut condition: impl FnMut() -> Result<bool>) -> Result {
    retry(goal, || condition()?.then_some(()).ok_or(Failure::Disturbed("not yet".into())))
}

/// Gives a fault time to appear. On a busy machine it may be missed, but is never invented.
pub fn linger(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}
