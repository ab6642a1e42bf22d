//! Records a cluster's replication source as a marker in the topology, which is distributed to all
//! nodes.

use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::ClusterHandle;
use aryavarth_topology::reserved::REPLICA_OF_SETTING;

use super::{ReplicaOfAddress, SourceState};
use crate::proxy::replicated::SHARD;
use crate::topology_settings;

/// Number of attempts to update the marker, which the replicating node and an operator may change
/// concurrently.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplicaOfMarker {
    pub source: ReplicaOfAddress,
    pub pace: CatchUpState,
}

/// How well the replicating node is keeping up with the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUpState {
    /// Replication is lagging, so no key may expire.
    Behind,
    CaughtUp,
    /// `REPLICAOF NO ONE` has been sent, and the replicating node is still applying its last
    /// commands.
    Ending,
}

const WORDS: [(CatchUpState, &str); 3] = [
    (CatchUpState::Behind, "behind"),
    (CatchUpState::CaughtUp, "caught-up"),
    (CatchUpState::Ending, "ending"),
];

impl ReplicaOfMarker {
    /// Reads the cluster's replication marker, or returns `None` if the cluster is not replicating
    /// from a source.
    pub fn from_cluster(cluster: &ClusterHandle) -> Option<ReplicaOfMarker> {
        ReplicaOfMarker::parse(&topology_settings::get(cluster, REPLICA_OF_SETTING)?)
    }

    fn parse(text: &str) -> Option<ReplicaOfMarker> {
        let word = text.lines().find_map(|line| line.strip_prefix("pace "))?;
        let (pace, _) = WORDS.into_iter().find(|(_, known)| *known == word)?;
        let source = text.lines().find_map(|line| line.strip_prefix("source "))?;
        Some(ReplicaOfMarker { source: ReplicaOfAddress::parse(source)?, pace })
    }

    fn text(&self) -> String {
        let word = WORDS.iter().find(|(pace, _)| *pace == self.pace).map_or("", |(_, word)| word);
        format!("source {} {}\npace {word}\n", self.source.host, self.source.port)
    }
}

/// Replaces the marker with the result of `change`, and blocks until the update is visible on this
/// node.
///
/// # Errors
/// Fails if `change` fails or the cluster has no quorum.
pub(super) fn update_replicaof_marker(
    cluster: &ClusterHandle,
    change: impl Fn(Option<ReplicaOfMarker>) -> Result<Option<ReplicaOfMarker>, CommandError>,
) -> CommandResult {
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS {
        let old = topology_settings::get(cluster, REPLICA_OF_SETTING);
        let new = change(old.as_deref().and_then(ReplicaOfMarker::parse))?.map(|it| it.text());
        outcome = topology_settings::compare_and_swap(cluster, REPLICA_OF_SETTING, old, new);
        if outcome.is_ok() {
            break;
        }
        std::thread::sleep(RETRY_DELAY);
    }
    outcome
}

/// Returns whether this node holds the lease of shard 1 in `term`, which guarantees that no other
/// node is replicating from the source.
pub(super) fn is_first_shard_leader(cluster: &ClusterHandle, term: Option<Term>) -> bool {
    cluster.shards.get(SHARD).lease().is_some_and(|lease| Some(lease.term) == term)
}

/// Returns whether the cluster is still replicating from this source through this node.
pub(super) fn is_replicating_from(cluster: &ClusterHandle, source: &SourceState) -> bool {
    let is_wanted =
        |mark: ReplicaOfMarker| mark.source == source.source && mark.pace != CatchUpState::Ending;
    ReplicaOfMarker::from_cluster(cluster).is_some_and(is_wanted)
        && is_first_shard_leader(cluster, source.term)
}
