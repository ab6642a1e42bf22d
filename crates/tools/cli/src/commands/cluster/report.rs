//! `cluster status`: prints the reply of `CLUSTER STATUS` as tables or as JSON.

use std::time::Duration;

use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::status::{ClusterStatus, Condition};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{connect, tables};
use crate::arguments::Status as Arguments;
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, Style};
use crate::remote::{Effect, Link};

/// Refresh interval for `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Clears the terminal and moves the cursor to the top.
const CLEAR: &str = "\x1b[2J\x1b[H";

pub(super) fn run(arguments: &Arguments, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    loop {
        let (state, text) = if output.style() == Style::Json {
            let json = ask(&mut link, &[])?;
            (parse::<Heading>(&json)?.state, json)
        } else {
            let status = look(&mut link)?;
            (status.summary.state, tables::show(&status))
        };
        if arguments.watch && output.style() == Style::Text {
            output.line(&format!("{CLEAR}{text}"))?;
        } else {
            output.line(text.trim_end())?;
        }
        output.flush()?;
        if !arguments.watch {
            return verdict(state);
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Maps the cluster's health to an exit code for scripts. No message is added, because the status
/// output already gives the reasons.
fn verdict(state: Condition) -> Result<()> {
    match state {
        Condition::Ok => Ok(()),
        Condition::AtRisk => Err(Failure::Shown { exit: Exit::AtRisk }),
        Condition::Down => Err(Failure::Shown { exit: Exit::Down }),
    }
}

fn ask(link: &mut Link, options: &[&str]) -> Result<String> {
    let command = options.iter().copied().fold(cmd("CLUSTER").arg("STATUS"), Command::arg);
    match link.ask(&command, Effect::Reads)? {
        Value::Bulk(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Value::Simple(text) | Value::Verbatim { text, .. } => Ok(text),
        other => Err(Failure::new(
            Exit::Refused,
            format!("{} answered CLUSTER STATUS with {other:?}", link.name()),
        )),
    }
}

/// Fetches the cluster status including all Raft groups, which a replicated server omits unless
/// they are requested.
pub fn look(link: &mut Link) -> Result<ClusterStatus> {
    let json = match ask(link, &["GROUPS"]) {
        // Older releases reject the `GROUPS` option but always list their groups, so retry without
        // it.
        Err(failure) if failure.is(Exit::Refused) => ask(link, &[])?,
        answer => answer?,
    };
    parse(&json)
}

/// The part of the status that decides the exit code.
#[derive(Deserialize)]
struct Heading {
    #[serde(default)]
    state: Condition,
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| {
        Failure::new(Exit::Refused, format!("invalid status of the cluster: {error}"))
    })
}
