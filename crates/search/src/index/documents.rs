//! The keys of an index, and their numbers. The number of a removed key is used again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Documents {
    numbers: HashMap<Arc<[u8]>, u32>,
    entries: Vec<Entry>,
    free: Vec<u32>,
    deadlines: BTreeSet<(u64, u32)>,
}

#[derive(Default)]
pub(super) struct Entry {
    pub key: Arc<[u8]>,
    pub order: u64,
    /// 0 for none.
    deadline: u64,
    pub slot: u16,
    pub score: f32,
    /// Number of words.
    pub length: f32,
    /// How often the most frequent word occurs.
    pub top_frequency: f32,
}

impl Documents {
    pub fn find(&self, key: &[u8]) -> Option<u32> {
        self.numbers.get(key).copied()
    }

    pub fn get(&self, number: u32) -> &Entry {
        &self.entries[number as usize]
    }

    pub fn get_mut(&mut self, number: u32) -> &mut Entry {
        &mut self.entries[number as usize]
    }

    /// Returns the number of the key, which may be known already.
    pub fn insert(&mut self, key: &[u8], order: u64, deadline: Option<u64>, slot: u16) -> u32 {
        let number = self.find(key).unwrap_or_else(|| self.add(key));
        let entry = &mut self.entries[number as usize];
        self.deadlines.remove(&(entry.deadline, number));
        self.deadlines.extend(deadline.map(|deadline| (deadline, number)));
        (entry.order, entry.deadline, entry.slot) = (order, deadline.unwrap_or(0), slot);
        number
    }

    fn add(&mut self, key: &[u8]) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            make_room(&mut self.entries, 1);
            self.entries.push(Entry::default());
            self.entries.len() as u32 - 1
        });
        let key: Arc<[u8]> = key.into();
        self.get_mut(number).key = Arc::clone(&key);
        self.numbers.insert(key, number);
        number
    }

    pub fn remove(&mut self, number: u32) {
        let Entry { key, deadline, .. } = std::mem::take(self.get_mut(number));
        self.numbers.remove(&key);
        self.deadlines.remove(&(deadline, number));
        self.free.push(number);
    }

    pub fn expired(&self, now: u64) -> impl Iterator<Item = &[u8]> {
        self.deadlines.range(..=(now, u32::MAX)).map(|(_, number)| &*self.get(*number).key)
    }
}

/// A list of values for each document.
pub(super) struct Lists<T> {
    lists: Vec<Box<[T]>>,
    /// Number of values in all lists.
    values: usize,
}

impl<T> Default for Lists<T> {
    fn default() -> Lists<T> {
        Lists { lists: Vec::new(), values: 0 }
    }
}

impl<T> Lists<T> {
    pub fn get(&self, document: u32) -> &[T] {
        self.lists.get(document as usize).map_or(&[], |list| list)
    }

    pub fn replace(&mut self, document: u32, list: Vec<T>) -> Box<[T]> {
        let place = document as usize;
        if place >= self.lists.len() {
            if list.is_empty() {
                return Box::default();
            }
            let more = place + 1 - self.lists.len();
            make_room(&mut self.lists, more);
            self.lists.resize_with(place + 1, Box::default);
        }
        self.values = self.values + list.len() - self.lists[place].len();
        std::mem::replace(&mut self.lists[place], list.into())
    }

    pub fn values(&self) -> usize {
        self.values
    }
}

/// Grows a table by an eighth if it lacks room for `more` items. If it doubled, the key that fills it
/// would exceed its memory limit.
pub(super) fn make_room<T>(table: &mut Vec<T>, more: usize) {
    if table.capacity() - table.len() < more {
        table.reserve_exact(more + table.len() / 8);
    }
}
