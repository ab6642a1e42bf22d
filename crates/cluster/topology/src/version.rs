//! The cluster version: which messages and stored data the nodes of a cluster may use.
//!
//! ```text
//!  cluster version    1                          │ 2
//!  nodes              old ─▶ old and new ─▶ new ─┤ new
//!                      ◀──── can go back ────    finalized
//! ```
//!
//! A release supports two cluster versions: its own, and that of the release before it. A feature that the
//! older release does not understand gets a constant here, and is used only from that cluster version on.
//! There is none yet: version 2 is that of the first release.
//!
//! # Invariant
//! - The version of a cluster rises by one at a time, and never falls.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::topology::Change;

/// The setting of the topology that has the cluster version. Without it, the version is the first.
pub(crate) const VERSION_SETTING: &str = "cluster-version";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    pub const FIRST: ClusterVersion = ClusterVersion(1);
    /// The version of this release.
    pub const NEWEST: ClusterVersion = ClusterVersion(2);

    pub fn next(self) -> ClusterVersion {
        ClusterVersion(self.0.saturating_add(1))
    }

    /// Checks that a release with this version can run in a cluster with the version `cluster`.
    ///
    /// # Errors
    /// [`Error::ReleaseTooOld`], [`Error::ReleaseTooNew`].
    pub fn check_runs_in(self, cluster: ClusterVersion) -> Result<()> {
        match self {
            release if release < cluster => Err(Error::ReleaseTooOld { release, cluster }),
            release if release > cluster.next() => Err(Error::ReleaseTooNew { release, cluster }),
            _ => Ok(()),
        }
    }

    /// The change that gives a topology this version.
    pub fn change(self) -> Change {
        let value = (self > ClusterVersion::FIRST).then(|| self.to_string());
        Change::SetSetting { name: VERSION_SETTING.to_owned(), value }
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
        let runs_in = |cluster| ClusterVersion(3).check_runs_in(ClusterVersion(cluster));
        assert!(matches!(runs_in(1), Err(Error::ReleaseTooNew { .. })));
        assert_eq!((runs_in(2), runs_in(3)), (Ok(()), Ok(())));
        assert!(matches!(runs_in(4), Err(Error::ReleaseTooOld { .. })));
    }
}
