//! Tracks the queued and running jobs of each client.
//!
//! A client has at most one job, but several jobs can have the same client ID. This is because a
//! restarted node reuses the IDs of its forwarded clients while their old jobs may still be running
//! here.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use aryavarth_acl::spec::CommandSpec;
use aryavarth_connections::clients::ClientId;
use parking_lot::Mutex;

/// The category of a job, which determines the thread pool that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobClass {
    /// Administrative commands. They never wait for jobs of other classes, and are never cancelled.
    Administration,
    Long,
    Script,
    Search,
}

/// Describes a job: its command, its class, and whether it may write.
#[derive(Clone, Copy, Debug)]
pub struct JobDescription {
    pub command: &'static CommandSpec,
    pub class: JobClass,
    pub may_write: bool,
}

/// A flag that is set when a job finishes, and that other threads can wait on.
type End = Arc<OnceLock<()>>;
type OpenJob = (JobDescription, End);

#[derive(Clone, Default)]
pub(super) struct ActiveJobs(Arc<Mutex<BTreeMap<ClientId, Vec<OpenJob>>>>);

/// A guard that unregisters its job on drop, even if the job never ran.
pub(super) struct ActiveJobGuard {
    jobs: ActiveJobs,
    client: ClientId,
    end: End,
}

impl Drop for ActiveJobGuard {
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

impl ActiveJobs {
    pub fn add(&self, client: ClientId, description: JobDescription) -> ActiveJobGuard {
        let end = End::default();
        self.0.lock().entry(client).or_default().push((description, Arc::clone(&end)));
        ActiveJobGuard { jobs: self.clone(), client, end }
    }

    pub fn latest_for_client(&self, client: ClientId) -> Option<JobDescription> {
        self.0.lock().get(&client)?.last().map(|(purpose, _)| *purpose)
    }

    pub fn pending_write_jobs(&self) -> PendingWriteJobs {
        let jobs = self.0.lock();
        let writing = jobs.values().flatten().filter(|(purpose, _)| purpose.may_write);
        PendingWriteJobs(writing.map(|(_, end)| Arc::clone(end)).collect())
    }
}

/// A snapshot of the unfinished jobs that may write, used to wait for their completion.
pub struct PendingWriteJobs(Vec<End>);

impl PendingWriteJobs {
    pub fn all_finished(&self) -> bool {
        self.0.iter().all(|end| end.get().is_some())
    }

    /// Blocks until all of these jobs have finished. This must not be called from a user's job,
    /// because one of the awaited jobs may need the caller's thread in order to run.
    pub fn wait_until_finished(&self) {
        for end in &self.0 {
            end.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_with_a_reused_client_id_finish_independently() {
        static COMMAND: CommandSpec = CommandSpec::new("");
        let purpose =
            |may_write| JobDescription { command: &COMMAND, class: JobClass::Long, may_write };
        let jobs = ActiveJobs::default();
        let client = ClientId(1);
        let old = jobs.add(client, purpose(true));
        let before_reuse = jobs.pending_write_jobs();
        let new = jobs.add(client, purpose(false));
        assert!(!jobs.pending_write_jobs().all_finished());
        drop(old);
        assert!(before_reuse.all_finished());
        assert!(jobs.latest_for_client(client).is_some_and(|it| !it.may_write));
        drop(new);
        assert!(jobs.0.lock().is_empty());
    }
}
