//! Serves reads while the new dataset is swapped in, after a [replacement](crate::replacement) has
//! committed.
//!
//! During the swap, the keys are spread over two keyspaces. A read command with explicit key
//! arguments finds its keys through the current [`KeyView`] and does not wait. Scans, counts,
//! searches, scripts and transactions wait until the replacement has finished, because they need
//! either a complete keyspace or the lock that the replacement holds. Writes wait only briefly
//! before they are rejected.

use std::time::Duration;

use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_base::clock;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::access::KeyView;

use super::evaluate::HaltReason;
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::jobs::Job;
use crate::replacement::PROPAGATION_DELAY;
use crate::run::RequestExecutor;

/// Maximum time that a request waits for a dataset replacement, which can stall indefinitely, for
/// example while a node's disk is full.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Maximum time that a write waits for a dataset replacement. This is long enough for a node to
/// learn that the replacement has finished. A longer wait would delay the reads queued after the
/// write on a multiplexed connection.
const MAX_WRITE_WAIT: Duration = Duration::from_millis(250);
/// How often a waiting request is evaluated again.
const RETRY_DELAY: Duration = Duration::from_millis(10);

const STILL_REPLACING: CommandError = CommandError::retry(
    "TRYAGAIN The data is still being replaced; until then, only reads of named keys are answered",
);

/// The portion of the dataset that a request depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependency {
    None,
    NamedKeys,
    /// The request depends on the whole new dataset, because it accesses entire databases or uses
    /// functions or search indexes.
    Everything,
}

fn dependency(session: &Session, spec: &RegisteredCommand) -> Dependency {
    let uses_catalog = spec.uses_search_indexes()
        // `SCRIPT KILL` must be able to stop a script that is holding up the replacement.
        || spec.categories.intersects(Categories::SCRIPTING) && !spec.flags.contains(Flags::ALLOW_BUSY);
    if session.request_origin().is_trusted() || spec.flags.contains(Flags::ADMIN) {
        Dependency::None
    } else if spec.needs_lock() {
        Dependency::Everything
    } else if spec.flags.contains(Flags::LOADING) {
        Dependency::None
    } else if spec.is_about_all_keys || uses_catalog {
        Dependency::Everything
    } else if spec.key_specs.is_empty() {
        Dependency::None
    } else {
        Dependency::NamedKeys
    }
}

impl RequestExecutor<'_> {
    /// Selects the `KeyView` that a request reads from, which matters while the dataset is being
    /// replaced. Postpones the request if it cannot be served from the current view.
    #[inline(always)]
    pub(super) fn select_key_view(
        &mut self,
        session: &Session,
        spec: &RegisteredCommand,
    ) -> Result<(), HaltReason> {
        self.access.set_key_view(KeyView::Database);
        match self.server.loading.views.current_view() {
            KeyView::Database => Ok(()),
            view => self.choose_new_data(session, spec, view),
        }
    }

    #[cold]
    fn choose_new_data(
        &mut self,
        session: &Session,
        spec: &RegisteredCommand,
        view: KeyView,
    ) -> Result<(), HaltReason> {
        // Nodes learn at different times that a dataset replacement has committed. Wait for the
        // news to propagate before serving the new data. Otherwise, a client could read new data
        // here and then old data from another shard leader.
        let is_unannounced = view == KeyView::Staged
            && self.server.cluster.is_some()
            && self.server.loading.views.current_view_age() < PROPAGATION_DELAY;
        let now = clock::monotonic_now();
        let max_wait = if spec.flags.contains(Flags::WRITE) { MAX_WRITE_WAIT } else { MAX_WAIT };
        match dependency(session, spec) {
            Dependency::None => Ok(()),
            Dependency::NamedKeys if !is_unannounced => {
                self.access.set_key_view(view);
                Ok(())
            }
            _ if now < self.read_at + max_wait => {
                Err(WaitCondition::Until(now + RETRY_DELAY).into())
            }
            _ => Err(STILL_REPLACING.into()),
        }
    }

    /// Returns whether a dataset replacement has changed where keys are looked up since the request
    /// was admitted. If so, the request must be retried.
    #[inline(always)]
    pub(super) fn has_outdated_view(&self, session: &Session, spec: &RegisteredCommand) -> bool {
        self.server.loading.views.current_view() != self.access.key_view()
            && dependency(session, spec) != Dependency::None
    }

    /// Wraps a background job so that its view of the keys stays pinned until the job finishes. A
    /// dataset replacement cannot move keys out of a pinned view.
    #[cold]
    pub(super) fn pin_view(&self, session: &Session, spec: &RegisteredCommand, job: Job) -> Job {
        if dependency(session, spec) == Dependency::None {
            return job;
        }
        let pinned = self.server.loading.views.pin(self.access.key_view());
        Box::new(move |server, reply| {
            let _pinned = pinned;
            job(server, reply)
        })
    }
}
