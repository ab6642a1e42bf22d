//! Checks block operations against a `BTreeMap` model while batches are in flight, applied or
//! rolled back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use aryavarth::{Keyspace, KvStore, RangeEnd};
use aryavarth_testkit::quick_or_full;
use aryavarth_topology::{ELEMENTS, Slot};
use aryavarth_types::blocks::{BlockEdit, InsertionOrder};
use aryavarth_types::elements::{
    CollectionId, CollectionPart, LIST_POSITION_GAP, decode_score_suffix, part_prefix, suffix,
};
use aryavarth_write_path::{
    BatchError, BatchNumber, CollectionSummary, Log, ProposalStatus, ProposedBatch, QueueId,
    WriteQueue,
};
use fastrand::Rng;
use parking_lot::Mutex;

use super::{
    BufferedElement, CommittedElements, ElementBlockReader, ElementBuffer, ElementUpdate, Result,
};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
struct Unapplied(Mutex<VecDeque<Arc<ProposedBatch>>>);

impl Log for Unapplied {
    fn propose(
        &self,
        proposed: &Arc<ProposedBatch>,
    ) -> std::result::Result<ProposalStatus, BatchError> {
        self.0.lock().push_back(Arc::clone(proposed));
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, _: BatchNumber) {}
}

struct Subject {
    store: KvStore,
    elements: Keyspace,
    log: Arc<Unapplied>,
    queue: WriteQueue,
    id: CollectionId,
    model: Model,
    editor: BlockEdit,
}

impl Subject {
    fn new() -> Subject {
        let store = KvStore::in_memory().unwrap();
        let log = Arc::<Unapplied>::default();
        let elements = store
            .keyspace_with_number(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered())
            .unwrap();
        let queue = WriteQueue::new(QueueId::FIRST, Arc::<Unapplied>::clone(&log), Arc::default());
        Subject {
            store,
            elements,
            log,
            queue,
            id: CollectionId::new(Slot::for_key(b"key"), 1),
            model: Model::new(),
            editor: BlockEdit::default(),
        }
    }

    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.check_cached_reads(&key);
        let change = match (&value, self.model.remove(&key)) {
            (None, _) => ElementUpdate::Remove,
            (Some(value), None) => ElementUpdate::Add(value, InsertionOrder::NONE),
            (Some(value), Some(_)) => ElementUpdate::Replace(value),
        };
        let committed = CommittedElements::latest(&self.elements);
        let mut state = self.queue.lock();
        committed.stage(&mut state, (self.id, &key), change, &mut self.editor).unwrap();
        self.model.extend(value.map(|value| (key, value)));
    }

    /// Removes the first element in `keys`, and continues through `keys` at least while the
    /// elements are in the same block. Returns the number of removed elements.
    fn remove_run(&mut self, keys: &[Vec<u8>]) -> usize {
        let Some((first, rest)) = keys.split_first() else { return 0 };
        self.check_cached_reads(first);
        let following: Vec<&[u8]> = rest.iter().map(Vec::as_slice).map(suffix).collect();
        let element = (self.id, first.as_slice());
        let mut state = self.queue.lock();
        let additional = CommittedElements::latest(&self.elements)
            .stage_run(&mut state, element, ElementUpdate::Remove, &following, &mut self.editor)
            .unwrap();
        for key in &keys[..=additional] {
            self.model.remove(key);
        }
        additional + 1
    }

    /// Performs one of the reads that a write command can make at `key`, in order to exercise the
    /// record cache.
    fn check_cached_reads(&self, key: &Vec<u8>) {
        let committed = CommittedElements::latest(&self.elements);
        let state = &mut self.queue.lock();
        let start = self.id.element_key(CollectionPart::Names, &[]);
        let end = self.id.collection_end_key();
        let (keys, from, expected) = match self.model.len() % 4 {
            0 => ((key, &end), RangeEnd::Start, self.model.range::<Vec<u8>, _>(key..).next()),
            1 => ((&start, key), RangeEnd::End, self.model.range::<Vec<u8>, _>(..key).next_back()),
            2 => {
                let mut found = None;
                let take = &mut |value: &[u8]| found = Some(value.to_vec());
                committed.get_for_update(state, (self.id, key), take).unwrap();
                return assert_eq!(found.as_ref(), self.model.get(key));
            }
            _ => return,
        };
        let mut buffer = ElementBuffer::default();
        committed
            .scan_for_update(state, (self.id, (keys.0, keys.1)), from, 1, &mut buffer)
            .unwrap();
        let found = buffer.get(0).map(BufferedElement::to_element);
        assert_eq!(found.as_ref().map(|it| (&it.key, &it.value)), expected);
    }

    /// Caches bounds on the positions or scores, as a pop does.
    fn cache_bounds(&self, ends: (u64, u64)) {
        let summary = CollectionSummary { ends: Some(ends), ..CollectionSummary::default() };
        self.queue.lock().cache_summary(self.id, summary);
    }

    fn apply(&self) -> Option<BatchNumber> {
        let proposed = self.log.0.lock().pop_front()?;
        self.store.write(&proposed.batch).unwrap();
        Some(proposed.number)
    }

    fn commit(&self) {
        self.queue.flush();
        self.apply().map(|number| self.queue.on_batches_completed(number));
    }
}

