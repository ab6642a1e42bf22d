//! Runs a request: ranks the documents that match, and reads their fields.

use std::borrow::Cow;
use std::collections::BTreeMap;

use aryavarth_query::aggregate::{Aggregation, Pipeline};
use aryavarth_query::budget::{BYTES_PER_WORK_UNIT, comparison_weight, sort_within_budget};
use aryavarth_query::document::{ContentReader, JsonReplyFormat};
use aryavarth_query::error::invalid_request;
use aryavarth_query::request::ValueOrigin;
use aryavarth_query::row::lookup_cost;
use aryavarth_query::schema::Selector;
use aryavarth_query::{
    FieldSelection, KeyContent, ParsedSearch, PendingRows, RankingKey, ResultOptions, Row,
    SearchHost, SearchKind, SearchResults, SelectedDocument, SlotCoverage, Value,
};
use roaring::RoaringBitmap;

use super::groups::Grouping;
use super::score::DocumentScorer;
use super::select::{Matches, Scoring};
use super::{ITEMS_PER_WORK_UNIT, Reader, nearest};
use crate::columns::{self, DocumentMetadata, METADATA_COLUMN};
use crate::error::{IndexError, Result};
use crate::index::Index;

/// A document that matches the query.
#[derive(Clone, Copy)]
struct Hit<'r> {
    document: u32,
    order: u64,
    score: f64,
    /// The document's raw value in the requested sort column.
    value: &'r [u8],
}

/// The state of one request while it executes against an index.
struct Run<'r> {
    reader: Reader<'r>,
    request: &'r ParsedSearch,
    matches: Matches<'r>,
    scores: DocumentScorer<'r>,
    /// The distance of each nearest neighbor. Empty unless the query has a `KNN` clause.
    distances: BTreeMap<u32, f64>,
}

impl Index {
    /// Executes a request that was parsed with this index's schema, or with an extension of it if
    /// the request [needs](ParsedSearch::needed_field_count) none of the added fields.
    ///
    /// # Errors
    /// Fails if `host` aborts the search, an aggregation expression cannot be evaluated, or a
    /// segment file is corrupt.
    pub fn search(
        &self,
        request: &ParsedSearch,
        part: SlotCoverage<'_>,
        host: &dyn SearchHost,
    ) -> Result<SearchResults> {
        let run = self.start_run(request, part, host)?;
        let total = run.matches.documents.len();
        match (&request.kind, request.selection(), part) {
            (SearchKind::Search(listing), ..) => {
                Ok(SearchResults { total, rows: run.list(listing)? })
            }
            (_, Some(selection), SlotCoverage::Whole) => run.select_and_load(selection),
            (SearchKind::Aggregate(aggregation), ..) => run.aggregate(aggregation),
        }
    }

    /// Executes the [first stage](ParsedSearch::selection) of an aggregation on all documents.
    ///
    /// # Errors
    /// Fails like [`search`](Index::search).
    pub fn select_documents(
        &self,
        selection: &ParsedSearch,
        host: &dyn SearchHost,
    ) -> Result<SearchResults<SelectedDocument>> {
        self.start_run(selection, SlotCoverage::Whole, host)?.select()
    }

    /// Returns the rows of those `keys` that match the query, without running aggregation steps. A
    /// `KNN` clause is ignored, and scores and `KNN` distances are 0.
    ///
    /// # Errors
    /// Fails if `host` aborts the search, or a segment file is corrupt.
    pub fn load_rows(
        &self,
        request: &ParsedSearch,
        keys: &[&[u8]],
        part: SlotCoverage<'_>,
        host: &dyn SearchHost,
    ) -> Result<Vec<Row>> {
        host.check()?;
        let reader = Reader { index: self, host, part, max_terms: request.expansion.max_terms };
        let among = self.filter_by_slots(reader.find_documents(keys)?, part)?;
        let documents = reader.recheck_page(&request.query.filter, &among)?;
        let matches = Matches { documents, scoring: Scoring::Nothing };
        let scores = DocumentScorer::new(reader, request.scorer);
        let run = Run { reader, request, matches, scores, distances: BTreeMap::new() };
        run.load(&run.matches.documents)
    }

