//! Preflight checks that find data the target cannot accept, before anything is changed.

use aryavarth_resp::{ErrorReason, Value, cmd};
use aryavarth_topology::Mode;
use aryavarth_types::suggestions;
use aryavarth_types::types::ValueType;
use indicatif::HumanBytes;

use super::indexes;
use super::losses::{self, EXAMPLES};
use super::servers::{Master, MigrationSource, MigrationTarget, get_numeric_setting};
use crate::arguments::MigrateArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{OutputStyle, pluralize};
use crate::progress::{Progress, Unit};
use crate::remote::{
    CommandAccess, KeyFilter, KeyScanner, ServerConnection, list_search_index_names,
    unexpected_reply_error,
};

/// Keys in error messages are truncated to this many bytes.
const MAX_KEY_BYTES_SHOWN: usize = 60;
/// The reply to `TYPE` for a missing key.
const NO_TYPE: &str = "none";

/// Runs the preflight checks, and returns the number of keys that can be migrated.
pub(super) fn run(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
    arguments: &MigrateArgs,
    style: OutputStyle,
) -> Result<u64> {
    check_target(source, target, arguments)?;
    warn_of_size(source, target, style);
    if target.mode == Some(Mode::Sharded) && !source.is_cluster() {
        let text = "the new server has shards: it cannot follow commands with keys in several, such as RENAME";
        warn(style, Exit::Refused, text);
    }
    let databases = get_numeric_setting(&mut target.link, "databases")?.unwrap_or(u64::MAX);
    let used = || source.masters.iter().flat_map(|master| master.info.databases());
    if let Some((number, _)) = used().find(|(number, _)| *number >= databases) {
        let text =
            format!("the old server uses database {number}, and the new one has {databases}");
        return Err(Failure::new(Exit::Input, text)
            .with_hint_if_exit_code(Exit::Input, "raise `databases`"));
    }
    let total = used().map(|(_, keys)| keys).sum();
    let mut search = KeySearch {
        longest_key: get_numeric_setting(&mut target.link, "max-key-length")?.unwrap_or(u64::MAX),
        progress: Progress::new("checking", Unit::Entries),
        seen: 0,
        total,
        refused: 0,
        examples: Vec::new(),
    };
    for Master { link, info } in &mut source.masters {
        for (database, _) in info.databases() {
            link.select(database)?;
            search.check_database(link, database)?;
        }
    }
    let refused = search.refused;
    let examples = search.examples.join("; ");
    drop(search);
    losses::warn_if_settings_differ(source, target, style)?;
    let keys = (refused > 0).then(|| format!("{} ({examples})", pluralize(refused, "key")));
    let lost = [
        keys,
        indexes::describe_unsupported_indexes(source, target)?,
        losses::describe_missing_users(source, target, style)?,
    ];
    let lost = lost.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if !lost.is_empty() {
        let text = format!("cannot be taken over: {lost}");
        if !arguments.allow_loss {
            let advice = "create such users on the new server, and remove such keys and indexes; or \
                          accept the loss with --allow-loss";
            return Err(Failure::new(Exit::Input, text).with_hint_if_exit_code(Exit::Input, advice));
        }
        warn(style, Exit::Input, &text);
    }
    Ok(total.saturating_sub(refused))
}

/// Fails if the target is the source itself, or if it holds data that would be erased without the
/// user's consent.
fn check_target(
    source: &MigrationSource,
    target: &mut MigrationTarget,
    arguments: &MigrateArgs,
) -> Result<()> {
    let nodes = target.for_each_node(|link| link.info("default"))?;
    let name = target.link.name().to_owned();
    if nodes.iter().any(|node| node.get("run_id") == source.masters[0].info.get("run_id")) {
        let failure = Failure::new(Exit::Usage, format!("{name} cannot follow itself"));
        return Err(failure
            .with_hint_if_exit_code(Exit::Usage, "name the server that takes over with --to"));
    }
    let keys = nodes.iter().map(|node| node.databases().map(|(_, keys)| keys).sum::<u64>());
    let keys =
        if target.mode == Some(Mode::Sharded) { keys.sum() } else { keys.max().unwrap_or(0) };
    let (count, what) = match keys {
        0 => (list_search_index_names(&mut target.link)?.len() as u64, "search index"),
        _ => (keys, "key"),
    };
    if count > 0 && !arguments.replace && !target.replicates_from(source) {
        let failure =
            Failure::new(Exit::NotEmpty, format!("{name} has {}", pluralize(count, what)));
        return Err(failure.with_hint_if_exit_code(Exit::NotEmpty, "--replace erases all its data"));
    }
    Ok(())
}

