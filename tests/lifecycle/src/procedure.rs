//! Tests operator procedures against Redis. The same steps, with the same arguments and files, are
//! applied to real Redis servers and to Aryavarth servers. After each step, both sides must serve
//! the same data.
//!
//! ```text
//!  procedures/*.txt ─┐            ┌─▶ run on Redis ─────┐
//!                    ├─▶ script ──┤                     ├─▶ compare ─▶ shrink and report failures
//!  seed ─▶ generate ─┘            └─▶ run on Aryavarth ─┘
//! ```

mod draw;
mod files;
mod history;
mod script;
mod sentinel;
mod side;
mod trial;
mod verdict;

use std::path::Path;
use std::time::{Duration, Instant};

pub use self::draw::generate_procedure;
pub use self::script::Procedure;
use self::trial::DifferentialRun;
use crate::failure::Result;
use crate::run::{FailureReport, Scenario, run_once, shrink_by_removal};
use crate::world::BinaryDirs;

impl Scenario for Procedure {
    fn play(&self, programs: &BinaryDirs, root: &Path, steps: &mut usize) -> Result<String> {
        let mut trial = DifferentialRun::new(programs, &self.configuration, root)?;
        for step in &self.steps {
            *steps += 1;
            trial.run_step(step).map_err(|failure| failure.with_context(&step.text))?;
        }
        trial.finish()
    }

    /// Shrinks a failing procedure by removing steps and write commands, as long as its last step
    /// still fails in the same way.
    fn shrink(
        &self,
        programs: &BinaryDirs,
        report: FailureReport,
        time: Duration,
    ) -> (Procedure, FailureReport) {
        let kind = kind_of(&report);
        let end = Instant::now() + time;
        let mut short = self.clone();
        short.steps.truncate(report.steps);
        let mut smallest_report = report;
        let mut fails = |steps: &[script::Step]| {
            let candidate = Procedure { steps: steps.to_vec(), ..self.clone() };
            let report = (Instant::now() < end).then(|| run_once(programs, &candidate).err());
            let is_same = |it: &FailureReport| it.steps == steps.len() && kind_of(it) == kind;
            report.flatten().filter(is_same).map(|report| smallest_report = report).is_some()
        };
        let plain: Vec<_> = short.steps.iter().map(script::Step::without_commands).collect();
        if fails(&plain) {
            short.steps = plain;
        }
        if let Some(last) = short.steps.pop() {
            let with_last = |steps: &[script::Step]| [steps, std::slice::from_ref(&last)].concat();
            short.steps =
                with_last(&shrink_by_removal(short.steps, |steps| fails(&with_last(steps))));
        }
        (short, smallest_report)
    }
}

/// Returns the first line of the failure without write numbers or ports, so that failures can be
/// compared.
fn kind_of(report: &FailureReport) -> String {
    let text = report.failure.to_string();
    text.lines().next().unwrap_or_default().replace(|it: char| !it.is_alphabetic(), "")
}
