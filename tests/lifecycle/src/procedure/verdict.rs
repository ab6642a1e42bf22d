//! Defines which differences from Redis are acceptable. No other module may excuse a difference.
//!
//! **Aryavarth may retain more writes than Redis**, but only at startup, and only if Redis serves
//! an earlier state of the same data. The state that Aryavarth serves must be exactly one of these:
//!
//! | Aryavarth may serve | unless |
//! |---|---|
//! | the state last served with this `dir` and `dbfilename` | the operator has added, changed or removed a file that Redis reads at this startup, or that server was configured to persist nothing |
//! | the contents of an RDB file that Redis ignores because of `appendonly yes` | Redis serves any write |
//!
//! Ignoring a restored backup is therefore a failure even though it retains more writes, and so is
//! serving the data of another instance. Removing a file does not count as a change while the
//! server is running, or if only Redis had the file. Nor does it count at the first startup in a
//! copy of the directory, which looks the same as if only the store had been copied.
//!
//! Two other changes leave no evidence, so later acknowledged writes may be retained. Copying onto
//! an identical file counts only at the next startup, and not in a copy of the directory. And if
//! the snapshot most recently fetched from a still running server is copied onto its RDB file, it
//! may look as if it had been fetched directly to that path.
//!
//! **Aryavarth may reject** a step that the script marks with `try`. A rejected command must return
//! an error reply, and a refused startup must exit with an error that names a file or a setting. In
//! both cases, no file may change.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::files::{DirectorySnapshot, FileStamp};
use super::history::History;
use crate::failure::{Result, fail_with};

/// The result of running a step on either Redis or Aryavarth.
pub enum Outcome {
    /// The step succeeded. Contains the text of its replies, if any.
    Done(String),
    Refused(RejectedStep),
}

pub struct RejectedStep {
    /// The code of the error reply, or an empty string if the step was not a command.
    pub code: String,
    pub message: String,
    /// Names of files and settings. Unless the list is empty, `message` must mention at least one
    /// of them.
    pub subjects: Vec<String>,
    /// Snapshots of the files before and after the step.
    pub files: [DirectorySnapshot; 2],
}

impl RejectedStep {
    /// Checks that the rejection names its cause and did not change any file.
    pub fn check(&self) -> Result {
        let RejectedStep { message, subjects, files: [before, after], .. } = self;
        if !subjects.is_empty() && !subjects.iter().any(|it| message.contains(it)) {
            return fail_with(format!("the refusal names no file and no setting\n{message}"));
        }
        match before.differences(after) {
            changed if changed.is_empty() => Ok(()),
            changed => fail_with(format!("the refusal has changed files\n{changed:?}\n{message}")),
        }
    }
}

/// Checks that Redis and Aryavarth either both completed the step with the same replies, or both
/// rejected it with the same error code.
pub fn compare_outcomes(redis: &Outcome, ours: &Outcome) -> Result {
    match (redis, ours) {
        (Outcome::Done(wanted), Outcome::Done(found)) if wanted == found => Ok(()),
        (Outcome::Done(wanted), Outcome::Done(found)) => {
            fail_with(format!("the replies differ\nRedis: {wanted}\nours: {found}"))
        }
        (Outcome::Refused(wanted), Outcome::Refused(found)) if wanted.code == found.code => Ok(()),
        (_, Outcome::Refused(found)) => {
            fail_with(format!("we refuse, unlike Redis\n{}", found.message))
        }
        (Outcome::Refused(wanted), _) => {
            fail_with(format!("only Redis refuses\n{}", wanted.message))
        }
    }
}

/// Where a running Redis keeps its data.
#[derive(Clone)]
pub struct DataLocation {
    pub dir: PathBuf,
    pub dbfilename: String,
    /// The paths of the append-only directory and the single append-only file. Empty with
    /// `appendonly no`.
    pub append_only: Vec<PathBuf>,
    /// Whether persistence was explicitly disabled with both `save ""` and `appendonly no`.
    pub keeps_nothing: bool,
}

impl DataLocation {
    pub fn rdb_file(&self) -> PathBuf {
        self.dir.join(&self.dbfilename)
    }

