//! Structured log events about clients: slow commands, latency spikes, and an audit trail of
//! administrative changes.
//!
//! # Invariants
//! - No log line contains a password, a key or a value.
//! - Each kind of event has its own rate limit, so a flood of slow commands cannot suppress an
//!   audit entry.

use std::net::SocketAddr;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_os::logging::AUDIT;
use aryavarth_os::logging::rate_limit::{Permit, RateLimit};

use crate::clients::ClientId;
use crate::stats::CommandOutcome;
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
pub struct AuditedCommand {
    pub command: &'static str,
    /// The command's arguments, with secrets redacted.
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
            // The burst must be large enough to log every command of a server setup script.
            changes: RateLimit::new(1000, Duration::from_millis(100)),
            logins: RateLimit::new(100, Duration::from_secs(1)),
        }
    }
}

impl EventLog {
    /// Logs a slow command. The line omits the arguments but includes the ID of the `SLOWLOG` entry
    /// that contains them.
    pub fn log_slow_command(&self, slow: &SlowCommand) {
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

    /// Logs a latency spike. `event` is the event name used by the `LATENCY` command.
    pub fn log_latency_spike(&self, event: &'static str, took: Duration) {
        let Some(Permit { suppressed }) = permit(&self.latency_spikes) else { return };
        tracing::info!(event, milliseconds = took.as_millis() as u64, suppressed, "latency spike");
    }

    pub fn log_admin_command(&self, change: &AuditedCommand, outcome: CommandOutcome) {
        let Some(Permit { suppressed }) = permit(&self.changes) else { return };
        let (outcome, arguments) = match outcome {
            CommandOutcome::Succeeded => ("ok", Some(change.arguments.as_str())),
            // Omit the arguments of a failed command, because a typo could put a password in any
            // position.
            CommandOutcome::Failed => ("failed", None),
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

    pub fn log_console_login(&self, user: &str, address: SocketAddr) {
        let Some(Permit { suppressed }) = permit(&self.logins) else { return };
        tracing::info!(target: AUDIT, user, address = address.to_string(), suppressed, "console login");
    }
}

fn permit(limit: &RateLimit) -> Option<Permit> {
    limit.try_acquire(clock::monotonic_now())
}
