//! `compact`: removes garbage from the log at full disk speed.
//!
//! The command has exclusive access to the store, so the I/O limit that applies to background
//! compaction is disabled unless `--budget` sets one. A new checkpoint is written afterwards,
//! because most entries in the old one point to deleted segments.

use aryavarth::{Create, KvStore};
use indicatif::HumanBytes;
use serde_json::json;

use super::Context;
use crate::arguments::CompactArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, pluralize};
use crate::progress::{Progress, Unit};

/// Runs `compact`. If any segments are corrupt, compacts the rest and then fails with
/// [`Exit::Corrupt`].
pub fn run(arguments: &CompactArgs, context: &Context, output: &mut Output) -> Result<()> {
    let budget = arguments.budget.unwrap_or(u64::MAX);
    let options = context.read_options().create(Create::Never).compaction_budget(budget);
    let store = KvStore::open_with(context.directory()?, options)?;
    let mut progress = Progress::new("compacting", Unit::Bytes);
    let done = store.compact_with_progress(|step| progress.update(step.done, Some(step.total)))?;
    if done.segments > 0 {
        store.checkpoint()?;
    }
    let corrupt = store.stats().quarantined_segments;
    store.close()?;
    drop(progress);
    let json = json!({ "segments": done.segments, "bytes_freed": done.bytes_freed });
    let segments = pluralize(done.segments, "segment");
    let freed = HumanBytes(done.bytes_freed);
    output.print_result(&json, &format!("compacted {segments}, freed {freed}"))?;
    if corrupt == 0 {
        return Ok(());
    }
    let message = format!("skipped {}", pluralize(corrupt, "corrupt segment"));
    let verify = context.command_line().append_unquoted("verify");
    let advice = format!("{verify} lists the corrupt places");
    Err(Failure::new(Exit::Corrupt, message).with_hint_if_exit_code(Exit::Corrupt, advice))
}
