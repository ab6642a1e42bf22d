//! The table of lifecycle events. To include a feature in the test, add a row here.
//!
//! Each event receives a batch of commands and sends them wherever they exercise it best, such as
//! just before a restart, or to the Redis that the site is replicating from. Afterwards,
//! `TestEnvironment::check` compares the site with the model.

mod backups;
mod cluster;
mod containment;
mod corruption;
mod following;
mod index_files;
mod interruption;
mod memory;
mod migration;
mod operation;
mod volumes;

use crate::failure::Result;
use crate::settings::Configuration;
use crate::world::TestEnvironment;

type Action = fn(&mut TestEnvironment<'_>, &[String]) -> Result;

pub struct Event {
    pub name: &'static str,
    /// Conditions that the settings must meet for the event to be possible, such as
    /// `topology!=single`.
    pub needs: &'static [&'static str],
    pub action: Action,
    pub own_keys: UnmodeledKeyPolicy,
    /// Whether CI's fixed seeds may pick this event when `--event` is not given. Enabling this for
    /// another event would change every seed's script, including the scripts that have found bugs.
    /// Add the event to a file in `scripts/` instead, all of which CI replays in its default tier.
    pub is_in_fixed_seeds: bool,
}

/// How an event affects the [filters](crate::filters) and [documents](crate::indexes) that exist
/// only on the site under test and not in the model.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UnmodeledKeyPolicy {
    Kept,
    /// Only the search documents are kept, because the memory limit leaves no room for the Bloom
    /// filters.
    OnlyDocuments,
    /// The Bloom filters are removed, and the eviction policy may remove search documents.
    Evictable,
    /// The Bloom filters and search documents are both lost, because the data passes through a
    /// Redis server.
    Lost,
}

