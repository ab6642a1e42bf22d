//! Tests that one client's search indexes and queries cannot starve other clients of memory,
//! cursors or time.

use aryavarth_testkit::{Connection, Reply, TestServer, encode_request, eventually};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::rdb;

/// Sends a command given as space-separated arguments, and returns the reply.
pub fn run_command(client: &mut Connection, line: &str) -> Reply {
    client.query(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
pub fn run(client: &mut Connection, line: &str) {
    let reply = run_command(client, line);
    assert!(!reply.has_error(), "{reply:?}");
}

#[track_caller]
pub fn assert_error(reply: &Reply, text: &str) {
    assert!(reply.has_error() && format!("{reply:?}").contains(text), "{reply:?}");
}

/// Sends the commands in one pipeline and asserts that all of them succeed.
pub fn run_pipeline(client: &mut Connection, lines: impl Iterator<Item = String>) {
    let lines: Vec<String> = lines.map(|line| line + "\r\n").collect();
    let replies = client.send_and_receive(lines.concat().as_bytes(), lines.len());
    assert!(!replies.iter().any(Reply::has_error));
}

/// Returns the numeric field `name` that `INFO search` reports for the first index.
pub fn first_index_stat(client: &mut Connection, name: &str) -> usize {
    let Reply::Bulk(info) = run_command(client, "INFO search") else { panic!("no text") };
    let info = String::from_utf8(info).unwrap();
    let (_, rest) = info.split_once(&format!(",{name}=")).unwrap();
    rest.split([',', '\r']).next().unwrap().parse().unwrap()
}

/// Returns whether all vectors of the index `i` have been linked into its HNSW graph.
pub fn is_graph_complete(client: &mut Connection) -> bool {
    format!("{:?}", run_command(client, "FT.INFO i"))
        .contains(r#"Simple("unlinked_vectors"), Integer(0)"#)
}

/// Returns a function that generates an `HSET` with a new random 64-byte vector for a given key.
pub fn vector_writes() -> impl FnMut(usize) -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    move |key| format!("HSET {key} v {}", (0..64).map(|_| rng.alphanumeric()).collect::<String>())
}

#[test]
fn replaced_vectors_do_not_double_the_memory() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    let mut vector_write = vector_writes();
    run(
        client,
        "FT.CREATE i SCHEMA v VECTOR HNSW 10 M 8 EF_CONSTRUCTION 32 TYPE UINT8 DIM 64 DISTANCE_METRIC L2",
    );
    run_pipeline(client, (0..1700).map(&mut vector_write));
    eventually("the graph is incomplete", || is_graph_complete(client));
    let megabytes = |client: &mut Connection| {
        let Reply::Array(info) = run_command(client, "FT.INFO i") else { panic!("no array") };
        let pair = info.chunks(2).find(|it| it[0] == Reply::Simple("vector_index_sz_mb".into()));
        let Some([_, Reply::Bulk(size)]) = pair else { panic!("{info:?}") };
        str::from_utf8(size).unwrap().parse::<f64>().unwrap()
    };
    let before = megabytes(client);
    run_pipeline(client, (0..1700).map(&mut vector_write));
    // Leave the keys to the background thread, because `FT.INFO` does not wait for graph repairs.
    // The backlog is sampled repeatedly, because it omits the keys of a step that is in progress.
    eventually("keys are pending", || {
        (0..10).all(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            first_index_stat(client, "pending") == 0
        })
    });
    assert!(megabytes(client) < before * 1.1);
}

