//! Runs a script, and shrinks one that fails.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::client::{call, format_reply};
use crate::failure::{Failure, Result, fail_with};
use crate::filters::BloomFilterChecker;
use crate::generator::has_command_pattern;
use crate::indexes::IndexChecker;
use crate::script::Script;
use crate::settings::SETTINGS;
use crate::world::{BinaryDirs, TestEnvironment};

/// Maximum number of attempts at a script. If all of them fail transiently, the script counts as
/// failed.
const ATTEMPTS: usize = 5;

pub struct FailureReport {
    /// The number of steps that were started, including the one that failed.
    pub steps: usize,
    pub failure: Failure,
    /// The directories and logs of all servers.
    pub files: TempDir,
}

/// A test that can be run and shrunk: either a script of events or an operator procedure.
pub trait Scenario: Display + Sized {
    /// Runs the scenario and returns a one-line summary. `steps` is incremented as each step
    /// starts.
    fn play(&self, programs: &BinaryDirs, root: &Path, steps: &mut usize) -> Result<String>;

    /// Searches, for at most `time`, for a shorter scenario that reproduces the failure in
    /// `report`.
    fn shrink(
        &self,
        programs: &BinaryDirs,
        report: FailureReport,
        time: Duration,
    ) -> (Self, FailureReport);
}

/// Runs a scenario, repeating it after transient failures. The log directory of each such failed
/// attempt is added to `repeated`.
pub fn run(
    programs: &BinaryDirs,
    script: &impl Scenario,
    repeated: &mut Vec<PathBuf>,
) -> std::result::Result<String, FailureReport> {
    for _ in 1..ATTEMPTS {
        match run_once(programs, script) {
            Err(FailureReport { failure: Failure::Disturbed(reason), files, .. }) => {
                let logs = keep_logs(files);
                println!(
                    "  repeating a disturbed run, whose logs are in {}: {reason}",
                    logs.display()
                );
                repeated.push(logs);
            }
            outcome => return outcome,
        }
    }
    run_once(programs, script)
}

/// Preserves a run's directory for inspection, deleting only the bulky stores and backups.
fn keep_logs(files: TempDir) -> PathBuf {
    let directory = files.keep();
    remove_data(&directory);
    directory
}

/// Recursively deletes data directories, keeping those that contain server logs.
fn remove_data(directory: &Path) {
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten().map(|it| it.path());
    for path in entries(directory).filter(|path| path.is_dir()) {
        if entries(&path).any(|file| file.extension().is_some_and(|it| it == "conf")) {
            remove_data(&path);
        } else {
            let _ = std::fs::remove_dir_all(path);
        }
    }
}

pub fn run_once(
    programs: &BinaryDirs,
    script: &impl Scenario,
) -> std::result::Result<String, FailureReport> {
    let files = TempDir::with_prefix("lifecycle-").expect("a temporary directory");
    let mut steps = 0;
    // If a server has crashed, the test kit panics, at the latest when the server is dropped.
    // Report that panic instead of the step's own error, which may only show a broken connection.
    let failure =
        match catch_unwind(AssertUnwindSafe(|| script.play(programs, files.path(), &mut steps))) {
            Ok(Ok(summary)) => return Ok(summary),
            Ok(Err(failure)) => failure,
            Err(panic) => {
                Failure::Fault(panic.downcast::<String>().map_or("a panic".into(), |text| *text))
            }
        };
    Err(FailureReport { steps, failure, files })
}

impl Scenario for Script {
    fn play(&self, programs: &BinaryDirs, root: &Path, steps: &mut usize) -> Result<String> {
        let mut world = TestEnvironment::start(programs, &self.configuration, root)?;
        let mut filters = BloomFilterChecker::default();
        let mut indexes = IndexChecker::default();
        for step in &self.steps {
            *steps += 1;
            let mut play_step = || {
                filters.prepare_for_step(&world.site.endpoint(), step)?;
                indexes.prepare_for_step(&world, step)?;
                (step.event.action)(&mut world, &step.lines)?;
                world.check_data_matches_reference()?;
                indexes.check_results_match_model(&world, step)?;
                filters.check(&world.site.endpoint())
            };
            play_step().map_err(|failure| failure.with_context(step.event.name))?;
        }
        Ok(self.configuration.to_string())
    }