fn check(
    blocks: &ElementBlockReader<'_>,
    model: &Model,
    [from, to]: &[Vec<u8>; 2],
    random: &mut Rng,
) -> Result<()> {
    let keys = (&from[..], &to[..]);
    let expected: Vec<_> = model.range::<Vec<u8>, _>(from..to).collect();
    let mut found = None;
    blocks.get(from, &mut |value| found = Some(value.to_vec()))?;
    assert_eq!(found.as_ref(), model.get(from));
    assert_eq!(blocks.count(keys)?, expected.len() as u64);
    let rank = random.usize(..=expected.len());
    assert_eq!(
        blocks.keys_at_ranks(keys, &[rank as u64])?.first(),
        expected.get(rank).map(|it| it.0)
    );
    for end in [RangeEnd::Start, RangeEnd::End] {
        let mut stretch = ElementBuffer::default();
        let wanted = random.usize(1..40);
        assert_eq!(blocks.scan(keys, end, wanted, &mut stretch)?, wanted <= expected.len());
        assert_eq!(stretch.len(), wanted.min(expected.len()));
        for at in 0..stretch.len() {
            let (key, value) =
                expected[if end == RangeEnd::Start { at } else { expected.len() - 1 - at }];
            assert_eq!(
                stretch.get(at).map(|it| (it.key(), it.value())),
                Some((key.clone(), &value[..]))
            );
            let element = stretch.get(at).unwrap();
            assert_eq!(element.position_suffix(), <[u8; 8]>::try_from(suffix(key)).ok());
            assert_eq!(
                element.score_and_member().map(|(score, _)| score.to_bits()),
                decode_score_suffix(suffix(key)).map(|(score, _)| score.to_bits())
            );
        }
    }
    if random.u8(..16) == 0 {
        let lots = blocks.sample_space(keys)?;
        let mut drawn: Vec<_> = (0..lots.count)
            .filter_map(|lot| blocks.key_at_sample_index(&lots, lot).unwrap())
            .collect();
        drawn.sort();
        assert!(drawn.iter().eq(expected.iter().map(|it| it.0)));
    }
    Ok(())
}

fn run(seed: u64) {
    let mut subject = Subject::new();
    let mut random = Rng::with_seed(seed);
    let mut applied = None;
    // All keys share a prefix whose length depends on the seed. With the longest prefix, the index
    // cannot distinguish the keys without reading their records.
    let id = subject.id;
    let start = vec![7; [0, 6, 20][seed as usize % 3]];
    let numbers = 20 << (seed % 4);
    let key = |random: &mut Rng| {
        let part = [CollectionPart::Names, CollectionPart::Items][random.usize(..2)];
        let number = random.u16(..numbers);
        id.element_key(part, &[&start[..], &number.to_be_bytes(), &[0; 6]].concat())
    };
    for step in 0..4000 {
        let change = |subject: &mut Subject, random: &mut Rng| {
            if random.u8(..20) == 0 {
                let from = key(random);
                let later = subject.model.range::<Vec<u8>, _>(&from..).map(|it| it.0.clone());
                let mut keys: Vec<Vec<u8>> =
                    later.take(if step % 4 == 0 { 40 } else { 12 }).collect();
                keys.retain(|it| it.starts_with(part_prefix(&from)) && random.u8(..4) > 0);
                if random.u8(..4) == 0 {
                    random.shuffle(&mut keys);
                }
                subject.remove_run(&keys);
                return;
            }
            let length = if random.u64(..40) < seed % 5 { 300 } else { random.usize(..70) };
            let is_set = random.u8(..10) < if step / 500 % 2 == 0 { 9 } else { 1 };
            subject.change(key(random), is_set.then(|| vec![step as u8; length]));
        };
        match random.u64(..20 + 10 * (seed % 7)) {
            0 => subject.queue.flush(),
            1 | 2 => applied = subject.apply().or(applied),
            3 => _ = applied.take().map(|number| subject.queue.on_batches_completed(number)),
            4 => {
                let model = subject.model.clone();
                let start = subject.queue.lock().begin_request();
                (0..5).for_each(|_| change(&mut subject, &mut random));
                subject.queue.lock().roll_back_request(start);
                subject.model = model;
            }
            number if number % 3 > 0 => change(&mut subject, &mut random),
            _ => {
                let mut keys = [key(&mut random), key(&mut random)];
                let mut state = subject.queue.lock();
                keys.sort();
                let check = |blocks: &ElementBlockReader<'_>| {
                    check(blocks, &subject.model, &keys, &mut random)
                };
                CommittedElements::latest(&subject.elements)
                    .read(state.changed_records(id), check)
                    .unwrap();
            }
        }
    }
}