    /// Finds the documents that match the query of `request`.
    fn start_run<'r>(
        &'r self,
        request: &'r ParsedSearch,
        part: SlotCoverage<'r>,
        host: &'r dyn SearchHost,
    ) -> Result<Run<'r>> {
        // Check at least once whether the search must be aborted. A script could otherwise loop
        // over searches that are each too short to reach any other check.
        host.check()?;
        let reader = Reader { index: self, host, part, max_terms: request.expansion.max_terms };
        let mut among = Cow::Borrowed(self.indexed_documents());
        if let Some(keys) = &request.keys {
            among = Cow::Owned(reader.find_documents(keys)?);
        }
        let mut matches = reader.find_matches(&request.query.filter, &among)?;
        // Filter by slot last, because doing so visits every document.
        matches.documents = self.filter_by_slots(matches.documents, part)?;
        let mut distances = BTreeMap::new();
        if let Some(it) = &request.query.nearest {
            distances.extend(nearest::find_nearest(reader, &it.to, it.count, &matches.documents)?);
            matches.documents = distances.keys().collect();
        }
        let scores = DocumentScorer::new(reader, request.scorer);
        Ok(Run { reader, request, matches, scores, distances })
    }
}

/// Number of documents that are prefetched from disk concurrently.
const PREFETCH_BATCH: usize = 32;
/// Maximum number of fields for which a row allocates memory before it is known that they exist.
const PREALLOCATED_FIELDS: usize = 16;

impl<'r> Reader<'r> {
    /// Returns the searchable documents that have one of the given keys.
    fn find_documents(self, keys: &[impl AsRef<[u8]>]) -> Result<RoaringBitmap> {
        let mut named = RoaringBitmap::new();
        for key in keys {
            let key = key.as_ref();
            self.host.spend(1 + self.index.segments().len() + key.len() / BYTES_PER_WORK_UNIT)?;
            named.extend(self.index.find_document(key)?);
        }
        Ok(named & self.index.indexed_documents())
    }

    /// Prefetches documents in batches. Call this before reading each document, with `place` set to
    /// the document's index in `all`. It does nothing unless that document starts a new batch.
    pub fn prefetch_documents(
        self,
        all: &[u32],
        place: usize,
        wanted: Option<FieldSelection<'_>>,
    ) -> Result<()> {
        if let Some(wanted) =
            wanted.filter(|_| place.is_multiple_of(PREFETCH_BATCH) && place < all.len())
        {
            let next = all[place..].iter().take(PREFETCH_BATCH);
            let keys: Vec<_> =
                next.map(|it| self.index.document_key(*it)).collect::<Result<_>>()?;
            self.host.fetch(&keys, wanted);
        }
        Ok(())
    }

    /// Reads the content of a document from the store. Returns `None` only if all keys are being
    /// deleted concurrently.
    pub fn read_document(
        self,
        document: u32,
        wanted: FieldSelection<'_>,
    ) -> Result<Option<ContentReader<'r>>> {
        let host = self.host;
        host.check()?;
        let content = host.read(self.index.document_key(document)?, wanted)?;
        Ok(content.map(|content| ContentReader::new(content, host)))
    }
}

