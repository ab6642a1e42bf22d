//! The facts of one run of the server. None changes after the start.

use std::sync::OnceLock;
use std::time::Duration;

use aryavarth_base::clock;

/// Encodes the measurements and events from a second since 1970 on.
type Measurements = Box<dyn Fn(u64) -> String + Send + Sync>;

pub struct Instance {
    /// Identifies this run: 40 hexadecimal digits.
    pub run_id: String,
    /// Start time, by the monotonic clock.
    pub started: Duration,
    /// The generation of the ACL rules at the start.
    pub users_at_start: u64,
    /// Set by the admin endpoint, which records them.
    pub(crate) measurements: OnceLock<Measurements>,
    ports: OnceLock<Vec<String>>,
}

impl Instance {
    pub(super) fn new(run_id: String, users_at_start: u64) -> Instance {
        Instance {
            run_id,
            started: clock::monotonic(),
            users_at_start,
            measurements: OnceLock::new(),
            ports: OnceLock::new(),
        }
    }

    /// # Panics
    /// If the addresses are set already.
    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        self.ports.set(addresses).expect("the server listens once");
    }

    /// The addresses at which clients connect.
    pub fn addresses(&self) -> &[String] {
        self.ports.get().map_or(&[], Vec::as_slice)
    }
}
