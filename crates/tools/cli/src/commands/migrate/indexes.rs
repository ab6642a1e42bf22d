//! Verifies search indexes before and after a migration. The target server copies the indexes
//! itself.

use aryavarth_client::SearchIndex;
use aryavarth_resp::{Command, ErrorReason, Value, cmd};

use super::POLL_INTERVAL;
use super::losses::EXAMPLES;
use super::servers::{MigrationSource, MigrationTarget, get_setting};
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{OutputStyle, pluralize};
use crate::remote::{CommandAccess, ServerConnection, ServerKind, list_search_index_names};

/// Describes the indexes that the target cannot create, or returns `None` if it supports them all.
pub(super) fn describe_unsupported_indexes(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
) -> Result<Option<String>> {
    // All masters of a cluster have the same indexes.
    let master = &mut source.masters[0];
    if ServerKind::from_info(&master.info) != ServerKind::Redis {
        return Ok(None);
    }
    master.link.select(0)?;
    let mut problems = Vec::new();
    for name in list_search_index_names(&mut master.link)? {
        let ask = |command: &Command| master.link.try_query(command, CommandAccess::Reads);
        let why = match SearchIndex::fetch(&name, ask)? {
            _ if master.info.get("valkey_version").is_some() => {
                "the indexes of Valkey are not supported".to_owned()
            }
            Ok(index) => {
                let check = index.words.iter().fold(cmd("FT._CHECK").arg(&name), Command::arg);
                let Value::Error(error) = target.link.try_query(&check, CommandAccess::Reads)?
                else {
                    continue;
                };
                error.to_string()
            }
            Err(why) => why,
        };
        problems.push((name, why));
    }
    Ok(describe(&problems))
}

/// Waits until the target has built all of the source's indexes, and returns their number. Fails if
/// one is missing or differs, unless the migration allows data loss.
pub(super) fn wait_for_index_builds(
    source: &MigrationSource,
    target: &mut MigrationTarget,
    style: OutputStyle,
) -> Result<usize> {
    let mut old_server = source.masters[0].link.open_second_connection()?;
    let mut new_server = target.link.open_second_connection()?;
    for link in [&mut old_server, &mut new_server] {
        link.select(0)?;
    }
    let names = list_search_index_names(&mut old_server)?;
    let count = names.len();
    let mut problems = Vec::new();
    for name in names {
        match (built(&mut old_server, &name)?, built(&mut new_server, &name)?) {
            (_, Err(why)) => problems.push((name, why)),
            (Ok(old), Ok(new)) if old.outline != new.outline => {
                problems.push((name, "its prefixes or fields differ".to_owned()));
            }
            _ => {}
        }
    }
    let Some(problems) = describe(&problems) else { return Ok(count) };
    let text = format!("the new server lacks {problems}");
    if get_setting(&mut target.link, "skip-unreadable")?.is_some_and(|it| it == "yes") {
        warn(style, Exit::Input, &text);
        return Ok(count);
    }
    let advice = "repeat this command if an index has just changed; `migrate URL --allow-loss` accepts the loss";
    Err(Failure::new(Exit::Input, text).with_hint_if_exit_code(Exit::Input, advice))
}

/// Waits until an index is fully built, and returns its description or the server's error.
fn built(
    link: &mut ServerConnection,
    name: &[u8],
) -> Result<std::result::Result<SearchIndex, String>> {
    // Disable the timeout, because the server waits for the index before replying.
    link.set_timeout(None);
    loop {
        match link.try_query(&cmd("FT.INFO").arg(name), CommandAccess::Reads)? {
            Value::Error(error) if error.reason() == ErrorReason::IndexBuilding => {
                std::thread::sleep(POLL_INTERVAL)
            }
            info => return Ok(SearchIndex::from_info(&info)),
        }
    }
}

/// Summarizes index problems in the form `1 search index ("places": GEOSHAPE is not supported)`.
/// Returns `None` if there are none.
fn describe(problems: &[(Vec<u8>, String)]) -> Option<String> {
    let examples = problems.iter().take(EXAMPLES).map(|(name, why)| {
        format!("\"{}\": {}", name.escape_ascii(), why.trim_start_matches("ERR "))
    });
    let examples = examples.collect::<Vec<_>>().join("; ");
    let count = pluralize(problems.len() as u64, "search index");
    (!problems.is_empty()).then(|| format!("{count} ({examples})"))
}
