//! `cluster status`: prints the reply of `CLUSTER STATUS` as tables or as JSON.

use std::time::Duration;

use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::status::{ClusterCondition, ClusterStatus};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{connect, tables};
use crate::arguments::StatusArgs as Arguments;
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, OutputStyle};
use crate::remote::{CommandAccess, ServerConnection};

/// Refresh interval for `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Clears the terminal and moves the cursor to the top.
const CLEAR: &str = "\x1b[2J\x1b[H";

pub(super) fn run(arguments: &Arguments, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    loop {
        let (state, text) = if output.style() == OutputStyle::Json {
            let json = ask(&mut link, &[])?;
            (parse::<Heading>(&json)?.state, json)
        } else {
            let status = fetch_status(&mut link)?;
            (status.summary.state, tables::format_status(&status))
        };
        if arguments.watch && output.style() == OutputStyle::Text {
            output.write_line(&format!("{CLEAR}{text}"))?;
        } else {
            output.write_line(text.trim_end())?;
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
fn verdict(state: ClusterCondition) -> Result<()> {
    match state {
        ClusterCondition::Ok => Ok(()),
        ClusterCondition::AtRisk => Err(Failure::Shown { exit: Exit::AtRisk }),
        ClusterCondition::Down => Err(Failure::Shown { exit: Exit::Down }),
    }
}

fn ask(link: &mut ServerConnection, options: &[&str]) -> Result<String> {
    let command = options.iter().copied().fold(cmd("CLUSTER").arg("STATUS"), Command::arg);
    match link.query(&command, CommandAccess::Reads)? {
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
pub fn fetch_status(link: &mut ServerConnection) -> Result<ClusterStatus> {
    let json = match ask(link, &["GROUPS"]) {
        // Older releases reject the `GROUPS` option, so retry without it. They always list their
        // groups anyway.
        Err(failure) if failure.has_exit_code(Exit::Refused) => ask(link, &[])?,
        answer => answer?,
    };
    parse(&json)
}

/// The part of the status that decides the exit code.
#[derive(Deserialize)]
struct Heading {
    #[serde(default)]
    state: ClusterCondition,
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| {
        Failure::new(Exit::Refused, format!("invalid status of the cluster: {error}"))
    })
}
