//! Measures the size and load of the shards that this node leads. The node reports these
//! measurements in its heartbeats.
//!
//! ```text
//!  commands ─▶ a counter for each range ──┬─▶ Usage of each shard ─▶ heartbeat ─▶ reconciler
//!  records ──▶ a sample (`sizes.rs`) ─────┘
//! ```
//!
//! Size and load are tracked per slot range rather than per shard, so the measurements remain valid
//! after a split.

mod sizes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Sequence;
use aryavarth_replication::Node;
use aryavarth_topology::{Measurement, Mode, ShardId, ShardMap, Topology, Usage, Usages};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::sizes::SizeEstimates;
use crate::context::NodeContext;
use crate::idle_watch::IdleScanTracker;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::tasks::run_blocking;

/// Maximum interval between load measurements.
const INTERVAL: Duration = Duration::from_secs(2);
/// The ratio of the pause after sampling records to the time that the sampling took. The pause is
/// capped at `LONGEST_PAUSE`.
const PAUSE_FACTOR: u32 = 100;
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// The margin of error reported with each measurement, in standard deviations.
const DEVIATIONS: f64 = 3.0;

/// The background task that measures the size and load of shards.
pub(crate) struct UsageMeter {
    lifetime: Arc<ShutdownState>,
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    usages: Arc<Mutex<Usages>>,
    sizes: SizeEstimates,
    /// The store's last sequence number, its live bytes, and the list of local shards, as of the
    /// previous sample. Sampling is skipped while they are unchanged.
    sampled: Option<(Sequence, u64, Vec<ShardId>)>,
    next_sample: Instant,
    idle: IdleScanTracker<(u64, Sequence, u64)>,
    /// The shards that this node led at the last measurement, with their terms.
    terms: BTreeMap<ShardId, u64>,
    measured: Instant,
}

impl UsageMeter {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        usages: &Arc<Mutex<Usages>>,
    ) -> UsageMeter {
        UsageMeter {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            usages: Arc::clone(usages),
            sizes: SizeEstimates::default(),
            sampled: None,
            next_sample: Instant::now(),
            idle: IdleScanTracker::default(),
            terms: BTreeMap::new(),
            measured: Instant::now(),
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.lifetime.is_stopping() && self.context.options.mode == Mode::Sharded {
            if let Some(topology) = self.knowledge.topology() {
                self.sample(&topology).await;
                self.measure(topology.shards());
            }
            let policy = self.context.host.policy();
            self.lifetime.sleep_unless_stopping(policy.sample_interval.min(INTERVAL)).await;
        }
    }

    /// Samples the records to estimate shard sizes, if a sample is due and the store has changed.
    async fn sample(&mut self, topology: &Topology) {
        let map = topology.shards();
        let begun = Instant::now();
        let store = &self.context.store;
        let inputs = || (topology.epoch().0, store.last_version(), store.live_bytes());
        if begun < self.next_sample || !self.idle.is_due(&self.node, inputs()) {
            return;
        }
        let is_complete = |shard: &ShardId| {
            let local = self.context.shards.get(*shard);
            topology
                .replicas(*shard)
                .is_some_and(|group| group.voters.contains(&self.knowledge.id()))
                && local.group().is_some_and(|group| group.last_applied().is_some())
                && !local.is_receiving_snapshot()
        };
        let held: Vec<ShardId> = map.shards().filter(is_complete).collect();
        let state = Some((store.last_version(), store.live_bytes(), held.clone()));
        if state == self.sampled {
            return;
        }
        let store = store.clone();
        let lifetime = Arc::clone(&self.lifetime);
        let sample = move || SizeEstimates::sample(&store, map, &held, &|| lifetime.is_stopping());
        match run_blocking("measure the shards", sample).await.and_then(|sizes| Ok(sizes?)) {
            Ok(sizes) => (self.sizes, self.sampled) = (sizes, state),
            Err(error) => tracing::debug!(%error, "sizes of shards not measured"),
        }
        self.next_sample = Instant::now() + (begun.elapsed() * PAUSE_FACTOR).min(LONGEST_PAUSE);
    }

    fn measure(&mut self, map: ShardMap) {
        let shards = &self.context.shards;
        let seconds = std::mem::replace(&mut self.measured, Instant::now()).elapsed().as_secs_f64();
        let rate = |count: f64| (count / seconds).round() as u64;
        let terms_before = std::mem::take(&mut self.terms);
        let usages = map.shards().filter_map(|shard| {
            let term = shards.get(shard).lease()?.term.0;
            self.terms.insert(shard, term);
            let counts =
                map.slot_range_ids(shard)?.map(|range| shards.take_command_count(range) as f64);
            let (total, peak) = counts.fold((0.0, 0.0), |(sum, peak), it| (sum + it, it.max(peak)));
            // Do not report a load for the first measurement interval of a term, because a new
            // leader has seen only some of the commands in that interval.
            let load = (terms_before.get(&shard) == Some(&term)).then(|| Measurement {
                total: rate(total),
                peak: rate(peak),
                error: rate(DEVIATIONS * f64::sqrt(total)),
            });
            Some((
                shard,
                Usage {
                    width: map.slot_range_count(shard),
                    bytes: self.sizes.shard_size(map, shard),
                    load,
                },
            ))
        });
        *self.usages.lock() = usages.collect();
    }
}
