//! Randomized tests with generated documents, updates and queries. The index must agree with the
//! reference model, including when results are merged from several shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth::disk::MemoryDisk;
use aryavarth_postings::{SegmentDestination, SegmentDirectory};
use aryavarth_query::document::{ContentReader, Document};
use aryavarth_query::*;
use aryavarth_resp::{OwnedRequest, Protocol, Reply, ReplyDecoder};
use aryavarth_testkit::quick_or_full;
use fastrand::Rng;

use crate::model::ReferenceModel;
use crate::{DocumentCounts, Index, MergeMode, PlannedFlush, SavedGraphs};

const WORDS: [&str; 12] =
    ["run", "runs", "running", "runner", "cat", "cats", "dog", "dig", "the", "über", "a_b", "42"];
const TAGS: [&str; 5] = ["red", "Red", "reed", "blue", "light blue"];
const FIELDS: &str = "t TEXT WEIGHT 2|u TEXT NOSTEM SORTABLE|g TAG INDEXMISSING SORTABLE|n NUMERIC|p GEO|\
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2|\
    w VECTOR HNSW 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC COSINE";
const DEFAULTS: SearchDefaults = SearchDefaults::UNLIMITED;

#[derive(Default)]
struct Keys(BTreeMap<Vec<u8>, KeyContent>);

impl SearchBudget for Keys {
    fn reserve(&self, _: usize) -> Result<()> {
        Ok(())
    }
}

impl SearchHost for Keys {
    fn read(&self, key: &[u8], _: FieldSelection<'_>) -> Result<Option<KeyContent>> {
        Ok(self.0.get(key).cloned())
    }

    fn check(&self) -> Result<()> {
        Ok(())
    }
}

fn schema(source: DocumentType) -> Arc<Schema> {
    let text = match source {
        DocumentType::Hash => format!("SCHEMA {}", FIELDS.replace('|', " ")),
        DocumentType::Json => FIELDS.split('|').fold("ON JSON SCHEMA".to_owned(), |text, field| {
            format!("{text} $.{}[*] AS {field}", &field[..1])
        }),
    };
    Arc::new(
        Schema::parse(OwnedRequest::from_arguments(text.split(' ').map(str::as_bytes)).args())
            .unwrap(),
    )
}

fn pick<'a>(random: &mut Rng, all: &[&'a str]) -> &'a str {
    all[random.usize(..all.len())]
}

fn text(random: &mut Rng, most: usize) -> String {
    (0..random.usize(1..=most)).map(|_| pick(random, &WORDS)).collect::<Vec<_>>().join(" ")
}

/// Generates a tag whose length is around the threshold at which terms are truncated.
fn long_tag(random: &mut Rng) -> String {
    "re".repeat([118, 120, 200][random.usize(..3)]) + pick(random, &["", "blue", "blues"])
}

fn vector(random: &mut Rng) -> [f32; 3] {
    [(); 3].map(|()| random.f32() * 2.0 - 1.0)
}

fn bytes(vector: [f32; 3]) -> Vec<u8> {
    vector.map(f32::to_le_bytes).concat()
}

/// Generates a random value for `field`, in both its hash and its JSON representation.
fn value(random: &mut Rng, field: char) -> (Vec<u8>, String) {
    let text = match field {
        't' | 'u' => text(random, 6),
        'g' if random.u8(..8) == 0 => long_tag(random),
        'g' => pick(random, &TAGS).to_owned(),
        'p' => format!("{},{}", random.i32(-2..3), random.i32(-2..3)),
        'n' if random.u8(..30) == 0 => "no number".to_owned(),
        'n' => {
            let number = random.i32(-5..6).to_string();
            return (number.clone().into(), number);
        }
        _ => {
            let vector = vector(random);
            return (bytes(vector), format!("{vector:?}"));
        }
    };
    (text.clone().into(), format!("\"{text}\""))
}

fn content(random: &mut Rng, source: DocumentType) -> KeyContent {
    let fields: Vec<char> = "tugnpvw".chars().filter(|_| random.u8(..5) > 0).collect();
    if source == DocumentType::Hash {
        return KeyContent::Hash(
            fields.into_iter().map(|it| (vec![it as u8], value(random, it).0)).collect(),
        );
    }
    let members = fields.into_iter().map(|field| {
        let values: Vec<_> = (0..random.u8(..3)).map(|_| value(random, field).1).collect();
        format!("\"{field}\":[{}]", values.join(","))
    });
    KeyContent::Json(format!("{{{}}}", members.collect::<Vec<_>>().join(",")).into())
}