/// Warns if the source's data exceeds the target's free disk space or `maxmemory`. This is not an
/// error, because most data is smaller here than in Redis's memory.
fn warn_of_size(source: &MigrationSource, target: &MigrationTarget, style: OutputStyle) {
    let size: u64 =
        source.masters.iter().filter_map(|it| it.info.numeric_field("used_memory_dataset")).sum();
    if target.mode == Some(Mode::Sharded) {
        // Skip the check, because one node's capacity says little about a sharded cluster's total.
        return;
    }
    for (field, what) in [("aryavarth_disk_free_bytes", "free disk"), ("maxmemory", "maxmemory")] {
        if let Some(room) = target.info.numeric_field(field).filter(|room| (1..size).contains(room))
        {
            let size = HumanBytes(size);
            let room = HumanBytes(room);
            let text =
                format!("the old server has {size} of data, and the new one {room} of {what}");
            warn(style, Exit::DiskFull, &text);
        }
    }
}

/// Scans the source for keys that are too long or of an unsupported type.
struct KeySearch {
    /// The target's maximum key length, in bytes.
    longest_key: u64,
    progress: Progress,
    seen: u64,
    total: u64,
    refused: u64,
    examples: Vec<String>,
}

impl KeySearch {
    fn check_database(&mut self, link: &mut ServerConnection, database: u64) -> Result<()> {
        let modules = link.try_query(&cmd("MODULE").arg("LIST"), CommandAccess::Reads)?;
        // Redis 8.8 has a built-in array type, so unsupported types can exist even without modules.
        let arrays = link.try_query(&cmd("ACL").arg("CAT").arg("array"), CommandAccess::Reads)?;
        let lacks_arrays = match arrays {
            Value::Error(error) => {
                matches!(error.reason(), ErrorReason::UnknownCommand | ErrorReason::UnknownWord)
            }
            _ => false,
        };
        let may_have_other_types =
            !matches!(modules, Value::Array(list) if list.is_empty()) || !lacks_arrays;
        let mut pages = KeyScanner::start(KeyFilter::default());
        while let Some(keys) = pages.next_page(link)? {
            let mut types = if may_have_other_types { types(link, &keys)? } else { Vec::new() };
            types.resize(keys.len(), NO_TYPE.to_owned());
            for (key, type_name) in keys.iter().zip(types) {
                if type_name != NO_TYPE
                    && type_name != suggestions::REDIS_TYPE_NAME
                    && ValueType::from_name(type_name.as_bytes()).is_none()
                {
                    self.refuse(
                        database,
                        key,
                        &format!("has the type {type_name}, which the new server lacks"),
                    );
                } else if key.len() as u64 > self.longest_key {
                    self.refuse(database, key, "is longer than max-key-length");
                }
            }
            self.seen += keys.len() as u64;
            self.progress.update(self.seen, Some(self.total));
        }
        Ok(())
    }

    fn refuse(&mut self, database: u64, key: &[u8], why: &str) {
        self.refused += 1;
        if self.examples.len() < EXAMPLES {
            let key = key[..key.len().min(MAX_KEY_BYTES_SHOWN)].escape_ascii();
            self.examples.push(format!("\"{key}\" in database {database} {why}"));
        }
    }
}

fn types(link: &mut ServerConnection, keys: &[Vec<u8>]) -> Result<Vec<String>> {
    let mut requests = Vec::new();
    keys.iter().for_each(|key| cmd("TYPE").arg(key).encode_into(&mut requests));
    link.send(&requests)
        .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    let type_name = |_| match link.read_successful_reply(CommandAccess::Reads)? {
        Value::Simple(name) => Ok(name),
        other => Err(unexpected_reply_error("TYPE", &other, link.name())),
    };
    keys.iter().map(type_name).collect()
}
