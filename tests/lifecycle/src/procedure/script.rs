//! The text format of a procedure, which can be read, edited and replayed. `docs/tests.md` lists
//! the available steps.
//!
//! ```text
//! settings model=valkey-9.1               selects the reference server (default: Redis 8.8)
//! start a --save ""                       starts server `a` in directory `a` with these arguments
//!     appendonly yes                      a `redis.conf` line, also used for later starts
//! write a                                 sends a numbered write to server `a`
//!     SADD set @members:0:300             further commands; `arguments.rs` explains `@`
//! try call a REPLICAOF 127.0.0.1 @b       `try`: Aryavarth may reject it; `@b`: port of server `b`
//! ```

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use aryavarth_resp::split_inline;

use crate::settings::Configuration;

#[derive(Clone, Default)]
pub struct Procedure {
    /// The settings of the test run. Procedures use only the `model` setting.
    pub configuration: Configuration,
    pub steps: Vec<Step>,
}

#[derive(Clone)]
pub struct Step {
    pub text: String,
    pub may_be_refused: bool,
    pub action: Action,
    pub lines: Vec<String>,
}

#[derive(Clone)]
pub enum Action {
    Start(String, Program, Vec<String>),
    /// A write to the named running server. Each write is identified by a number.
    Write(String),
    /// Any other action on the named running server.
    Control(String, ControlAction),
    Files(FileChange),
}

#[derive(Clone, Copy, PartialEq)]
pub enum Program {
    /// The program being compared: Redis in the reference deployment, and Aryavarth in the one
    /// under test.
    Tested,
    /// Redis in both compared deployments, to represent the state before a migration.
    Redis,
    /// Runs Redis Sentinel in both of the deployments that are being compared.
    Sentinel,
}

#[derive(Clone)]
pub enum ControlAction {
    /// Sends commands, separated by `;`, on a single connection.
    Call(Vec<String>),
    Info(Vec<String>),
    /// Downloads a snapshot to this path with `redis-cli --rdb`.
    Fetch(PathBuf),
    /// Stops the server by sending `SHUTDOWN` with these options, or `SIGTERM` if there are none.
    Stop(Vec<String>),
    /// Sends `SIGTERM` without waiting. A later `stop` step waits for the server to exit.
    BeginStop,
    Kill,
    Pause,
    Resume,
    Failover,
}

/// A file operation that the operator performs on both of the compared deployments. Paths are
/// relative to each deployment's root directory.
#[derive(Clone)]
pub enum FileChange {
    Copy(PathBuf, PathBuf),
    Move(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Removes the given number of bytes from the end of a file.
    Cut(PathBuf, u64),
    /// Checks an RDB file with `redis-check-rdb`, or a manifest with `redis-check-aof`.
    Verify(PathBuf),
}

impl Step {
    pub fn without_commands(&self) -> Step {
        match self.action {
            Action::Write(_) => Step { lines: Vec::new(), ..self.clone() },
            _ => self.clone(),
        }
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Step, String> {
        let rest = text.strip_prefix("try ");
        let mut words = Vec::new();
        let push = |word: &[u8]| words.push(String::from_utf8_lossy(word).into_owned());
        let split = split_inline(rest.unwrap_or(text).as_bytes(), push);
        let action = split.ok().and_then(|()| parse_action(&words));
        let action = action.ok_or(format!("unknown step: {text}"))?;
        Ok(Step { text: text.into(), may_be_refused: rest.is_some(), action, lines: Vec::new() })
    }
}

fn parse_action(words: &[String]) -> Option<Action> {
    let [verb, subject, rest @ ..] = words else { return None };
    let start = |program| Action::Start(subject.clone(), program, rest.to_vec());
    let control = |control| Action::Control(subject.clone(), control);
    Some(match (verb.as_str(), rest) {
        ("start", _) => start(Program::Tested),
        ("start-redis", _) => start(Program::Redis),
        ("start-sentinel", [_]) => start(Program::Sentinel),
        ("write", []) => Action::Write(subject.clone()),
        ("call", [_, ..]) => control(ControlAction::Call(rest.to_vec())),
        ("info", [_, ..]) => control(ControlAction::Info(rest.to_vec())),
        ("fetch", [to]) => control(ControlAction::Fetch(path(to)?)),
        ("stop", _) => control(ControlAction::Stop(rest.to_vec())),
        ("begin-stop", []) => control(ControlAction::BeginStop),
        ("kill", []) => control(ControlAction::Kill),
        ("pause", []) => control(ControlAction::Pause),
        ("resume", []) => control(ControlAction::Resume),
        ("failover", []) => control(ControlAction::Failover),
        ("copy", [to]) => Action::Files(FileChange::Copy(path(subject)?, path(to)?)),
        ("move", [to]) => Action::Files(FileChange::Move(path(subject)?, path(to)?)),
        ("remove", []) => Action::Files(FileChange::Remove(path(subject)?)),
        ("cut", [bytes]) => Action::Files(FileChange::Cut(path(subject)?, bytes.parse().ok()?)),
        ("verify", []) => Action::Files(FileChange::Verify(path(subject)?)),
        _ => return None,
    })
}

/// Parses a relative path, returning `None` if it could escape the root directory of the servers
/// under test.
fn path(word: &str) -> Option<PathBuf> {
    word.split('/').all(|part| !["", ".", ".."].contains(&part)).then(|| word.into())
}

impl fmt::Display for Procedure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "settings model={}", self.configuration.choice("model"))?;
        for step in &self.steps {
            writeln!(formatter, "{}", step.text)?;
            step.lines.iter().try_for_each(|line| writeln!(formatter, "    {line}"))?;
        }
        Ok(())
    }
}

impl FromStr for Procedure {
    type Err = String;

    fn from_str(text: &str) -> Result<Procedure, String> {
        let (configuration, blocks) = crate::script::parse_blocks(text)?;
        let step = |(head, lines): (&str, _)| Ok(Step { lines, ..head.parse()? });
        let steps = blocks.into_iter().map(step).collect::<Result<_, String>>()?;
        Ok(Procedure { configuration, steps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procedure_is_read_as_it_was_written() {
        let text = "settings model=redis-7.0\ntry start a --save \"\"\n    hz 10\ncopy a/b c\n";
        assert_eq!(text.parse::<Procedure>().unwrap().to_string(), text);
        for wrong in ["kill", "kill a b", "remove /tmp", "copy a ../b", "call a \"GET"] {
            assert!(wrong.parse::<Procedure>().is_err(), "{wrong}");
        }
    }
}
