//! Properties of this server process that do not change after startup.

use std::sync::OnceLock;
use std::time::Duration;

use aryavarth_base::clock;

/// A function that encodes the measurements and events recorded since a given Unix time in seconds.
type Measurements = Box<dyn Fn(u64) -> String + Send + Sync>;

pub struct Instance {
    /// A random ID of 40 hexadecimal digits that identifies this run of the server.
    pub run_id: String,
    /// Start time, by the monotonic clock.
    pub started: Duration,
    /// The generation of the ACL rules at startup.
    pub users_at_start: u64,
    /// Gives access to the measurements that the admin endpoint has collected. The admin endpoint
    /// sets this field.
    pub(crate) measurements: OnceLock<Measurements>,
    ports: OnceLock<Vec<String>>,
}

impl Instance {
    pub(super) fn new(run_id: String, initial_acl_generation: u64) -> Instance {
        Instance {
            run_id,
            started: clock::monotonic_now(),
            users_at_start: initial_acl_generation,
            measurements: OnceLock::new(),
            ports: OnceLock::new(),
        }
    }

    /// Records the addresses on which the server listens.
    ///
    /// # Panics
    /// Panics if the addresses have already been set.
    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        self.ports.set(addresses).expect("the server listens once");
    }

    /// Returns the addresses on which clients can connect.
    pub fn addresses(&self) -> &[String] {
        self.ports.get().map_or(&[], Vec::as_slice)
    }
}
