//! The cluster version, which determines the messages and storage formats that nodes may use. It
//! makes rolling upgrades reversible until they are finalized.
//!
//! ```text
//!  cluster version    1                          │ 2
//!  nodes              old ─▶ old and new ─▶ new ─┤ new
//!                      ◀─── can downgrade ───    finalized
//! ```
//!
//! Each release supports two cluster versions: its own and that of the previous release. A feature
//! that the previous release does not understand gets a constant in this module, and is enabled
//! only from that cluster version onward. There are no such features yet, because version 2 belongs
//! to the first release.
//!
//! # Invariant
//! - A cluster's version increases by one at a time and never decreases.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::topology::TopologyChange;

/// The topology setting that stores the cluster version. If it is absent, the version is 1.
pub(crate) const VERSION_SETTING: &str = "cluster-version";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    pub const FIRST: ClusterVersion = ClusterVersion(1);
    /// The newest cluster version that this release supports.
    pub const NEWEST: ClusterVersion = ClusterVersion(2);

    pub fn next(self) -> ClusterVersion {
        ClusterVersion(self.0.saturating_add(1))
    }

    /// Checks that a release with this version can run in a cluster whose version is `cluster`.
    ///
    /// # Errors
    /// Returns [`Error::ReleaseTooOld`] if the release is older than the cluster, or
    /// [`Error::ReleaseTooNew`] if it is more than one version ahead.
    pub fn check_compatible_with(self, cluster: ClusterVersion) -> Result<()> {
        match self {
            release if release < cluster => Err(Error::ReleaseTooOld { release, cluster }),
            release if release > cluster.next() => Err(Error::ReleaseTooNew { release, cluster }),
            _ => Ok(()),
        }
    }

    /// Returns the topology change that sets the cluster to this version.
    pub fn to_topology_change(self) -> TopologyChange {
        let value = (self > ClusterVersion::FIRST).then(|| self.to_string());
        TopologyChange::SetSetting { name: VERSION_SETTING.to_owned(), value }
    }
}

impl Default for ClusterVersion {
    fn default() -> ClusterVersion {
        ClusterVersion::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ClusterVersion {
    type Err = Error;

    fn from_str(text: &str) -> Result<ClusterVersion> {
        let version = text.parse().ok().map(ClusterVersion);
        version.filter(|version| *version >= ClusterVersion::FIRST).ok_or_else(|| Error::Text {
            what: "cluster version",
            text: text.chars().take(20).collect(),
            rule: "a number from 1 on",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_runs_in_clusters_of_its_own_version_and_of_the_one_before() {
        let runs_in = |cluster| ClusterVersion(3).check_compatible_with(ClusterVersion(cluster));
        assert!(matches!(runs_in(1), Err(Error::ReleaseTooNew { .. })));
        assert_eq!((runs_in(2), runs_in(3)), (Ok(()), Ok(())));
        assert!(matches!(runs_in(4), Err(Error::ReleaseTooOld { .. })));
    }
}
