//! Metrics for the reply latency that clients observe.

use std::fmt;

use aryavarth_connections::stats::{Stats, TimedRequestKind};
use prometheus_client::encoding::NoLabelSet;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use super::{NANOSECONDS, Page};

pub(super) fn write_latency_metrics(page: &mut Page<'_>, stats: &Stats) -> fmt::Result {
    let mut family = page.describe(
        "aryavarth_request_duration",
        "Time from reading a request until its reply may be sent, with the wait for the disk or a majority",
        Some(&Unit::Seconds),
        MetricType::Histogram,
    )?;
    for (name, kind) in [("read", TimedRequestKind::Read), ("write", TimedRequestKind::Write)] {
        let waits = stats.reply_latencies(kind);
        let labels = [("kind", name)];
        let sum = waits.sum() as f64 * NANOSECONDS.scale;
        let buckets = NANOSECONDS.buckets(&waits.bucket_counts());
        let mut one = family.encode_family(&labels)?;
        one.encode_histogram::<NoLabelSet>(sum, waits.count(), &buckets, None)?;
    }
    Ok(())
}
