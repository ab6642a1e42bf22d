//! Records what clients observed of streams, and checks it against the following rules.
//!
//! ```text
//!  XADD s * e 7      the entry gets exactly one ID, and only XTRIM can remove it
//!  XREADGROUP … >    delivers an entry once; from then on it is pending
//!  XACK              returns 1 at most once per entry, which is then no longer pending
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth_replication::ShardId;
use parking_lot::Mutex;

/// The ID of a stream entry: a timestamp in milliseconds and a sequence number within that
/// millisecond.
pub type StreamId = (u64, u64);
/// A stream entry, consisting of its ID and the unique number that serves as its payload.
pub type StreamEntry = (StreamId, u64);

/// The stream histories of all shards. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StreamHistories(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The payload number most recently assigned to an entry.
    newest: u64,
    streams: BTreeMap<ShardId, StreamHistory>,
}

impl StreamHistories {
    /// Returns a unique payload number for a new entry.
    pub fn next_payload_number(&self) -> u64 {
        let mut state = self.0.lock();
        state.newest += 1;
        state.newest
    }

    /// Calls `act` with the history of the shard's stream.
    pub fn with_history<R>(&self, shard: ShardId, act: impl FnOnce(&mut StreamHistory) -> R) -> R {
        act(self.0.lock().streams.entry(shard).or_default())
    }
}

/// The history of one stream as observed by clients, with timestamps in microseconds. Its methods
/// return an error for any reply that a correct server could not have given.
#[derive(Debug, Default)]
pub struct StreamHistory {
    /// Whether any client has confirmed that the consumer group exists.
    pub has_group: bool,
    /// The payload number of every entry that clients have seen, keyed by ID. `ids` is the reverse
    /// map.
    numbers: BTreeMap<StreamId, u64>,
    ids: BTreeMap<u64, StreamId>,
    /// The timestamp of the reply to the `XADD` that added each entry.
    added: BTreeMap<StreamId, u64>,
    /// Entries before this id may be missing, because `XTRIM` was sent.
    trimmed: StreamId,
    /// The reply timestamp and minimum ID of each completed `XTRIM`.
    trims: Vec<(u64, StreamId)>,
    /// Entries that `XREADGROUP` has delivered as new.
    delivered: BTreeSet<StreamId>,
    /// Entries that any consumer has received, including those claimed from another consumer.
    received: BTreeSet<StreamId>,
    acknowledgments: BTreeMap<StreamId, Acknowledgments>,
}

/// What `XACK` returned for an entry.
#[derive(Debug, Default)]
struct Acknowledgments {
    /// The reply timestamp of the `XACK` that returned 1.
    done: Option<u64>,
    /// Whether the reply to some `XACK` never arrived, leaving its outcome unknown.
    has_unanswered: bool,
    /// Whether an `XACK` returned 0.
    has_refused: bool,
}

impl StreamHistory {
    /// Returns the highest entry ID that any client has seen.
    pub fn highest_id(&self) -> Option<StreamId> {
        self.numbers.last_key_value().map(|(id, _)| *id)
    }

    /// Returns the ID at the first quartile of the known, untrimmed entries.
    pub fn first_quartile_id(&self) -> Option<StreamId> {
        let known: Vec<StreamId> = self.numbers.range(self.trimmed..).map(|(id, _)| *id).collect();
        known.get(known.len() / 4).copied()
    }

    /// Returns the untrimmed entries that consumers have received, including acknowledged ones only
    /// if `with_acknowledged` is set.
    pub fn received_ids(&self, with_acknowledged: bool) -> Vec<StreamId> {
        let received = self.received.range(self.trimmed..).copied();
        received.filter(|id| with_acknowledged || self.acknowledged(*id).is_none()).collect()
    }

    /// Returns the reply timestamp of the `XACK` that acknowledged the entry, if any.
    fn acknowledged(&self, id: StreamId) -> Option<u64> {
        self.acknowledgments.get(&id).and_then(|known| known.done)
    }

    /// Records an observed entry and checks that IDs and payloads correspond one to one.
    fn observe(&mut self, (id, number): StreamEntry) -> Result<(), String> {
        let known = *self.numbers.entry(id).or_insert(number);
        if known != number {
            return Err(format!("the entry {id:?} is {number}, and was {known}"));
        }
        let first = *self.ids.entry(number).or_insert(id);
        if first != id {
            return Err(format!("entry {number} is in the stream twice: as {first:?} and {id:?}"));
        }
        Ok(())
    }