#[test]
fn the_old_index_answers_until_an_added_field_is_indexed() {
    let server = TestServer::new().set("durability", "os").start();
    let client = &mut server.client();
    let count = |client: &mut Connection, query: &str, expected: i64| {
        let found = run_command(client, &format!("FT.SEARCH i {query} LIMIT 0 0"));
        assert_eq!(found, Reply::Array(vec![Reply::Integer(expected)]), "{query}");
    };
    // The long texts make the second build much slower than the requests that run during it.
    let text = String::from_iter((0..400).map(|word| format!("w{word},")));
    run_pipeline(client, (0..1000).map(|key| format!("HSET {key} g old t {text}")));
    run(client, "FT.CREATE i SCHEMA g TAG title TEXT");
    count(client, "@g:{old}", 1000);
    for line in ["FT.ALTER i SCHEMA ADD t TEXT", "HSET 1 g new title w7", "DEL 2", "FT.TAGVALS i g"]
    {
        run(client, line);
    }
    count(client, "@g:{old}", 998);
    assert!(first_index_stat(client, "percent") < 100);
    count(client, "w7", 1);
    let info = |client: &mut Connection| format!("{:?}", run_command(client, "FT.INFO i"));
    let during = info(client);
    for part in [r#""indexing"), Integer(1)"#, r#""num_docs"), Integer(999)"#, r#"Simple("t")"#] {
        assert!(during.contains(part), "{during}");
    }
    // A query that names the new field waits for the build, after which all words search it.
    count(client, "@t:w7", 999);
    count(client, "w7", 999);
    count(client, "@g:{old}", 998);
    assert!(info(client).contains(r#""indexing"), Integer(0)"#));
}

#[test]
fn renaming_a_search_command_does_not_change_its_reply() {
    let setup = TestServer::new();
    std::fs::create_dir(setup.store_path()).unwrap();
    let renames = ["FT.SEARCH", "FT.AGGREGATE", "FT.TAGVALS"]
        .map(|name| format!("--rename-command {name} hidden-{name}"));
    let link = setup.path().join("redis-server");
    let as_redis = format!(r#"ln -s "$0" {0}; exec {0} "$@""#, link.display());
    let renamed =
        setup.start_with_shell_prelude(&as_redis, &renames.each_ref().map(String::as_str));
    let original = TestServer::new().start();
    for server in [&renamed, &original] {
        run(&mut server.client(), "FT.CREATE i SCHEMA color TAG");
        run(&mut server.client(), "HSET apple color red");
    }
    for line in ["FT.SEARCH i *", "FT.AGGREGATE i * GROUPBY 1 @color", "FT.TAGVALS i color"] {
        let expected = run_command(&mut original.client(), line);
        assert!(!expected.has_error(), "{line}: {expected:?}");
        assert_eq!(
            run_command(&mut renamed.client(), &format!("hidden-{line}")),
            expected,
            "{line}"
        );
    }
}

#[test]
fn a_restart_uses_the_saved_graph() {
    let mut server = TestServer::new().start();
    let client = &mut server.client();
    run_pipeline(client, (0..1200).map(vector_writes()));
    run(
        client,
        "FT.CREATE i SCHEMA flat VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2 \
                 v VECTOR HNSW 10 M 8 EF_CONSTRUCTION 32 TYPE UINT8 DIM 64 DISTANCE_METRIC L2",
    );
    eventually("the graph is incomplete", || is_graph_complete(client));
    client.send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    let server = server.start();
    assert!(is_graph_complete(&mut server.client()));
}

/// Samples an index's backlog while a client writes documents as fast as the server allows. `words`
/// is the number of words per document.
fn sample_backlogs(documents: usize, words: usize) -> Vec<usize> {
    let server = TestServer::new().set("durability", "os").start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA t TEXT");
    run(client, "FT.INFO i");
    let text = Vec::from_iter((0..words).map(|word| format!("w{word}"))).join(",");
    let pipeline = 20_000 / words;
    let backlogs = (0..documents).step_by(pipeline).map(|first| {
        run_pipeline(client, (first..first + pipeline).map(|key| format!("HSET {key} t {text}")));
        first_index_stat(client, "pending")
    });
    backlogs.collect()
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn writers_wait_for_an_index_that_is_behind() {
    // Check the median backlog rather than the maximum. The maximum is unbounded, because an index
    // applies no backpressure while its thread sleeps or stalls.
    let mut backlogs = sample_backlogs(100_000, 200);
    backlogs.sort_unstable();
    let median = backlogs[backlogs.len() / 2];
    assert!(median < 8000, "{median}");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn writers_of_large_documents_wait_sooner() {
    let backlog = sample_backlogs(3000, 10_000).into_iter().max().unwrap();
    assert!(backlog < 1500, "{backlog}");
}

#[test]
fn a_search_without_a_timeout_ends_if_others_wait_for_it() {
    let server = TestServer::new().start();
    let slow = &mut server.client();
    let other = &mut server.client();
    run(slow, "FT.CREATE i SCHEMA t TEXT");
    let words = |form: &str| {
        (0..30_000).map(|it| form.replace('N', &it.to_string())).collect::<Vec<_>>().join("|")
    };
    run(slow, &format!("HSET many t {}", words("wN")));
    run(slow, "FT.INFO i");
    run(slow, "CONFIG SET search-timeout 200");
    // This query is effectively endless, because it compares each of 30,000 patterns with each of
    // 30,000 words.
    let endless = ["FT.SEARCH", "i", &words("*Nx*"), "DIALECT", "2", "TIMEOUT", "0"];

    slow.send_all(&[vec!["MULTI"], endless.to_vec(), vec!["EXEC"]]).unwrap();
    assert_error(&(0..3).map(|_| slow.read_reply().unwrap()).last().unwrap(), "Timeout");

    slow.send(&endless).unwrap();
    std::thread::scope(|scope| {
        let reply = scope.spawn(|| slow.read_reply().unwrap());
        while !reply.is_finished() {
            run(other, "HINCRBY few t 1");
            run(other, "FT.SEARCH i 1 TIMEOUT 60000");
        }
        assert_error(&reply.join().unwrap(), "Timeout");
    });
}

#[test]
fn searches_of_close_words_end_if_they_take_all_threads_or_one_transaction() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA t TEXT");
    run(client, &format!("HSET a t {}{}z", "x,".repeat(2000), "y,".repeat(2000)));
    run(client, "FT.INFO i");
    run(client, "CONFIG SET search-timeout 200");
    let words = "x ".repeat(1000) + "z";
    let endless = vec!["FT.SEARCH", "i", &words, "SLOP", "0", "TIMEOUT", "0"];

    // The timeout rolls back the whole transaction. Redis would return a partial result here, so a
    // client does not expect the search alone to fail.
    let transaction = [vec!["MULTI"], vec!["SET", "before", "1"], endless.clone(), vec!["EXEC"]];
    client.send_all(&transaction).unwrap();
    assert_error(
        &transaction.iter().map(|_| client.read_reply().unwrap()).last().unwrap(),
        "Timeout",
    );
    assert_eq!(run_command(client, "EXISTS before"), run_command(client, "EXISTS never-written"));

    // All searches in a transaction must share one timeout. If each had its own 200 ms, every one
    // of these short searches would succeed and the loop would never end.
    let script = "while true do redis.call('FT.SEARCH', 'i', 'x z', 'SLOP', 0, 'TIMEOUT', 0) end";
    run(client, "MULTI");
    assert!(!client.query(&["EVAL", script, "0"]).unwrap().has_error());
    assert_error(&run_command(client, "EXEC"), "Timeout");

    let errors = run_command(client, "INFO errorstats");
    let mut clients: Vec<Connection> = (0..20).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|it| it.send(&endless).unwrap());
    eventually("no search ends", || run_command(client, "INFO errorstats") != errors);
    run(client, "FT.CREATE j SCHEMA t TAG");
}

#[test]
fn many_catalog_changes_in_a_transaction_give_way_to_writers() {
    let server = TestServer::new().start();
    let slow = &mut server.client();
    let writer = &mut server.client();
    let terms = Vec::from_iter((0..100_000).map(|number| number.to_string()));
    run(slow, &format!("FT.DICTADD d {}", terms.join(" ")));
    let mut requests = vec![vec!["MULTI"]];
    requests.extend(vec![vec!["FT.DICTADD", "d", "undone"]; 10_000]);
    requests.push(vec!["EXEC"]);
    slow.send_all(&requests).unwrap();
    std::thread::scope(|scope| {
        let replies =
            scope.spawn(|| Vec::from_iter(requests.iter().map(|_| slow.read_reply().unwrap())));
        while !replies.is_finished() {
            run(writer, "INCR counter");
        }
        assert_error(replies.join().unwrap().last().unwrap(), "blocking all writers");
    });
    assert_eq!(run_command(slow, "FT.DICTDEL d undone"), run_command(slow, "EXISTS missing"));
}

#[test]
fn slow_reads_in_a_transaction_or_script_give_way_to_writers() {
    let server = TestServer::new().set("busy-reply-threshold", 60_000).start();
    let slow = &mut server.client();
    let writer = &mut server.client();
    run(slow, "FT.CREATE i PREFIX 1 a SCHEMA t TEXT");
    run(slow, &format!("HSET a t {}{}z", "x,".repeat(2000), "y,".repeat(2000)));
    run(slow, "FT.INFO i");
    let words = "x ".repeat(1000) + "z";
    let search = |timeout| vec!["FT.SEARCH", "i", words.as_str(), "SLOP", "0", "TIMEOUT", timeout];
    let script = "while true do redis.pcall('FT.SEARCH', 'i', 'x z', 'SLOP', 0) end";
    let aborted = "blocking all writers";
    let cases = [
        // A single search takes no lock, so it runs until its own timeout.
        (vec![vec!["MULTI"], search("800"), vec!["EXEC"]], "Timeout"),
        (vec![vec!["MULTI"], vec!["SET", "undone", "1"], search("0"), vec!["EXEC"]], aborted),
        (vec![vec!["MULTI"], vec!["EVAL_RO", script, "0"], vec!["EXEC"]], aborted),
        (vec![vec!["EVAL", script, "0"]], aborted),
    ];
    for (requests, error) in cases {
        slow.send_all(&requests).unwrap();
        std::thread::scope(|scope| {
            let replies =
                scope.spawn(|| Vec::from_iter(requests.iter().map(|_| slow.read_reply().unwrap())));
            while !replies.is_finished() {
                run(writer, "INCR counter");
            }
            assert_error(replies.join().unwrap().last().unwrap(), error);
        });
    }
    assert_eq!(run_command(slow, "EXISTS undone"), Reply::Integer(0));
}

/// Creates a vector index, which keeps its vectors in memory. Then waits until the server's first
/// search index has flushed its write buffer to files.
fn create_in_memory(client: &mut Connection, name_and_prefixes: &str) {
    run(
        client,
        &format!(
            "FT.CREATE {name_and_prefixes} SCHEMA t VECTOR FLAT 6 TYPE UINT8 DIM 512 DISTANCE_METRIC L2"
        ),
    );
    eventually("the first index has no files", || first_index_stat(client, "files") > 0);
}

#[test]
fn the_largest_index_makes_room_for_a_small_one() {
    let server = TestServer::new().start();
    let client = &mut server.client();

    run_pipeline(client, (0..1000).map(|key| format!("HSET large:{key} t {key:0512}")));
    create_in_memory(client, "large PREFIX 1 large:");
    let limit = first_index_stat(client, "memory") + 1000;
    run(client, &format!("CONFIG SET search-max-memory {limit}"));
    run(client, "FT.CREATE small PREFIX 1 small: SCHEMA t TAG");
    run(client, "FT.INFO small");
    run_pipeline(client, (0..100).map(|key| format!("HSET small:{key} t {key}")));
    assert_eq!(
        run_command(client, "FT.SEARCH small * LIMIT 0 0"),
        Reply::Array(vec![Reply::Integer(100)])
    );
    eventually("the limit stays exceeded", || first_index_stat(client, "too_large") == 1);
    assert_error(&run_command(client, "FT.SEARCH large *"), "OOM");
}

#[test]
fn a_new_index_displaces_no_other() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run_pipeline(
        client,
        (0..4000).map(|key| format!("HSET {}:{key} t {key:0512}", u8::from(key < 1000))),
    );
    create_in_memory(client, "old PREFIX 1 1:");
    let limit = first_index_stat(client, "memory") * 11 / 10;
    run(client, &format!("CONFIG SET search-max-memory {limit}"));
    // The new index must not take memory away from the old one, even though it needs less than its
    // fair share of the limit.
    create_in_memory(client, "recent PREFIX 2 0:10 0:11");
    assert_error(&run_command(client, "FT.SEARCH recent *"), "OOM");
    run(client, "FT.SEARCH old *");
}

#[test]
fn each_index_has_its_own_cursors() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    let lines =
        ["HSET a n 1", "HSET b n 2", "FT.CREATE i SCHEMA n TAG", "FT.CREATE j SCHEMA n TAG"];
    lines.iter().for_each(|line| run(client, line));
    (0..128).for_each(|_| run(client, "FT.AGGREGATE i * WITHCURSOR COUNT 1"));
    assert_error(
        &run_command(client, "FT.AGGREGATE i * WITHCURSOR COUNT 1"),
        "too many open cursors",
    );
    let Reply::Array(first) = run_command(client, "FT.AGGREGATE j * WITHCURSOR COUNT 1") else {
        panic!()
    };
    let Reply::Integer(cursor) = first[1] else { panic!("{first:?}") };
    run(client, "FT.ALTER j SCHEMA ADD m TAG");
    run(client, &format!("FT.CURSOR READ j {cursor}"));
}

/// A Raft snapshot writes a JSON document's key before its contents. The search index must still
/// pick up the contents when they arrive.
#[test]
fn a_document_is_found_if_its_nodes_are_written_after_its_root() {
    let service = super::service::Service::start(&[]);
    let client = &mut Connection::open(&format!("127.0.0.1:{}", service.port)).unwrap();
    run(client, &format!(r#"JSON.SET d $ {{"tag":"older","rest":"{}"}}"#, "x".repeat(5000)));
    run(client, "FT.CREATE i ON JSON SCHEMA $.tag AS tag TAG");
    let search = "FT.SEARCH i @tag:{newer} LIMIT 0 0";
    assert_eq!(run_command(client, search), Reply::Array(vec![Reply::Integer(0)]));

    let store = service.server().data.store_for_tests();
    let elements = store.keyspace("elements", aryavarth::Keyspace::ordered()).unwrap();
    for mut node in elements.iter().map(Result::unwrap).collect::<Vec<_>>() {
        if let Some(at) = node.value.windows(5).position(|it| it == b"older") {
            node.value[at..at + 5].copy_from_slice(b"newer");
            elements.set(&node.key, &node.value).unwrap();
        }
    }
    assert_eq!(run_command(client, search), Reply::Array(vec![Reply::Integer(1)]));
}

#[test]
fn a_full_page_keeps_its_cursor() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA n TAG");
    for documents in 1..=2 {
        run(client, &format!("HSET {documents} n 1"));
        let read = format!("FT.CURSOR READ i {}", open_cursor(client, "LOAD *").unwrap());
        (0..documents).for_each(|_| run(client, &read));
        assert_error(&run_command(client, &read), "not found");
    }
}

/// Reads up to `count` rows from a cursor of the index `i`, and returns their fields as text.
fn read_page(client: &mut Connection, id: i64, count: usize) -> String {
    fn words(reply: &Reply) -> Vec<String> {
        match reply {
            Reply::Array(items) => items.iter().flat_map(words).collect(),
            Reply::Bulk(word) => vec![String::from_utf8_lossy(word).into_owned()],
            Reply::Integer(_) => Vec::new(),
            other => panic!("{other:?}"),
        }
    }
    words(&run_command(client, &format!("FT.CURSOR READ i {id} COUNT {count}"))).join(" ")
}

#[test]
fn a_page_shows_the_current_state_of_the_documents_that_still_match() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA n NUMERIC t TAG");
    run_pipeline(client, (0..8).map(|it| format!("HSET {it} n {it} t a")));
    let open = "FT.AGGREGATE i @t:{a} FILTER @n<50 SORTBY 1 @n WITHCURSOR COUNT 1";
    let Reply::Array(first) = run_command(client, open) else { panic!("no page") };
    let Reply::Integer(id) = first[1] else { panic!("{first:?}") };
    for line in ["DEL 1", "HSET 2 t b", "HSET 3 n 99", "HSET 4 n 40", "HSET new n 9 t a"] {
        run(client, line);
    }
    assert_eq!(read_page(client, id, 2), "n 40 n 5");
    run(client, "FT.ALTER i SCHEMA ADD u TAG");
    assert_eq!(read_page(client, id, 9), "n 6 n 7");
}

#[test]
fn pages_agree_with_their_query_on_the_terms_of_a_limited_expansion() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "CONFIG SET search-max-prefix-expansions 200");
    run(client, "FT.CREATE i SCHEMA t TEXT");
    for key in 10..30 {
        let words: Vec<String> = (0..100).map(|it| format!("foo{key}x{it}")).collect();
        run(client, &format!("HSET {key} t {}", words.join(",")));
    }
    // The prefix expands only to the words of the first two keys.
    let open = "FT.AGGREGATE i -foo* LOAD 1 @__key SORTBY 1 @__key WITHCURSOR COUNT 1";
    let Reply::Array(first) = run_command(client, open) else { panic!("no page") };
    let Reply::Integer(id) = first[1] else { panic!("{first:?}") };
    for key in 13..16 {
        assert_eq!(read_page(client, id, 1), format!("__key {key}"));
    }
}

