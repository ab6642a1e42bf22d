//! Checks the search indexes of the deployment under test. After each event, their results are
//! compared with a brute-force scan of the model (the reference server).
//!
//! The model has no search support, but it stores the index definitions as function libraries,
//! which is how an RDB file represents them. The definitions must therefore survive every event,
//! even one that reloads the data from a Redis server. They are recreated only after a flush.
//! Before each step, one index is created, altered or dropped. A suggestion dictionary is a sorted
//! set, so the model holds an ordinary copy of it.
//!
//! Without the JSON module the model cannot store JSON, so a few JSON documents are written only to
//! the deployment under test. The same is done for Bloom [filters](crate::filters).

use std::collections::BTreeMap;
use std::thread;

use aryavarth_resp::Value;

use crate::client::{Client, CommandArgs, args_with_key, call, format_reply, split_args};
use crate::events::UnmodeledKeyPolicy;
use crate::failure::{Failure, Result, fail_with, retry};
use crate::script::Step;
use crate::world::TestEnvironment;

const DEFINITIONS: [&str; 4] = [
    "FT._CREATEIFNX hashes SCHEMA m1 TAG m2 TEXT count NUMERIC a NUMERIC \
     vector VECTOR HNSW 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2",
    "FT._CREATEIFNX json ON JSON SCHEMA $.id AS id NUMERIC",
    "FT._ALIASADDIFNX documents json",
    "FT.SYNUPDATE hashes foxes fox vixen",
];
const ALTER: &str = "FT._ALTERIFNX changing SCHEMA ADD count NUMERIC";
/// A cycle of changes to one index. Each entry consists of a command, the index names and aliases
/// that exist after that command, and whether the field `count` is indexed at that point.
const CHANGES: [(&str, &[&str], Count); 6] = [
    ("FT._CREATEIFNX changing SCHEMA m1 TAG", &["changing"], Count::Absent),
    (ALTER, &["changing"], Count::Indexed),
    ("FT.ALIASUPDATE other changing", &["changing", "other"], Count::Indexed),
    ("FT._DROPINDEXIFX changing", &[], Count::Absent),
    (
        "FT._CREATEIFNX changing SCHEMA m1 TAG ; FT.ALIASUPDATE other changing ; FT.ALIASDEL other",
        &["changing"],
        Count::Absent,
    ),
    ("FT._DROPIFX changing KEEPDOCS", &[], Count::Absent),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Count {
    Absent,
    Indexed,
}

/// The hash fields that are read into a [`struct@Hash`].
const FIELDS: &str = "m1 m2 count a vector";
const OWN_DOCUMENTS: [&str; 4] = ["{a}own-json0", "{a}own-json1", "{b}own-json", "{c}own-json"];
const SUGGESTIONS: &str = "{b}suggestions";
/// The query vector for the nearest-neighbour search.
const CENTER: &str = "ab";

/// Returns whether `key` is one of the JSON documents that are deliberately absent from the model.
pub fn is_unmodeled_key(key: &[u8]) -> bool {
    OWN_DOCUMENTS.iter().any(|name| name.as_bytes() == key)
}

/// Returns whether `library` encodes an index definition. Redis includes such libraries in
/// `FUNCTION LIST`, but Aryavarth does not.
pub fn is_index_definition_library(library: &str) -> bool {
    library.starts_with("aryavarth_index_")
}

/// Maps the key of each JSON document to the value of its `id` member.
type Documents = BTreeMap<String, f64>;

#[derive(Default)]
pub struct IndexChecker {
    own_documents: Documents,
    steps: usize,
    /// Number of [`CHANGES`] applied since the last flush.
    changes: usize,
}

struct Hash {
    key: String,
    tags: Vec<u8>,
    text: Vec<u8>,
    count: Option<f64>,
    /// The value of the hash field that is given a short TTL by the `soon` group of test commands.
    expiring: Option<f64>,
    /// The squared distance between the hash's vector and [`CENTER`].
    distance: Option<i64>,
}

impl IndexChecker {
    /// Applies the next change to the search indexes, and updates the JSON documents that exist
    /// only on the server under test. If `step` would lose those documents, they are removed
    /// instead.
    pub fn prepare_for_step(&mut self, world: &TestEnvironment<'_>, step: &Step) -> Result {
        let change = CHANGES[self.changes % CHANGES.len()].0;
        if change == ALTER {
            alter_during_searches(world)?;
        }
        define(world, &change.split(" ; ").collect::<Vec<_>>())?;
        ensure_suggestions_exist(world)?;
        self.changes += 1;
        self.steps += 1;
        let mut commands = Vec::new();
        for (at, key) in OWN_DOCUMENTS.into_iter().enumerate() {
            let id = (self.steps + at) % OWN_DOCUMENTS.len();
            if id == 0 || step.unmodeled_key_policy() == UnmodeledKeyPolicy::Lost {
                let removal = split_args(&format!("UNLINK {key}"));
                commands.extend(self.own_documents.remove(key).map(|_| removal));
            } else {
                self.own_documents.insert(key.to_owned(), id as f64);
                // The three sizes cover a document that stays in a single record, one that the
                // following update splits into several records, and one that is split immediately.
                let document = crate::arguments::generate_document([0, 100, 600][id % 3]);
                commands.push(split_args(&format!("JSON.SET {key} $ {document}")));
                commands.push(split_args(&format!("JSON.SET {key} $.id {id}")));
            }
        }
        world.site.endpoint().connect()?.pipeline_checked(&commands).map(drop)
    }

    /// Compares search results with a scan of the model. Call this after `TestEnvironment::check`,
    /// which waits for imminent deadlines to pass.
    pub fn check_results_match_model(
        &mut self,
        world: &TestEnvironment<'_>,
        step: &Step,
    ) -> Result {
        if step.lines.iter().any(|line| line.contains("FLUSH")) {
            define(world, &["FT._DROPINDEXIFX changing"])?;
            self.changes = 0;
        }
        if step.unmodeled_key_policy() == UnmodeledKeyPolicy::Evictable
            && world.configuration.choice("maxmemory").starts_with("allkeys")
        {
            self.forget_evicted(world)?;
        }
        let (hashes, mut documents) = read(&mut Client::connect(world.model.port)?)?;
        self.check_changing(world, &hashes)?;
        retry("the cursor", || check_cursor(world, &hashes))?;
        retry("the suggestions", || check_suggestions(world))?;
        documents.extend(self.own_documents.clone());
        let (searches, wanted): (Vec<CommandArgs>, Vec<_>) =
            searches(&hashes, &documents).into_iter().unzip();
        let found =
            retry("the searches", || world.site.endpoint().connect()?.pipeline_checked(&searches))?;
        compare(&searches, &wanted, &found)?;
        // Query every node, because each has its own index, and retry because a follower may lag.
        for at in (0..world.site.nodes.len())
            .filter(|_| world.configuration.satisfies("topology=replicated"))
        {
            retry("the searches on each node", || {
                let found = world.site.connect_to_node(at)?.pipeline_checked(&searches)?;
                compare(&searches, &wanted, &found).map_err(Failure::into_transient)
            })?;
        }
        Ok(())
    }

    fn forget_evicted(&mut self, world: &TestEnvironment<'_>) -> Result {
        let each = OWN_DOCUMENTS.map(|key| split_args(&format!("EXISTS {key}")));
        let found = world.site.endpoint().connect()?.pipeline_checked(&each)?;
        for (key, _) in
            OWN_DOCUMENTS.iter().zip(found).filter(|(_, count)| format_reply(count) == "0")
        {
            self.own_documents.remove(*key);
        }
        Ok(())
    }

    /// Checks that the most recently applied entry of [`CHANGES`] has survived the step.
    fn check_changing(&self, world: &TestEnvironment<'_>, hashes: &[Hash]) -> Result {
        let (change, names, count) = CHANGES[(self.changes + CHANGES.len() - 1) % CHANGES.len()];
        let counted = hashes.iter().filter(|it| it.count.is_some()).count().to_string();
        for name in ["changing", "other"] {
            let line = format!("FT.SEARCH {name} @count:[-inf,+inf] LIMIT 0 0 DIALECT 2 TIMEOUT 0");
            let wanted = match count {
                _ if !names.contains(&name) => "no such index",
                Count::Absent => "Unknown field",
                Count::Indexed => &counted,
            };
            let found = retry("the changing index", || {
                let reply = world.site.endpoint().connect()?.try_call(&line)?;
                Ok(row(&reply))
            })?;
            if found != wanted && (wanted == counted || !found.contains(wanted)) {
                return fail_with(format!("{name} after {change}: wanted {wanted}, found {found}"));
            }
        }
        Ok(())
    }
}

/// Runs [`ALTER`] while another connection searches the same index, which must remain complete.
fn alter_during_searches(world: &TestEnvironment<'_>) -> Result {
    let (hashes, _) = read(&mut Client::connect(world.model.port)?)?;
    let wanted = [hashes.into_iter().map(|it| it.key).collect::<Vec<_>>()];
    let search = [split_args("FT.SEARCH changing * NOCONTENT LIMIT 0 10000 TIMEOUT 0")];
    retry("the searches during FT.ALTER", || {
        let mut searcher = world.site.endpoint().connect()?;
        let mut writer = world.site.endpoint().connect()?;
        thread::scope(|scope| {
            let alter = scope.spawn(move || writer.call(ALTER).map(drop));
            loop {
                // The last search starts after the reply, when the new index is being built.
                let is_last = alter.is_finished();
                compare(&search, &wanted, &searcher.pipeline_checked(&search)?)?;
                if is_last {
                    return alter.join().expect("sending a command does not panic");
                }
            }
        })
    })
}

/// Reads all hashes through a cursor in about three pages, and compares their keys and texts.
fn check_cursor(world: &TestEnvironment<'_>, hashes: &[Hash]) -> Result {
    let describe =
        |key: &str, text: &[u8]| format!("{key}={}", format_reply(&Value::Bulk(text.to_vec())));
    let mut client = world.site.endpoint().connect()?;
    let count = hashes.len() / 3 + 1;
    let open =
        format!("FT.AGGREGATE hashes * TIMEOUT 0 LOAD 2 @__key @m2 WITHCURSOR COUNT {count}");
    let mut page = client.call(&open)?;
    let mut found = Vec::new();
    loop {
        let [rows, Value::Integer(cursor)] = page.elements() else {
            return fail_with(format!("malformed page: {}", format_reply(&page)));
        };
        found.extend(rows.elements().iter().skip(1).map(|it| {
            describe(&format_reply(it.field("__key")), it.field("m2").bytes().unwrap_or_default())
        }));
        if *cursor == 0 || found.len() > hashes.len() {
            break;
        }
        // An error restarts the check, because a cursor does not survive a change of leader.
        let next = format!("FT.CURSOR READ hashes {cursor}");
        page = client.call(&next).map_err(Failure::into_transient)?;
    }
    let mut wanted: Vec<String> = hashes.iter().map(|it| describe(&it.key, &it.text)).collect();
    wanted.sort();
    found.sort();
    if found != wanted {
        return fail_with(format!("cursor: wanted {wanted:?}, found {found:?}"));
    }
    Ok(())
}

fn model_has_suggestions(world: &TestEnvironment<'_>) -> Result<bool> {
    Ok(call(world.model.port, &format!("EXISTS {SUGGESTIONS}"))? == Value::Integer(1))
}

/// Creates the suggestion dictionary and copies it to the model, unless the model still has it.
fn ensure_suggestions_exist(world: &TestEnvironment<'_>) -> Result {
    if model_has_suggestions(world)? {
        return Ok(());
    }
    let lines = [
        "FT.SUGADD ? foal 1 PAYLOAD young",
        "FT.SUGADD ? Fox 9 PAYLOAD red",
        "FT.SUGADD ? fog 5",
        "FT.SUGDEL ? fog",
        "DUMP ?",
    ];
    let commands = lines.map(|line| args_with_key(line, SUGGESTIONS.as_bytes()));
    let replies = world.site.endpoint().connect()?.pipeline_checked(&commands)?;
    let dump = replies.last().and_then(Value::bytes).unwrap_or_default();
    let restore = args_with_key(&format!("RESTORE {SUGGESTIONS} 0 ?"), dump);
    Client::connect(world.model.port)?.pipeline_checked(&[restore]).map(drop)
}

/// Checks that the dictionary still completes a prefix, unless the step has removed its key.
fn check_suggestions(world: &TestEnvironment<'_>) -> Result {
    if !model_has_suggestions(world)? {
        return Ok(());
    }
    let wanted = "[Fox red foal young]";
    let line = format!("FT.SUGGET {SUGGESTIONS} fo WITHPAYLOADS");
    let found = format_reply(&world.site.endpoint().connect()?.call(&line)?);
    if found != wanted {
        return fail_with(format!("suggestions: wanted {wanted}, found {found}"));
    }
    Ok(())
}

fn compare(searches: &[CommandArgs], wanted: &[Vec<String>], found: &[Value]) -> Result {
    for ((search, mut wanted), found) in searches.iter().zip(wanted.to_vec()).zip(found) {
        let mut found: Vec<String> = found.elements().iter().skip(1).map(row).collect();
        // Keys with equal distances have no order, so only the returned values are compared.
        if search.contains(&b"RETURN".to_vec()) {
            found = found.into_iter().skip(1).step_by(2).collect();
        }
        if !search.contains(&b"SORTBY".to_vec()) {
            found.sort();
            wanted.sort();
        }
        if found != wanted {
            let query = search[2].escape_ascii();
            return fail_with(format!("search for {query}: wanted {wanted:?}, found {found:?}"));
        }
    }
    Ok(())
}

/// Ensures that the permanent indexes exist, applies `changes`, and copies the resulting
/// definitions to the model.
fn define(world: &TestEnvironment<'_>, changes: &[&str]) -> Result {
    let dump = retry("the definitions", || {
        let mut client = world.site.endpoint().connect()?;
        DEFINITIONS.iter().chain(changes).try_for_each(|line| client.call(line).map(drop))?;
        client.call("FT._DUMP")
    })?;
    let mut model = Client::connect(world.model.port)?;
    let old = model.call("FUNCTION LIST LIBRARYNAME aryavarth_index_*")?;
    let names = old.elements().iter().filter_map(|library| library.elements().get(1)?.bytes());
    let mut commands: Vec<CommandArgs> =
        names.map(|it| args_with_key("FUNCTION DELETE ?", it)).collect();
    let libraries = dump.elements().iter().filter_map(library_of);
    commands.extend(libraries.map(|code| args_with_key("FUNCTION LOAD ?", code.as_bytes())));
    model.pipeline_checked(&commands).map(drop)
}

/// Converts one index definition from `FT._DUMP` into the source code of a function library that
/// represents it. The definitions in this test contain nothing that needs escaping.
fn library_of(definition: &Value) -> Option<String> {
    let words = definition.elements().iter().filter_map(Value::bytes);
    let words: Vec<_> = words.map(String::from_utf8_lossy).collect();
    let (name, rest) = words.split_first()?;
    let (synonyms, rest) = match rest {
        [keyword, count, rest @ ..] if keyword == "SYNONYMS" => {
            rest.split_at_checked(count.parse().ok()?)?
        }
        _ => rest.split_at(0),
    };
    let synonyms: Vec<String> = synonyms.iter().map(|word| format!("{word:?}")).collect();
    let (count, rest) = rest.split_first()?;
    let rest: Vec<String> = rest.iter().map(|word| format!("{word:?}")).collect();
    let (aliases, schema) = rest.split_at_checked(count.parse().ok()?)?;
    Some(format!(
        "#!lua name=aryavarth_index_{name}\nlocal aliases = {{{}}}\n\
         local command = {{\"FT.CREATE\", {name:?}, {}}}\n\
         local synonyms = {{{}}}\n\
         redis.register_function('aryavarth_index_{name}', function() return command end)",
        aliases.join(", "),
        schema.join(", "),
        synonyms.join(", ")
    ))
}

/// Formats one element of a search reply: either a key, or the last value in a list of fields.
fn row(reply: &Value) -> String {
    format_reply(reply.elements().last().unwrap_or(reply))
}

/// Returns the search commands to run, each with its expected keys or returned values.
fn searches(hashes: &[Hash], documents: &Documents) -> Vec<(CommandArgs, Vec<String>)> {
    let search = |index: &str, query: &str, options: &str| {
        let line = format!("FT.SEARCH {index} ? {options} LIMIT 0 10000 DIALECT 2 TIMEOUT 0");
        args_with_key(&line, query.as_bytes())
    };
    let of_hashes = |query, matches: &dyn Fn(&Hash) -> bool| {
        let keys = hashes.iter().filter(|it| matches(it)).map(|it| it.key.clone());
        (search("hashes", query, "NOCONTENT"), keys.collect())
    };
    let of_documents = |query, least: f64| {
        let keys = documents.iter().filter(|(_, id)| **id >= least).map(|(key, _)| key.clone());
        (search("documents", query, "NOCONTENT"), keys.collect())
    };
    let mut distances: Vec<i64> = hashes.iter().filter_map(|it| it.distance).collect();
    distances.sort_unstable();
    let nearest = format!("PARAMS 2 center {CENTER} SORTBY distance RETURN 1 distance");
    let foxes = hashes.iter().filter(|it| has(&it.text, b"fox"));
    let marked = foxes.map(|it| String::from_utf8_lossy(&it.text).replace("fox", "<b>fox</b>"));
    vec![
        of_hashes("*", &|_| true),
        of_hashes("@m1:{ann}", &|it| has(&it.tags, b"ann")),
        of_hashes("@m2:fox", &|it| has(&it.text, b"fox")),
        of_hashes("@m2:vixen", &|it| has(&it.text, b"fox")),
        (search("hashes", "@m2:fox", "RETURN 1 m2 HIGHLIGHT"), marked.collect()),
        of_hashes("@count:[1 5] | -@m1:{12}", &|it| {
            it.count.is_some_and(|count| (1.0..=5.0).contains(&count)) || !has(&it.tags, b"12")
        }),
        of_hashes("@a:[-inf +inf]", &|it| it.expiring.is_some()),
        (
            search("hashes", "*=>[KNN 3 @vector $center AS distance]", &nearest),
            distances.iter().take(3).map(i64::to_string).collect(),
        ),
        of_documents("*", 0.0),
        of_documents("@id:[2 +inf]", 2.0),
    ]
}

/// Returns whether the comma-separated `list` contains `word`. This works for both tag and text
/// fields, because `commands.txt` uses commas as separators in both.
fn has(list: &[u8], word: &[u8]) -> bool {
    list.split(|byte| *byte == b',').any(|it| it == word)
}

/// Reads the hashes and JSON documents in database 0 of the model.
fn read(model: &mut Client) -> Result<(Vec<Hash>, Documents)> {
    let keys = model.call("KEYS *")?;
    let each = |line: &str| -> Vec<CommandArgs> {
        keys.elements().iter().filter_map(|key| Some(args_with_key(line, key.bytes()?))).collect()
    };
    let number = |value: &Value| value.text()?.parse::<f64>().ok();
    let bytes = |value: &Value| value.bytes().unwrap_or_default().to_vec();
    let mut hashes = Vec::new();
    let mut documents = Documents::new();
    // Keys of other types produce error replies, which are skipped below.
    let fields = model.pipeline(&each(&format!("HMGET ? {FIELDS}")))?;
    let ids = model.pipeline(&each("JSON.GET ? .id"))?;
    for ((key, fields), id) in keys.elements().iter().zip(fields).zip(ids) {
        documents.extend(number(&id).map(|id| (format_reply(key), id)));
        let [tags, words, count, expiring, vector] = fields.elements() else { continue };
        let square = |(one, other): (&u8, u8)| i64::from(one.abs_diff(other)).pow(2);
        hashes.push(Hash {
            key: format_reply(key),
            tags: bytes(tags),
            text: bytes(words),
            count: number(count),
            expiring: number(expiring),
            distance: vector.bytes().map(|it| it.iter().zip(CENTER.bytes()).map(square).sum()),
        });
    }
    Ok((hashes, documents))
}