    /// Records an `XADD` whose reply arrived at time `replied_at`.
    pub fn record_xadd(&mut self, entry: StreamEntry, replied_at: u64) -> Result<(), String> {
        self.added.insert(entry.0, replied_at);
        self.observe(entry)
    }

    /// Records that an `XTRIM` is being sent, so that entries before `id` may now disappear.
    pub fn begin_trim(&mut self, id: StreamId) {
        self.trimmed = self.trimmed.max(id);
    }

    /// Records an `XTRIM` whose reply arrived at time `replied_at`.
    pub fn end_trim(&mut self, id: StreamId, replied_at: u64) {
        self.trims.push((replied_at, id));
    }

    /// Records that a consumer received `entries` as new, and checks that none was delivered as new
    /// before.
    pub fn record_delivery(&mut self, entries: &[StreamEntry]) -> Result<(), String> {
        for entry in entries {
            self.observe(*entry)?;
            self.received.insert(entry.0);
            if !self.delivered.insert(entry.0) {
                return Err(format!("entry {entry:?} was delivered as new twice"));
            }
        }
        Ok(())
    }

    /// Records that a request started at `started_at` returned `entries` as pending, and checks
    /// that none had already been acknowledged.
    pub fn record_redelivery(
        &mut self,
        entries: &[StreamEntry],
        started_at: u64,
    ) -> Result<(), String> {
        for entry in entries {
            self.observe(*entry)?;
            self.received.insert(entry.0);
            if self.acknowledged(entry.0).is_some_and(|done| done < started_at) {
                return Err(format!("entry {entry:?} is pending after it was acknowledged"));
            }
        }
        Ok(())
    }

    /// Records the reply to an `XACK`. `was_pending` is true if the reply was 1 and false if it was
    /// 0.
    pub fn acknowledge(
        &mut self,
        id: StreamId,
        was_pending: bool,
        end_time: u64,
    ) -> Result<(), String> {
        let known = self.acknowledgments.entry(id).or_default();
        if !was_pending {
            known.has_refused = true;
        } else if known.done.replace(end_time).is_some() {
            return Err(format!("the entry {id:?} was acknowledged twice"));
        }
        Ok(())
    }

    /// Records an `XACK` whose reply never arrived.
    pub fn record_unanswered_ack(&mut self, id: StreamId) {
        self.acknowledgments.entry(id).or_default().has_unanswered = true;
    }

    /// Checks the stream's length and entries, as read by a transaction that started at
    /// `started_at`.
    pub fn check_length_and_entries(
        &mut self,
        length: i64,
        entries: &[StreamEntry],
        started_at: u64,
    ) -> Result<(), String> {
        if usize::try_from(length) != Ok(entries.len()) {
            return Err(format!("the length is {length}, with {} entries", entries.len()));
        }
        if !entries.is_sorted_by(|(id, _), (next, _)| id < next) {
            return Err(format!("the entries are not in order: {entries:?}"));
        }
        entries.iter().try_for_each(|entry| self.observe(*entry))?;
        let found: BTreeSet<StreamId> = entries.iter().map(|(id, _)| *id).collect();
        let mut kept = self.added.range(self.trimmed..).filter(|(_, end)| **end < started_at);
        if let Some((id, _)) = kept.find(|(id, _)| !found.contains(*id)) {
            return Err(format!("the entry {id:?} is lost"));
        }
        let trims = self.trims.iter().filter(|(end, _)| *end < started_at);
        let first_kept = trims.map(|(_, id)| *id).max().unwrap_or_default();
        match found.first().filter(|first| **first < first_kept) {
            Some(first) => Err(format!("the entry {first:?} remains after it was trimmed")),
            None => Ok(()),
        }
    }