fn query(random: &mut Rng, depth: u8) -> String {
    let [low, high] =
        [(); 2].map(|()| format!("{}{}", pick(random, &["", "("]), random.i32(-5..6)));
    match random.u8(if depth == 0 { 5 } else { 0 }..19) {
        0 | 1 => format!("({} {})", query(random, depth - 1), query(random, depth - 1)),
        2 => format!("({} | {})", query(random, depth - 1), query(random, depth - 1)),
        3 => format!("-{}", query(random, depth - 1)),
        4 => format!("(~{})", query(random, depth - 1)),
        5 | 6 => format!("{}({})", pick(random, &["", "@t:", "@u:", "@t|u:"]), text(random, 1)),
        7 => format!("\"{}\"", text(random, 3)),
        8 => format!(
            "({} (cat|run))=>{{$slop:{}; $inorder:{}}}",
            text(random, 2),
            random.u8(..3),
            random.bool()
        ),
        9 => pick(random, &["run*", "*s", "*nn*", "%dug%", "%%runer%%", "w'c?t*'"]).to_owned(),
        10 if random.bool() => format!("@g:{{{}{}}}", long_tag(random), pick(random, &["", "*"])),
        10 | 11 => {
            format!("@g:{{{}|{}}}", pick(random, &TAGS), pick(random, &["re*", "*blue", "x"]))
        }
        12 | 13 => format!("@n:[{low} {high}]"),
        14 => format!("@n{}{}", pick(random, &["<", ">=", "==", "!="]), random.i32(-5..6)),
        15 => format!("@p:[0 {} {} km]", random.i32(-2..3), random.u32(1..400)),
        16 => "ismissing(@g)".to_owned(),
        _ => format!("@{}:[VECTOR_RANGE {} $x]", pick(random, &["v", "w"]), random.f32()),
    }
}

fn request(schema: &Arc<Schema>, query: &str, vector: &[u8], options: &str) -> ParsedSearch {
    let (command, options) = options.split_once(' ').unwrap();
    let start = [query.as_bytes(), b"PARAMS", b"2", b"x", vector];
    let words = OwnedRequest::from_arguments(
        start.into_iter().chain(options.split(' ').map(str::as_bytes)),
    );
    let parse = if command == "SEARCH" {
        ParsedSearch::parse_search
    } else {
        ParsedSearch::parse_aggregate
    };
    parse(schema, words.args(), DEFAULTS, &Keys::default())
        .unwrap_or_else(|error| panic!("{query}: {error}"))
}

/// Returns the sorted keys that match according to the reference model.
fn expected(request: &ParsedSearch, keys: &Keys) -> Vec<Vec<u8>> {
    let schema = &*request.schema;
    let mut found = Vec::new();
    for (key, content) in &keys.0 {
        let Ok(Some(document)) =
            &Document::from_reader(schema, key, &ContentReader::new(content.clone(), keys))
        else {
            continue;
        };
        let model = ReferenceModel { schema, document };
        let distance =
            request.query.nearest.as_ref().map_or(Some(0.0), |it| model.distance(&it.to));
        found.extend(distance.filter(|_| model.matches(&request.query.filter)).map(|it| (it, key)));
    }
    found.sort_by(|one, other| one.0.total_cmp(&other.0));
    found.truncate(request.query.nearest.as_ref().map_or(usize::MAX, |nearest| nearest.count));
    let mut keys: Vec<_> = found.into_iter().map(|(_, key)| key.clone()).collect();
    keys.sort();
    keys
}

/// Runs a request as a three-node cluster would, by searching three sets of slots and merging the
/// results.
fn in_parts(index: &Index, request: &ParsedSearch, keys: &Keys) -> SearchResults {
    let parts = (0..3).map(|part| {
        let found =
            index.search(request, SlotCoverage::Slots(&|slot| slot % 3 == part), keys).unwrap();
        let mut bytes = Vec::new();
        found.encode(&mut Reply::new(&mut bytes, Protocol::Two));
        SearchResults::decode(ReplyDecoder::default().read(&mut &bytes[..]).unwrap()).unwrap()
    });
    request.merge_results(parts.collect(), keys).unwrap()
}

