//! How clients and operators see a cluster.
//!
//! A replicated server consists of the same two kinds of Raft groups as a sharded cluster: the meta
//! group, and one shard. Its operators should not have to know that, so messages call the shard
//! "the data" and the meta group "the member list", and they omit the routine events of the meta
//! group, such as its elections.
//!
//! Code that has access to a topology reads the mode from it. Code that writes log lines and error
//! messages often has no such access, so it uses [`Mode::for_current_process`]. The server binary
//! sets that mode when it initializes logging.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use crate::shards::{META_GROUP, ShardId};
use crate::topology::TopologyChange;

static MODE_OF_PROCESS: OnceLock<Mode> = OnceLock::new();

/// Name of the topology setting that marks a cluster as a replicated server.
pub(crate) const REPLICATED_SETTING: &str = "replicated";

/// Whether a cluster presents itself to clients as a Redis Cluster or as a single server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Behaves like Redis Cluster: keys hash to slots, which are distributed across shards.
    #[default]
    Sharded,
    /// Behaves like a single Redis: one shard holds all keys and is never split.
    Replicated,
}

impl Mode {
    /// Returns the mode that determines the wording of this process's logs and errors. Defaults to
    /// `Sharded`.
    pub fn for_current_process() -> Mode {
        MODE_OF_PROCESS.get().copied().unwrap_or_default()
    }

    /// Sets the result of [`for_current_process`](Mode::for_current_process). Only the first call
    /// has an effect.
    pub fn set_for_process(self) {
        MODE_OF_PROCESS.get_or_init(|| self);
    }

    /// Returns either `sharded` or `replicated`, depending on the mode.
    pub fn select_by_mode<T>(self, sharded: T, replicated: T) -> T {
        match self {
            Mode::Sharded => sharded,
            Mode::Replicated => replicated,
        }
    }

    /// Returns the name to use for a group in messages to operators.
    pub fn group_display_name(self, shard: ShardId) -> String {
        match (self, shard) {
            (Mode::Sharded, _) => format!("shard {shard}"),
            (Mode::Replicated, META_GROUP) => "the member list".to_owned(),
            (Mode::Replicated, _) => "the data".to_owned(),
        }
    }

    /// Returns whether a Raft group's leader, replicas and routine events are shown to operators.
    pub fn is_group_visible(self, shard: ShardId) -> bool {
        self == Mode::Sharded || shard != META_GROUP
    }

    /// Returns the topology change that switches a cluster to this mode.
    pub fn to_topology_change(self) -> TopologyChange {
        let value = (self == Mode::Replicated).then(|| "yes".to_owned());
        TopologyChange::SetSetting { name: REPLICATED_SETTING.to_owned(), value }
    }
}

/// Returns the [name](Mode::group_display_name) by which this process refers to a group in log
/// messages and errors.
pub fn group_name(shard: ShardId) -> String {
    Mode::for_current_process().group_display_name(shard)
}

/// Logs a `tracing` event about a group, as in
/// `log_group!(WARN, shard, %error, "replica not opened")`.
///
/// In a sharded cluster, the event gets a `shard` field. On a replicated server, events about the
/// data group get no extra field, while events about the meta group get `about="the member list"`
/// and are logged at `DEBUG` instead of `INFO`.
#[macro_export]
macro_rules! log_group {
    ($level:ident, $shard:expr, $($event:tt)+) => {{
        use ::tracing::{Level, event};
        let shard: $crate::ShardId = $shard;
        let mode = $crate::Mode::for_current_process();
        if mode == $crate::Mode::Sharded {
            event!(Level::$level, %shard, $($event)+)
        } else if mode.is_group_visible(shard) {
            event!(Level::$level, $($event)+)
        } else if matches!(Level::$level, Level::INFO) {
            event!(Level::DEBUG, about = mode.group_display_name(shard), $($event)+)
        } else {
            event!(Level::$level, about = mode.group_display_name(shard), $($event)+)
        }
    }};
}
