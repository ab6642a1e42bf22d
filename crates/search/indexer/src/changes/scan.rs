//! One scan of all keys for all indexes that are being built. It goes in a circle: an index joins at the
//! current position, and leaves when the scan has passed that again.

use aryavarth::{Keyspace, ScanPosition};
use aryavarth_query::Source;

use super::{Changes, Inbox, Key, Pending};
use crate::error::Result;
use crate::moment::is_document;

/// Number of keys that one step reads. Searches run between steps.
pub(crate) const STEP: usize = 256;
/// An index with more unread keys falls behind, and then scans by itself.
const MAX_FOUND: usize = 4 * STEP;

/// What an index must read before it has all keys.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Scan {
    #[prost(uint64, tag = 1)]
    position: u64,
    /// Number of positions that it has not passed.
    #[prost(uint64, tag = 2)]
    left: u64,
    #[prost(bytes = "vec", repeated, tag = 3)]
    found: Vec<Vec<u8>>,
}

fn positions() -> u64 {
    ScanPosition::LAST.number() + 1
}

impl Scan {
    /// 100 once all keys were taken.
    pub fn percent(&self) -> usize {
        let is_done = self.left == 0 && self.found.is_empty();
        (99 - self.left * 99 / positions()) as usize + usize::from(is_done)
    }

    pub fn add(&mut self, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) {
        self.found.extend(keys.into_iter().map(Into::into));
    }

    /// Removes up to `most` keys.
    pub fn take(&mut self, most: usize) -> impl Iterator<Item = Key> + use<> {
        let taken = match self.found.len().saturating_sub(most) {
            0 => std::mem::take(&mut self.found),
            kept => self.found.split_off(kept),
        };
        taken.into_iter().map(Key::from)
    }
}

impl Changes {
    /// Replaces the pending keys of an index, and lets it read all keys. `barrier` waits for the writes
    /// that were reported before.
    pub fn begin_scan(
        &self,
        inbox: &Inbox,
        new: Pending,
        barrier: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let _scanning = self.scanning.lock();
        let old = std::mem::replace(&mut *inbox.lock(), new);
        // Not under the lock, for which writers wait.
        drop(old);
        barrier().inspect_err(|_| inbox.lock().has_gap = true)?;
        let running =
            |other: &Inbox| Some(other.scan()).filter(|it| it.left > 0).map(|it| it.position);
        let position = self.inboxes().iter().find_map(running).unwrap_or(0);
        *inbox.scan() = Scan { position, left: positions(), found: Vec::new() };
        Ok(())
    }

    /// Does a step of the scan if the index lacks keys to read. All indexes at its position get theirs.
    pub fn scan_for(&self, inbox: &Inbox, keyspace: &Keyspace) -> Result<()> {
        let _scanning = self.scanning.lock();
        let due = Some(inbox.scan()).filter(|it| it.left > 0 && it.found.is_empty());
        let Some(start) = due.map(|scan| scan.position) else { return Ok(()) };
        let mut found = Vec::new();
        let next =
            scan_step(keyspace, ScanPosition::from_number(start).unwrap_or_default(), &mut found)?;
        let end = next.map_or(positions(), ScanPosition::number);
        let is_here = |other: &&Inbox| {
            let is_of_keyspace = other.lock().keyspace == keyspace.number();
            let scan = other.scan();
            is_of_keyspace && scan.left > 0 && scan.position == start
        };
        let mut riders = Vec::from_iter(self.inboxes().iter().filter(is_here).cloned());
        riders.retain(|rider| rider.scan().found.len() < MAX_FOUND);
        riders.sort();
        // The keys first: a checkpoint may copy a scan at any time.
        for (key, source) in found {
            let covering = Vec::from_iter(self.routes.read().covering(&key).cloned());
            for rider in covering
                .iter()
                .filter(|it| it.source() == source && riders.binary_search(it).is_ok())
            {
                rider.scan().add([&*key]);
            }
        }
        for mut scan in riders.iter().map(Inbox::scan) {
            (scan.position, scan.left) = (end % positions(), scan.left.saturating_sub(end - start));
        }
        Ok(())
    }

    fn inboxes(&self) -> Vec<Inbox> {
        self.routes.read().all().cloned().collect()
    }
}

/// Adds the next hashes and JSON documents to `found`. Returns where the scan continues.
pub(crate) fn scan_step(
    keyspace: &Keyspace,
    position: ScanPosition,
    found: &mut Vec<(Key, Source)>,
) -> Result<Option<ScanPosition>> {
    let scanned = keyspace.scan(position, STEP, |entry| {
        let source = [Source::Hash, Source::Json].into_iter().find(|it| is_document(*it, &entry));
        found.extend(source.map(|source| (entry.key.into(), source)));
    })?;
    scanned.corruption.map_or(Ok(scanned.next), |error| Err(error.into()))
}
