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
}

const fn event(name: &'static str, needs: &'static [&'static str], action: Action) -> Event {
    Event { name, needs, action }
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
    event("start-on-rdb", &[], volumes::start_on_rdb),
    event("start-on-aof", &[], volumes::start_on_aof),
    event("lend-volume", SINGLE, volumes::lend_volume),
    event("save", SINGLE, volumes::save),
    event("follow", &[], following::follow),
    event("follow-replica", &[], following::follow_replica),
    event("follow-dying-source", &[], following::follow_dying_source),
    event("follow-itself", &[], following::follow_itself),
    event("restart-while-following", &[], following::restart_while_following),
    event("kill-while-loading", &[], interruption::kill_while_loading),
    event("be-followed", UNSHARDED, following::be_followed),
    event("be-followed-by-chain", UNSHARDED, following::be_followed_by_chain),
    event("be-resumed", &["changes-keep=yes", "topology!=sharded"], following::be_resumed),
    event("migrate", &[], migration::from_redis),
    event("migrate-from-us", UNSHARDED, migration::from_us),
    event("migrate-from-sentinel", &[], migration::from_sentinel),
    event("migrate-from-cluster", &[], migration::from_cluster),
    event("import-from-redis", &[], migration::import),
    event("export-jsonl", &[], backups::export_jsonl),
    event("export-rdb", &[], backups::export_rdb),
    event("backup-directory", SINGLE, backups::of_directory),
    event("bgsave-to", SINGLE, backups::bgsave_to),
    event("backup-hard-links", SINGLE, backups::by_hard_links),
    event("backup-server", &[], backups::of_server),
    event("roll-back", &[], backups::roll_back),
    event("roll-back-to-time", &["backup-to=yes"], backups::roll_back_to_time),
    event("restore-continuous", &["backup-to=yes"], backups::restore_continuous),
    event("lose-disk", &["backup-to=yes"], backups::lose_disk),
    event("churn", &["maxmemory!=none"], memory::churn),
    event("fit-limit", &["maxmemory!=none"], memory::fit_limit),
    event("exceed-limit", &["maxmemory!=none"], memory::exceed_limit),
];

impl Event {
    pub fn is_possible_with(&self, configuration: &Configuration) -> bool {
        self.needs.iter().all(|condition| configuration.has(condition))
    }
}

pub fn find(name: &str) -> std::result::Result<&'static Event, String> {
    let mut all = EVENTS.iter().chain([&WRITE]);
    all.find(|event| event.name == name).ok_or(format!("unknown event: {name}"))
}
