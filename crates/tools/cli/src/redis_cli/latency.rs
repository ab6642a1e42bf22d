//! `--latency`: measures the round-trip time of `PING` in milliseconds.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use aryavarth_resp::cmd;

use super::options::Options;
use crate::failure::Result;
use crate::output::Output;
use crate::remote::CommandAccess;
use crate::repl::ReplyFormat;

/// Time between two samples.
const PAUSE: Duration = Duration::from_millis(10);
/// Default duration of the single measurement taken when the output is not a terminal.
const ONCE: Duration = Duration::from_secs(1);
/// Default duration of each measurement window for `--latency-history`.
const HISTORY: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
struct Samples {
    least: u128,
    most: u128,
    total: u128,
    count: u128,
}

impl Samples {
    const NONE: Samples = Samples { least: u128::MAX, most: 0, total: 0, count: 0 };

    fn add(&mut self, milliseconds: u128) {
        self.least = self.least.min(milliseconds);
        self.most = self.most.max(milliseconds);
        self.total += milliseconds;
        self.count += 1;
    }

    fn shown(self, form: &ReplyFormat) -> String {
        let Samples { least, most, total, count } = self;
        let average = total as f64 / count as f64;
        match form {
            ReplyFormat::Formatted => {
                format!("min: {least}, max: {most}, avg: {average:.2} ({count} samples)")
            }
            ReplyFormat::Csv => format!("{least},{most},{average:.2},{count}"),
            _ => format!("{least} {most} {average:.2} {count}"),
        }
    }
}

/// Measures latency until interrupted or, if the output is not a terminal, once for `-i` seconds.
#[expect(clippy::disallowed_methods, reason = "measures a server, which is no part of the store")]
pub fn run(options: &Options, show_history: bool, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    let is_live = io::stdout().is_terminal() && options.form == ReplyFormat::Formatted;
    let usual = if show_history { HISTORY } else { ONCE };
    let range = if options.interval.is_zero() { usual } else { options.interval };
    let mut samples = Samples::NONE;
    let mut began = Instant::now();
    loop {
        let sent = Instant::now();
        link.try_query(&cmd("PING"), CommandAccess::Reads)?;
        samples.add(sent.elapsed().as_millis());
        let elapsed = began.elapsed();
        if is_live {
            // Clear and redraw the current terminal line.
            output.write_bytes(
                format!("\x1b[0G\x1b[2K{}", samples.shown(&options.form)).as_bytes(),
            )?;
        }
        if elapsed >= range && (show_history || !is_live) {
            let end = format!(" -- {:.2} seconds range", elapsed.as_secs_f64());
            let shown = if is_live { String::new() } else { samples.shown(&options.form) };
            output.write_line(&(shown + if show_history { &end } else { "" }))?;
            if !show_history {
                return Ok(());
            }
            (samples, began) = (Samples::NONE, Instant::now());
        }
        output.flush()?;
        std::thread::sleep(PAUSE);
    }
}