#[test]
fn a_cursor_does_not_continue_on_another_index_of_the_same_name() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA n TAG");
    run_pipeline(client, (0..3).map(|it| format!("HSET {it} n word")));
    let read = format!("FT.CURSOR READ i {}", open_cursor(client, "LOAD *").unwrap());
    run(client, "FT.DROPINDEX i");
    run(client, "FT.CREATE i SCHEMA n NUMERIC");
    assert_error(&run_command(client, &read), "not found");
}

#[test]
fn a_refused_page_can_be_read_again() {
    let server = TestServer::new().start();
    let admin = &mut server.client();
    let bob = &mut server.client();
    run(admin, "FT.CREATE i SCHEMA n NUMERIC");
    (0..9).for_each(|it| run(admin, &format!("HSET {it} n {it} x {it}")));
    run(admin, "ACL SETUSER bob on nopass ~* +@all");
    run(bob, "AUTH bob any");
    let id = open_cursor(bob, "LOAD 1 x FILTER @x*2!=4 LIMIT 1 4").unwrap();
    let read = format!("FT.CURSOR READ i {id} COUNT 9");
    run(admin, "ACL SETUSER bob resetkeys ~other:*");
    assert_error(&run_command(bob, &read), "NOPERM");
    run(admin, "ACL SETUSER bob resetkeys ~*");
    // The filter fails in the middle of the page, because it cannot multiply a word.
    run(admin, "HSET 4 x word");
    assert!(run_command(bob, &read).has_error());
    run(admin, "HSET 4 x 4");
    assert_eq!(read_page(bob, id, 9), "x 3 x 4 x 5");
}

