//! Structured lines of the log about clients: slow commands, latency spikes, and administrative
//! changes with their author.
//!
//! # Invariants
//! - No line has a password, a key or a value.
//! - Each kind of line has its own rate limit, so that slow commands cannot displace a change.

use std::net::SocketAddr;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_os::logging::AUDIT;
use aryavarth_os::logging::rate_limit::{Permit, RateLimit};

use crate::clients::ClientId;
use crate::stats::Outcome;
use crate::stats::latency::SlowCommand;

#[derive(Debug)]
pub struct EventLog {
    slow_commands: RateLimit,
    latency_spikes: RateLimit,
    changes: RateLimit,
    logins: RateLimit,
}

/// A command that changes settings, users or the topology.
#[derive(Debug)]
pub struct Change {
    pub command: &'static str,
    /// Without secrets.
    pub arguments: String,
    pub user: String,
    pub address: String,
    pub client: ClientId,
}

impl Default for EventLog {
    fn default() -> EventLog {
        let rare = || RateLimit::new(10, Duration::from_secs(10));
        EventLog {
            slow_commands: rare(),
            latency_spikes: rare(),
            // A script that sets up a server must fit into one burst.
            changes: RateLimit::new(1000, Duration::from_millis(100)),
            logins: RateLimit::new(100, Duration::from_secs(1)),
        }
    }
}

impl EventLog {
    /// The line names the entry of `SLOWLOG`, which has the arguments.
    pub fn slow_command(&self, slow: &SlowCommand) {
        let Some(Permit { suppressed }) = permit(&self.slow_commands) else { return };
        tracing::info!(
            command = slow.command,
            microseconds = slow.took.as_micros() as u64,
            user = slow.user,
            address = slow.peer,
            slowlog = slow.id,
            suppressed,
            "slow command"
        );
    }

    /// `event` is a name of `LATENCY`.
    pub fn latency_spike(&self, event: &'static str, took: Duration) {
        let Some(Permit { suppressed }) = permit(&self.latency_spikes) else { return };
        tracing::info!(event, milliseconds = took.as_millis() as u64, suppressed, "latency spike");
    }

    pub fn change(&self, change: &Change, outcome: Outcome) {
        let Some(Permit { suppressed }) = permit(&self.changes) else { return };
        let (outcome, arguments) = match outcome {
            Outcome::Succeeded => ("ok", Some(change.arguments.as_str())),
            // After a typing error, a password can be in any place.
            Outcome::Failed => ("failed", None),
        };
        tracing::info!(
            target: AUDIT,
            command = change.command,
            arguments = arguments.filter(|arguments| !arguments.is_empty()),
            user = change.user,
            address = change.address,
            client = change.client.0,
            outcome,
            suppressed,
            "administrative command"
        );
    }

    pub fn console_login(&self, user: &str, address: SocketAddr) {
        let Some(Permit { suppressed }) = permit(&self.logins) else { return };
        tracing::info!(target: AUDIT, user, address = address.to_string(), suppressed, "console login");
    }
}

fn permit(limit: &RateLimit) -> Option<Permit> {
    limit.permit(clock::monotonic())
}
