//! Checks that the migrated data fits within the target's `maxmemory`. The target ignores the limit
//! while it is a replica, so without this check it could start evicting keys or rejecting writes
//! right after the cutover.

use indicatif::HumanBytes;

use super::POLL_INTERVAL;
use super::servers::MigrationTarget;
use crate::arguments::MigrateArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Fails if any node's data exceeds its `maxmemory`, unless `--allow-over-maxmemory` was given.
pub(super) fn check_within_maxmemory(
    target: &mut MigrationTarget,
    arguments: &MigrateArgs,
) -> Result<()> {
    if arguments.allow_over_maxmemory {
        return Ok(());
    }
    for mut link in target.connect_to_reachable_nodes()? {
        let mut info = link.info("memory")?;
        while info.numeric_field("aryavarth_counting_data") == Some(1) {
            std::thread::sleep(POLL_INTERVAL);
            info = link.info("memory")?;
        }
        let [used, limit] =
            ["used_memory", "maxmemory"].map(|it| info.numeric_field(it).unwrap_or(0));
        if limit == 0 || used <= limit {
            continue;
        }
        let outcome = match info.get("maxmemory_policy") {
            Some("noeviction") => "refuse writes",
            Some(policy) if policy.starts_with("volatile") => "evict keys or refuse writes",
            _ => "evict keys",
        };
        let name = link.name();
        let size = HumanBytes(used);
        let limit = HumanBytes(limit);
        let text = format!(
            "{name} has {size} of data, and a maxmemory of {limit}: it would {outcome} after the move"
        );
        let advice = format!(
            "it still follows the old server; raise its maxmemory above {used} and repeat this \
             command, or accept that with --allow-over-maxmemory"
        );
        return Err(Failure::new(Exit::Refused, text).with_hint_if_exit_code(Exit::Refused, advice));
    }
    Ok(())
}
