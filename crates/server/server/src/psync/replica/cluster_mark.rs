//! What a cluster follows: a mark in its topology, which all nodes get.

use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::Clustered;
use aryavarth_topology::reserved::REPLICA_OF_SETTING;

use super::{Following, Source};
use crate::proxy::replicated::SHARD;
use crate::topology_settings;

/// Number of attempts to change the mark. The node that follows and an operator may do so at once.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterMark {
    pub source: Source,
    pub pace: Pace,
}

/// How the node that follows the source keeps up with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// No key may expire.
    Behind,
    CaughtUp,
    /// After `REPLICAOF NO ONE`, until that node has applied its last commands.
    Ending,
}

const WORDS: [(Pace, &str); 3] =
    [(Pace::Behind, "behind"), (Pace::CaughtUp, "caught-up"), (Pace::Ending, "ending")];

impl ClusterMark {
    /// `None` unless the cluster follows a source.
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

/// Replaces the mark by what `change` makes of it. Blocks until this node knows the new one.
///
/// # Errors
/// That of `change`, or if the cluster has no majority.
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

/// Whether this node has the lease of shard 1 in this term. No other node follows the source then.
pub(super) fn leads(cluster: &Clustered, term: Option<Term>) -> bool {
    cluster.shards.of(SHARD).lease().is_some_and(|lease| Some(lease.term) == term)
}

/// Whether the cluster still follows this source by way of this node.
pub(super) fn is_followed(cluster: &Clustered, following: &Following) -> bool {
    let is_wanted =
        |mark: ClusterMark| mark.source == following.source && mark.pace != Pace::Ending;
    ClusterMark::of(cluster).is_some_and(is_wanted) && leads(cluster, following.term)
}