/// Checks a random query on `index` against the model and against `plain`, which holds the same
/// documents entirely in its buffer.
fn check(random: &mut Rng, [index, plain]: &[Index; 2], keys: &Keys) -> usize {
    let mut text = query(random, 3);
    let vector = bytes(vector(random));
    if random.u8(..3) == 0 {
        text = format!("({text})=>[KNN {} @{} $x]", random.u8(..8), pick(random, &["v", "w"]));
    }
    let all = request(index.schema(), &text, &vector, "SEARCH LIMIT 0 1000");
    let SearchResults { total, rows } = index.search(&all, SlotCoverage::Whole, keys).unwrap();
    let mut found: Vec<_> = rows.iter().map(|row| row.key.clone()).collect();
    found.sort();
    assert_eq!((total as usize, &found), (found.len(), &expected(&all, keys)), "{text}");
    assert_eq!(plain.search(&all, SlotCoverage::Whole, keys).unwrap().rows, rows, "{text}");
    assert_eq!(
        index.distinct_tags(b"g", SlotCoverage::Whole, keys).unwrap(),
        plain.distinct_tags(b"g", SlotCoverage::Whole, keys).unwrap()
    );
    let page = request(index.schema(), &text, &vector, "SEARCH LIMIT 1 2");
    let page = index.search(&page, SlotCoverage::Whole, keys).unwrap().rows;
    assert_eq!(page, rows[rows.len().min(1)..rows.len().min(3)], "{text}");
    for options in [
        "SEARCH WITHSCORES LIMIT 2 3",
        "SEARCH SORTBY n DESC RETURN 1 t",
        "SEARCH SORTBY u LIMIT 0 0",
        "SEARCH SORTBY t",
        "AGGREGATE GROUPBY 1 @g REDUCE COUNT 0 REDUCE MAX 1 @n SORTBY 1 @g",
        "AGGREGATE GROUPBY 1 @n REDUCE COUNT 0 REDUCE MAX 1 @n REDUCE COUNT_DISTINCT 1 @n",
        "AGGREGATE LOAD 1 u GROUPBY 1 @u REDUCE COUNT 0",
        "AGGREGATE LOAD 1 g GROUPBY 1 @g REDUCE COUNT 0",
        "AGGREGATE LOAD 1 __key APPLY @n*2 AS m LIMIT 1 4",
    ] {
        let request = request(index.schema(), &text, &vector, options);
        let whole = index.search(&request, SlotCoverage::Whole, keys).unwrap();
        assert_eq!(in_parts(index, &request, keys), whole, "{text} {options}");
    }
    // The whole index runs these aggregations in two stages, whereas its parts run them in one.
    let options = pick(
        random,
        &[
            "AGGREGATE LOAD * ADDSCORES SORTBY 2 @n DESC LIMIT 1 3",
            "AGGREGATE LOAD 1 t APPLY exists(@n) AS m FILTER @m SORTBY 2 @m @u MAX 4 APPLY 7 AS m",
            "AGGREGATE LOAD 1 t LIMIT 1 9 FILTER exists(@n) LIMIT 1 3 WITHCURSOR",
        ],
    );
    let staged = request(index.schema(), &text, &vector, options);
    let fields = |found: SearchResults| Vec::from_iter(found.rows.into_iter().map(|it| it.fields));
    let whole = index.search(&staged, SlotCoverage::Whole, keys).unwrap();
    assert_eq!(fields(whole), fields(in_parts(index, &staged, keys)), "{text} {options}");
    found.len()
}

/// Simulates a restart by saving the index and restoring it.
fn restarted(
    index: &Index,
    folder: &Arc<SegmentDirectory>,
    stored: &BTreeMap<Vec<u8>, StoredDocument>,
) -> Index {
    let (saved, unsaved) = index.save().unwrap().unwrap();
    let empty = Index::new(Arc::clone(index.schema()), &index.save_graphs());
    let mut index = empty.restore(saved, folder).unwrap();
    while index.load_vectors().unwrap() {}
    unsaved.iter().for_each(|key| {
        _ = index.update_document(key, stored.get(key).cloned(), &Keys::default()).unwrap()
    });
    index.finish_loading();
    index
}

