//! Records slow operations for `SLOWLOG`, `LATENCY` and the server log.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::CommandList;
use aryavarth_base::clock;
use aryavarth_resp::OwnedRequest;
use aryavarth_settings::LiveConfig;

use super::event_log::EventLog;
use super::latency::{LatencyMonitor, SlowCommand, SlowLog};
use crate::clients::Client;

pub struct Diagnostics {
    config: Arc<LiveConfig>,
    commands: CommandList,
    latency: LatencyMonitor,
    slow_log: SlowLog,
    event_log: EventLog,
}

impl Diagnostics {
    pub fn new(config: Arc<LiveConfig>, commands: CommandList) -> Diagnostics {
        let (latency, slow_log, event_log) = Default::default();
        Diagnostics { config, commands, latency, slow_log, event_log }
    }

    pub fn latency(&self) -> &LatencyMonitor {
        &self.latency
    }

    pub fn slow_log(&self) -> &SlowLog {
        &self.slow_log
    }

    pub fn event_log(&self) -> &EventLog {
        &self.event_log
    }

    /// Records the duration of a command if it exceeds a threshold. `command` returns the entry for
    /// `SLOWLOG`, if any.
    #[inline(always)]
    pub fn record_duration(
        &self,
        duration: Duration,
        command: impl FnOnce() -> Option<SlowCommand>,
    ) {
        let hot = self.config.hot_settings();
        if hot.slowlog_threshold().is_some_and(|from| duration >= from)
            && let Some(command) = command()
        {
            self.record_slow_command(duration, command);
        }
        if hot.latency_monitor_threshold().is_some_and(|from| duration >= from) {
            self.record_spike("command", duration);
        }
    }

    /// Records how long clients waited for replies to writes, if that exceeds the threshold.
    #[inline]
    pub fn record_write_latency(&self, latency: Duration) {
        if self
            .config
            .hot_settings()
            .latency_monitor_threshold()
            .is_some_and(|from| latency >= from)
        {
            self.record_spike("write-wait", latency);
        }
    }

    /// Adds a write to the slow log if its reply latency exceeds the threshold. `arguments` holds
    /// the arguments as `SLOWLOG` shows them.
    pub fn record_slow_write(&self, latency: Duration, client: &Client, arguments: OwnedRequest) {
        if self.config.hot_settings().slowlog_threshold().is_some_and(|from| latency >= from) {
            self.record_slow_command(latency, new_slowlog_entry(client, arguments));
        }
    }

    #[cold]
    fn record_slow_command(&self, took: Duration, slow: SlowCommand) {
        let spec = self.commands.find_for_request(slow.args.args());
        let command = spec.map_or("(unknown)", |spec| spec.full_name);
        let slow = SlowCommand { id: self.slow_log.next_id(), took, command, ..slow };
        self.event_log.log_slow_command(&slow);
        self.slow_log.record(slow, self.config.hot_settings().slowlog_max_len());
    }

    #[cold]
    fn record_spike(&self, event: &'static str, took: Duration) {
        self.event_log.log_latency_spike(event, took);
        self.latency.record(event, took);
    }
}

/// Creates a `SLOWLOG` entry. Its ID, duration and command name are filled in later, once the
/// command is known to be slow.
pub fn new_slowlog_entry(client: &Client, words: OwnedRequest) -> SlowCommand {
    let names = client.names();
    SlowCommand {
        id: 0,
        at: clock::wall_clock_now().as_secs(),
        took: Duration::ZERO,
        command: "",
        args: words,
        peer: client.origin.peer_address(),
        name: names.name.clone(),
        user: names.user.clone(),
    }
}