impl<'r> Run<'r> {
    /// Calls `show` for every matching document, optionally with its score and its value in
    /// `column`.
    #[inline]
    fn each_hit(
        &self,
        scores: Option<&DocumentScorer<'_>>,
        column: Option<usize>,
        mut show: impl FnMut(Hit<'r>) -> Result<()>,
    ) -> Result<()> {
        let query = &self.request.query;
        let scores = scores.filter(|_| query.nearest.is_none() || !query.has_no_filter());
        let mut write_order = self.reader.index.write_order_reader();
        for (layer, batch) in self.reader.index.layers().batch_by_layer(&self.matches.documents) {
            self.reader.host.spend(1 + batch.len() / ITEMS_PER_WORK_UNIT)?;
            let entries = layer.column(METADATA_COLUMN)?;
            let values = column.map(|number| layer.column(number)).transpose()?;
            let scores =
                scores.map(|it| it.score_batch(&self.matches, &batch, entries)).transpose()?;
            for (&document, score) in
                batch.iter().zip(scores.unwrap_or_else(|| vec![0.0; batch.len()]))
            {
                let order = write_order(document, DocumentMetadata::decode(entries.get(document)));
                show(Hit {
                    document,
                    order,
                    score,
                    value: values.map_or(&[], |it| it.get(document)),
                })?;
            }
        }
        Ok(())
    }

    #[inline]
    fn distance(&self, document: u32) -> f64 {
        self.distances.get(&document).map_or(0.0, |distance| *distance)
    }

    #[inline]
    fn rank(&self, document: u32, order: u64, score: f64) -> RankingKey {
        RankingKey { score, distance: self.distance(document), order, sort_key: Value::Null }
    }

    fn list(&self, listing: &ResultOptions) -> Result<Vec<Row>> {
        let window = match self.reader.part {
            SlotCoverage::Whole => listing.window.clone(),
            // Return all the nearest neighbors found locally. Which of them are the nearest overall
            // is known only once the results of all shards have been merged.
            SlotCoverage::Slots(_) if self.request.query.nearest.is_some() => 0..usize::MAX,
            SlotCoverage::Slots(_) => 0..listing.window.end,
        };
        if window.is_empty() {
            return Ok(Vec::new());
        }
        let keep_best = |ranked: &mut Vec<(u32, RankingKey)>| {
            let weight =
                comparison_weight(ranked.iter().map(|(_, rank)| rank.sort_key.memory_usage()));
            sort_within_budget(ranked, weight, self.reader.host, &|one, other| {
                listing.compare(&one.1, &other.1)
            })
            .map(|()| ranked.truncate(window.end))
        };
        let mut ranked = Vec::new();
        let mut worst_kept = None::<RankingKey>;
        let origin = listing.sort.as_ref().map(|(origin, _)| origin);
        let column = match origin {
            Some(&ValueOrigin::Column(field)) => {
                Some(columns::sort_key_column(field, &self.request.schema.fields[field]))
            }
            _ => None,
        };
        let is_scored = origin.is_none() || listing.shows_scores;
        self.each_hit(is_scored.then_some(&self.scores), column, |hit| {
            if origin.is_none() && worst_kept.as_ref().is_some_and(|worst| hit.score < worst.score)
            {
                return Ok(());
            }
            let mut rank = self.rank(hit.document, hit.order, hit.score);
            if let Some(origin) = origin {
                rank.sort_key = self.sort_key(hit, &rank, origin)?;
            }
            if worst_kept.as_ref().is_none_or(|worst| listing.compare(&rank, worst).is_lt()) {
                ranked.push((hit.document, rank));
            }
            if ranked.len() / 2 > window.end {
                keep_best(&mut ranked)?;
                worst_kept = ranked.last().map(|(_, rank)| rank.clone());
            }
            Ok(())
        })?;
        keep_best(&mut ranked)?;
        let mut rows = Vec::new();
        let names = self.request.required_fields();
        ranked.drain(..window.start.min(ranked.len()));
        let documents: Vec<u32> = ranked.iter().map(|(document, _)| *document).collect();
        let wanted = self.wanted(&names);
        for (place, (document, rank)) in ranked.into_iter().enumerate() {
            self.reader.prefetch_documents(&documents, place, wanted)?;
            rows.extend(self.row(document, rank, wanted)?);
            self.reader.host.spend(1)?;
        }
        Ok(rows)
    }

    /// Runs both stages of an aggregation on the same snapshot.
    fn select_and_load(mut self, selection: &'r ParsedSearch) -> Result<SearchResults> {
        let request = std::mem::replace(&mut self.request, selection);
        let mut pending = PendingRows::from_selection(self.select()?);
        self.request = request;
        let load = |keys: &[&[u8]]| self.load(&self.reader.find_documents(keys)?);
        pending.next_page(request, usize::MAX, self.reader.host, load, IndexError::Search)
    }

    fn select(&self) -> Result<SearchResults<SelectedDocument>> {
        match &self.request.kind {
            SearchKind::Aggregate(aggregation) => self.aggregate(aggregation),
            SearchKind::Search(_) => unreachable!("a selection is always an aggregation"),
        }
    }

    /// Builds the rows of `documents`, without ranking them.
    fn load(&self, documents: &RoaringBitmap) -> Result<Vec<Row>> {
        let documents: Vec<u32> = documents.iter().collect();
        let names = self.request.required_fields();
        let wanted = self.wanted(&names);
        let mut rows = Vec::new();
        for (position, document) in documents.iter().enumerate() {
            self.reader.prefetch_documents(&documents, position, wanted)?;
            rows.extend(self.row(*document, RankingKey::default(), wanted)?);
            self.reader.host.spend(1)?;
        }
        Ok(rows)
    }

    fn aggregate<R: From<Row>>(&self, aggregation: &Aggregation) -> Result<SearchResults<R>> {
        let Reader { host, part, .. } = self.reader;
        let is_whole = matches!(part, SlotCoverage::Whole);
        let has_nearest = self.request.query.nearest.is_some();
        let steps = match part {
            SlotCoverage::Whole => aggregation.steps.as_slice(),
            SlotCoverage::Slots(_) if has_nearest => &[],
            SlotCoverage::Slots(_) => aggregation.partial_steps(),
        };
        let mut pipeline = Pipeline::<R>::new(steps, host);
        if is_whole
            && !has_nearest
            && let Some(grouping) = Grouping::plan(self.reader.index, self.request, aggregation)
        {
            grouping.run(self.reader, &self.matches.documents, &mut pipeline)?;
        } else {
            let most =
                if is_whole || !has_nearest { aggregation.max_input_rows() } else { usize::MAX };
            self.push_rows(most, &mut pipeline)?;
        }
        Ok(pipeline.finish(self.matches.documents.len())?)
    }

    /// Pushes matching documents into the pipeline, nearest first for a `KNN` query and oldest
    /// first otherwise. `most` is the maximum number of documents to push.
    fn push_rows(&self, most: usize, pipeline: &mut Pipeline<'_, impl From<Row>>) -> Result<()> {
        type Ranked = (u32, u64, f64);
        let host = self.reader.host;
        let keep_first = |hits: &mut Vec<Ranked>| {
            let compare = |a: &Ranked, b: &Ranked| {
                self.distance(a.0).total_cmp(&self.distance(b.0)).then(a.1.cmp(&b.1))
            };
            sort_within_budget(hits, 1, host, &compare).map(|()| hits.truncate(most))
        };
        let capacity = (self.matches.documents.len() as usize).min(most.saturating_mul(2).max(64));
        host.reserve(capacity * size_of::<Ranked>())?;
        let mut hits = Vec::with_capacity(capacity);
        let is_scored = self.request.outputs.iter().any(|(_, it)| matches!(it, ValueOrigin::Score));
        self.each_hit(is_scored.then_some(&self.scores), None, |hit| {
            if hits.len() == capacity {
                keep_first(&mut hits)?;
            }
            hits.push((hit.document, hit.order, hit.score));
            Ok(())
        })?;
        keep_first(&mut hits)?;
        let names = self.request.required_fields();
        let wanted = self.wanted(&names);
        for hits in hits.chunks(PREFETCH_BATCH) {
            self.reader.prefetch_documents(
                &Vec::from_iter(hits.iter().map(|hit| hit.0)),
                0,
                wanted,
            )?;
            for &(document, order, score) in hits {
                let row = self.row(document, self.rank(document, order, score), wanted)?;
                row.map_or(Ok(()), |row| pipeline.push(row))?;
            }
        }
        Ok(())
    }

    #[inline]
    fn sort_key(&self, hit: Hit<'_>, rank: &RankingKey, origin: &ValueOrigin) -> Result<Value> {
        let key = match (origin, origin.source_field(&self.request.schema)) {
            (ValueOrigin::Column(field), _) => {
                columns::decode_sort_key(&self.request.schema.fields[*field], hit.value)
            }
            (_, name) => {
                let opened = name.map(|name| {
                    self.reader.read_document(hit.document, FieldSelection::Fields(&[name]))
                });
                self.value(hit.document, rank, origin, opened.transpose()?.flatten().as_ref())?
                    .unwrap_or_default()
            }
        };
        if let Value::Text(text) = &key
            && text.len() >= BYTES_PER_WORK_UNIT
        {
            self.reader.host.spend(text.len() / BYTES_PER_WORK_UNIT)?;
        }
        Ok(key)
    }

    /// Returns which fields must be read from the store to build a row, if any. `names` are the
    /// hash fields or JSON paths that the request refers to.
    fn wanted<'n>(&self, names: &'n [&'n Selector]) -> Option<FieldSelection<'n>> {
        match self.request.shows_all_fields {
            true => Some(FieldSelection::All),
            false => (!names.is_empty()).then_some(FieldSelection::Fields(names)),
        }
    }

    fn row(
        &self,
        document: u32,
        rank: RankingKey,
        wanted: Option<FieldSelection<'_>>,
    ) -> Result<Option<Row>> {
        let ParsedSearch { outputs, shows_all_fields, schema, .. } = self.request;
        let mut opened = None;
        if let Some(wanted) = wanted {
            let Some(found) = self.reader.read_document(document, wanted)? else { return Ok(None) };
            opened = Some(found);
        }
        let mut fields = Vec::with_capacity(outputs.len().min(PREALLOCATED_FIELDS));
        for (name, origin) in outputs {
            let value = self.value(document, &rank, origin, opened.as_ref())?;
            // Charge for every copy, because a request can return the same long field many times.
            let bytes = name.len() + value.as_ref().map_or(0, Value::memory_usage);
            self.reader.host.spend(1 + bytes / BYTES_PER_WORK_UNIT)?;
            fields.extend(value.map(|value| (name.clone(), value)));
        }
        if let Some(why) = opened.as_ref().and_then(|opened| opened.failure.get()) {
            return Err(invalid_request(format!("ERR a path cannot be followed: {why}")).into());
        }
        let payload = schema.payload_field.as_ref().zip(opened.as_ref());
        let payload =
            payload.and_then(|(field, opened)| opened.read_value(field, JsonReplyFormat::First));
        let highlighter = self.request.highlighter();
        let language = highlighter.and(opened.as_ref()).map(|opened| opened.language(schema));
        if let Some(opened) = opened.filter(|_| *shows_all_fields) {
            let is_new = |name: &[u8]| outputs.iter().all(|(known, _)| known != name);
            for (name, text) in all_fields(opened.content, self.request.json_form) {
                self.reader.host.spend(1 + lookup_cost(outputs.len(), &name))?;
                if is_new(&name) {
                    fields.push((name, Value::Text(text)));
                }
            }
        }
        if let Some((highlighter, language)) = highlighter.zip(language) {
            let mut words = Vec::new();
            self.scores.collect_matched_words(&self.matches, document, &mut words)?;
            highlighter.rewrite_fields(&mut fields, &words, language, self.reader.host)?;
        }
        let key = self.reader.index.document_key(document)?.to_vec();
        Ok(Some(Row { key, rank, payload: payload.unwrap_or_default(), fields }))
    }

    fn value(
        &self,
        document: u32,
        rank: &RankingKey,
        origin: &ValueOrigin,
        opened: Option<&ContentReader<'_>>,
    ) -> Result<Option<Value>> {
        let index = self.reader.index;
        let schema = &self.request.schema;
        Ok(match origin {
            ValueOrigin::Key => Some(Value::Text(index.document_key(document)?.to_vec())),
            ValueOrigin::Score => Some(Value::Number(rank.score)),
            ValueOrigin::Nearest => Some(Value::Number(rank.distance)),
            ValueOrigin::Range(to) => {
                let distance =
                    opened.and_then(|opened| nearest::exact_distance(schema, to, opened));
                distance.filter(|distance| *distance <= to.radius.into()).map(Value::Number)
            }
            ValueOrigin::Column(number) => {
                let field = &schema.fields[*number];
                let bytes = index
                    .layers()
                    .column_value(columns::sort_key_column(*number, field), document)?;
                Some(columns::decode_sort_key(field, bytes)).filter(|it| *it != Value::Null)
            }
            ValueOrigin::Stored(selector) => {
                opened.and_then(|it| it.read_value(selector, self.request.json_form))
            }
        })
    }
}

fn all_fields(content: KeyContent, form: JsonReplyFormat) -> Vec<(Vec<u8>, Vec<u8>)> {
    match (content, form) {
        (KeyContent::Hash(fields), _) => fields,
        (KeyContent::Json(text), JsonReplyFormat::First) => vec![(b"$".to_vec(), text)],
        (KeyContent::Json(text), JsonReplyFormat::All) => {
            vec![(b"$".to_vec(), [b"[", &*text, b"]"].concat())]
        }
    }
}
