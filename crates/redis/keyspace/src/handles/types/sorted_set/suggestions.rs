//! Reads and modifies a sorted set that holds a
//! [suggestion dictionary](aryavarth_types::suggestions).
//!
//! Every operation fails with `WRONGTYPE` unless the set has the dictionary's marker and only
//! scores of 0, so that an unrelated sorted set is never misread or changed.

use std::collections::BTreeSet;
use std::ops::Range;

use aryavarth_settings::KeyEvents;
use aryavarth_types::list::ListEnd;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::sorted_set::interval::{Bound, Interval};
use aryavarth_types::suggestions::{
    MARKER, PrefixQuery, Suggestion, SuggestionText, decode_payload_chunk, payload_prefix,
    prefix_bounds,
};

use super::SortedSetHandle;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::map::{CollectionMap, MapView};

/// The estimated cost of a search by name or of copying a payload chunk, in sequential element
/// reads.
const BLOCK_ACCESS_COST: usize = 16;

type Members = BTreeSet<Vec<u8>>;

/// The arguments of `FT.SUGADD`.
pub struct SuggestionUpdate<'a> {
    pub text: &'a [u8],
    pub weight: f32,
    /// Whether `weight` is added to the current weight instead of replacing it.
    pub is_increment: bool,
    /// The new payload. If it is empty, the suggestion keeps its current one.
    pub payload: &'a [u8],
}

/// A suggestion that matches a prefix.
pub struct Completion {
    pub text: Vec<u8>,
    pub score: f32,
    /// The payload, if there is one and it was requested.
    pub payload: Option<Vec<u8>>,
}

/// Methods that treat a sorted set as a suggestion dictionary.
impl SortedSetHandle<'_, '_, '_> {
    /// Returns the number of suggestions, or 0 if the key does not exist.
    pub fn count_suggestions(&mut self) -> Result<usize, CommandError> {
        MapView::<SortedSet>::read_copying(self.cx, self.key, |view| {
            Ok(Dictionary::open(view)?.ranks(b"")?.len())
        })
    }

    /// Returns the best `limit` completions in descending order of score, or `None` if the key does
    /// not exist.
    pub fn complete(
        &mut self,
        query: &PrefixQuery,
        limit: usize,
        with_payloads: bool,
    ) -> Result<Option<Vec<Completion>>, CommandError> {
        MapView::<SortedSet>::read_copying(self.cx, self.key, |view| {
            if view.len()? == 0 {
                return Ok(None);
            }
            let mut dictionary = Dictionary::open(view)?;
            let mut best = dictionary.best_completions(query, limit)?;
            if with_payloads {
                dictionary.load_payloads(&mut best)?;
            }
            Ok(Some(best))
        })
    }

    /// Adds or updates a suggestion, and returns the number of suggestions. As in Redis, a weight
    /// of 0 or a text that is empty or too long only creates the dictionary.
    pub fn add_suggestion(&mut self, update: &SuggestionUpdate<'_>) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        cx.work_budget().declare_bytes_to_copy(update.payload.len())?;
        let mut set = CollectionMap::<SortedSet>::open(cx, self.key)?;
        let mut view = set.view(cx);
        let mut dictionary = Dictionary::open(&mut view)?;
        let mut count = dictionary.ranks(b"")?.len();
        let mut old = Members::new();
        let mut new = Members::from_iter((!set.exists()).then(|| MARKER.to_vec()));
        if let Some(text) = SuggestionText::new(update.text).filter(|_| update.weight != 0.0) {
            old = dictionary.members(&text.member_prefix())?;
            count += usize::from(old.is_empty());
            let mut weight = update.weight;
            if let Some(member) = old.first().filter(|_| update.is_increment) {
                weight += Suggestion::decode(member).ok_or(CommandError::WrongType)?.weight;
            }
            if !update.payload.is_empty() {
                old.extend(dictionary.members(&payload_prefix(text.as_bytes()))?);
            }
            new.extend(text.encode(weight, update.payload));
        }
        replace_members(cx, &mut set, &old, &new)?;
        Ok(count)
    }

    /// Removes a suggestion, and returns whether it existed. An empty dictionary keeps its key.
    pub fn remove_suggestion(&mut self, text: &[u8]) -> Result<bool, CommandError> {
        match remove(self.cx, self.key, text) {
            // Redis propagates the command even if it has failed, which must not abort a replay.
            Err(CommandError::WrongType) if self.cx.caller.sender.is_trusted() => Ok(false),
            result => result,
        }
    }
}

