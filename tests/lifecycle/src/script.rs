//! The text format of a lifecycle run, which can be read, edited and replayed.
//!
//! ```text
//! settings topology=replicated durability=os      settings that differ from the defaults
//! write                                           an event
//!     SELECT 3                                    the event's commands, pipelined and starting in
//!     SADD {a}set1 @members:0:300                 database 0; `arguments.rs` explains `@`
//! failover
//!     MULTI ; SET {a}soon x PX 300 ; EXEC         commands that are kept together
//! ```

use std::fmt;
use std::str::FromStr;

use crate::events::{self, Event, UnmodeledKeyPolicy};
use crate::settings::Configuration;

#[derive(Clone, Default)]
pub struct Script {
    pub configuration: Configuration,
    pub steps: Vec<Step>,
}

#[derive(Clone)]
pub struct Step {
    pub event: &'static Event,
    pub lines: Vec<String>,
}

impl Step {
    pub fn unmodeled_key_policy(&self) -> UnmodeledKeyPolicy {
        let may_remove_all = |line: &String| line.contains("FLUSH") || line.contains("SWAPDB");
        if self.lines.iter().any(may_remove_all) {
            UnmodeledKeyPolicy::Lost
        } else {
            self.event.own_keys
        }
    }
}

impl Script {
    /// Returns whether every event in the script is possible with its configuration.
    pub fn is_valid(&self) -> bool {
        self.steps.iter().all(|step| step.event.is_compatible_with(&self.configuration))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}", format!("settings {}", self.configuration).trim_end())?;
        for step in &self.steps {
            writeln!(formatter, "{}", step.event.name)?;
            step.lines.iter().try_for_each(|line| writeln!(formatter, "    {line}"))?;
        }
        Ok(())
    }
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Script, String> {
        let (configuration, blocks) = parse_blocks(text)?;
        let step = |(name, lines)| Ok(Step { event: events::find(name)?, lines });
        let steps = blocks.into_iter().map(step).collect::<Result<_, String>>()?;
        let script = Script { configuration, steps };
        if !script.is_valid() {
            return Err("an event is impossible with these settings".into());
        }
        Ok(script)
    }
}

/// An unindented script line and the indented lines that follow it.
type Block<'t> = (&'t str, Vec<String>);

/// Parses a script or procedure into its settings and one block of lines per step.
pub fn parse_blocks(text: &str) -> Result<(Configuration, Vec<Block<'_>>), String> {
    let mut configuration = Configuration::default();
    let mut blocks = Vec::<Block<'_>>::new();
    for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        if let Some(assignments) = line.strip_prefix("settings") {
            assignments.split_whitespace().try_for_each(|it| configuration.set(it))?;
        } else if line.starts_with(' ') {
            let block = blocks.last_mut().ok_or("an indented line before the first step")?;
            block.1.push(line.trim().to_owned());
        } else {
            blocks.push((line.trim(), Vec::new()));
        }
    }
    Ok((configuration, blocks))
}

/// Splits `lines` into two pipelines with the same combined effect. The second starts by repeating
/// the first's last `SELECT`.
pub fn split_pipeline(lines: &[String]) -> (&[String], Vec<String>) {
    let (first, second) = lines.split_at(lines.len() / 2);
    let selection = first.iter().rfind(|line| line.starts_with("SELECT"));
    (first, selection.into_iter().chain(second).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_read_as_it_was_written() {
        let text = "settings topology=replicated\nwrite\n    SET a 1\nfailover\n";
        assert_eq!(text.parse::<Script>().unwrap().to_string(), text);
        assert!("settings\nfailover".parse::<Script>().is_err());
    }
}
