//! The components of an open store and the dependencies between them.
//!
//! ```text
//!  BatchWriter      checks and appends batches
//!  ├── Committer    group commit: one sync for all waiting writers
//!  ├── Expirer      removes expired keys from the indexes
//!  ▼
//!  Compactor        rewrites segments; makes space on a full disk
//!  ▼
//!  Checkpointer     copies the indexes to disk
//!  ▼
//!  MaintenanceLock  lock 1: only its holder removes or lists whole segments
//!  Syncer           lock 2: syncs and seals the log
//!  LogEnd           lock 3: the appender
//!  Replicas         lock 4: the tables of the replicated logs
//!  StoreContents    segments and indexes: all that reads need
//! ```
//!
//! Each component holds references to the lower components that it uses, and knows nothing about
//! those above it. Locks are acquired in the numbered order, followed by the index writer and the
//! segment registry.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::checkpoint::Checkpointer;
use crate::compaction::{Compacted, Compactor, Progress};
use crate::error::Result;
use crate::expiry::Expirer;
use crate::keyspaces::Keyspaces;
use crate::log::end::LogEnd;
use crate::log::{Segment, Segments};
use crate::options::Options;
use crate::replicated::ReplicatedLogsGuard;
use crate::replicated::tables::Replicas;
use crate::store::contents::StoreContents;
use crate::store::maintenance::maintenance_lock::MaintenanceLock;
use crate::store::maintenance::signals::Signals;
use crate::store::transaction::turns::WriteAdmission;
use crate::store::write::BatchWriter;
use crate::store::write::group_commit::Committer;
use crate::store::write::syncer::Syncer;

/// Shared references to all components of an open store. Each background thread holds a clone.
#[derive(Clone)]
pub struct StoreCore {
    pub options: Options,
    pub contents: Arc<StoreContents>,
    pub replicas: Arc<Replicas>,
    pub log_end: Arc<LogEnd>,
    pub syncer: Arc<Syncer>,
    pub maintenance: Arc<MaintenanceLock>,
    pub checkpointer: Arc<Checkpointer>,
    pub compactor: Arc<Compactor>,
    pub expirer: Arc<Expirer>,
    pub committer: Arc<Committer>,
    pub writer: Arc<BatchWriter>,
    pub signals: Arc<Signals>,
}

impl fmt::Debug for StoreCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StoreCore { options, contents, .. } = self;
        f.debug_struct("Core")
            .field("options", options)
            .field("contents", contents)
            .finish_non_exhaustive()
    }
}

impl StoreCore {
    /// Creates a store from the result of recovery.
    pub fn new(
        options: Options,
        segments: Arc<Segments>,
        keyspaces: Keyspaces,
        active: Option<Arc<Segment>>,
        replicas: Replicas,
    ) -> StoreCore {
        segments.reserve.set_quotas(segments.reserve_quotas(0));
        let replicas = Arc::new(replicas);
        let signals = Arc::new(Signals::default());
        let contents = Arc::new(StoreContents::new(segments.clone(), keyspaces, options.access));
        let log_end = Arc::new(LogEnd::new(segments.clone(), active, options.segment_size));
        let syncer = Arc::new(Syncer::new(options.clone(), contents.clone(), log_end.clone()));
        let maintenance = Arc::new(MaintenanceLock::new(contents.clone()));
        let checkpointer = Arc::new(Checkpointer::new(
            options.clone(),
            contents.clone(),
            replicas.clone(),
            log_end.clone(),
            syncer.clone(),
            maintenance.clone(),
            signals.clone(),
        ));
        let compactor = Arc::new(Compactor {
            options: options.clone(),
            segments,
            contents: contents.clone(),
            replicas: replicas.clone(),
            log_end: log_end.clone(),
            syncer: syncer.clone(),
            maintenance: maintenance.clone(),
            checkpointer: checkpointer.clone(),
            signals: signals.clone(),
            saves_space: AtomicBool::new(false),
            gathered: AtomicU64::new(0),
            measured_at: AtomicU64::new(0),
        });
        let expirer = Arc::new(Expirer::new(contents.clone(), options.buffer_size));
        let committer = Arc::new(Committer::new(
            options.maintenance,
            contents.clone(),
            replicas.clone(),
            log_end.clone(),
            syncer.clone(),
            signals.clone(),
        ));
        let writer = Arc::new(BatchWriter {
            durability: options.durability,
            max_key_length: options.max_key_length,
            max_value_length: options.max_value_length,
            contents: contents.clone(),
            replicas: replicas.clone(),
            expirer: expirer.clone(),
            log_end: log_end.clone(),
            syncer: syncer.clone(),
            committer: committer.clone(),
            compactor: compactor.clone(),
            turns: WriteAdmission::default(),
            user_bytes: AtomicU64::new(0),
        });
        StoreCore {
            options,
            contents,
            replicas,
            log_end,
            syncer,
            maintenance,
            checkpointer,
            compactor,
            expirer,
            committer,
            writer,
            signals,
        }
    }

    /// Removes expired keys, and compacts the whole log.
    pub fn compact(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        self.maintenance.check_not_reentrant()?;
        self.contents.check_writable()?;
        self.expirer.sweep_all();
        self.compactor.run_full(progress)
    }

    /// Writes the states of all replicated logs, if there are any.
    pub fn save_replica_states(&self) -> Result<()> {
        if !self.replicas.is_in_use() {
            return Ok(());
        }
        ReplicatedLogsGuard::new(&self.contents, self.log_end.lock(), &self.replicas)
            .write_all_shard_states()
    }
}
