//! Chooses the compression dictionary for compaction output, and compresses values with it.
//!
//! Values are compressed only when they are copied into a segment that has a dictionary. Before
//! each rewrite, a sample of the victim (the segment being compacted) determines which dictionary
//! the next output segment gets. A segment has only one dictionary, so switching requires a new
//! output segment.
//!
//! # Invariants
//! - When disk space is low, copied values keep the victim's dictionary, so that they take no more
//!   space than the originals.
//! - If the victim is small, an output segment that has a dictionary is never sealed just to switch
//!   to another dictionary. Otherwise, merging small segments would create as many as it removes.

use std::fmt;
use std::sync::Arc;

use super::Compactor;
use super::sample::{self, CompressionSample};
use crate::compression::{Dictionary, Encoder};
use crate::error::Result;
use crate::log::Segment;
use crate::record::Record;
use crate::store::contents::StoreContents;

/// A segment is compressed only if that saves at least this fraction of its live bytes.
const MIN_SAVING: f64 = 0.2;
/// A relative change in compression ratio of more than this indicates that the data has changed.
const SIGNIFICANT_CHANGE: f64 = 0.1;
/// Number of samples after which a new dictionary is trained even if the data appears unchanged.
const RETRAIN_INTERVAL: u32 = 16;

#[derive(Default)]
pub(super) struct Compressor {
    /// The dictionary to use for the next output segment.
    pub next: Option<Arc<Dictionary>>,
    best: Option<BestDictionary>,
    encoder: Option<(Arc<Dictionary>, Encoder)>,
}

/// The best dictionary for recent data.
struct BestDictionary {
    dictionary: Arc<Dictionary>,
    /// The dictionary's compression ratio at the last training attempt.
    ratio: f64,
    /// Number of samples taken since the last training attempt.
    samples: u32,
}

/// How long a decision not to compress a segment remains in effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SkipCompressionScope {
    /// Compression is skipped for this rewrite only. The rewritten segment is considered for
    /// compression again later.
    ForNow,
    /// The segment will not be considered for compression again until the store is reopened. A
    /// newly trained dictionary is therefore tried before giving up.
    Final,
}

/// Whether to keep appending to the open output segment or to close it before a rewrite.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputSegmentAction {
    Continue,
    End,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").field("next", &self.next).finish_non_exhaustive()
    }
}

impl Compressor {
    /// Chooses the dictionary for the records copied from `victim`. `suited` is the result of
    /// [`find_suitable_dictionary`](Compressor::find_suitable_dictionary), if the caller already
    /// has it.
    ///
    /// # Errors
    /// Returns [`Error::Io`](crate::Error::Io) if the victim cannot be read.
    pub fn prepare(
        &mut self,
        compactor: &Compactor,
        (victim, suited): (&Segment, Option<Arc<Dictionary>>),
        output: Option<&Segment>,
    ) -> Result<OutputSegmentAction> {
        let own = victim.dictionary.get();
        let open = output.and_then(|it| it.dictionary.get());
        let is_wanted = own.is_some() || compactor.should_compress();
        if suited.is_none() && is_wanted && compactor.is_low_on_disk_space() {
            return Ok(self.select_dictionary_for_full_disk(victim, output));
        }
        if compactor.is_compression_disabled() {
            self.next = None;
            return Ok(if open.is_some() {
                OutputSegmentAction::End
            } else {
                OutputSegmentAction::Continue
            });
        }
        // Keep compressed values compressed even if the log fits in memory, because compression may
        // be the only reason that it fits.
        self.next = match suited {
            None if is_wanted => self
                .find_suitable_dictionary(compactor, victim, SkipCompressionScope::ForNow)?
                .or_else(|| own.cloned()),
            suited => suited,
        };
        let is_small = victim.total_record_bytes()
            < super::choose::small_segment_threshold(&compactor.segments);
        Ok(if is_small && open.is_some() {
            OutputSegmentAction::Continue
        } else {
            self.switch(output)
        })
    }

