//! Lock-free histograms, and the log's sync and batch statistics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::WriteBatch;

/// Number of buckets in a [`Histogram`], whose bounds are the powers of two starting at 1.
pub const BUCKETS: usize = 40;

/// A lock-free histogram in which bucket `n` counts values that are at least 2^(n-1) and less than
/// 2^n.
#[derive(Debug)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum: AtomicU64::new(0) }
    }
}

impl Histogram {
    #[inline]
    pub fn record(&self, value: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records a value without atomic read-modify-write operations, so only one thread may call
    /// this on a given histogram.
    #[inline]
    pub fn record_single_writer(&self, value: u64) {
        self.record_many_single_writer(value, 1);
    }

    /// Records a value `times` times. Only one thread may call this on a given histogram.
    #[inline]
    pub fn record_many_single_writer(&self, value: u64, times: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        let bucket = &self.buckets[bucket.min(BUCKETS - 1)];
        bucket.store(bucket.load(Ordering::Relaxed) + times, Ordering::Relaxed);
        self.sum.store(self.sum.load(Ordering::Relaxed) + value * times, Ordering::Relaxed);
    }

    pub fn merge(&self, other: &Histogram) {
        for (sum, more) in self.buckets.iter().zip(other.bucket_counts()) {
            sum.fetch_add(more, Ordering::Relaxed);
        }
        self.sum.fetch_add(other.sum(), Ordering::Relaxed);
    }

    pub fn bucket_counts(&self) -> [u64; BUCKETS] {
        std::array::from_fn(|bucket| self.buckets[bucket].load(Ordering::Relaxed))
    }

    pub fn count(&self) -> u64 {
        self.bucket_counts().iter().sum()
    }

    pub fn sum(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }

    pub fn reset(&self) {
        self.buckets.iter().chain([&self.sum]).for_each(|n| n.store(0, Ordering::Relaxed));
    }
}

/// Statistics about the log's syncs and batches.
#[derive(Debug, Default)]
pub struct LogMetrics {
    /// Distribution of sync latencies, in microseconds.
    pub sync_micros: Histogram,
    /// Number of syncs that failed.
    pub failed_syncs: AtomicU64,
    /// Distribution of the number of operations per batch.
    pub batch_operations: Histogram,
    /// Distribution of batch sizes, in bytes.
    pub batch_bytes: Histogram,
}

impl LogMetrics {
    pub fn record_batch(&self, batch: &WriteBatch) {
        self.batch_operations.record(batch.len() as u64);
        self.batch_bytes.record(batch.bytes());
    }

    pub fn record_sync<T, E>(&self, elapsed: Duration, result: &Result<T, E>) {
        self.sync_micros.record(elapsed.as_micros() as u64);
        if result.is_err() {
            self.failed_syncs.fetch_add(1, Ordering::Relaxed);
        }
    }
}
