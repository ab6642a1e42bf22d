//! Atomic copies of the settings that are read for every request or connection.
//!
//! The copies are refreshed whenever the configuration changes. Each is updated independently, so a
//! reader may see one setting change before another that was set by the same command.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use super::table::Config;
use super::types::{Microseconds, Milliseconds, OutputLimit, Reads, Routing, Seconds, Switch};

/// Lock-free copies of the settings that are read on hot paths.
#[derive(Debug, Default)]
pub struct HotSettings {
    max_clients: AtomicU64,
    timeout: AtomicI64,
    keepalive: AtomicI64,
    max_argument_length: AtomicU64,
    query_buffer_limit: AtomicU64,
    max_arguments: AtomicU64,
    max_inline_length: AtomicU64,
    output: HotLimit,
    subscriber_output: HotLimit,
    clients_memory: AtomicU64,
    max_queued_commands: AtomicU64,
    max_key_length: AtomicU64,
    max_value_length: AtomicU64,
    slow_from: AtomicI64,
    slow_commands: AtomicU64,
    delay_from: AtomicI64,
    reads_ask: AtomicBool,
    forwards: AtomicBool,
    serves_stale_data: AtomicBool,
    slow_words: AtomicU64,
    slow_word_length: AtomicU64,
    block_entries: AtomicU64,
    block_length: AtomicU64,
    sparse_length: AtomicU64,
    tracked_keys: AtomicU64,
    script_memory_limit: AtomicU64,
    busy_reply_threshold: AtomicI64,
}

#[derive(Debug, Default)]
struct HotLimit {
    hard: AtomicU64,
    soft: AtomicU64,
    soft_seconds: AtomicU64,
}

impl HotLimit {
    fn set(&self, limit: OutputLimit) {
        self.hard.store(limit.hard, Ordering::Relaxed);
        self.soft.store(limit.soft, Ordering::Relaxed);
        self.soft_seconds.store(limit.soft_seconds, Ordering::Relaxed);
    }

    #[inline]
    fn get(&self) -> OutputLimit {
        OutputLimit {
            hard: self.hard.load(Ordering::Relaxed),
            soft: self.soft.load(Ordering::Relaxed),
            soft_seconds: self.soft_seconds.load(Ordering::Relaxed),
        }
    }
}

/// Maximum length of a value in a cluster, in bytes. Copying a longer value to the log could delay
/// a leader's heartbeats enough to trigger an election.
pub const MAX_CLUSTERED_VALUE: u64 = 64 << 20;