    /// Returns whether Redis reads `path` at startup.
    fn reads(&self, path: &Path) -> bool {
        match self.append_only.is_empty() {
            true => path == self.rdb_file(),
            false => self.append_only.iter().any(|it| path.starts_with(it)),
        }
    }
}

/// The ways in which Aryavarth's data may legitimately differ from Redis's after startup.
#[derive(Default)]
pub struct AllowedStates {
    served_last: Option<History>,
    ignored_rdb_file: Option<PathBuf>,
}

impl AllowedStates {
    /// Returns the writes that Aryavarth has but Redis does not, or fails if that difference is not
    /// allowed. `load` reads the history in an RDB file by loading the file into a Redis server.
    pub fn extra_writes<'h>(
        &self,
        redis: &History,
        ours: &'h History,
        load: impl FnOnce(&Path) -> Result<History>,
    ) -> Result<&'h [usize]> {
        let is_allowed = || -> Result<bool> {
            Ok(match &self.ignored_rdb_file {
                _ if ours == redis || self.served_last.as_ref() == Some(ours) => true,
                Some(file) if redis.0.is_empty() => load(file)? == *ours,
                _ => false,
            })
        };
        match ours.writes_since(redis) {
            Some(more) if is_allowed()? => Ok(more),
            Some(_) => fail_with(format!(
                "we serve data that the operator has replaced or never had here\n\
                 Redis: {redis}\nours: {ours}"
            )),
            None => {
                fail_with(format!("we lack writes that Redis serves\nRedis: {redis}\nours: {ours}"))
            }
        }
    }
}

/// Tracks which data a server last served from each data location, and which files the operator has
/// changed. All paths are those of the Redis deployment, not the Aryavarth one.
#[derive(Default)]
pub struct FileTracker {
    /// For each combination of `dir` and `dbfilename`, the history of the data that was most
    /// recently served from that location.
    served: BTreeMap<(PathBuf, String), History>,
    /// Files that the operator has touched, and that have not yet been read by a starting server.
    /// The value is `None` if the file was removed.
    touched: BTreeMap<PathBuf, Option<FileStamp>>,
    /// The copied directories in which no server has run yet.
    copies: BTreeSet<PathBuf>,
    /// The files in `touched` whose contents did not actually change in the Aryavarth deployment.
    unchanged: BTreeSet<PathBuf>,
    /// The path of the most recently fetched snapshot, and the path of the RDB file of the server
    /// that it was fetched from. Cleared when any server stops.
    fetched: Option<(PathBuf, PathBuf)>,
}

impl FileTracker {
    pub fn record_observed_history(&mut self, location: &DataLocation, history: &History) {
        let key = (location.dir.clone(), location.dbfilename.clone());
        // Keep tracking a location that already has a store, even if persistence is now disabled,
        // because the server never removes or hides an existing store.
        if !location.keeps_nothing || self.served.contains_key(&key) {
            self.served.insert(key, history.clone());
        }
        self.copies.remove(&location.dir);
        // Forget which files the operator has removed from this directory, because a running server
        // does not lose its data when a file is deleted.
        self.touched.retain(|path, stamp| stamp.is_some() || !path.starts_with(&location.dir));
    }

    /// Records that the operator has added, changed or removed `path`.
    pub fn record_file_modified(&mut self, path: &Path) {
        self.served.retain(|(dir, _), _| !dir.starts_with(path));
        self.touched.retain(|other, _| !other.starts_with(path));
        self.fetched.take_if(|(file, _)| file.starts_with(path));
        self.unchanged.retain(|other| !other.starts_with(path));
        self.touched.insert(path.to_owned(), FileStamp::for_path(path));
    }

    /// Records a copy like [`record_copy`](FileTracker::record_copy), for a destination that
    /// already had identical contents.
    pub fn record_identical_copy(&mut self, from: &Path, to: &Path) {
        let was_changed =
            self.touched.keys().any(|path| path.starts_with(to) && !self.unchanged.contains(path));
        self.record_copy(from, to);
        if !was_changed {
            self.unchanged.insert(to.to_owned());
        }
    }