#[test]
fn the_index_answers_as_the_model_does() {
    for (seed, source) in
        (0..quick_or_full(2, 6)).zip([DocumentType::Hash, DocumentType::Json].into_iter().cycle())
    {
        let random = &mut Rng::with_seed(seed);
        let mut keys = Keys::default();
        let mut stored = BTreeMap::new();
        let folder = SegmentDirectory::new(Arc::new(MemoryDisk::new()), "/search".into());
        let to = SegmentDestination::Folder(&folder);
        let mut indexes = [(); 2].map(|()| Index::new(schema(source), &SavedGraphs::new()));
        indexes.iter_mut().for_each(Index::finish_loading);
        let mut plan = None;
        let mut flush: Option<PlannedFlush> = None;
        let mut hits = 0;
        let mut merges = 0;
        for order in 0..600 {
            let slot = random.u16(..if seed < 4 { 40 } else { 150 });
            let key = format!("{}:{slot}", "key".repeat(usize::from(slot % 2) * 100)).into_bytes();
            keys.0.remove(&key);
            stored.remove(&key);
            if random.u8(..4) > 0 {
                let content = content(random, source);
                let deadline = Some(order + random.u64(1..400));
                keys.0.insert(key.clone(), content.clone());
                stored.insert(
                    key.clone(),
                    StoredDocument { content: Some(content), order, deadline, slot },
                );
            }
            let mut expired = indexes[0].expired_keys(order, usize::MAX).unwrap();
            expired.retain(|it| *it != key);
            expired.sort();
            let wanted = stored.extract_if(.., |_, it| it.deadline <= Some(order));
            assert_eq!(expired, Vec::from_iter(wanted.map(|(key, _)| key)));
            keys.0.retain(|key, _| stored.contains_key(key));
            for index in &mut indexes {
                for key in expired.iter().chain([&key]) {
                    index.update_document(key, stored.get(key).cloned(), &keys).unwrap();
                }
                index.maintain_graphs();
            }
            let index = &mut indexes[0];
            match (random.u8(..40), &plan) {
                (0..3, _) => index.flush(to).unwrap(),
                (3, _) => *index = restarted(index, &folder, &stored),
                (4..8, None) => plan = index.plan_merge(MergeMode::Idle, to, usize::MAX),
                (4..8, Some(it)) => {
                    index.finish_merge(it, it.write(to, &|| false).unwrap());
                    (plan, merges) = (None, merges + 1);
                }
                (8..16, _) => match flush.take() {
                    Some(it) => index.finish_flush(&it, it.write(to).unwrap()),
                    None => {
                        index.seal_buffer();
                        flush = index.plan_flush();
                    }
                },
                _ => {}
            }
            hits +=
                if order % quick_or_full(24, 4) == 0 { check(random, &indexes, &keys) } else { 0 };
        }
        assert!(
            hits > quick_or_full(80, 500) && merges > 10,
            "too little to show anything: {hits} hits, {merges} merges"
        );
        let [mut index, _] = indexes;
        if let Some(it) = flush {
            index.finish_flush(&it, it.write(to).unwrap());
        }
        keys.0.keys().for_each(|key| _ = index.update_document(key, None, &keys).unwrap());
        while let Some(plan) = index.plan_merge(MergeMode::Busy, to, usize::MAX) {
            index.finish_merge(&plan, plan.write(to, &|| false).unwrap());
        }
        assert_eq!((crate::info::term_count(&index), index.summary().records), (0, 0));
        assert_eq!(index.document_counts(SlotCoverage::Whole).unwrap(), DocumentCounts::default());
    }
}

fn store(index: &mut Index, key: &[u8], stored: &StoredDocument) {
    index.update_document(key, Some(stored.clone()), &Keys::default()).unwrap();
}

fn text_document(text: &str, order: u64, deadline: Option<u64>) -> StoredDocument {
    let content = KeyContent::Hash(vec![(b"t".to_vec(), text.as_bytes().to_vec())]);
    StoredDocument { content: Some(content), order, deadline, slot: 0 }
}