fn remove(cx: &mut Context<'_, '_>, key: &[u8], text: &[u8]) -> Result<bool, CommandError> {
    let mut set = CollectionMap::<SortedSet>::open(cx, key)?;
    let mut view = set.view(cx);
    let mut dictionary = Dictionary::open(&mut view)?;
    let Some(text) = SuggestionText::new(text) else { return Ok(false) };
    let mut old = dictionary.members(&text.member_prefix())?;
    old.extend(dictionary.members(&payload_prefix(text.as_bytes()))?);
    replace_members(cx, &mut set, &old, &Members::new())?;
    Ok(!old.is_empty())
}

/// Replaces the members `old` with `new` in one write, which skips the members that are in both.
fn replace_members(
    cx: &mut Context<'_, '_>,
    set: &mut CollectionMap<'_, SortedSet>,
    old: &Members,
    new: &Members,
) -> CommandResult {
    if old == new {
        return Ok(());
    }
    set.expect_names(old.len() + new.len());
    for member in old.difference(new) {
        set.remove(cx, member)?;
    }
    for member in new.difference(old) {
        set.put(cx, member, 0.0)?;
    }
    let event = if new.is_empty() { "zrem" } else { "zadd" };
    set.save(cx, (KeyEvents::SORTED_SET, event), |it| {
        it.remove_sorted_set_members(old.difference(new));
        it.set_scores(new.difference(old).map(|member| (member.as_slice(), 0.0)));
    })
}

/// A view of a sorted set that is known to be a dictionary, or of a missing key.
struct Dictionary<'d, 'v, 'c, 's> {
    view: &'d mut MapView<'v, 'c, 's, SortedSet>,
    /// The members of a packed set, which would otherwise be scanned once for every search.
    packed: Option<Vec<&'v [u8]>>,
    /// The number of searches and copied members so far.
    block_accesses: usize,
}

impl<'d, 'v, 'c, 's> Dictionary<'d, 'v, 'c, 's> {
    fn open(view: &'d mut MapView<'v, 'c, 's, SortedSet>) -> Result<Self, CommandError> {
        let length = view.len()?;
        let zero = Interval { min: Bound::Included(0.0), max: Bound::Included(0.0) };
        if length > 0
            && (view.get(MARKER, |_| ())?.is_none() || view.ranks_of_scores(&zero)?.len() != length)
        {
            return Err(CommandError::WrongType);
        }
        let packed = view.packed_members();
        Ok(Dictionary { view, packed, block_accesses: 0 })
    }

    /// Counts `count` searches or copies, so that a command with many of them leaves its worker.
    fn declare_block_accesses(&mut self, count: usize) -> CommandResult {
        self.block_accesses += count;
        self.view.declare_work(self.block_accesses.saturating_mul(BLOCK_ACCESS_COST))
    }

    /// Returns the ranks of the members that start with `prefix`. See [`prefix_bounds`].
    fn ranks(&mut self, prefix: &[u8]) -> Result<Range<usize>, CommandError> {
        let bounds = prefix_bounds(prefix);
        let min = bounds.start.as_slice();
        let max = bounds.end.as_slice();
        if let Some(members) = &self.packed {
            let rank = |bound: &[u8]| members.partition_point(|member| *member < bound);
            return Ok(rank(min)..rank(max));
        }
        self.declare_block_accesses(1)?;
        self.view.ranks_of_names(&Interval { min: Bound::Included(min), max: Bound::Excluded(max) })
    }

    /// Calls `visit` with the members at `ranks`. It returns `None` for a malformed member, which a
    /// client can add with `ZADD`, and this method then fails with `WRONGTYPE`.
    fn scan(
        &mut self,
        ranks: Range<usize>,
        mut visit: impl FnMut(&[u8]) -> Option<()>,
    ) -> CommandResult {
        let mut is_valid = true;
        let mut check = |member: &[u8]| is_valid = is_valid && visit(member).is_some();
        match &self.packed {
            Some(members) => ranks.for_each(|rank| check(members[rank])),
            None => self.view.range(ranks, ListEnd::Left, |member, _| check(member))?,
        }
        if is_valid { Ok(()) } else { Err(CommandError::WrongType) }
    }

