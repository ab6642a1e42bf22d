//! `cluster status`: prints the reply of `CLUSTER STATUS` as tables or as JSON.

use std::time::Duration;

use aryavarth_resp::{Value, cmd};
use aryavarth_topology::status::{ClusterStatus, Condition};

use super::{connect, tables};
use crate::arguments::Status as Arguments;
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, Style};
use crate::remote::{Effect, Link};

/// Delay between two updates with `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Clears the terminal and moves the cursor to the top.
const CLEAR: &str = "\x1b[2J\x1b[H";

pub(super) fn run(arguments: &Arguments, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    loop {
        let json = ask(&mut link)?;
        let status = parse(&json)?;
        let text = if output.style() == Style::Json { json } else { tables::show(&status) };
        if arguments.watch && output.style() == Style::Text {
            output.line(&format!("{CLEAR}{text}"))?;
        } else {
            output.line(text.trim_end())?;
        }
        output.flush()?;
        if !arguments.watch {
            return verdict(status.summary.state);
        }
        std::thread::sleep(INTERVAL);
    }
}

/// The exit code for scripts. The output has the reasons.
fn verdict(state: Condition) -> Result<()> {
    match state {
        Condition::Ok => Ok(()),
        Condition::AtRisk => Err(Failure::Shown { exit: Exit::AtRisk }),
        Condition::Down => Err(Failure::Shown { exit: Exit::Down }),
    }
}

pub(super) fn ask(link: &mut Link) -> Result<String> {
    match link.ask(&cmd("CLUSTER").arg("STATUS"), Effect::Reads)? {
        Value::Bulk(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Value::Simple(text) | Value::Verbatim { text, .. } => Ok(text),
        other => Err(Failure::new(
            Exit::Refused,
            format!("{} answered CLUSTER STATUS with {other:?}", link.name()),
        )),
    }
}

pub fn look(link: &mut Link) -> Result<ClusterStatus> {
    parse(&ask(link)?)
}

fn parse(json: &str) -> Result<ClusterStatus> {
    serde_json::from_str(json).map_err(|error| {
        Failure::new(Exit::Refused, format!("invalid status of the cluster: {error}"))
    })
}
