//! Chooses the dictionary for the output of compaction, and compresses values with it.
//!
//! The output alone decides whether a value is compressed: it is if that segment has a dictionary.
//! Before each rewrite, a sample of the victim decides which dictionary the next output gets.
//!
//! # Invariants
//! - When disk space is short, the copies get the dictionary of their victim. So they take no more
//!   space than their originals.
//! - A small victim never ends an output that has a dictionary for another dictionary. Otherwise
//!   merging small segments would create as many as it removes.

use std::fmt;
use std::sync::Arc;

use super::Compactor;
use super::sample::{self, Sample};
use crate::compression::{Dictionary, Encoder};
use crate::error::Result;
use crate::log::Segment;
use crate::record::Record;
use crate::store::contents::Contents;

/// The part of the live bytes of a segment that compression must save.
const LEAST_SAVING: f64 = 0.2;
/// A change of the ratio by this part means that the data has changed.
const CHANGE: f64 = 0.1;
/// Number of samples after which training is tried even if the data seems the same.
const TRAINED_EACH: u32 = 16;

#[derive(Default)]
pub(super) struct Compressor {
    /// The dictionary for the next output.
    pub next: Option<Arc<Dictionary>>,
    best: Option<Best>,
    encoder: Option<(Arc<Dictionary>, Encoder)>,
}

/// The best dictionary for recent data.
struct Best {
    dictionary: Arc<Dictionary>,
    /// Its ratio when training was last tried.
    ratio: f64,
    /// Number of samples since then.
    samples: u32,
}

/// How long it holds that a segment would not shrink.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// For one rewrite. Its output is judged again.
    ForNow,
    /// Until the store is closed. So training is tried first.
    Final,
}

/// What to do with the open output before a rewrite.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenOutput {
    Continue,
    End,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").field("next", &self.next).finish_non_exhaustive()
    }
}

impl Compressor {
    /// Chooses the dictionary for the copies of `victim`. `suited` is the result of
    /// [`suited_for`](Compressor::suited_for), if that is known.
    ///
    /// # Errors
    /// [`Error::Io`](crate::Error::Io).
    pub fn prepare(
        &mut self,
        compactor: &Compactor,
        (victim, suited): (&Segment, Option<Arc<Dictionary>>),
        output: Option<&Segment>,
    ) -> Result<OpenOutput> {
        let own = victim.dictionary.get();
        let open = output.and_then(|it| it.dictionary.get());
        let is_wanted = own.is_some() || compactor.compresses();
        if suited.is_none() && is_wanted && compactor.lacks_space() {
            return Ok(self.prepare_without_growth(victim, output));
        }
        if compactor.never_compresses() {
            self.next = None;
            return Ok(if open.is_some() { OpenOutput::End } else { OpenOutput::Continue });
        }
        // Compressed values stay so if the log fits into memory, as it may fit only because of that.
        self.next = match suited {
            None if is_wanted => {
                self.suited_for(compactor, victim, Verdict::ForNow)?.or_else(|| own.cloned())
            }
            suited => suited,
        };
        let is_small = victim.records_length() < super::choose::small(&compactor.segments);
        Ok(if is_small && open.is_some() { OpenOutput::Continue } else { self.switch(output) })
    }

    /// As [`prepare`](Compressor::prepare), for a disk that is nearly full.
    pub fn prepare_without_growth(
        &mut self,
        victim: &Segment,
        output: Option<&Segment>,
    ) -> OpenOutput {
        self.next = victim.dictionary.get().cloned();
        // An empty output may have a dictionary that it has yet to write.
        let is_due = |it: &Segment| it.records_length() == 0 && it.dictionary.get().is_some();
        if self.next.is_none() && output.is_some_and(is_due) {
            return OpenOutput::End;
        }
        self.switch(output)
    }

    fn switch(&self, output: Option<&Segment>) -> OpenOutput {
        let open = output.and_then(|output| output.dictionary.get());
        match &self.next {
            Some(next) if !open.is_some_and(|open| Arc::ptr_eq(open, next)) => OpenOutput::End,
            _ => OpenOutput::Continue,
        }
    }

    /// A dictionary that would shrink `segment` enough, judged by a sample.
    ///
    /// # Errors
    /// [`Error::Io`](crate::Error::Io).
    pub fn suited_for(
        &mut self,
        compactor: &Compactor,
        segment: &Segment,
        verdict: Verdict,
    ) -> Result<Option<Arc<Dictionary>>> {
        let sample = Sample::of(&compactor.contents, segment)?;
        let share = sample.compressible_share();
        if share < LEAST_SAVING {
            return Ok(None);
        }
        let enough = if verdict == Verdict::Final { 1.0 - LEAST_SAVING / share } else { 1.0 };
        let segment_size = compactor.options.segment_size;
        let Some((dictionary, ratio)) = self.best_for(&sample, enough, segment_size) else {
            return Ok(None);
        };
        let saving = share * (1.0 - ratio);
        let pays = saving * sample.live_bytes(segment) > dictionary.stored_length() as f64;
        Ok((saving >= LEAST_SAVING && pays).then_some(dictionary))
    }

    /// The best dictionary for a sample, and its ratio. Trains one if the data has changed, or if
    /// the known one has a ratio above `enough`.
    fn best_for(
        &mut self,
        sample: &Sample,
        enough: f64,
        segment_size: u64,
    ) -> Option<(Arc<Dictionary>, f64)> {
        let mut known = None;
        if let Some(best) = &mut self.best {
            let ratio = sample.ratio(&best.dictionary);
            best.samples += 1;
            known = Some((Arc::clone(&best.dictionary), ratio));
            let is_same = (ratio - best.ratio).abs() <= best.ratio * CHANGE;
            if is_same && ratio <= enough && best.samples < TRAINED_EACH {
                return known;
            }
        }
        let trained = sample.train(segment_size).map(|it| (sample.ratio(&it), Arc::new(it)));
        // Each dictionary takes memory, and ends an output early.
        let limit = known.as_ref().map_or(f64::MAX, |(_, ratio)| ratio * (1.0 - CHANGE));
        let better = trained.filter(|(ratio, _)| *ratio < limit).map(|(ratio, it)| (it, ratio));
        let (dictionary, ratio) = better.or(known)?;
        self.best = Some(Best { dictionary: Arc::clone(&dictionary), ratio, samples: 0 });
        Some((dictionary, ratio))
    }

    /// The compressed value of a record, for a segment with this dictionary. `None` if it is stored
    /// plain.
    pub fn compress(
        &mut self,
        contents: &Contents,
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