    /// Records that the operator copied `from` to `to`. A copy of a whole directory inherits the
    /// history of the original.
    pub fn record_copy(&mut self, from: &Path, to: &Path) {
        if self.fetched == Some((from.to_owned(), to.to_owned())) {
            return;
        }
        self.record_file_modified(to);
        for ((dir, dbfilename), history) in self.served.clone() {
            if dir == from {
                self.served.insert((to.to_owned(), dbfilename), history);
                self.copies.insert(to.to_owned());
            }
        }
        let touched: Vec<PathBuf> = self.touched.keys().cloned().collect();
        for rest in touched.iter().flat_map(|path| path.strip_prefix(from)) {
            if rest != Path::new("") {
                self.record_file_modified(&to.join(rest));
                if self.unchanged.contains(&from.join(rest)) {
                    self.unchanged.insert(to.join(rest));
                }
            }
        }
    }

    /// Records that a snapshot of the server at `source` was fetched to `path`. Fetching into the
    /// server's own RDB file counts as a save.
    pub fn record_snapshot_download(&mut self, source: &DataLocation, path: &Path) {
        if path != source.rdb_file() {
            self.record_file_modified(path);
        }
        self.fetched = Some((path.to_owned(), source.rdb_file()));
    }

    pub fn record_stop(&mut self) {
        self.fetched = None;
    }

    /// Stops tracking files that the test procedure modified, if Redis has overwritten them since.
    pub fn untrack_overwritten_files(&mut self) {
        self.touched.retain(|path, stamp| FileStamp::for_path(path) == *stamp);
    }

