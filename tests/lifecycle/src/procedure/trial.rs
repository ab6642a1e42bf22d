//! Executes each step of a procedure on both Redis and Aryavarth, and checks the data that they
//! serve afterwards.
//!
//! The two deployments are kept in sync: Redis skips the steps that Aryavarth legitimately
//! rejected, and receives the writes that Aryavarth legitimately retained. An accepted difference
//! therefore cannot mask a later one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use super::files::have_same_contents;
use super::history::{History, ObservedState};
use super::script::{Action, ControlAction, FileChange, Program, Step};
use super::side::TestDeployment;
use super::verdict::{AllowedStates, FileTracker, Outcome, compare_outcomes};
use crate::client::{Client, CommandArgs};
use crate::contents::{DatasetContents, ExpiryTolerance, MAX_CLOCK_JUMP_AFTER_KILL};
use crate::failure::{Result, fail_with};
use crate::settings::Configuration;
use crate::site::Endpoint;
use crate::world::{BinaryDirs, redis_server_path, write_to_target_and_model};

pub struct DifferentialRun {
    redis: TestDeployment,
    ours: TestDeployment,
    file_tracker: FileTracker,
    /// For each restarted server, the ways in which its data may differ from that of Redis. An
    /// entry is removed once the server and Redis serve the same data again.
    allowances: BTreeMap<String, AllowedStates>,
    /// The commands of each numbered write as they were sent to Redis. Numbering starts at 1.
    writes: Vec<Vec<CommandArgs>>,
    /// The servers whose most recent startup Aryavarth refused.
    blocked: BTreeSet<String>,
    refused: Vec<String>,
    kept_more: usize,
    begun: Instant,
}

impl DifferentialRun {
    pub fn new(
        programs: &BinaryDirs,
        configuration: &Configuration,
        root: &Path,
    ) -> Result<DifferentialRun> {
        let redis = redis_server_path(programs, configuration);
        let ours = programs.ours.canonicalize()?;
        Ok(DifferentialRun {
            redis: TestDeployment::new(&root.join("redis"), redis.clone(), redis.clone())?,
            ours: TestDeployment::new(&root.join("ours"), ours.join("aryavarth-server"), redis)?,
            file_tracker: FileTracker::default(),
            allowances: BTreeMap::new(),
            writes: Vec::new(),
            blocked: BTreeSet::new(),
            refused: Vec::new(),
            kept_more: 0,
            begun: Instant::now(),
        })
    }

    /// Compares the data one last time and returns a summary of the accepted differences.
    pub fn finish(self) -> Result<String> {
        self.compare_data()?;
        Ok(format!("starts that kept more: {}; refused: {:?}", self.kept_more, self.refused))
    }

    pub fn run_step(&mut self, step: &Step) -> Result {
        match self.redis.unmet_precondition(&step.action) {
            Some(obstacle) if self.refused.is_empty() => {
                return fail_with(format!("the script is impossible with Redis: {obstacle}"));
            }
            // Skip this step, because it depends on an earlier one that was rejected.
            Some(_) => return Ok(()),
            None => {}
        }
        match &step.action {
            Action::Write(name) => self.write(name, &step.lines)?,
            _ => self.operate(step)?,
        }
        self.check()?;
        match step.action {
            // Leave the full data comparison to a later step or to the end of the procedure.
            Action::Write(_) | Action::Files(_) => Ok(()),
            _ => self.compare_data(),
        }
    }

    fn write(&mut self, name: &str, lines: &[String]) -> Result {
        let model = self.redis.server(name).port;
        let number = self.writes.len() + 1;
        let lines = [lines, &history(model)?.marker_commands(number)].concat();
        self.writes.push(write_to_target_and_model(
            &Endpoint::for_server(self.ours.server(name)),
            model,
            &lines,
        )?);
        if history(model)?.0.last() != Some(&number) {
            return fail_with("the script is impossible with Redis: it refuses the write");
        }
        Ok(())
    }

    fn operate(&mut self, step: &Step) -> Result {
        let started = if let Action::Start(name, ..) = &step.action { Some(name) } else { None };
        let was_blocked = started.is_some_and(|name| self.blocked.remove(name));
        let changes_nothing = self.changes_no_file_of_ours(&step.action);
        let ours = self.ours.run_step(step).map_err(|it| it.with_context("our side"))?;
        if let Outcome::Refused(refusal) = &ours
            && (step.may_be_refused || was_blocked)
        {
            self.blocked.extend(started.cloned());
            self.refused.push(step.text.clone());
            // Aryavarth rejected the step, but its configuration file has already been edited. Make
            // the same edit for Redis to keep the two in sync.
            self.redis.prepare(step)?;
            return refusal.check();
        }
        self.file_tracker.untrack_overwritten_files();
        if let Action::Files(FileChange::Remove(path)) = &step.action
            && !self.redis.path(path).exists()
        {
            return Ok(());
        }
        let redis = self.redis.run_step(step).map_err(|it| it.with_context("the side of Redis"))?;
        compare_outcomes(&redis, &ours)?;
        match ours {
            Outcome::Done(_) if changes_nothing => {
                if let Action::Files(FileChange::Copy(from, to)) = &step.action {
                    self.file_tracker
                        .record_identical_copy(&self.redis.path(from), &self.redis.path(to));
                }
                Ok(())
            }
            Outcome::Done(_) => self.record_action(&step.action),
            Outcome::Refused(refusal) => refusal.check(),
        }
    }