/// Opens a cursor over all documents of the index `i`. Returns its ID, or `None` if the cursor
/// memory limit is reached.
fn open_cursor(client: &mut Connection, steps: &str) -> Option<i64> {
    match run_command(client, &format!("FT.AGGREGATE i * {steps} WITHCURSOR COUNT 1")) {
        Reply::Array(page) => match page[1] {
            Reply::Integer(id) => Some(id),
            _ => panic!("{page:?}"),
        },
        refusal => {
            assert_error(&refusal, "open cursors may take half");
            None
        }
    }
}

#[test]
fn cursors_belong_to_their_user_and_take_no_room_of_others() {
    let server = TestServer::new().set("maxmemory-clients", "16mb").start();
    let ann = &mut server.client();
    let bob = &mut server.client();
    run(ann, "FT.CREATE i SCHEMA n TAG");
    let value = "x".repeat(50_000);
    (0..20).for_each(|key| run(ann, &format!("HSET {key} n 1 other {value}")));
    run(ann, &format!("SET large {}", "x".repeat(5 << 20)));
    run(ann, "ACL SETUSER bob on nopass ~* +@all");
    run(bob, "AUTH bob any");
    // Only a cursor over groups keeps the values of its rows.
    let steps = "LOAD * GROUPBY 2 @__key @other";
    let abandoned: Vec<i64> = std::iter::from_fn(|| open_cursor(bob, steps)).collect();
    assert_eq!(abandoned.len(), 8);
    assert!(matches!(run_command(ann, "GET large"), Reply::Bulk(_)));
    assert_error(&run_command(ann, &format!("FT.CURSOR READ i {}", abandoned[1])), "not found");

    // To make room, the server evicts the oldest cursor of the user whose cursors hold the most
    // memory.
    let own = open_cursor(ann, steps).unwrap();
    assert_error(&run_command(bob, &format!("FT.CURSOR READ i {}", abandoned[0])), "not found");
    run(bob, &format!("FT.CURSOR READ i {}", abandoned[1]));

    let mut await_cursors = |line: &str, count: usize| {
        run(ann, line);
        let expected = format!("search_cursors:{count}");
        eventually(line, || {
            let Reply::Bulk(info) = run_command(ann, "INFO search") else { panic!("no text") };
            String::from_utf8(info).unwrap().lines().any(|it| it == expected)
        });
    };
    await_cursors("ACL DELUSER bob", 1);
    await_cursors(&format!("FT.CURSOR READ i {own}"), 1);
    await_cursors("FT.DROPINDEX i", 0);
}