    /// Records that a server has started at `location`. Returns the states that it is allowed to
    /// serve even though Redis would serve something else.
    pub fn allowed_states_at_startup(&mut self, location: &DataLocation) -> AllowedStates {
        let is_copy = self.copies.contains(&location.dir);
        let mut read = self.touched.iter().filter(|(path, _)| location.reads(path));
        let is_touched =
            read.any(|(path, stamp)| !is_copy || stamp.is_some() && !self.unchanged.contains(path));
        let has_lapsed =
            |path: &Path| path.starts_with(&location.dir) && self.unchanged.contains(path);
        self.touched.retain(|path, _| !location.reads(path) && !has_lapsed(path));
        let served = self.served.get(&(location.dir.clone(), location.dbfilename.clone()));
        let rdb_file = location.rdb_file();
        AllowedStates {
            served_last: served.filter(|_| !is_touched).cloned(),
            ignored_rdb_file: (!location.reads(&rdb_file) && rdb_file.exists()).then_some(rdb_file),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(dir: &Path, dbfilename: &str) -> DataLocation {
        let dir = dir.to_owned();
        let dbfilename = dbfilename.to_owned();
        DataLocation { dir, dbfilename, append_only: Vec::new(), keeps_nothing: false }
    }

    /// Creates a tracker that has observed the writes 1, 2 and 3 being served from `place`.
    fn file_tracker(place: &DataLocation) -> FileTracker {
        let mut file_tracker = FileTracker::default();
        file_tracker.record_observed_history(place, &History(vec![1, 2, 3]));
        file_tracker
    }

    /// Returns whether the server may start with the write history `ours` when Redis has the
    /// history `redis`. Every RDB file is assumed to contain only write 7.
    fn allows(
        file_tracker: &mut FileTracker,
        place: &DataLocation,
        redis: &[usize],
        ours: &[usize],
    ) -> bool {
        file_tracker.untrack_overwritten_files();
        let redis = History(redis.to_vec());
        let ours = History(ours.to_vec());
        file_tracker
            .allowed_states_at_startup(place)
            .extra_writes(&redis, &ours, |_| Ok(History(vec![7])))
            .is_ok()
    }

    #[test]
    fn only_all_own_writes_may_be_kept() {
        let own = place("a".as_ref(), "dump.rdb");
        assert!(allows(&mut file_tracker(&own), &own, &[1], &[1, 2, 3]));
        assert!(!allows(&mut file_tracker(&own), &own, &[1], &[1, 2]));
        assert!(!allows(&mut file_tracker(&own), &own, &[1, 2, 3], &[1]));
        assert!(!allows(&mut file_tracker(&own), &own, &[4], &[1, 2, 3]));
        assert!(!allows(
            &mut file_tracker(&own),
            &place("a".as_ref(), "other.rdb"),
            &[],
            &[1, 2, 3]
        ));
        let cache = DataLocation { keeps_nothing: true, ..own.clone() };
        assert!(!allows(&mut file_tracker(&cache), &cache, &[], &[1, 2, 3]));
    }

    #[test]
    fn a_backup_counts_until_redis_overwrites_it() {
        let dir = tempfile::tempdir().unwrap();
        let own = place(dir.path(), "dump.rdb");
        let with_backup = || {
            let mut file_tracker = file_tracker(&own);
            std::fs::write(own.rdb_file(), "backup").unwrap();
            file_tracker.record_file_modified(&own.rdb_file());
            file_tracker.record_observed_history(&own, &History(vec![1, 2, 3]));
            file_tracker
        };
        assert!(!allows(&mut with_backup(), &own, &[1], &[1, 2, 3]));
        let mut overwritten = with_backup();
        std::fs::write(own.rdb_file(), "a later save").unwrap();
        assert!(allows(&mut overwritten, &own, &[1], &[1, 2, 3]));

        let appending = DataLocation { append_only: vec![dir.path().join("aof")], ..own.clone() };
        assert!(allows(&mut with_backup(), &appending, &[], &[7]));
        assert!(!allows(&mut with_backup(), &appending, &[], &[8]));
        assert!(!allows(&mut with_backup(), &own, &[], &[7]));
    }

    #[test]
    fn a_copy_onto_an_equal_file_counts_only_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let own = place(dir.path(), "dump.rdb");
        let appending = DataLocation { append_only: vec![dir.path().join("aof")], ..own.clone() };
        std::fs::write(own.rdb_file(), "backup").unwrap();
        let mut file_tracker = file_tracker(&own);
        file_tracker.record_identical_copy("night".as_ref(), &own.rdb_file());
        assert!(!allows(&mut file_tracker, &own, &[1], &[1, 2, 3]));
        file_tracker.record_identical_copy("night".as_ref(), &own.rdb_file());
        file_tracker.allowed_states_at_startup(&appending);
        assert!(allows(&mut file_tracker, &own, &[1], &[1, 2, 3]));
        file_tracker.record_copy("night".as_ref(), &own.rdb_file());
        file_tracker.allowed_states_at_startup(&appending);
        assert!(!allows(&mut file_tracker, &own, &[1], &[1, 2, 3]));
    }

    #[test]
    fn a_removal_counts_unless_the_server_runs_or_was_copied() {
        let own = place("a".as_ref(), "dump.rdb");
        let mut stopped = file_tracker(&own);
        stopped.record_file_modified(&own.rdb_file());
        assert!(!allows(&mut stopped, &own, &[], &[1, 2, 3]));
        let mut running = file_tracker(&own);
        running.record_file_modified(&own.rdb_file());
        running.record_observed_history(&own, &History(vec![1, 2, 3]));
        assert!(allows(&mut running, &own, &[], &[1, 2, 3]));
        let mut copied = file_tracker(&own);
        let copy = place("b".as_ref(), "dump.rdb");
        copied.record_file_modified(&own.rdb_file());
        copied.record_copy(&own.dir, &copy.dir);
        assert!(allows(&mut copied, &copy, &[], &[1, 2, 3]));
    }

    #[test]
    fn a_refusal_must_be_clear_and_touch_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = |message: &str, before| RejectedStep {
            code: String::new(),
            message: message.into(),
            subjects: vec!["dump.rdb".into()],
            files: [before, DirectorySnapshot::read(dir.path()).unwrap()],
        };
        let files = || DirectorySnapshot::read(dir.path()).unwrap();
        std::fs::write(dir.path().join("dump.rdb"), "old").unwrap();
        assert!(refusal("move dump.rdb away", files()).check().is_ok());
        assert!(refusal("error", files()).check().is_err());
        let before = files();
        std::fs::write(dir.path().join("dump.rdb"), "new").unwrap();
        assert!(refusal("move dump.rdb away", before).check().is_err());
    }
}
