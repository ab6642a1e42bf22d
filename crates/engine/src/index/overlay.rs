//! Makes changes to several keys visible to readers atomically.
//!
//! Slots can only be updated one at a time, so the writer first publishes all of its changes as an
//! overlay, which readers consult before the tables. It then updates the slots and withdraws the
//! overlay.
//!
//! ```text
//!  writer   publish ─── update each slot ──── withdraw
//!              │                                 │
//!  reader      ├── the overlay, then the tables ─┤── the tables ──▶
//!              └ all changes are visible from this point
//! ```
//!
//! If a batch changes several indexes, their overlays share a [`VisibilityGate`]. Readers ignore an
//! overlay until its gate opens, and no table is modified before then.
//!
//! # Invariants
//! - An overlay is published and withdrawn under the writer lock, so an index has at most one.
//! - A reader that has seen one of the changes in a table subsequently sees either this overlay or
//!   a later state.

use std::sync::Arc;

use super::hash::KeyHash;
use super::sync::{AtomicU64, Ordering};
use crate::ids::Location;

/// A shared flag that makes the overlays of several indexes visible atomically.
#[derive(Clone, Debug, Default)]
pub struct VisibilityGate(Arc<AtomicU64>);

impl VisibilityGate {
    pub fn open(&self) {
        self.0.store(1, Ordering::Release);
    }

    pub fn is_open(&self) -> bool {
        self.0.load(Ordering::Acquire) == 1
    }
}

/// An insertion, update or removal of one key's index entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryChange {
    pub hash: KeyHash,
    /// The location before the change. `None` if the key had no entry.
    pub old: Option<Location>,
    /// The location after the change. `None` if the entry is removed.
    pub new: Option<Location>,
}

impl EntryChange {
    /// Returns the change in the number of keys, with -1 represented as a wrapped `u64`.
    pub fn key_count_delta(self) -> u64 {
        u64::from(self.new.is_some()).wrapping_sub(u64::from(self.old.is_some()))
    }
}

/// A set of pending changes to distinct keys, searchable by hash.
#[derive(Debug)]
pub struct Overlay {
    changes: Box<[EntryChange]>,
    /// An open-addressing table of one-based indexes into `changes`, in which 0 means vacant. It is
    /// at most half full.
    slots: Box<[u32]>,
    /// Number of keys in the index once the changes are applied.
    len: u64,
    /// The gate that controls visibility, or `None` if the overlay is visible as soon as it is
    /// published.
    gate: Option<VisibilityGate>,
    /// Whether the overlay hides all table entries because the index is being cleared.
    hides_all: bool,
}

impl Overlay {
    /// Creates an overlay that hides every entry, for an index that is being cleared.
    pub fn for_index_clear() -> Overlay {
        Overlay { hides_all: true, ..Overlay::new(Vec::new(), 0) }
    }

    /// Hides the overlay from readers until `gate` is open.
    pub fn with_visibility_gate(self, gate: &VisibilityGate) -> Overlay {
        Overlay { gate: Some(gate.clone()), ..self }
    }

    pub fn is_visible(&self) -> bool {
        self.gate.as_ref().is_none_or(VisibilityGate::is_open)
    }

    pub fn hides_all_entries(&self) -> bool {
        self.hides_all
    }

    /// Creates an overlay for an index that contains `initial_key_count` keys before the changes.
    pub fn new(changes: Vec<EntryChange>, initial_key_count: u64) -> Overlay {
        let mut slots = vec![0; (changes.len() * 2).next_power_of_two()].into_boxed_slice();
        let mut len = initial_key_count;
        for (place, change) in changes.iter().enumerate() {
            let vacant = search(&slots, change.hash).find(|slot| slots[*slot] == 0);
            slots[vacant.expect("half of the slots are vacant")] = place as u32 + 1;
            len = len.wrapping_add(change.key_count_delta());
        }
        Overlay { changes: changes.into(), slots, len, gate: None, hides_all: false }
    }

    pub fn changes(&self) -> &[EntryChange] {
        &self.changes
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    /// Iterates over the changes to keys with `hash`.
    pub fn changes_for_hash(&self, hash: KeyHash) -> impl Iterator<Item = &EntryChange> {
        search(&self.slots, hash)
            .map_while(|slot| self.slots[slot].checked_sub(1))
            .map(|place| &self.changes[place as usize])
            .filter(move |change| change.hash == hash)
    }

    /// Returns whether one of the changes supersedes the record at `location` for a key with
    /// `hash`.
    pub fn hides_entry(&self, hash: KeyHash, location: Location) -> bool {
        self.changes_for_hash(hash).any(|change| change.old == Some(location))
    }

    /// Returns whether `location` holds the newest record of a key with `hash`, or `None` if the
    /// overlay does not affect the answer.
    pub fn contains(&self, hash: KeyHash, location: Location) -> Option<bool> {
        let is_new = self.changes_for_hash(hash).any(|change| change.new == Some(location));
        (is_new || self.hides_all || self.hides_entry(hash, location)).then_some(is_new)
    }
}

/// Returns the probe sequence for `hash`. It is infinite, so the caller must stop at a vacant slot.
fn search(slots: &[u32], hash: KeyHash) -> impl Iterator<Item = usize> + use<> {
    let mask = slots.len() - 1;
    (hash.tag().bits() as usize..).map(move |slot| slot & mask)
}