const fn event(name: &'static str, needs: &'static [&'static str], action: Action) -> Event {
    Event { name, needs, action, own_keys: UnmodeledKeyPolicy::Kept, is_in_fixed_seeds: true }
}

const SINGLE: &[&str] = &["topology=single"];
const CLUSTER: &[&str] = &["topology!=single"];
const FILED: &[&str] = &["search-buffer=tiny"];
const UNSHARDED: &[&str] = &["topology!=sharded"];

/// An event that only sends its commands. It is the first step of every run and does not count
/// towards pair coverage.
pub static WRITE: Event = event("write", &[], |world, lines| world.write(lines));

pub static EVENTS: &[Event] = &[
    event("restart", &[], operation::restart),
    event("kill", &[], operation::kill),
    event("kill-during-writes", &[], interruption::kill_during_writes),
    event("failover", CLUSTER, operation::failover),
    event("sentinel-failover", &["topology=replicated"], cluster::sentinel_failover),
    event("recover", CLUSTER, cluster::recover_from_quorum_loss),
    event("fork", CLUSTER, cluster::fork_cluster),
    event("flip-bits", CLUSTER, corruption::flip_bits),
    event("split", &["topology=sharded", "shards=growing"], cluster::split_shard),
    event("compact", SINGLE, operation::compact),
    event("contain-panics", &[], containment::inject_panics),
    event("pause-indexing", &[], containment::pause_indexing),
    event("remove-index-files", FILED, index_files::remove_index_files),
    event("corrupt-index-files", FILED, index_files::corrupt),
    event("put-back-index-files", FILED, index_files::restore_stale_files),
    event("fill-index-disk", FILED, index_files::fill_disk),
    // This event requires backups to be disabled, because a backup would still contain the writes
    // that the event discards.
    event(
        "lose-log-below-index",
        &["search-buffer=tiny", "topology=single", "backup-to=no"],
        index_files::install_index_ahead_of_log,
    ),
    event(
        "snapshot-below-index",
        &["search-buffer=tiny", "topology=replicated"],
        index_files::install_snapshot_over_old_index,
    ),
    event("change-settings", &[], operation::change_settings),
    event("change-users", &[], operation::change_users),
    event("read-changes", &["changes-keep=yes", "topology!=sharded"], operation::read_changes),
    event("start-on-rdb", &[], volumes::start_from_rdb).with(UnmodeledKeyPolicy::Lost),
    event("start-on-aof", &[], volumes::start_from_aof).with(UnmodeledKeyPolicy::Lost),
    event("lend-volume", SINGLE, volumes::run_redis_on_data_dir).with(UnmodeledKeyPolicy::Lost),
    event("save", SINGLE, volumes::check_redis_loads_saved_rdb).with(UnmodeledKeyPolicy::Lost),
    event("put-back-rdb", SINGLE, volumes::restore_earlier_rdb),
    event("follow", &[], following::replicate_from_redis).with(UnmodeledKeyPolicy::Lost),
    event("follow-replica", &[], following::replicate_from_replica).with(UnmodeledKeyPolicy::Lost),
    event("follow-dying-source", &[], following::kill_source_during_sync),
    event("follow-itself", &[], following::replicate_from_self),
    event("restart-while-following", &[], following::restart_while_replicating)
        .with(UnmodeledKeyPolicy::Lost),
    event("kill-while-loading", &[], interruption::kill_while_loading)
        .with(UnmodeledKeyPolicy::Lost),
    event("be-followed", UNSHARDED, following::replicate_to_redis).with(UnmodeledKeyPolicy::Lost),
    event("be-followed-by-chain", UNSHARDED, following::replicate_through_chain)
        .with(UnmodeledKeyPolicy::Lost),
    event(
        "be-resumed",
        &["changes-keep=yes", "topology!=sharded"],
        following::resume_redis_replica,
    )
    .with(UnmodeledKeyPolicy::Lost),
    event("migrate", &[], migration::migrate_from_redis).with(UnmodeledKeyPolicy::Lost),
    event("migrate-from-us", UNSHARDED, migration::migrate_from_aryavarth),
    event("migrate-from-sentinel", &[], migration::migrate_from_sentinel)
        .with(UnmodeledKeyPolicy::Lost),
    event("migrate-from-cluster", &[], migration::migrate_from_cluster)
        .with(UnmodeledKeyPolicy::Lost),
    event("import-from-redis", &[], migration::import).with(UnmodeledKeyPolicy::Lost),
    event("export-jsonl", &[], backups::export_jsonl),
    event("export-rdb", &[], backups::export_rdb).with(UnmodeledKeyPolicy::Lost),
    event("backup-directory", SINGLE, backups::back_up_directory),
    event("bgsave-to", SINGLE, backups::back_up_with_bgsave),
    event("backup-hard-links", SINGLE, backups::back_up_with_hard_links),
    event("backup-server", &[], backups::back_up_server),
    event("roll-back", &[], backups::roll_back),
    event("roll-back-to-time", &["backup-to=yes"], backups::roll_back_to_time),
    event("restore-continuous", &["backup-to=yes"], backups::restore_continuous_backup),
    event("lose-disk", &["backup-to=yes"], backups::simulate_disk_loss),
    event("compress", &["memory-budget=tiny"], memory::trigger_compression),
    event("churn", &["maxmemory!=none"], memory::write_and_delete_keys),
    event("fit-limit", &["maxmemory!=none"], memory::check_data_fits_maxmemory)
        .with(UnmodeledKeyPolicy::OnlyDocuments),
    event("exceed-limit", &["maxmemory!=none"], memory::exceed_maxmemory)
        .with(UnmodeledKeyPolicy::Evictable),
    event("fail-save", UNSHARDED, volumes::inject_save_failure)
        .with(UnmodeledKeyPolicy::Lost)
        .not_in_fixed_seeds(),
    event("restore-invalid", &[], backups::check_invalid_restore_is_rejected).not_in_fixed_seeds(),
    // This event needs Redis 8.8 as its model, because that is the version whose rules apply to
    // transactions when `maxmemory` is exceeded.
    event(
        "consume-above-limit",
        &["maxmemory=none", "model=redis-8.8"],
        memory::run_commands_above_maxmemory,
    )
    .not_in_fixed_seeds(),
];

impl Event {
    const fn with(self, own_keys: UnmodeledKeyPolicy) -> Event {
        Event { own_keys, ..self }
    }

    const fn not_in_fixed_seeds(self) -> Event {
        Event { is_in_fixed_seeds: false, ..self }
    }

    pub fn is_compatible_with(&self, configuration: &Configuration) -> bool {
        self.needs.iter().all(|condition| configuration.satisfies(condition))
    }
}

pub fn find(name: &str) -> std::result::Result<&'static Event, String> {
    let mut all = EVENTS.iter().chain([&WRITE]);
    all.find(|event| event.name == name).ok_or(format!("unknown event: {name}"))
}