    /// Checks the final state of the stream: its length, its entries and the IDs of its pending
    /// entries.
    pub fn check_final_state(
        &mut self,
        length: i64,
        entries: &[StreamEntry],
        pending: &BTreeSet<StreamId>,
    ) -> Result<(), String> {
        self.check_length_and_entries(length, entries, u64::MAX)?;
        if let Some(id) = pending.iter().find(|id| self.acknowledged(**id).is_some()) {
            return Err(format!("the entry {id:?} is pending after it was acknowledged"));
        }
        // The consumer group has read every entry up to the highest received or pending ID.
        let last_read = self.received.last().max(pending.last());
        for (id, _) in entries.iter().filter(|(id, _)| Some(id) <= last_read) {
            let known = self.acknowledgments.get(id);
            let may_be_done = known.is_some_and(|it| it.done.is_some() || it.has_unanswered);
            let was_missing = known.is_some_and(|it| it.has_refused);
            if !may_be_done && (was_missing || !pending.contains(id)) {
                return Err(format!("the pending entry {id:?} is lost"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: StreamEntry = ((5, 0), 1);
    const TWO: StreamEntry = ((5, 1), 2);
    const THREE: StreamEntry = ((6, 0), 3);

    /// Builds a history of three entries, of which the first two were delivered and the first was
    /// acknowledged.
    fn history() -> StreamHistory {
        let mut stream = StreamHistory::default();
        for (entry, end) in [(ONE, 10), (TWO, 20), (THREE, 30)] {
            stream.record_xadd(entry, end).unwrap();
        }
        stream.record_delivery(&[ONE, TWO]).unwrap();
        stream.acknowledge(ONE.0, true, 40).unwrap();
        stream
    }

    fn ids(entries: &[StreamEntry]) -> BTreeSet<StreamId> {
        entries.iter().map(|(id, _)| *id).collect()
    }

    #[track_caller]
    fn assert_wrong(result: Result<(), String>, expected: &str) {
        let text = result.unwrap_err();
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn what_a_correct_server_answers_is_accepted() {
        let mut stream = history();
        stream.record_redelivery(&[ONE, TWO], 40).unwrap();
        stream.check_length_and_entries(1, &[ONE], 20).unwrap();
        stream.check_final_state(3, &[ONE, TWO, THREE], &ids(&[TWO])).unwrap();
        stream.begin_trim(TWO.0);
        stream.check_final_state(3, &[ONE, TWO, THREE], &ids(&[TWO])).unwrap();
        stream.end_trim(TWO.0, 50);
        stream.check_final_state(2, &[TWO, THREE], &ids(&[TWO])).unwrap();
        // An `XACK` whose reply was lost may have acknowledged the second entry.
        stream.record_unanswered_ack(TWO.0);
        stream.acknowledge(TWO.0, false, 60).unwrap();
        stream.check_final_state(2, &[TWO, THREE], &ids(&[])).unwrap();
    }

    #[test]
    fn lost_and_repeated_entries_are_found() {
        let all = [ONE, TWO, THREE];
        assert_wrong(history().check_length_and_entries(2, &[ONE, TWO], 31), "(6, 0) is lost");
        assert_wrong(history().check_length_and_entries(2, &all, 31), "the length is 2");
        assert_wrong(history().check_length_and_entries(3, &[TWO, ONE, THREE], 31), "not in order");
        assert_wrong(
            history().check_length_and_entries(4, &[ONE, TWO, THREE, ((7, 0), 2)], 31),
            "twice",
        );
        assert_wrong(history().record_xadd((TWO.0, 4), 50), "is 4, and was 2");
        let mut stream = history();
        stream.begin_trim(TWO.0);
        stream.end_trim(TWO.0, 50);
        assert_wrong(stream.check_length_and_entries(3, &all, 51), "after it was trimmed");
    }

    #[test]
    fn lost_and_repeated_deliveries_are_found() {
        let all = [ONE, TWO, THREE];
        assert_wrong(history().record_delivery(&[TWO]), "delivered as new twice");
        assert_wrong(history().record_redelivery(&[ONE], 41), "pending after it was acknowledged");
        assert_wrong(history().acknowledge(ONE.0, true, 50), "acknowledged twice");
        assert_wrong(
            history().check_final_state(3, &all, &ids(&[ONE, TWO])),
            "after it was acknowledged",
        );
        assert_wrong(
            history().check_final_state(3, &all, &ids(&[])),
            "pending entry (5, 1) is lost",
        );
        // The third entry is pending, so the group must have read all three.
        assert_wrong(
            history().check_final_state(3, &all, &ids(&[THREE])),
            "pending entry (5, 1) is lost",
        );
        let mut stream = history();
        stream.acknowledge(TWO.0, false, 50).unwrap();
        assert_wrong(
            stream.check_final_state(3, &all, &ids(&[TWO])),
            "pending entry (5, 1) is lost",
        );
    }
}