    /// Returns whether `action` is a copy or removal that leaves all file contents on the Aryavarth
    /// side unchanged.
    fn changes_no_file_of_ours(&self, action: &Action) -> bool {
        match action {
            Action::Files(FileChange::Copy(from, to)) => {
                have_same_contents(&self.ours.path(from), &self.ours.path(to))
            }
            Action::Files(FileChange::Remove(path)) => !self.ours.path(path).exists(),
            _ => false,
        }
    }

    /// Records how a step changed the data files, after both Redis and Aryavarth have executed it.
    fn record_action(&mut self, action: &Action) -> Result {
        let redis = &self.redis;
        let file_tracker = &mut self.file_tracker;
        match action {
            Action::Start(name, Program::Tested | Program::Redis, _) => {
                self.allowances.insert(
                    name.clone(),
                    file_tracker.allowed_states_at_startup(&redis.data_location(name)?),
                );
            }
            Action::Control(name, ControlAction::Fetch(path)) => {
                file_tracker
                    .record_snapshot_download(&redis.data_location(name)?, &redis.path(path));
            }
            Action::Control(_, ControlAction::Stop(_) | ControlAction::Kill) => {
                file_tracker.record_stop()
            }
            Action::Files(FileChange::Copy(from, to)) => {
                file_tracker.record_copy(&redis.path(from), &redis.path(to));
            }
            Action::Files(FileChange::Move(from, to)) => {
                file_tracker.record_copy(&redis.path(from), &redis.path(to));
                file_tracker.record_file_modified(&redis.path(from));
            }
            Action::Files(FileChange::Remove(path) | FileChange::Cut(path, _)) => {
                file_tracker.record_file_modified(&redis.path(path));
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&mut self) -> Result {
        aryavarth_testkit::assert_no_process_failed();
        self.redis.await_idle().map_err(|it| it.with_context("the side of Redis"))?;
        self.ours.await_idle().map_err(|it| it.with_context("our side"))?;
        let mut primaries = Vec::new();
        let mut replicas = Vec::new();
        for name in self.redis.comparable_servers()? {
            let wanted = self.redis.primary_name(&name)?;
            let found = self.ours.primary_name(&name)?;
            if wanted != found {
                return fail_with(format!("{name} follows {found:?}, but with Redis {wanted:?}"));
            }
            if wanted.is_none() { primaries.push(name) } else { replicas.push(name) }
        }
        for name in &primaries {
            let kept = self.compare(name).map_err(|it| it.with_context(name))?;
            if !kept.is_empty() {
                self.kept_more += 1;
                for number in kept {
                    let mut model = Client::connect(self.redis.server(name).port)?;
                    model.send_sequentially(&self.writes[number - 1])?;
                }
                self.redis.await_idle()?;
                self.allowances.remove(name);
                self.compare(name).map_err(|it| it.with_context(name))?;
            }
        }
        // A replica that has lost its primary may keep extra writes until it resynchronizes or is
        // promoted.
        replicas
            .iter()
            .try_for_each(|name| self.compare(name).map(drop).map_err(|it| it.with_context(name)))
    }

    /// Compares the write histories of a server on both sides, and returns the writes that only
    /// Aryavarth has.
    fn compare(&mut self, name: &str) -> Result<Vec<usize>> {
        let model = self.redis.server(name);
        let server = self.ours.server(name);
        let (wanted, found) =
            match (ObservedState::read(model.port)?, ObservedState::read(server.port)?) {
                (ObservedState::Data(wanted), ObservedState::Data(found)) => (wanted, found),
                (wanted, found) if wanted == found => return Ok(Vec::new()),
                (wanted, found) => {
                    return fail_with(format!(
                        "a read differs\nRedis: {wanted:?}\nours: {found:?}"
                    ));
                }
            };
        let allowance = self.allowances.remove(name).unwrap_or_default();
        let kept = allowance
            .extra_writes(&wanted, &found, |file| data(self.redis.load_rdb_in_redis(file)?))?;
        self.file_tracker.record_observed_history(&self.redis.data_location(name)?, &found);
        if !kept.is_empty() {
            self.allowances.insert(name.to_owned(), allowance);
        }
        Ok(kept.to_vec())
    }

    /// Checks that servers with the same write history have the same keys, deadlines and functions.
    fn compare_data(&self) -> Result {
        let others = self.begun.elapsed() + MAX_CLOCK_JUMP_AFTER_KILL;
        for name in self.redis.comparable_servers()? {
            let model = self.redis.server(&name);
            let server = self.ours.server(&name);
            let served = ObservedState::read(model.port)?;
            if matches!(served, ObservedState::Data(_))
                && served == ObservedState::read(server.port)?
            {
                let wanted = DatasetContents::read(
                    &Endpoint::for_server(model),
                    &DatasetContents::default(),
                )?;
                let found = DatasetContents::read(&Endpoint::for_server(server), &wanted)?;
                wanted.ensure_equal(
                    &name,
                    &found,
                    &ExpiryTolerance { others, ..ExpiryTolerance::default() },
                )?;
            }
        }
        Ok(())
    }
}

fn history(port: u16) -> Result<History> {
    data(ObservedState::read(port)?)
}

fn data(served: ObservedState) -> Result<History> {
    match served {
        ObservedState::Data(history) => Ok(history),
        ObservedState::Error(code) => {
            fail_with(format!("the script is impossible with Redis: {code}"))
        }
    }
}
