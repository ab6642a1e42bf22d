//! Tracks the queued and running jobs of each client.
//!
//! A client has at most one job, but an ID can have several: a restarted node reuses the IDs of its
//! forwarded clients while their old jobs may still be running here.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use aryavarth_acl::spec::Spec;
use aryavarth_connections::clients::ClientId;
use parking_lot::Mutex;

/// The category of a job, which determines the thread pool that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Administrative commands. They never wait for jobs of other classes, and are never cancelled.
    Administration,
    Long,
    Script,
    Search,
}

/// Describes a job: its command, its class, and whether it may write.
#[derive(Clone, Copy, Debug)]
pub struct Purpose {
    pub command: &'static Spec,
    pub class: Class,
    pub may_write: bool,
}

/// A flag that is set when a job finishes, and that other threads can wait on.
type End = Arc<OnceLock<()>>;
type OpenJob = (Purpose, End);

#[derive(Clone, Default)]
pub(super) struct OpenJobs(Arc<Mutex<BTreeMap<ClientId, Vec<OpenJob>>>>);

/// A guard that unregisters its job on drop, even if the job never ran.
pub(super) struct Entry {
    jobs: OpenJobs,
    client: ClientId,
    end: End,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut jobs = self.jobs.0.lock();
        let own = jobs.entry(self.client).or_default();
        own.retain(|(_, end)| !Arc::ptr_eq(end, &self.end));
        if own.is_empty() {
            jobs.remove(&self.client);
        }
        let _ = self.end.set(());
    }
}

impl OpenJobs {
    pub fn add(&self, client: ClientId, purpose: Purpose) -> Entry {
        let end = End::default();
        self.0.lock().entry(client).or_default().push((purpose, Arc::clone(&end)));
        Entry { jobs: self.clone(), client, end }
    }

    pub fn of(&self, client: ClientId) -> Option<Purpose> {
        self.0.lock().get(&client)?.last().map(|(purpose, _)| *purpose)
    }

    pub fn writers(&self) -> Writers {
        let jobs = self.0.lock();
        let writing = jobs.values().flatten().filter(|(purpose, _)| purpose.may_write);
        Writers(writing.map(|(_, end)| Arc::clone(end)).collect())
    }
}

/// A snapshot of the unfinished jobs that may write, used to wait for their completion.
pub struct Writers(Vec<End>);

impl Writers {
    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|end| end.get().is_some())
    }

    /// Blocks until all these jobs have finished. User jobs must not call this, because one of the
    /// writers may need the caller's thread.
    pub fn await_end(&self) {
        for end in &self.0 {
            end.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_job_of_a_reused_client_id_has_its_own_end() {
        static COMMAND: Spec = Spec::new("");
        let purpose = |may_write| Purpose { command: &COMMAND, class: Class::Long, may_write };
        let jobs = OpenJobs::default();
        let client = ClientId(1);
        let old = jobs.add(client, purpose(true));
        let before_reuse = jobs.writers();
        let new = jobs.add(client, purpose(false));
        assert!(!jobs.writers().have_ended());
        drop(old);
        assert!(before_reuse.have_ended());
        assert!(jobs.of(client).is_some_and(|it| !it.may_write));
        drop(new);
        assert!(jobs.0.lock().is_empty());
    }
}
