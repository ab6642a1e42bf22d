//! Attributes heap memory to the jobs that belong to no request, such as saves and loads.
//!
//! A job works in steps, such as writing one key or parsing one piece of a file, and each step
//! frees its memory or passes it to a bounded queue. A [`JobStep`] measures how far the thread's
//! heap grows during one step. Measuring the job as a whole would be wrong, because buffers that
//! another thread frees would appear to accumulate.

use std::sync::atomic::{AtomicU64, Ordering};

use super::meter::PeakMeter;

/// The owner of the memory that a background job allocates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkJob {
    Save,
    AofRewrite,
    Backup,
    /// Sending an RDB file to a client that is not a replica.
    Export,
    /// Loading RDB or append-only files.
    Load,
    SyncSend,
    SyncReceive,
    RaftSnapshotSend,
    RaftSnapshotReceive,
}

static PEAKS: [AtomicU64; BulkJob::ALL.len()] = [const { AtomicU64::new(0) }; BulkJob::ALL.len()];

impl BulkJob {
    pub const ALL: [BulkJob; 9] = [
        BulkJob::Save,
        BulkJob::AofRewrite,
        BulkJob::Backup,
        BulkJob::Export,
        BulkJob::Load,
        BulkJob::SyncSend,
        BulkJob::SyncReceive,
        BulkJob::RaftSnapshotSend,
        BulkJob::RaftSnapshotReceive,
    ];

    /// Returns the name under which the job is reported to operators.
    pub fn name(self) -> &'static str {
        match self {
            BulkJob::Save => "save",
            BulkJob::AofRewrite => "aof_rewrite",
            BulkJob::Backup => "backup",
            BulkJob::Export => "export",
            BulkJob::Load => "load",
            BulkJob::SyncSend => "sync_send",
            BulkJob::SyncReceive => "sync_receive",
            BulkJob::RaftSnapshotSend => "raft_snapshot_send",
            BulkJob::RaftSnapshotReceive => "raft_snapshot_receive",
        }
    }

    /// Attributes this thread's allocations to the job until the result is dropped.
    pub fn begin_step(self) -> JobStep {
        JobStep { job: self, meter: PeakMeter::start() }
    }

    /// Returns the most memory that a finished step of this job has used in this process, in bytes.
    pub fn peak_bytes(self) -> u64 {
        PEAKS[self as usize].load(Ordering::Relaxed)
    }
}

/// Measures one step of a [`BulkJob`], and records its peak memory when it is dropped.
#[must_use]
pub struct JobStep {
    job: BulkJob,
    meter: PeakMeter,
}

impl JobStep {
    /// Records the current step and begins the next one.
    pub fn advance(&mut self) {
        let bytes = self.meter.take_peak_bytes() as u64;
        if bytes > self.job.peak_bytes() {
            PEAKS[self.job as usize].fetch_max(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for JobStep {
    fn drop(&mut self) {
        self.advance();
    }
}

#[cfg(test)]
mod tests {
    use super::super::meter::{record_allocation, record_growth};
    use super::*;

    #[test]
    fn a_job_reports_the_peak_of_its_largest_step() {
        let mut step = BulkJob::Export.begin_step();
        record_growth(5 << 20);
        record_allocation(-(3 << 20));
        step.advance();
        record_growth(4 << 20);
        drop(step);
        assert_eq!(BulkJob::Export.peak_bytes() >> 20, 5);
        assert_eq!(BulkJob::Save.peak_bytes(), 0);
    }
}