    /// Shrinks the script by removing steps, settings and commands, as long as the same event still
    /// fails.
    fn shrink(
        &self,
        programs: &BinaryDirs,
        report: FailureReport,
        time: Duration,
    ) -> (Script, FailureReport) {
        let mut script = self.clone();
        script.steps.truncate(report.steps);
        let last = |script: &Script, steps: usize| {
            Some(script.steps.get(steps.checked_sub(1)?)?.event.name)
        };
        let event = last(&script, report.steps);
        let end = Instant::now() + time;
        let mut smallest_report = report;
        let script = reduce(script, |candidate| {
            if Instant::now() > end || !candidate.is_valid() {
                return false;
            }
            let is_same = |it: &FailureReport| {
                matches!(it.failure, Failure::Fault(_)) && last(candidate, it.steps) == event
            };
            run_once(programs, candidate)
                .err()
                .filter(is_same)
                .map(|report| smallest_report = report)
                .is_some()
        });
        (script, smallest_report)
    }
}

/// Checks that `commands.txt` has a row for every write command that the server supports.
pub fn check_write_commands_are_listed(programs: &BinaryDirs) -> Result {
    let files = TempDir::with_prefix("lifecycle-")?;
    let world = TestEnvironment::start(programs, &Default::default(), files.path())?;
    let writes = call(world.site.port(), "ACL CAT write")?;
    let missing: Vec<String> =
        writes.elements().iter().map(format_reply).filter(|it| !has_command_pattern(it)).collect();
    if !missing.is_empty() {
        return fail_with(format!("commands.txt needs a row for: {}", missing.join(" ")));
    }
    Ok(())
}

fn reduce(mut script: Script, mut fails: impl FnMut(&Script) -> bool) -> Script {
    // Start by removing steps, because a shorter script makes all later shrinking attempts faster.
    if let Some(last) = script.steps.pop() {
        let earlier = shrink_by_removal(script.steps.clone(), |steps| {
            fails(&Script {
                steps: [steps, std::slice::from_ref(&last)].concat(),
                ..script.clone()
            })
        });
        script.steps = [earlier, vec![last]].concat();
    }
    for row in 0..SETTINGS.len() {
        let mut candidate = script.clone();
        if std::mem::take(&mut candidate.configuration.0[row]) != 0 && fails(&candidate) {
            script = candidate;
        }
    }
    for at in 0..script.steps.len() {
        script.steps[at].lines = shrink_by_removal(script.steps[at].lines.clone(), |lines| {
            let mut candidate = script.clone();
            candidate.steps[at].lines = lines.to_vec();
            fails(&candidate)
        });
    }
    script
}

/// Shrinks `items` by trying to remove all of them, then each half, each quarter and so on. A
/// removal is kept if `fails` still returns true.
pub fn shrink_by_removal<T: Clone>(
    mut items: Vec<T>,
    mut fails: impl FnMut(&[T]) -> bool,
) -> Vec<T> {
    let mut size = items.len();
    while size > 0 {
        let mut at = 0;
        while at < items.len() {
            let candidate = [&items[..at], &items[items.len().min(at + size)..]].concat();
            if fails(&candidate) {
                items = candidate;
            } else {
                at += size;
            }
        }
        size = if size == 1 { 0 } else { size.div_ceil(2).min(items.len()) };
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_failure_needs_remains() {
        let long =
            "settings durability=os files=save\nwrite\n A\n B\n C\nkill\n D\nrestart\n E\n F";
        let short = reduce(long.parse().unwrap(), |script| {
            let text = script.to_string();
            ["durability=os", "B", "F"].iter().all(|part| text.contains(part))
        });
        assert_eq!(short.to_string(), "settings durability=os\nwrite\n    B\nrestart\n    F\n");
    }
}
