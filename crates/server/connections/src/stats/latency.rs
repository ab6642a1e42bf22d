//! Stores the slow commands reported by `SLOWLOG` and the latency spikes reported by `LATENCY`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_acl::spec::CommandSpec;
use aryavarth_base::clock;
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_settings::HotSettings;
use parking_lot::Mutex;

use crate::stats::redact::redacted_argument;

/// Maximum number of samples kept per latency event, as in Redis.
const SAMPLES: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// When the sample was taken, in seconds since the Unix epoch.
    pub at: u64,
    /// The delay in milliseconds.
    pub millis: u64,
}

/// The latency history of one event type.
#[derive(Clone, Debug, Default)]
pub struct LatencyHistory {
    /// The most recent samples, oldest first, with at most one per second.
    pub samples: VecDeque<Sample>,
    /// The highest latency ever recorded for the event, in milliseconds.
    pub longest: u64,
}

#[derive(Debug, Default)]
pub struct LatencyMonitor {
    events: Mutex<BTreeMap<&'static str, LatencyHistory>>,
}

impl LatencyMonitor {
    /// Records a slow event. Only the longest delay of each second is kept.
    pub fn record(&self, event: &'static str, elapsed: Duration) {
        let sample =
            Sample { at: clock::wall_clock_now().as_secs(), millis: elapsed.as_millis() as u64 };
        let mut events = self.events.lock();
        let series = events.entry(event).or_default();
        series.longest = series.longest.max(sample.millis);
        match series.samples.back_mut() {
            Some(last) if last.at == sample.at => last.millis = last.millis.max(sample.millis),
            _ => series.samples.push_back(sample),
        }
        if series.samples.len() > SAMPLES {
            series.samples.pop_front();
        }
    }

    pub fn histories(&self) -> BTreeMap<&'static str, LatencyHistory> {
        self.events.lock().clone()
    }

    /// Clears the history of the named events, or of all events if `names` is empty. Returns the
    /// number of events cleared.
    pub fn reset(&self, names: &[&[u8]]) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|event, _| !names.is_empty() && !names.contains(&event.as_bytes()));
        before - events.len()
    }
}

#[derive(Clone, Debug)]
pub struct SlowCommand {
    /// The entry's sequence number, starting at 0.
    pub id: u64,
    /// When the command ran, in seconds since the Unix epoch.
    pub at: u64,
    pub took: Duration,
    /// The command's full name, such as `config|get`.
    pub command: &'static str,
    /// The command's arguments, truncated and with secrets redacted.
    pub args: OwnedRequest,
    /// The client's address.
    pub peer: String,
    /// The client's name.
    pub name: String,
    pub user: String,
}

impl SlowCommand {
    /// Redacts all arguments, leaving only the command's name.
    pub fn redact_arguments(&mut self) {
        let words = self.command.split('|').chain(["(redacted)"]);
        self.args = OwnedRequest::from_arguments(words.map(str::as_bytes));
    }
}

/// Returns a command's arguments as `SLOWLOG` shows them: truncated and with secrets redacted.
pub fn slowlog_arguments(
    command: &CommandSpec,
    args: Args<'_>,
    limits: &HotSettings,
) -> OwnedRequest {
    let most = limits.slowlog_max_args();
    let longest = limits.slowlog_max_arg_len();
    let shown = if args.len() > most { most - 1 } else { args.len() };
    let bytes = args.total_bytes().min(most.saturating_mul(longest));
    let mut words = OwnedRequest::with_capacity(shown + 1, bytes);
    for (at, word) in args.iter().take(shown).enumerate() {
        let word = redacted_argument(command, args, at).unwrap_or(word);
        match word.split_at_checked(longest) {
            Some((start, rest)) if !rest.is_empty() => {
                words.push_concatenated([
                    start,
                    format!("... ({} more bytes)", rest.len()).as_bytes(),
                ]);
            }
            _ => words.push_concatenated([word, b""]),
        }
    }
    if shown < args.len() {
        words.push_concatenated([
            format!("... ({} more arguments)", args.len() - shown).as_bytes(),
            b"",
        ]);
    }
    words
}

#[derive(Debug, Default)]
pub struct SlowLog {
    next: AtomicU64,
    commands: Mutex<VecDeque<SlowCommand>>,
}

impl SlowLog {
    /// Allocates the ID for a new slow log entry.
    pub fn next_id(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a command to the slow log, keeping only the newest `max_entries` entries.
    pub fn record(&self, command: SlowCommand, max_entries: usize) {
        let mut commands = self.commands.lock();
        commands.push_front(command);
        commands.truncate(max_entries);
    }

    /// Returns up to `count` of the most recent entries, newest first.
    pub fn latest_entries(&self, count: usize) -> Vec<SlowCommand> {
        let commands = self.commands.lock();
        commands.iter().take(count).cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.commands.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn reset(&self) {
        self.commands.lock().clear();
    }
}
