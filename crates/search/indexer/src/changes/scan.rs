//! A single key scan shared by all indexes that are being built. The scan is circular: an index
//! joins at the current position, and is finished when the scan has wrapped around and reached that
//! position again.

use aryavarth::{Keyspace, ScanPosition};
use aryavarth_query::DocumentType;

use super::{ChangeRouter, IndexInbox, Key, PendingKeys};
use crate::document_snapshot::is_document;
use crate::error::Result;

/// Number of keys that one step reads. Searches run between steps.
pub(crate) const KEYS_PER_STEP: usize = 256;
/// Maximum backlog of scanned keys per index. An index that reaches it drops out of the shared scan
/// and continues at its own pace.
const MAX_FOUND: usize = 4 * KEYS_PER_STEP;

/// The progress of an index's initial scan, including keys that were found but not yet indexed.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ScanProgress {
    #[prost(uint64, tag = 1)]
    position: u64,
    /// The number of scan positions that remain to be visited.
    #[prost(uint64, tag = 2)]
    left: u64,
    #[prost(bytes = "vec", repeated, tag = 3)]
    found: Vec<Vec<u8>>,
}

fn positions() -> u64 {
    ScanPosition::LAST.number() + 1
}

impl ScanProgress {
    /// Returns the progress of the scan as a percentage, which reaches 100 only when all found keys
    /// have been taken.
    pub fn percent_complete(&self) -> usize {
        let is_done = self.left == 0 && self.found.is_empty();
        (99 - self.left * 99 / positions()) as usize + usize::from(is_done)
    }

    pub fn add(&mut self, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) {
        self.found.extend(keys.into_iter().map(Into::into));
    }

    /// Removes and returns up to `max_keys` of the keys that the scan has found.
    pub fn take_batch(&mut self, max_keys: usize) -> impl Iterator<Item = Key> + use<> {
        let taken = match self.found.len().saturating_sub(max_keys) {
            0 => std::mem::take(&mut self.found),
            kept => self.found.split_off(kept),
        };
        taken.into_iter().map(Key::from)
    }
}

impl ChangeRouter {
    /// Resets an index's pending keys and starts a full scan for it. `barrier` must wait until all
    /// previously reported writes have been applied.
    pub fn begin_scan(
        &self,
        inbox: &IndexInbox,
        new: PendingKeys,
        barrier: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let _scanning = self.scanning.lock();
        let old = std::mem::replace(&mut *inbox.lock(), new);
        // Free the old keys after releasing the lock. Holding the lock blocks writers, so it must
        // be held only briefly.
        drop(old);
        barrier().inspect_err(|_| inbox.lock().has_gap = true)?;
        let running = |other: &IndexInbox| {
            Some(other.lock_scan_progress()).filter(|it| it.left > 0).map(|it| it.position)
        };
        let position = self.inboxes().iter().find_map(running).unwrap_or(0);
        *inbox.lock_scan_progress() =
            ScanProgress { position, left: positions(), found: Vec::new() };
        Ok(())
    }

    /// Advances the shared key scan by one step if the given index has no scanned keys left to
    /// process. The keys found are also delivered to all other indexes that are at the same scan
    /// position.
    pub fn advance_scan_for_index(&self, inbox: &IndexInbox, keyspace: &Keyspace) -> Result<()> {
        let _scanning = self.scanning.lock();
        let due = Some(inbox.lock_scan_progress()).filter(|it| it.left > 0 && it.found.is_empty());
        let Some(start) = due.map(|scan| scan.position) else { return Ok(()) };
        let mut found = Vec::new();
        let next = scan_next_batch(
            keyspace,
            ScanPosition::from_number(start).unwrap_or_default(),
            &mut found,
        )?;
        let end = next.map_or(positions(), ScanPosition::number);
        let is_here = |other: &&IndexInbox| {
            let is_of_keyspace = other.lock().keyspace == keyspace.number();
            let scan = other.lock_scan_progress();
            is_of_keyspace && scan.left > 0 && scan.position == start
        };
        let mut riders = Vec::from_iter(self.inboxes().iter().filter(is_here).cloned());
        riders.retain(|rider| rider.lock_scan_progress().found.len() < MAX_FOUND);
        riders.sort();
        // Deliver the keys before advancing the position, because a checkpoint may copy the scan
        // state at any time.
        for (key, source) in found {
            let covering = Vec::from_iter(self.routes.read().inboxes_for_key(&key).cloned());
            for rider in covering
                .iter()
                .filter(|it| it.document_type() == source && riders.binary_search(it).is_ok())
            {
                rider.lock_scan_progress().add([&*key]);
            }
        }
        for mut scan in riders.iter().map(IndexInbox::lock_scan_progress) {
            (scan.position, scan.left) = (end % positions(), scan.left.saturating_sub(end - start));
        }
        Ok(())
    }

    fn inboxes(&self) -> Vec<IndexInbox> {
        self.routes.read().all_inboxes().cloned().collect()
    }
}

/// Scans one batch of keys and adds the hashes and JSON documents to `found`. Returns the next
/// position, or `None` at the end.
pub(crate) fn scan_next_batch(
    keyspace: &Keyspace,
    position: ScanPosition,
    found: &mut Vec<(Key, DocumentType)>,
) -> Result<Option<ScanPosition>> {
    let scanned = keyspace.scan(position, KEYS_PER_STEP, |entry| {
        let source = [DocumentType::Hash, DocumentType::Json]
            .into_iter()
            .find(|it| is_document(*it, &entry));
        found.extend(source.map(|source| (entry.key.into(), source)));
    })?;
    scanned.corruption.map_or(Ok(scanned.next), |error| Err(error.into()))
}
