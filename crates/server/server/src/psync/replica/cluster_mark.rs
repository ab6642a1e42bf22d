//! Records a cluster's replication source as a marker in the topology, which is distributed to all
//! nodes.

use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::Clustered;
use aryavarth_topology::reserved::REPLICA_OF_SETTING;

use super::{Following, Source};
use crate::proxy::replicated::SHARD;
use crate::topology_settings;

/// Number of attempts to update the marker, which the replicating node and an operator may change
/// concurrently.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterMark {
    pub source: Source,
    pub pace: Pace,
}

/// How well the replicating node is keeping up with the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Replication is lagging, so no key may expire.
    Behind,
    CaughtUp,
    /// `REPLICAOF NO ONE` has been sent, and the replicating node is still applying its last
    /// commands.
    Ending,
}

const WORDS: [(Pace, &str); 3] =
    [(Pace::Behind, "behind"), (Pace::CaughtUp, "caught-up"), (Pace::Ending, "ending")];

impl ClusterMark {
    /// Reads the cluster's replication marker, or returns `None` if the cluster is not replicating
    /// from a source.
    pub fn of(cluster: &Clustered) -> Option<ClusterMark> {
        ClusterMark::parse(&topology_settings::get(cluster, REPLICA_OF_SETTING)?)
    }

    fn parse(text: &str) -> Option<ClusterMark> {
        let word = text.lines().find_map(|line| line.strip_prefix("pace "))?;
        let (pace, _) = WORDS.into_iter().find(|(_, known)| *known == word)?;
        let source = text.lines().find_map(|line| line.strip_prefix("source "))?;
        Some(ClusterMark { source: Source::parse(source)?, pace })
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
pub(super) fn update(
    cluster: &Clustered,
    change: impl Fn(Option<ClusterMark>) -> Result<Option<ClusterMark>, CommandError>,
) -> CommandResult {
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS {
        let old = topology_settings::get(cluster, REPLICA_OF_SETTING);
        let new = change(old.as_deref().and_then(ClusterMark::parse))?.map(|it| it.text());
        outcome = topology_settings::replace(cluster, REPLICA_OF_SETTING, old, new);
        if outcome.is_ok() {
            break;
        }
        std::thread::sleep(RETRY_DELAY);
    }
    outcome
}

/// Returns whether this node holds the lease of shard 1 in `term`, which guarantees that no other
/// node is replicating from the source.
pub(super) fn leads(cluster: &Clustered, term: Option<Term>) -> bool {
    cluster.shards.of(SHARD).lease().is_some_and(|lease| Some(lease.term) == term)
}

/// Returns whether the cluster is still replicating from this source through this node.
pub(super) fn is_followed(cluster: &Clustered, following: &Following) -> bool {
    let is_wanted =
        |mark: ClusterMark| mark.source == following.source && mark.pace != Pace::Ending;
    ClusterMark::of(cluster).is_some_and(is_wanted) && leads(cluster, following.term)
}