/// Loads a size as a `usize`, saturating if it does not fit.
#[inline]
fn length(number: &AtomicU64) -> usize {
    usize::try_from(number.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
}

impl HotSettings {
    /// Refreshes all atomic copies from `config`.
    pub(super) fn update_from(&self, config: &Config) {
        self.reads_ask.store(config.reads == Reads::ReadIndex, Ordering::Relaxed);
        self.forwards.store(config.routing == Routing::Forward, Ordering::Relaxed);
        self.serves_stale_data
            .store(config.replica_serve_stale_data == Switch::Yes, Ordering::Relaxed);
        self.output.set(config.client_output_buffer_limit.normal);
        self.subscriber_output.set(config.client_output_buffer_limit.pubsub);
        let longest_value = match config.cluster {
            Switch::Yes => config.max_value_length.0.min(MAX_CLUSTERED_VALUE),
            Switch::No => config.max_value_length.0,
        };
        for (number, value) in [
            (&self.max_clients, u64::from(config.maxclients)),
            (&self.max_argument_length, config.proto_max_bulk_len.0),
            (&self.query_buffer_limit, config.client_query_buffer_limit.0),
            (&self.max_arguments, u64::from(config.max_arguments)),
            (&self.max_inline_length, config.max_inline_length.0),
            (&self.tracked_keys, u64::from(config.tracking_table_max_keys)),
            (&self.clients_memory, config.maxmemory_clients.to_bytes(config.maxmemory)),
            (&self.max_queued_commands, u64::from(config.max_multi_commands)),
            (&self.slow_commands, u64::from(config.slowlog_max_len)),
            (&self.slow_words, config.slowlog_entry_max_argc as u64),
            (&self.slow_word_length, config.slowlog_entry_max_string_len.0),
            (&self.block_entries, config.stream_node_max_entries as u64),
            (&self.block_length, config.stream_node_max_bytes.0),
            (&self.sparse_length, config.hll_sparse_max_bytes.0),
            (&self.max_key_length, config.max_key_length.0),
            (&self.max_value_length, longest_value),
            (&self.script_memory_limit, config.script_memory_limit.0),
        ] {
            number.store(value, Ordering::Relaxed);
        }
        for (number, value) in [
            (&self.timeout, config.timeout.0),
            (&self.keepalive, config.tcp_keepalive.0),
            (&self.slow_from, config.slowlog_log_slower_than.0),
            (&self.delay_from, config.latency_monitor_threshold.0),
            (&self.busy_reply_threshold, config.busy_reply_threshold.0),
        ] {
            number.store(value, Ordering::Relaxed);
        }
    }

    pub fn read_confirmation_mode(&self) -> Reads {
        match self.reads_ask.load(Ordering::Relaxed) {
            true => Reads::ReadIndex,
            false => Reads::Lease,
        }
    }

    pub fn routing(&self) -> Routing {
        match self.forwards.load(Ordering::Relaxed) {
            true => Routing::Forward,
            false => Routing::Redirect,
        }
    }

    pub fn max_clients(&self) -> usize {
        length(&self.max_clients)
    }

    /// Returns the idle `timeout`, or `None` if idle clients are never disconnected.
    pub fn idle_timeout(&self) -> Option<Duration> {
        Seconds(self.timeout.load(Ordering::Relaxed)).positive_duration()
    }

    /// Returns the `tcp-keepalive` interval, or `None` if keepalives are disabled.
    pub fn keepalive(&self) -> Option<Duration> {
        Seconds(self.keepalive.load(Ordering::Relaxed)).positive_duration()
    }

    /// Returns `proto-max-bulk-len`, in bytes.
    pub fn max_argument_length(&self) -> usize {
        length(&self.max_argument_length)
    }

    /// Returns `client-query-buffer-limit`, in bytes.
    pub fn query_buffer_limit(&self) -> usize {
        length(&self.query_buffer_limit)
    }

    pub fn max_arguments(&self) -> usize {
        length(&self.max_arguments)
    }

    /// Returns `max-inline-length`, in bytes.
    pub fn max_inline_length(&self) -> usize {
        length(&self.max_inline_length)
    }

    /// Returns `client-output-buffer-limit` for normal clients. During a concurrent change, the
    /// result may mix old and new fields.
    #[inline(always)]
    pub fn output_limit(&self) -> OutputLimit {
        self.output.get()
    }

    /// Returns `client-output-buffer-limit` for Pub/Sub clients.
    pub fn subscriber_output_limit(&self) -> OutputLimit {
        self.subscriber_output.get()
    }

    /// Returns `tracking-table-max-keys`, or `None` if there is no limit.
    pub fn max_tracked_keys(&self) -> Option<usize> {
        Some(length(&self.tracked_keys)).filter(|keys| *keys != 0)
    }

    /// Returns `maxmemory-clients` in bytes, or `None` if there is no limit.
    #[inline(always)]
    pub fn max_client_memory(&self) -> Option<usize> {
        Some(length(&self.clients_memory)).filter(|bytes| *bytes != 0)
    }

    pub fn max_queued_commands(&self) -> usize {
        length(&self.max_queued_commands)
    }

    /// Returns `max-key-length`, in bytes.
    #[inline]
    pub fn max_key_length(&self) -> usize {
        length(&self.max_key_length)
    }

    /// Returns `max-value-length`, in bytes.
    #[inline]
    pub fn max_value_length(&self) -> usize {
        length(&self.max_value_length)
    }

    /// Returns `slowlog-log-slower-than`, or `None` if the slow log is disabled.
    #[inline]
    pub fn slowlog_threshold(&self) -> Option<Duration> {
        Microseconds(self.slow_from.load(Ordering::Relaxed)).non_negative_duration()
    }

    pub fn slowlog_max_len(&self) -> usize {
        length(&self.slow_commands)
    }

    /// Returns `slowlog-entry-max-argc`, the maximum number of arguments in a slow log entry.
    pub fn slowlog_max_args(&self) -> usize {
        length(&self.slow_words)
    }

    /// Returns `slowlog-entry-max-string-len`, in bytes.
    pub fn slowlog_max_arg_len(&self) -> usize {
        length(&self.slow_word_length)
    }

    /// Returns `stream-node-max-entries`, the maximum number of entries in a stream block.
    #[inline]
    pub fn stream_node_max_entries(&self) -> usize {
        length(&self.block_entries)
    }

    /// Returns `stream-node-max-bytes`, the maximum size of a stream block.
    #[inline]
    pub fn stream_node_max_bytes(&self) -> usize {
        length(&self.block_length)
    }

    /// Returns `hll-sparse-max-bytes`, the maximum size of a sparse HyperLogLog.
    pub fn hll_sparse_max_bytes(&self) -> usize {
        length(&self.sparse_length)
    }

    pub fn serves_stale_data(&self) -> bool {
        self.serves_stale_data.load(Ordering::Relaxed)
    }

    /// Returns `latency-monitor-threshold`, or `None` if latency monitoring is disabled.
    #[inline]
    pub fn latency_monitor_threshold(&self) -> Option<Duration> {
        Milliseconds(self.delay_from.load(Ordering::Relaxed)).positive_duration()
    }

    /// Returns `script-memory-limit` in bytes, or 0 if the limit is derived from `memory`.
    pub fn script_memory_limit(&self) -> usize {
        length(&self.script_memory_limit)
    }

    /// Returns `busy-reply-threshold`, or `None` if it is disabled.
    pub fn busy_reply_threshold(&self) -> Option<Duration> {
        Milliseconds(self.busy_reply_threshold.load(Ordering::Relaxed)).positive_duration()
    }
}
