//! Progress bars, drawn on standard error if it is a terminal and the operation takes more than a
//! second.

use std::time::Duration;

use aryavarth::disk::{Disk, OsDisk};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::failure::stderr_is_terminal;

/// Delay before a progress bar appears, so that quick operations show none.
const SHOWN_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Entries,
}

/// A progress bar for one operation. It is cleared when dropped.
pub struct Progress {
    label: &'static str,
    unit: Unit,
    clock: OsDisk,
    started: Duration,
    state: State,
}

enum State {
    /// No bar is drawn, because standard error is not a terminal.
    Unwatched,
    /// No progress has been reported yet.
    Waiting,
    /// The operation started less than a second ago. The bar is invisible but already measures
    /// throughput.
    Hidden(ProgressBar),
    /// The bar is visible.
    Shown(ProgressBar),
}

impl Progress {
    /// Starts tracking an operation. `label` is shown next to the bar, and should be a verb such as
    /// "importing".
    pub fn new(label: &'static str, unit: Unit) -> Progress {
        let clock = OsDisk::new();
        let started = clock.monotonic();
        let state = if stderr_is_terminal() { State::Waiting } else { State::Unwatched };
        Progress { label, unit, clock, started, state }
    }

    /// Updates the progress. `total` is `None` if unknown. A call costs as much as reading the
    /// clock, so do not call it for every line.
    pub fn update(&mut self, done: u64, total: Option<u64>) {
        let elapsed = self.clock.monotonic().saturating_sub(self.started);
        self.state = match std::mem::replace(&mut self.state, State::Unwatched) {
            State::Waiting => State::Hidden(self.bar(total).with_elapsed(elapsed)),
            State::Hidden(bar) if elapsed >= SHOWN_AFTER => {
                bar.set_draw_target(ProgressDrawTarget::stderr());
                State::Shown(bar)
            }
            state => state,
        };
        if let State::Hidden(bar) | State::Shown(bar) = &self.state {
            if let Some(total) = total.filter(|total| bar.length() != Some(*total)) {
                bar.set_length(total);
            }
            bar.set_position(done);
        }
    }

    fn bar(&self, total: Option<u64>) -> ProgressBar {
        let template = match (self.unit, total) {
            (Unit::Bytes, Some(_)) => "{msg} [{bar:30}] {bytes} of {total_bytes}, {eta} left",
            (Unit::Bytes, None) => "{msg} {bytes}, {bytes_per_sec}",
            (Unit::Entries, Some(_)) => "{msg} [{bar:30}] {human_pos} of {human_len}, {eta} left",
            (Unit::Entries, None) => "{msg} {human_pos}, {per_sec}",
        };
        let style = ProgressStyle::with_template(template).expect("the templates above are right");
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::hidden());
        bar.with_style(style.progress_chars("=> ")).with_message(self.label)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let State::Shown(bar) = &self.state {
            bar.finish_and_clear();
        }
    }
}
