//! Runs a request: ranks the documents that match, and reads their fields.

use roaring::RoaringBitmap;

use super::score::Scores;
use super::select::{Matches, Reader};
use super::{Index, nearest};
use crate::aggregate::{Aggregation, Pipeline};
use crate::budget::{BYTES_OF_UNIT, Host, Wanted, sort, weight};
use crate::document::{Content, JsonForm, Opened};
use crate::error::Result;
use crate::request::{Kind, Listing, Origin, Part, Request};
use crate::row::{Found, Rank, Row, Value, lookup_cost};

/// A document that matches, and its distance if the query has `KNN`.
type Hit = (u32, f64);

/// One request in one index.
struct Run<'r> {
    reader: Reader<'r>,
    request: &'r Request,
    matches: Matches,
    scores: Scores<'r>,
}

impl Index {
    /// Runs a request that was parsed with the schema of this index.
    ///
    /// # Errors
    /// Those of `host`, and of the expressions of an aggregation.
    pub fn search(&self, request: &Request, part: Part<'_>, host: &dyn Host) -> Result<Found> {
        let reader = Reader { index: self, host, part };
        let mut among = self.indexed.clone();
        if let Some(keys) = &request.keys {
            let mut named = RoaringBitmap::new();
            for key in keys {
                host.spend(1 + key.len() / BYTES_OF_UNIT)?;
                named.extend(self.documents.find(key));
            }
            among &= named;
        }
        let mut matches = reader.select(&request.query.filter, &among)?;
        // Last, because it visits each document.
        matches.documents = self.select(&matches.documents, part);
        let run = Run { reader, request, matches, scores: Scores::new(reader, request.scorer) };
        let nearest = request.query.nearest.as_ref();
        let nearest = nearest.map(|it| nearest::nearest(reader, &it.to, it.count, run.documents()));
        let (total, hits): (_, Box<dyn Iterator<Item = Hit>>) = match nearest.transpose()? {
            Some(hits) => (hits.len() as u64, Box::new(hits.into_iter())),
            None => (run.documents().len(), Box::new(run.documents().iter().map(|it| (it, 0.0)))),
        };
        match &request.kind {
            Kind::Search(listing) => Ok(Found { total, rows: run.list(listing, part, hits)? }),
            Kind::Aggregate(aggregation) => run.aggregate(aggregation, part, total, hits),
        }
    }
}

/// Number of documents that are fetched from the disk at the same time.
const FETCHED: usize = 32;

impl<'r> Reader<'r> {
    /// Called before each of many documents is opened, with its place in `all`.
    pub fn fetch_ahead(self, all: &[u32], place: usize, wanted: Option<Wanted<'_>>) {
        if let Some(wanted) = wanted.filter(|_| place.is_multiple_of(FETCHED) && place < all.len())
        {
            let next = all[place..].iter().take(FETCHED);
            let keys: Vec<_> = next.map(|it| &*self.index.documents.get(*it).key).collect();
            self.host.fetch(&keys, wanted);
        }
    }

    /// `None` only while all keys are being removed.
    pub fn open(self, document: u32, wanted: Wanted<'_>) -> Result<Option<Opened<'r>>> {
        let host = self.host;
        host.check()?;
        let content = host.read(&self.index.documents.get(document).key, wanted)?;
        Ok(content.map(|content| Opened::new(content, host)))
    }
}

impl Run<'_> {
    fn documents(&self) -> &RoaringBitmap {
        &self.matches.documents
    }

    fn list(
        &self,
        listing: &Listing,
        part: Part<'_>,
        hits: impl Iterator<Item = Hit>,
    ) -> Result<Vec<Row>> {
        let window = match part {
            Part::Whole => listing.window.clone(),
            // Which of them are among the nearest of all shards is not known yet.
            Part::Slots(_) if self.request.query.nearest.is_some() => 0..usize::MAX,
            Part::Slots(_) => 0..listing.window.end,
        };
        if window.is_empty() {
            return Ok(Vec::new());
        }
        let keep_best = |ranked: &mut Vec<(u32, Rank)>| {
            let weight = weight(ranked.iter().map(|(_, rank)| rank.sort_key.memory()));
            sort(ranked, weight, self.reader.host, &|one, other| listing.compare(&one.1, &other.1))
                .map(|()| ranked.truncate(window.end))
        };
        let (mut ranked, mut worst_kept) = (Vec::new(), None);
        for hit in hits {
            let is_scored = listing.sort.is_none() || listing.shows_scores;
            let mut rank = self.rank(hit, is_scored.then_some(&self.scores))?;
            if let Some((origin, _)) = &listing.sort {
                rank.sort_key = self.sort_key(hit.0, &rank, origin)?;
            }
            if worst_kept.as_ref().is_none_or(|worst| listing.compare(&rank, worst).is_lt()) {
                ranked.push((hit.0, rank));
            }
            if ranked.len() / 2 > window.end {
                keep_best(&mut ranked)?;
                worst_kept = ranked.last().map(|(_, rank)| rank.clone());
            }
        }
        keep_best(&mut ranked)?;
        let (mut rows, names) = (Vec::new(), self.request.needed_fields());
        ranked.drain(..window.start.min(ranked.len()));
        let documents: Vec<u32> = ranked.iter().map(|(document, _)| *document).collect();
        let wanted = self.wanted(&names);
        for (place, (document, rank)) in ranked.into_iter().enumerate() {
            self.reader.fetch_ahead(&documents, place, wanted);
            rows.extend(self.row(document, rank, wanted)?);
            self.reader.host.spend(1)?;
        }
        Ok(rows)
    }

