//! How clients see a cluster.

use serde::{Deserialize, Serialize};

use crate::topology::Change;

/// The setting of the topology that marks a replicated server.
pub(crate) const REPLICATED_SETTING: &str = "replicated";

/// How clients see a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// As a Redis Cluster: keys have slots, and the slots are spread over shards.
    #[default]
    Sharded,
    /// As a single Redis: one shard has all keys, and is never split.
    Replicated,
}

impl Mode {
    /// The change that gives a topology this mode.
    pub fn change(self) -> Change {
        let value = (self == Mode::Replicated).then(|| "yes".to_owned());
        Change::SetSetting { name: REPLICATED_SETTING.to_owned(), value }
    }
}
