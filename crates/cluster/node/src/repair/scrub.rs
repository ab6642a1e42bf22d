//! Periodically reads all records, to detect corruption before a client encounters it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{CorruptContent, Scrub, ScrubFinding};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::corruption::{CorruptionReports, RepairCoordinator};
use crate::error::NodeError;
use crate::lifetime::ShutdownState;
use crate::tasks::run_blocking;

/// Number of bytes that one scrub step reads.
const STEP: u64 = 1 << 20;
/// Pause between consecutive scrub steps.
const MIN_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which the scrubber rereads its settings, and the delay before it retries a failed
/// scrub.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A scrub of all records, spread over the configured period.
struct Round {
    scrub: Scrub,
    total: u64,
    begun: Instant,
}

impl Round {
    fn begin(scrub: Scrub) -> Round {
        Round { total: scrub.remaining_bytes(), scrub, begun: Instant::now() }
    }
}

/// The background task that reads all records to detect corruption.
pub(crate) struct Scrubber {
    lifetime: Arc<ShutdownState>,
    context: NodeContext,
    repairs: Arc<RepairCoordinator>,
    corruption: Arc<CorruptionReports>,
    /// The periodic scrub in progress.
    round: Option<Round>,
}

impl Scrubber {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        context: &NodeContext,
        repairs: &Arc<RepairCoordinator>,
        corruption: &Arc<CorruptionReports>,
    ) -> Scrubber {
        Scrubber {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            repairs: Arc::clone(repairs),
            corruption: Arc::clone(corruption),
            round: None,
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.lifetime.is_stopping() {
            let period = self.context.host.policy().scrub_period;
            let scrubbed = tokio::select! {
                biased;
                () = self.lifetime.sleep_unless_stopping(RETRY_DELAY.min(period.unwrap_or(RETRY_DELAY))) => match period {
                    Some(period) => self.advance_round(period).await,
                    None => Ok(()),
                },
                () = self.repairs.wanted.notified() => self.scrub_all().await,
            };
            if let Err(error) = scrubbed {
                tracing::warn!(%error, "scrub failed");
            }
        }
    }

    /// Advances the periodic scrub until its progress matches the elapsed fraction of `period`.
    async fn advance_round(&mut self, period: Duration) -> Result<(), NodeError> {
        let mut now = match self.round.take() {
            Some(now) => now,
            None => Round::begin(self.context.store.begin_scrub()?),
        };
        let passed = now.begun.elapsed().as_secs_f64() / period.as_secs_f64();
        let due = (now.total as f64 * passed.min(1.0)) as u64;
        while now.total - now.scrub.remaining_bytes() < due && !self.lifetime.is_stopping() {
            now.scrub = self.scrub_step(now.scrub).await?;
            tokio::time::sleep(MIN_INTERVAL).await;
        }
        if passed < 1.0 {
            self.round = Some(now);
        }
        Ok(())
    }

    /// Reads all records as fast as possible.
    async fn scrub_all(&self) -> Result<(), NodeError> {
        let mut scrub = self.context.store.begin_scrub()?;
        while scrub.remaining_bytes() > 0 && !self.lifetime.is_stopping() {
            scrub = self.scrub_step(scrub).await?;
            tokio::time::sleep(MIN_INTERVAL).await;
        }
        Ok(())
    }

    async fn scrub_step(&self, mut scrub: Scrub) -> Result<Scrub, NodeError> {
        let store = self.context.store.clone();
        let before = scrub.remaining_bytes();
        let step = run_blocking("look for corruption", move || {
            let mut found = Vec::new();
            let again = scrub.clone();
            let mut walked = store.scrub(&mut scrub, STEP, |place| found.push(place));
            if walked.as_ref().is_err_and(aryavarth::Error::is_unreadable) {
                // Retry once, because a read error may be transient. Data that is unreadable twice
                // is considered lost.
                scrub = again;
                found.clear();
                walked = store.scrub(&mut scrub, STEP, |place| found.push(place));
            }
            (scrub, walked, found)
        });
        let (scrub, walked, found) = step.await?;
        self.repairs.counts.scrubbed.fetch_add(before - scrub.remaining_bytes(), Ordering::Relaxed);
        found.into_iter().for_each(|place| self.handle_corruption(place));
        if let Err(error) = walked {
            tracing::error!(%error, "part of the log is unreadable");
            // The keys in an unreadable region are unknown and cannot be repaired, so the node must
            // be replaced.
            if error.is_unreadable() {
                self.repairs.counts.found.fetch_add(1, Ordering::Relaxed);
                self.corruption.request_replacement(&error);
            }
        }
        Ok(scrub)
    }

    fn handle_corruption(&self, place: ScrubFinding) {
        match place.content {
            CorruptContent::Key(_) | CorruptContent::KeyIn(..) | CorruptContent::UnknownKey => {
                self.repairs.repair_now();
            }
            CorruptContent::SegmentHeader => {
                self.repairs.counts.found.fetch_add(1, Ordering::Relaxed);
                self.repairs.counts.repaired.fetch_add(1, Ordering::Relaxed);
                tracing::error!(
                    error = place.error.describe_without_advice(),
                    "corrupt segment header repaired"
                );
            }
            CorruptContent::Unused => {
                if self.corruption.schedule_quarantine(&place.error) {
                    self.repairs.counts.found.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(
                        error = place.error.describe_without_advice(),
                        "found a corrupt region that holds no live record"
                    );
                }
            }
        }
    }
}
