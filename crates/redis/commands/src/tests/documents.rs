//! Tests that large JSON documents behave like small ones, and that a command's cost depends on the
//! size of its change rather than of the document.

mod generator;

use aryavarth::WriteEffect;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_testkit::{quick_or_full, sample_in_round};
use aryavarth_types::elements::find_inconsistency;
use aryavarth_types::json::Json;
use aryavarth_types::types::{ModuleType, ValueType};
use aryavarth_write_path::{BatchAnnotation, EncodedCommands};

use self::generator::RandomJsonGenerator;
use super::client::{Client, try_run, with_client};
use super::stepped_log::propose_open_batch;

/// Approximate overhead of a log record in bytes, excluding its key and value.
const RECORD_HEADER: usize = 28;

/// Runs a command with `key` inserted as its first argument, and returns the reply or error as
/// text.
fn call(client: &mut Client<'_>, key: &str, words: &[impl AsRef<str>]) -> String {
    let mut words: Vec<_> =
        words.iter().map(|it| if it.as_ref() == "KEY" { key } else { it.as_ref() }).collect();
    words.insert(1, key);
    let outcome = client.with_context(&words, |cx, args| {
        // Transaction mode keeps long-running work on this thread.
        cx.mode = CommandMode::Transaction;
        try_run(cx, args)
    });
    outcome.unwrap_or_else(|error| format!("-{error}"))
}

fn text(client: &mut Client<'_>, key: &str) -> Option<String> {
    let reply = call(client, key, &["JSON.GET"]);
    assert!(reply.starts_with('$'), "{reply}");
    reply.lines().nth(1).map(str::to_owned)
}

/// Stores a JSON document as a single record regardless of its length, as earlier builds did.
fn store_as_single_record(client: &mut Client<'_>, key: &str, text: &str) {
    let tag = ValueType::Module(ModuleType::of::<Json>()).tag();
    let effect =
        WriteEffect::Set { value: &Json::encode_record(text.as_bytes()), tag, expires_at: None };
    client
        .with_context(&["JSON.SET", key], |cx, _| {
            TestProbe(cx).write_record(key.as_bytes(), effect)
        })
        .unwrap();
}

/// Returns whether the document is stored as a tree, and if so asserts that its nodes are
/// consistent.
fn verify(client: &mut Client<'_>, key: &str) -> bool {
    propose_open_batch(client);
    let found = client.with_context(&["JSON.GET", key], |cx, _| {
        TestProbe(cx).collection_id(key.as_bytes()).map(|_| cx.database())
    });
    let (Ok(database), data) = (found, client.access.data()) else { return false };
    let keyspace = data.databases().keyspace(database);
    let now = data.store_for_tests().now();
    let root = keyspace.get_entry(key).unwrap().unwrap();
    assert_eq!(
        find_inconsistency(data.databases().elements_keyspace(), keyspace.number(), &root, now)
            .unwrap(),
        None
    );
    true
}

/// Returns the replication commands attached to the open batch, skipping its first `first`
/// annotations.
fn replicated_commands(client: &mut Client<'_>, first: usize) -> Vec<u8> {
    let notes = client.queue().annotations()[first..].iter();
    let packed = notes.flat_map(|note| match note {
        BatchAnnotation::Described { commands, .. } => &commands.packed[..],
        BatchAnnotation::Undescribed => panic!("a change has no description"),
        _ => &[],
    });
    packed.copied().collect()
}