#[test]
fn unchanged_content_is_not_reindexed_even_after_a_restart() {
    let folder = SegmentDirectory::new(Arc::new(MemoryDisk::new()), "/search".into());
    let mut index = Index::new(schema(DocumentType::Hash), &SavedGraphs::new());
    store(&mut index, b"a", &text_document("cat", 0, None));
    store(&mut index, b"b", &text_document("cat", 1, None));
    index.flush(SegmentDestination::Folder(&folder)).unwrap();
    let mut index = restarted(&index, &folder, &BTreeMap::new());
    for (order, deadline) in [(2, None), (3, Some(9)), (4, Some(7)), (5, None)] {
        store(&mut index, b"a", &text_document("cat", order, deadline));
    }
    assert_eq!(index.buffered_document_count(), 0);
    store(&mut index, b"a", &text_document("dog", 6, None));
    assert_eq!(index.buffered_document_count(), 1);

    // Without memory for overrides, a document is kept only if its metadata is unchanged too.
    index.limit_override_memory(0);
    store(&mut index, b"b", &text_document("cat", 1, None));
    assert_eq!(index.buffered_document_count(), 1);
    store(&mut index, b"b", &text_document("cat", 1, Some(9)));
    assert_eq!(index.buffered_document_count(), 2);
}

#[test]
fn unchanged_documents_follow_the_write_order_and_expiry_of_their_keys() {
    let random = &mut Rng::with_seed(1);
    let folder = SegmentDirectory::new(Arc::new(MemoryDisk::new()), "/search".into());
    let to = SegmentDestination::Folder(&folder);
    let host = Keys::default();
    let mut index = Index::new(schema(DocumentType::Hash), &SavedGraphs::new());
    let all = request(index.schema(), "*", b"x", "AGGREGATE LOAD 1 __key");
    let mut stored = BTreeMap::new();
    for now in 0..400 {
        let key = vec![random.u8(..12)];
        let deadline = random.bool().then(|| now + random.u64(1..30));
        let document = text_document(pick(random, &["cat", "cat", "cat", "dog"]), now, deadline);
        store(&mut index, &key, &document);
        stored.insert(key, document);
        match random.u8(..20) {
            0 => index.flush(to).unwrap(),
            1 => index = restarted(&index, &folder, &stored),
            _ => {
                if let Some(plan) = index.plan_merge(MergeMode::Idle, to, usize::MAX) {
                    index.finish_merge(&plan, plan.write(to, &|| false).unwrap());
                }
            }
        }
        let mut expired = index.expired_keys(now, usize::MAX).unwrap();
        expired.sort();
        let due = stored.extract_if(.., |_, it| it.deadline == Some(now));
        assert_eq!(expired, Vec::from_iter(due.map(|(key, _)| key)));
        for key in &expired {
            index.update_document(key, None, &host).unwrap();
        }
        let rows = index.search(&all, SlotCoverage::Whole, &host).unwrap().rows;
        let mut expected = Vec::from_iter(stored.keys());
        expected.sort_by_key(|key| stored[*key].order);
        assert_eq!(Vec::from_iter(rows.iter().map(|row| &row.key)), expected);
    }
}

#[test]
fn a_request_needs_every_field_that_it_reads_from_the_index() {
    let schema = schema(DocumentType::Hash);
    for (query, options, count) in [
        ("*", "SEARCH RETURN 1 p", 0),
        ("@t:cat", "SEARCH NOCONTENT", 1),
        ("cat", "SEARCH NOCONTENT", 0),
        ("@t|u:cat", "SEARCH NOCONTENT", 2),
        ("cat", "SEARCH NOCONTENT INFIELDS 1 u", 2),
        ("@t:cat -ismissing(@g)", "SEARCH NOCONTENT", 3),
        ("*", "AGGREGATE LOAD 1 g GROUPBY 1 @g", 3),
        ("*", "SEARCH NOCONTENT SORTBY n", 4),
        ("*", "SEARCH FILTER n 1 2", 4),
        ("*", "AGGREGATE APPLY @n*2 AS m", 4),
        ("cat | @p:[0 0 1 km]", "SEARCH NOCONTENT", 5),
        ("@v:[VECTOR_RANGE 1 $x]", "SEARCH NOCONTENT", 6),
        ("*=>[KNN 1 @w $x]", "SEARCH NOCONTENT", 7),
    ] {
        let request = request(&schema, query, &bytes([1.0; 3]), options);
        assert_eq!(request.needed_field_count(), count, "{query} {options}");
    }
}