    fn aggregate(
        &self,
        aggregation: &Aggregation,
        part: Part<'_>,
        total: u64,
        hits: impl Iterator<Item = Hit>,
    ) -> Result<Found> {
        let Reader { index, host, .. } = self.reader;
        host.reserve(total as usize * size_of::<(Hit, u32)>())?;
        let mut hits: Vec<Hit> = hits.collect();
        let order = |document| index.documents.get(document).order;
        let by_distance =
            |a: &Hit, b: &Hit| a.1.total_cmp(&b.1).then_with(|| order(a.0).cmp(&order(b.0)));
        sort(&mut hits, 1, host, &by_distance)?;
        if matches!(part, Part::Whole) || self.request.query.nearest.is_none() {
            hits.truncate(aggregation.needed_rows());
        }
        let steps = if matches!(part, Part::Whole) { &aggregation.steps[..] } else { &[] };
        let (mut pipeline, names) = (Pipeline::new(steps, host), self.request.needed_fields());
        let is_scored = self.request.outputs.iter().any(|(_, it)| matches!(it, Origin::Score));
        let documents: Vec<u32> = hits.iter().map(|(document, _)| *document).collect();
        let wanted = self.wanted(&names);
        for (place, hit) in hits.into_iter().enumerate() {
            self.reader.fetch_ahead(&documents, place, wanted);
            let rank = self.rank(hit, is_scored.then_some(&self.scores))?;
            self.row(hit.0, rank, wanted)?.map_or(Ok(()), |row| pipeline.push(row))?;
        }
        pipeline.finish(total)
    }

    fn rank(&self, (document, distance): Hit, scores: Option<&Scores<'_>>) -> Result<Rank> {
        self.reader.host.spend(1)?;
        let is_only_nearest =
            self.request.query.nearest.is_some() && self.request.query.has_no_filter();
        let score = scores.filter(|_| !is_only_nearest).map(|it| it.of(&self.matches, document));
        let order = self.reader.index.documents.get(document).order;
        Ok(Rank { score: score.unwrap_or(Ok(0.0))?, distance, order, sort_key: Value::Null })
    }

    fn sort_key(&self, document: u32, rank: &Rank, origin: &Origin) -> Result<Value> {
        let opened = match origin.field(&self.request.schema) {
            Some(name) => self.reader.open(document, Wanted::Fields(&[name]))?,
            None => None,
        };
        let key = self.value(document, rank, origin, opened.as_ref()).unwrap_or_default();
        self.reader.host.spend(key.memory() / BYTES_OF_UNIT).map(|()| key)
    }

    /// What a row needs of its key, if anything. `names` are the fields of a hash that the request names.
    fn wanted<'n>(&self, names: &'n [&'n [u8]]) -> Option<Wanted<'n>> {
        match self.request.shows_all_fields {
            true => Some(Wanted::All),
            false => (!names.is_empty()).then_some(Wanted::Fields(names)),
        }
    }

    fn row(&self, document: u32, rank: Rank, wanted: Option<Wanted<'_>>) -> Result<Option<Row>> {
        let Request { outputs, shows_all_fields, schema, .. } = self.request;
        let mut opened = None;
        if let Some(wanted) = wanted {
            let Some(found) = self.reader.open(document, wanted)? else { return Ok(None) };
            opened = Some(found);
        }
        let mut fields = Vec::new();
        for (name, origin) in outputs {
            let value = self.value(document, &rank, origin, opened.as_ref());
            // A request can name a long field many times.
            let bytes = name.len() + value.as_ref().map_or(0, Value::memory);
            self.reader.host.spend(1 + bytes / BYTES_OF_UNIT)?;
            fields.extend(value.map(|value| (name.clone(), value)));
        }
        if let Some(why) = opened.as_ref().and_then(|opened| opened.failure.get()) {
            return Err(crate::error::invalid(format!("ERR a path cannot be followed: {why}")));
        }
        let payload = schema.payload_field.as_ref().zip(opened.as_ref());
        let payload = payload.and_then(|(field, opened)| opened.value(field, JsonForm::First));
        if let Some(opened) = opened.filter(|_| *shows_all_fields) {
            let is_new = |name: &[u8]| outputs.iter().all(|(known, _)| known != name);
            for (name, text) in all_fields(opened.content, self.request.json_form) {
                self.reader.host.spend(1 + lookup_cost(outputs.len(), &name))?;
                if is_new(&name) {
                    fields.push((name, Value::Text(text)));
                }
            }
        }
        let key = self.reader.index.documents.get(document).key.to_vec();
        Ok(Some(Row { key, rank, payload: payload.unwrap_or_default(), fields }))
    }

    fn value(
        &self,
        document: u32,
        rank: &Rank,
        origin: &Origin,
        opened: Option<&Opened<'_>>,
    ) -> Option<Value> {
        let index = self.reader.index;
        match origin {
            Origin::Key => Some(Value::Text(index.documents.get(document).key.to_vec())),
            Origin::Score => Some(Value::Number(rank.score)),
            Origin::Nearest => Some(Value::Number(rank.distance)),
            Origin::Range(to) => {
                let distance = nearest::distance(&index.schema, to, opened?);
                distance.filter(|distance| *distance <= to.radius.into()).map(Value::Number)
            }
            Origin::Column(field) => {
                Some(index.columns[*field].sort_key(document)).filter(|it| *it != Value::Null)
            }
            Origin::Stored(selector) => opened?.value(selector, self.request.json_form),
        }
    }
}

fn all_fields(content: Content, form: JsonForm) -> Vec<(Vec<u8>, Vec<u8>)> {
    match (content, form) {
        (Content::Hash(fields), _) => fields,
        (Content::Json(text), JsonForm::First) => vec![(b"$".to_vec(), text)],
        (Content::Json(text), JsonForm::All) => {
            vec![(b"$".to_vec(), [b"[", &*text, b"]"].concat())]
        }
    }
}