#[test]
fn blocks_behave_as_a_map_does() {
    (0..quick_or_full(3, 24)).for_each(run);
}

#[test]
fn sorted_removals_edit_each_block_once() {
    let mut subject = Subject::new();
    for number in 0..200_u64 {
        let key = subject.id.element_key(CollectionPart::Items, &number.to_be_bytes());
        subject.change(key, Some(vec![0; 20]));
    }
    subject.commit();
    let keys: Vec<Vec<u8>> = subject.model.keys().step_by(2).cloned().collect();
    let mut removed = 0;
    for _ in 0..subject.elements.len() {
        removed += subject.remove_run(&keys[removed..]);
    }
    assert_eq!(removed, keys.len());
}

#[test]
fn a_bulk_removal_spans_blocks_but_never_edits_one_twice() {
    for is_committed in [false, true] {
        let mut subject = Subject::new();
        let id = subject.id;
        let key = |number: u64| id.element_key(CollectionPart::Items, &number.to_be_bytes());
        for number in 0..400 {
            subject.change(key(number), Some(vec![0; if number % 50 == 0 { 300 } else { 60 }]));
        }
        if is_committed {
            subject.commit();
        }
        // The last element is in a block that has been edited by the time it is reached.
        let keys: Vec<Vec<u8>> = (0..400).step_by(2).chain([3]).map(key).collect();
        assert_eq!(subject.remove_run(&keys), 200);
        subject.commit();
        let mut buffer = ElementBuffer::default();
        let [from, to] = [0, 400].map(key);
        CommittedElements::latest(&subject.elements)
            .read(None, |reader| reader.scan((&from, &to), RangeEnd::Start, 400, &mut buffer))
            .unwrap();
        assert!(buffer.iter().map(BufferedElement::key).eq((1..400).step_by(2).map(key)));
    }
}

#[test]
fn a_list_fills_its_blocks_at_both_ends_and_a_thinned_one_merges_them() {
    let mut subject = Subject::new();
    let key = |subject: &Subject, number: u64| {
        subject.id.element_key(CollectionPart::Items, &number.to_be_bytes())
    };
    for number in (0..1000).rev().chain(1000..2000) {
        subject.change(key(&subject, number), Some(vec![0; 20]));
        subject.commit();
    }
    assert!(subject.elements.len() <= 2000 / 25, "{}", subject.elements.len());
    for number in (0..2000).filter(|number| number % 20 > 0) {
        subject.change(key(&subject, number), None);
        subject.commit();
    }
    assert!(subject.elements.len() <= 100 / 5, "{}", subject.elements.len());
}

#[test]
fn the_block_at_the_end_of_a_list_is_refilled_instead_of_merged() {
    for is_at_bound in [false, true] {
        let mut subject = Subject::new();
        let id = subject.id;
        let position = |number: u64| number * LIST_POSITION_GAP;
        let key =
            |number: u64| id.element_key(CollectionPart::Items, &position(number).to_be_bytes());
        // Six items fill the first block, and the other two leave room for a merge.
        (1..=8).for_each(|number| subject.change(key(number), Some(vec![0; 100])));
        for number in 1..=5 {
            let first = if is_at_bound { position(number - 1) + 1 } else { 0 };
            subject.cache_bounds((first, position(8)));
            subject.change(key(number), None);
        }
        subject.commit();
        assert_eq!(subject.elements.len(), if is_at_bound { 2 } else { 1 });
        (1..=5).rev().for_each(|number| subject.change(key(number), Some(vec![0; 100])));
        subject.commit();
        assert_eq!(subject.elements.len(), 2);
    }
}

#[test]
fn pops_between_falling_scores_leave_no_trail_of_small_blocks() {
    let mut subject = Subject::new();
    let id = subject.id;
    let key = |score: u64| {
        id.element_key(CollectionPart::Scores, &[&score.to_be_bytes()[..], &[7; 10]].concat())
    };
    for lowest in (0..20_u64).rev().map(|round| round * 60) {
        (lowest..lowest + 60).rev().for_each(|score| subject.change(key(score), Some(Vec::new())));
        for score in lowest..lowest + 59 {
            subject.cache_bounds((score, u64::MAX));
            subject.change(key(score), None);
        }
        subject.commit();
    }
    assert!(subject.elements.len() <= 20 / 4, "{}", subject.elements.len());
}