#[test]
fn a_spell_check_needs_only_the_fields_that_it_names() {
    let mut keys = Keys::default();
    let content = KeyContent::Hash(vec![(b"t".to_vec(), b"cat".to_vec())]);
    keys.0.insert(b"key".to_vec(), content.clone());
    let words = |text: &str| OwnedRequest::from_arguments(text.split(' ').map(str::as_bytes));
    let old = Schema::parse(words("SCHEMA t TEXT").args()).unwrap();
    let new = schema(DocumentType::Hash);
    let parse = |query: &str| {
        let query = words(query);
        spelling::SpellCheck::parse(&new, query.args(), 2, &BTreeMap::new(), &|_| Ok(()), &keys)
            .unwrap()
    };
    assert_eq!(["cot", "@t:cot", "@u:cot"].map(|it| parse(it).needed_field_count), [0, 1, 2]);

    let mut index = Index::new(Arc::new(old), &SavedGraphs::new());
    index.finish_loading();
    let stored = StoredDocument { content: Some(content), order: 1, deadline: None, slot: 0 };
    _ = index.update_document(b"key", Some(stored), &keys).unwrap();
    let counts = index.count_spellings(&parse("cot"), SlotCoverage::Whole, &keys).unwrap();
    assert!(counts.candidates[0].contains_key(b"cat".as_slice()));
}

#[test]
fn a_definition_extends_another_only_by_adding_fields() {
    let define = |text: &str| {
        let words = OwnedRequest::from_arguments(text.split(' ').map(str::as_bytes));
        IndexDefinition::new(b"i", words).unwrap()
    };
    for (old, added, expected) in [
        ("SCHEMA t TEXT", " n NUMERIC", true),
        ("SCHEMA t TEXT", " SCHEMA ADD weight NUMERIC", true),
        ("SCHEMA t TEXT", "", false),
        ("SCHEMA t TEXT", " NOSTEM n NUMERIC", false),
        ("FILTER @n>1 SCHEMA t TEXT", " m AS n NUMERIC", false),
    ] {
        let new = define(&format!("{old}{added}"));
        let old = define(old);
        assert_eq!(new.extends(old.words.args(), &old.schema), expected, "{added}");
    }
}

#[test]
fn mutilated_queries_and_expressions_cause_no_panic() {
    let random = &mut Rng::with_seed(1);
    let mut keys = Keys::default();
    let mut index = Index::new(schema(DocumentType::Hash), &SavedGraphs::new());
    for slot in 0..5 {
        let content = content(random, DocumentType::Hash);
        keys.0.insert(vec![slot as u8], content.clone());
        index
            .update_document(
                &[slot as u8],
                Some(StoredDocument { content: Some(content), order: 0, deadline: None, slot }),
                &keys,
            )
            .unwrap();
    }
    index.finish_loading();
    for round in 0..quick_or_full(2000, 20_000) {
        let expression = "format('%s', substr(@t, -1, 2e0)) != null && !(@n ^ -2 % 3 <= year(1e9))";
        let mut text =
            if round % 4 == 0 { expression.into() } else { query(random, 2).into_bytes() };
        for _ in 0..random.u8(1..4) {
            let at = random.usize(..=text.len());
            let sign = *random.choice(b"()[]{}|-~*%@$:\"'\\=>,. w1\xc3").unwrap();
            text.splice(at..text.len().min(at + random.usize(..3)), random.bool().then_some(sign));
        }
        let (query, applied) =
            if round % 4 == 0 { (&b"*"[..], &*text) } else { (&*text, &b"1"[..]) };
        let words = OwnedRequest::from_arguments([
            query, b"PARAMS", b"2", b"x", &[1; 12], b"APPLY", applied,
        ]);
        let defaults = SearchDefaults { dialect: random.u32(1..3), ..DEFAULTS };
        if let Ok(request) =
            ParsedSearch::parse_aggregate(index.schema(), words.args(), defaults, &keys)
        {
            let _ = index.search(&request, SlotCoverage::Whole, &keys);
        }
    }
}