#[test]
fn indexing_does_not_copy_huge_fields() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run(client, "FT.CREATE i SCORE_FIELD huge SCHEMA n TAG");
    assert!(!client.call(&[b"HSET", b"a", b"n", b"1", b"huge", &vec![b'1'; 65 << 20]]).has_error());
    assert!(format!("{:?}", run_command(client, "FT.INFO i")).contains("the key is too large"));
    run(client, "HDEL a huge");
    assert_eq!(
        run_command(client, "FT.SEARCH i * LIMIT 0 0"),
        Reply::Array(vec![Reply::Integer(1)])
    );
}

#[test]
fn a_user_who_may_only_restore_functions_creates_no_index() {
    let server = TestServer::new().start();
    let mut client = server.client();
    let code = "#!lua name=aryavarth_index_0\nlocal aliases = {}\n\
                local command = {\"FT.CREATE\", \"i\", \"SCHEMA\", \"n\", \"TAG\"}";
    let dump = rdb::encode_functions(&[CatalogEntry::Library(code.into())]);
    run(&mut client, "ACL SETUSER loader on nopass ~* +function");
    let mut loader = server.client();
    run(&mut loader, "AUTH loader x");
    let restore = [&b"FUNCTION"[..], b"RESTORE", &dump];
    assert_error(&loader.send_and_receive(&encode_request(&restore), 1)[0], "NOPERM");
    assert_eq!(run_command(&mut client, "FT._LIST"), Reply::Array(Vec::new()));
    client.call(&restore);
    run(&mut client, "FT.INFO i");
}