    /// Returns copies of the members that start with `prefix`.
    fn members(&mut self, prefix: &[u8]) -> Result<Members, CommandError> {
        let ranks = self.ranks(prefix)?;
        self.declare_block_accesses(ranks.len())?;
        let mut members = Members::new();
        self.scan(ranks, |member| members.insert(member.to_vec()).then_some(()))?;
        Ok(members)
    }

    fn load_payloads(&mut self, completions: &mut [Completion]) -> CommandResult {
        let mut loaded = BTreeSet::new();
        for completion in completions {
            let ranks = self.ranks(&payload_prefix(&completion.text))?;
            self.declare_block_accesses(ranks.len())?;
            // Forged members could otherwise have one large payload copied any number of times.
            if !ranks.is_empty() && !loaded.insert(ranks.start) {
                return Err(CommandError::WrongType);
            }
            self.scan(ranks, |member| {
                let bytes = decode_payload_chunk(member)?;
                completion.payload.get_or_insert_default().extend_from_slice(bytes);
                Some(())
            })?;
        }
        Ok(())
    }

    /// Scores each candidate once, while holding at most twice `limit` of them in memory.
    fn best_completions(
        &mut self,
        query: &PrefixQuery,
        limit: usize,
    ) -> Result<Vec<Completion>, CommandError> {
        let mut candidates = vec![self.ranks(query.folded.as_bytes())?];
        if query.is_fuzzy {
            candidates.extend(self.ranks_after_one_edit(&query.folded)?);
            candidates.sort_by_key(|ranks| ranks.start);
        }
        let mut best = Vec::new();
        let mut scanned = 0;
        for ranks in candidates {
            self.scan(ranks.start.max(scanned)..ranks.end, |member| {
                let suggestion = Suggestion::decode(member)?;
                if let Some(score) = query.score(&suggestion) {
                    best.push(Completion { text: suggestion.text.to_vec(), score, payload: None });
                }
                if best.len() / 2 >= limit {
                    keep_best(&mut best, limit);
                }
                Some(())
            })?;
            scanned = ranks.end.max(scanned);
        }
        keep_best(&mut best, limit);
        Ok(best)
    }

    /// Returns the possibly overlapping ranks of the suggestions that start with `prefix` after one
    /// edit. Insertions and replacements try only the characters that the dictionary has at their
    /// position, which are found by skipping from one to the next.
    fn ranks_after_one_edit(&mut self, prefix: &str) -> Result<Vec<Range<usize>>, CommandError> {
        let mut found = Vec::new();
        for (offset, edited) in prefix.char_indices() {
            let head = &prefix[..offset];
            let tail = &prefix[offset + edited.len_utf8()..];
            found.push(self.ranks(format!("{head}{tail}").as_bytes())?);
            let mut remaining = self.ranks(head.as_bytes())?;
            // Removing the last character already covers every other edit at that position.
            if tail.is_empty() || remaining.is_empty() {
                break;
            }
            while !remaining.is_empty() {
                let mut next = '\0';
                self.scan(remaining.start..remaining.start + 1, |member| {
                    let rest = Suggestion::decode(member)?.folded.get(offset..)?;
                    next = rest.chars().next().unwrap_or('\0');
                    Some(())
                })?;
                for start in [format!("{head}{next}{tail}"), format!("{head}{next}{edited}{tail}")]
                {
                    let ranks = self.ranks(start.as_bytes())?;
                    found.extend((!ranks.is_empty()).then_some(ranks));
                }
                let skipped = self.ranks(format!("{head}{next}").as_bytes())?;
                remaining.start = skipped.end.max(remaining.start + 1);
            }
        }
        Ok(found)
    }
}

/// Keeps the `limit` highest scores. The sort is stable, so ties stay in the dictionary's order.
fn keep_best(completions: &mut Vec<Completion>, limit: usize) {
    // Adding opposite infinities yields NaN, which ranks last regardless of its sign.
    let rank = |it: &Completion| if it.score.is_nan() { f32::NEG_INFINITY } else { it.score };
    completions.sort_by(|left, right| rank(right).total_cmp(&rank(left)));
    completions.truncate(limit);
}