    /// Variant of [`prepare`](Compressor::prepare) for a nearly full disk. It reuses the dictionary
    /// of `victim`, the segment being compacted, so that the copied records are no larger than the
    /// originals.
    pub fn select_dictionary_for_full_disk(
        &mut self,
        victim: &Segment,
        output: Option<&Segment>,
    ) -> OutputSegmentAction {
        self.next = victim.dictionary.get().cloned();
        // An empty output segment may have been assigned a dictionary that it has not written yet.
        let is_due = |it: &Segment| it.total_record_bytes() == 0 && it.dictionary.get().is_some();
        if self.next.is_none() && output.is_some_and(is_due) {
            return OutputSegmentAction::End;
        }
        self.switch(output)
    }

    fn switch(&self, output: Option<&Segment>) -> OutputSegmentAction {
        let open = output.and_then(|output| output.dictionary.get());
        match &self.next {
            Some(next) if !open.is_some_and(|open| Arc::ptr_eq(open, next)) => {
                OutputSegmentAction::End
            }
            _ => OutputSegmentAction::Continue,
        }
    }

    /// Samples `segment`, and returns a dictionary if there is one that would compress it well
    /// enough.
    ///
    /// # Errors
    /// Returns [`Error::Io`](crate::Error::Io) if the segment cannot be read.
    pub fn find_suitable_dictionary(
        &mut self,
        compactor: &Compactor,
        segment: &Segment,
        verdict: SkipCompressionScope,
    ) -> Result<Option<Arc<Dictionary>>> {
        let sample = CompressionSample::from_segment(&compactor.contents, segment)?;
        let share = sample.compressible_fraction();
        if share < MIN_SAVING {
            return Ok(None);
        }
        let enough =
            if verdict == SkipCompressionScope::Final { 1.0 - MIN_SAVING / share } else { 1.0 };
        let segment_size = compactor.options.segment_size;
        let Some((dictionary, ratio)) = self.best_for(&sample, enough, segment_size) else {
            return Ok(None);
        };
        let saving = share * (1.0 - ratio);
        let pays = saving * sample.estimate_live_bytes(segment) > dictionary.stored_length() as f64;
        Ok((saving >= MIN_SAVING && pays).then_some(dictionary))
    }

    /// Returns the best dictionary for a sample, with its compression ratio. Trains a new one if
    /// the data has changed, or if the current dictionary's ratio is worse (higher) than the
    /// `enough` threshold.
    fn best_for(
        &mut self,
        sample: &CompressionSample,
        enough: f64,
        segment_size: u64,
    ) -> Option<(Arc<Dictionary>, f64)> {
        let mut known = None;
        if let Some(best) = &mut self.best {
            let ratio = sample.compression_ratio(&best.dictionary);
            best.samples += 1;
            known = Some((Arc::clone(&best.dictionary), ratio));
            let is_same = (ratio - best.ratio).abs() <= best.ratio * SIGNIFICANT_CHANGE;
            if is_same && ratio <= enough && best.samples < RETRAIN_INTERVAL {
                return known;
            }
        }
        let trained = sample
            .train_dictionary(segment_size)
            .map(|it| (sample.compression_ratio(&it), Arc::new(it)));
        // Switch dictionaries only for a clear improvement, because each new dictionary uses memory
        // and forces an output segment to be sealed early.
        let limit =
            known.as_ref().map_or(f64::MAX, |(_, ratio)| ratio * (1.0 - SIGNIFICANT_CHANGE));
        let better = trained.filter(|(ratio, _)| *ratio < limit).map(|(ratio, it)| (it, ratio));
        let (dictionary, ratio) = better.or(known)?;
        self.best = Some(BestDictionary { dictionary: Arc::clone(&dictionary), ratio, samples: 0 });
        Some((dictionary, ratio))
    }

    /// Compresses the value of a record with `dictionary`. Returns `None` if the value should be
    /// stored uncompressed.
    pub fn compress(
        &mut self,
        contents: &StoreContents,
        dictionary: Option<&Arc<Dictionary>>,
        record: &Record<'_>,
    ) -> Option<&[u8]> {
        let dictionary = dictionary.filter(|_| sample::is_compressible(contents, record))?;
        if !self.encoder.as_ref().is_some_and(|(own, _)| Arc::ptr_eq(own, dictionary)) {
            self.encoder = Some((Arc::clone(dictionary), dictionary.encoder()?));
        }
        sample::compress(&mut self.encoder.as_mut()?.1, record.value)
    }
}