fn with_feed(test: impl FnOnce(&mut Client<'_>)) {
    with_client(|client, _| {
        client.access.data().queues_for_tests().observers().set_replication_feed_enabled(true);
        test(client);
    });
}

/// Runs a command on two copies of the JSON document `before`: the one stored as a tree under the
/// key `tree`, and one stored as a single record. The replication commands from the tree are then
/// replayed on the key `replica`. Asserts that all three documents agree, and returns the new JSON
/// text.
fn compare(
    client: &mut Client<'_>,
    before: &str,
    words: &[impl AsRef<str> + std::fmt::Debug],
) -> Option<String> {
    store_as_single_record(client, "text", before);
    let expected = call(client, "text", words);
    let first = client.queue().annotations().len();
    assert_eq!(call(client, "tree", words), expected, "{words:?}");
    EncodedCommands::for_each_command(&replicated_commands(client, first), |args, _| {
        let mut words: Vec<_> = args.iter().map(|it| std::str::from_utf8(it).unwrap()).collect();
        words.remove(1);
        assert!(!call(client, "replica", &words).starts_with('-'), "{words:?}");
    });
    let after = text(client, "text");
    assert_eq!(text(client, "tree"), after, "{words:?}");
    assert_eq!(text(client, "replica"), after, "{words:?}");
    after
}

fn create(client: &mut Client<'_>, text: &str) {
    for key in ["tree", "replica"] {
        assert_eq!(call(client, key, &["JSON.SET", "$", text]), "+OK\r\n");
    }
}

#[test]
fn trees_and_their_replicas_match_single_record_documents() {
    let mut trees = 0;
    for seed in 0..quick_or_full(4, 120) {
        with_feed(|client| {
            let mut generator = RandomJsonGenerator(fastrand::Rng::with_seed(seed));
            create(client, &generator.random_value([850, 2000, 4100, 12_000][seed as usize % 4]));
            let mut current = text(client, "tree");
            for step in 0..60 {
                let Some(before) = current.filter(|it| it.len() < 50_000) else { break };
                current = compare(client, &before, &generator.random_command(&before));
                trees += usize::from(step % 3 == 0 && verify(client, "tree"));
            }
        });
    }
    assert!(trees > quick_or_full(33, 1000), "{trees}");
}

#[test]
fn the_nesting_of_a_tree_has_the_same_limit() {
    with_feed(|client| {
        let mut current =
            format!("{}\"{}\",{{}}{}", "[".repeat(126), "x".repeat(5000), "]".repeat(126));
        create(client, &current);
        let inner = format!("${}", "[0]".repeat(125));
        let long = format!("[\"{}\"]", "y".repeat(500));
        for value in ["[[]]", "[]", &long, "1"] {
            for (name, end) in
                [("JSON.ARRAPPEND", ""), ("JSON.SET", "[1].a"), ("JSON.MERGE", "[-1]")]
            {
                current =
                    compare(client, &current, &[name, &format!("{inner}{end}"), value]).unwrap();
                assert!(verify(client, "tree"));
            }
        }
    });
}

#[test]
fn containers_grow_and_shrink_by_several_levels() {
    with_client(|client, _| {
        let start = format!(r#"{{"a":[],"o":{{}},"s":"{}"}}"#, "x".repeat(5000));
        create(client, &start);
        let mut random = fastrand::Rng::with_seed(1);
        let mut items = Vec::new();
        let most = quick_or_full(750, 3000);
        for step in 0..2 * most {
            if step < most {
                let at = random.usize(..=items.len());
                let item = format!("\"{step:050}\"");
                call(client, "tree", &["JSON.ARRINSERT", ".a", &at.to_string(), &item]);
                call(client, "tree", &["JSON.SET", &format!(".o[{item}]"), "1"]);
                items.insert(at, item);
            } else {
                let at = random.usize(..items.len());
                let item = items.remove(at);
                assert!(
                    call(client, "tree", &["JSON.ARRPOP", ".a", &at.to_string()]).contains(&item)
                );
                assert_eq!(call(client, "tree", &["JSON.DEL", &format!(".o[{item}]")]), ":1\r\n");
            }
            assert!(step % 500 != 499 || verify(client, "tree"));
        }
        assert_eq!(text(client, "tree"), Some(start));
    });
}

/// Asserts that each command in `lines` logs, replicates and reads only a small amount on average.
/// `#` is a placeholder for a number below `count`.
fn check_costs(document: &str, count: usize, lines: &[&str]) {
    const ROUNDS: usize = 100;
    with_feed(|client| {
        call(client, "tree", &["JSON.SET", "$", document]);
        for line in lines {
            let mut logged = 0;
            let mut sent = 0;
            let mut read = 0;
            for round in 0..ROUNDS {
                propose_open_batch(client);
                let line = line.replace('#', &(round * 7919 % count).to_string());
                let reply = call(client, "tree", &line.split(' ').collect::<Vec<_>>());
                assert!(!reply.starts_with('-'), "{line}: {reply}");
                let (records, bytes) = client.queue().open_batch_size();
                logged += records * RECORD_HEADER + bytes as usize;
                sent += replicated_commands(client, 0).len();
                read += client.access.element_reads().count();
            }
            let costs = [logged, sent, read].map(|it| it / ROUNDS);
            assert!(costs[0] <= 1024 && costs[1] <= 1024 && costs[2] <= 16, "{line}: {costs:?}");
        }
        assert!(verify(client, "tree"));
    });
}

fn list(count: usize, each: fn(usize) -> String) -> String {
    (0..count).map(each).collect::<Vec<_>>().join(",")
}

#[test]
fn a_command_on_a_wide_object_costs_little() {
    for count in sample_in_round([120, 2000, 70_000], 3, 1) {
        let document = format!("{{{}}}", list(count, |it| format!("\"m{it}\":{it}")));
        let lines = [
            "JSON.NUMINCRBY .m# 1",
            "JSON.GET .m# .m1",
            "JSON.OBJLEN",
            "JSON.TYPE",
            "JSON.SET .new# true",
            "JSON.TOGGLE .new#",
            "JSON.MERGE $ {\"m#\":7}",
            "JSON.MSET .m# 8",
            "JSON.DEL .m#",
            "EXPIRE 1000#",
        ];
        check_costs(&document, count, &lines);
    }
}

#[test]
fn a_command_on_a_long_array_costs_little() {
    for count in sample_in_round([300, 5000, 160_000], 3, 1) {
        let document = format!("{{\"a\":[{}]}}", list(count, |it| it.to_string()));
        let lines = [
            "JSON.SET .a[#] 1",
            "JSON.GET $.a[-3:]",
            "JSON.ARRLEN .a",
            "JSON.ARRAPPEND .a #",
            "JSON.ARRINSERT .a # 5",
            "JSON.ARRINSERT .a 7 5",
            "JSON.ARRPOP .a #",
            "JSON.DEL .a[#]",
            "JSON.ARRPOP .a",
            "JSON.ARRTRIM .a 1 -1",
        ];
        check_costs(&document, count, &lines);
    }
}

#[test]
fn a_command_beside_a_long_string_costs_little() {
    for length in [1000, 8000, 1 << 20] {
        let document = format!(r#"{{"a":{{"b":{{"n":0,"s":"{}"}}}}}}"#, "x".repeat(length));
        let lines = [
            "JSON.NUMINCRBY .a.b.n 1",
            "JSON.STRAPPEND .a.b.s \"#\"",
            "JSON.STRLEN .a.b.s",
            "JSON.OBJKEYS .a.b",
            r#"JSON.MERGE $ {"a":{"b":{"n":#}}}"#,
        ];
        check_costs(&document, 1000, &lines);
    }
}
