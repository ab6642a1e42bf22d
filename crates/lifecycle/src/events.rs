//! The table of events. A feature joins the test with a row here.
//!
//! An event gets some commands, and sends them where they test it best: before a restart, or to the
//! Redis that we follow. After it, `World::check` compares our site with the model.

mod backups;
mod cluster;
mod following;
mod interruption;
mod memory;
mod migration;
mod operation;
mod volumes;

use crate::failure::Result;
use crate::settings::Configuration;
use crate::world::World;

type Action = fn(&mut World<'_>, &[String]) -> Result;

pub struct Event {
    pub name: &'static str,
    /// Conditions on the settings, such as `topology!=single`.
    pub needs: &'static [&'static str],
    pub action: Action,
    /// Whether the [filters](crate::filters) that only our site has must survive it.
    pub keeps_filters: bool,
}

const fn event(name: &'static str, needs: &'static [&'static str], action: Action) -> Event {
    Event { name, needs, action, keeps_filters: true }
}

const SINGLE: &[&str] = &["topology=single"];
const CLUSTER: &[&str] = &["topology!=single"];
const UNSHARDED: &[&str] = &["topology!=sharded"];

/// Only sends its commands. It begins each run, and is not counted in pairs.
pub static WRITE: Event = event("write", &[], |world, lines| world.write(lines));

pub static EVENTS: &[Event] = &[
    event("restart", &[], operation::restart),
    event("kill", &[], operation::kill),
    event("kill-during-writes", &[], interruption::kill_during_writes),
    event("failover", CLUSTER, operation::failover),
    event("sentinel-failover", &["topology=replicated"], cluster::sentinel_failover),
    event("recover", CLUSTER, cluster::recover),
    event("split", &["topology=sharded", "shards=growing"], cluster::split),
    event("compact", SINGLE, operation::compact),
    event("change-settings", &[], operation::change_settings),
    event("change-users", &[], operation::change_users),
    event("read-changes", &["changes-keep=yes", "topology!=sharded"], operation::read_changes),
    event("start-on-rdb", &[], volumes::start_on_rdb).without_filters(),
    event("start-on-aof", &[], volumes::start_on_aof).without_filters(),
    event("lend-volume", SINGLE, volumes::lend_volume).without_filters(),
    event("save", SINGLE, volumes::save).without_filters(),
    event("follow", &[], following::follow).without_filters(),
    event("follow-replica", &[], following::follow_replica).without_filters(),
    event("follow-dying-source", &[], following::follow_dying_source),
    event("follow-itself", &[], following::follow_itself),
    event("restart-while-following", &[], following::restart_while_following).without_filters(),
    event("kill-while-loading", &[], interruption::kill_while_loading).without_filters(),
    event("be-followed", UNSHARDED, following::be_followed).without_filters(),
    event("be-followed-by-chain", UNSHARDED, following::be_followed_by_chain).without_filters(),
    event("be-resumed", &["changes-keep=yes", "topology!=sharded"], following::be_resumed)
        .without_filters(),
    event("migrate", &[], migration::from_redis).without_filters(),
    event("migrate-from-us", UNSHARDED, migration::from_us),
    event("migrate-from-sentinel", &[], migration::from_sentinel).without_filters(),
    event("migrate-from-cluster", &[], migration::from_cluster).without_filters(),
    event("import-from-redis", &[], migration::import).without_filters(),
    event("export-jsonl", &[], backups::export_jsonl),
    event("export-rdb", &[], backups::export_rdb).without_filters(),
    event("backup-directory", SINGLE, backups::of_directory),
    event("bgsave-to", SINGLE, backups::bgsave_to),
    event("backup-hard-links", SINGLE, backups::by_hard_links),
    event("backup-server", &[], backups::of_server),
    event("roll-back", &[], backups::roll_back),
    event("roll-back-to-time", &["backup-to=yes"], backups::roll_back_to_time),
    event("restore-continuous", &["backup-to=yes"], backups::restore_continuous),
    event("lose-disk", &["backup-to=yes"], backups::lose_disk),
    event("compress", &["memory-budget=tiny"], memory::compress),
    event("churn", &["maxmemory!=none"], memory::churn),
    event("fit-limit", &["maxmemory!=none"], memory::fit_limit).without_filters(),
    event("exceed-limit", &["maxmemory!=none"], memory::exceed_limit).without_filters(),
];

impl Event {
    /// For an event in which a Redis replaces or loads our data, or in which keys are evicted.
    const fn without_filters(self) -> Event {
        Event { keeps_filters: false, ..self }
    }

    pub fn is_possible_with(&self, configuration: &Configuration) -> bool {
        self.needs.iter().all(|condition| configuration.has(condition))
    }
}

pub fn find(name: &str) -> std::result::Result<&'static Event, String> {
    let mut all = EVENTS.iter().chain([&WRITE]);
    all.find(|event| event.name == name).ok_or(format!("unknown event: {name}"))
}
