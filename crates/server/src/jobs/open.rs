//! The jobs that are queued or running, by their client. A client has at most one.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use aryavarth_acl::spec::Spec;
use aryavarth_connections::clients::ClientId;
use parking_lot::Mutex;

/// The pool for a command's job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The commands of operators. They never queue behind the other classes, and are never cancelled.
    Administration,
    Long,
    Script,
    Search,
}

/// What a job does.
#[derive(Clone, Copy, Debug)]
pub struct Purpose {
    pub command: &'static Spec,
    pub class: Class,
    pub may_write: bool,
}

/// Set when a job has ended.
type End = Arc<OnceLock<()>>;

#[derive(Clone, Default)]
pub(super) struct OpenJobs(Arc<Mutex<BTreeMap<ClientId, (Purpose, End)>>>);

/// Ends the entry of its job, also if that is dropped before it runs.
pub(super) struct Entry {
    jobs: OpenJobs,
    client: ClientId,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some((_, end)) = self.jobs.0.lock().remove(&self.client) {
            let _ = end.set(());
        }
    }
}

impl OpenJobs {
    pub fn add(&self, client: ClientId, purpose: Purpose) -> Entry {
        self.0.lock().insert(client, (purpose, End::default()));
        Entry { jobs: self.clone(), client }
    }

    pub fn of(&self, client: ClientId) -> Option<Purpose> {
        self.0.lock().get(&client).map(|(purpose, _)| *purpose)
    }

    pub fn writers(&self) -> Writers {
        let jobs = self.0.lock();
        Writers(jobs.values().filter(|it| it.0.may_write).map(|it| Arc::clone(&it.1)).collect())
    }
}

/// Jobs that write.
pub struct Writers(Vec<End>);

impl Writers {
    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|end| end.get().is_some())
    }

    /// Blocks until all of them have ended. Not for the jobs of users, because one of the writers may
    /// need the caller's thread.
    pub fn await_end(&self) {
        for end in &self.0 {
            end.wait();
        }
    }
}
