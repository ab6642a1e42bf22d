//! Tests that small requests and values that would expand to gigabytes are rejected, and that the
//! server's memory stays bounded.

use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use super::search::{first_index_stat, run, run_command, run_pipeline};

/// Maximum growth of the peak resident memory, in bytes. Without limits, each test would use
/// several hundred MiB.
const MOST: usize = 96 << 20;
const NO_MEMORY: &str = "maxmemory-clients";
const KEY_FAILURE: &str = "the key needs more than 4194304 bytes";

fn start() -> TestServer {
    let limits = [("search-max-memory", "16mb"), ("maxmemory-clients", "16mb")];
    TestServer::new().set_all(&limits).set("search-timeout", 0).start()
}

fn peak(server: &TestServer) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process_id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
}

/// Sends the space-separated arguments in `line`, followed by `last` as a single argument unless it
/// is empty.
fn call(client: &mut Connection, line: &str, last: &str) -> String {
    let words = line.split_whitespace().chain(Some(last).filter(|it| !it.is_empty()));
    format!("{:?}", client.query(&words.collect::<Vec<_>>()).unwrap())
}

#[track_caller]
fn expect(client: &mut Connection, line: &str, text: &str) {
    let reply = call(client, line, "");
    assert!(reply.contains(text), "{line:.80}: {reply:.2000}");
}

#[track_caller]
fn expect_count(client: &mut Connection, index: &str, count: i64) {
    let reply = client.call(&[b"FT.SEARCH", index.as_bytes(), b"*", b"LIMIT", b"0", b"0"]);
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(count)]), "{index}");
}

fn repeated(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect()
}

#[test]
fn a_key_that_does_not_fit_fails_alone_also_after_a_restart() {
    let mut server = start();
    let before = peak(&server);
    let client = &mut server.client();
    let fields = repeated(1000, |it| format!(" t AS t{it} TAG"));
    let vector = "VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 64";
    let numbers = repeated(100, |it| format!(" $.n AS n{it} NUMERIC"));
    let vectors = repeated(100, |it| format!(" $.v[*] AS v{it} {vector}"));
    let words = |count| repeated(count, |it| format!("{it:x},"));
    let cases = [
        ("fields", format!("SCHEMA {fields}"), "HSET fields:a t", words(1000)),
        ("text", "SCHEMA t TEXT NOSTEM".to_owned(), "HSET text:a t", words(200_000)),
        (
            "numbers",
            format!("ON JSON SCHEMA {numbers}"),
            "JSON.SET numbers:a $",
            format!(r#"{{"n":[{}0]}}"#, repeated(3000, |it| format!("{it},"))),
        ),
        (
            "vectors",
            format!("ON JSON SCHEMA {vectors}"),
            "JSON.SET vectors:a $",
            format!(r#"{{"v":[{}[0]]}}"#, repeated(3000, |it| format!("[{it}],"))),
        ),
    ];
    for (name, schema, line, value) in &cases {
        expect(client, &format!("FT.CREATE {name} PREFIX 1 {name}: {schema}"), "OK");
        call(client, line, value);
        call(client, &line.replace(":a", ":b"), if line.starts_with('H') { "x" } else { "{}" });
    }
    let check = |server: &TestServer| {
        let client = &mut server.client();
        for (name, ..) in &cases {
            expect_count(client, name, 1);
            expect(client, &format!("FT.INFO {name}"), KEY_FAILURE);
        }
        assert!(peak(server) < before + MOST, "{} after {before}", peak(server));
    };
    check(&server);
    server.client().send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    server = server.start();
    check(&server);
}

/// Assembling this document would exceed the memory limits of both the indexer and a search.
#[test]
fn only_the_needed_paths_of_a_large_document_are_read() {
    let server = start();
    let client = &mut server.client();
    let vector = "$.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    run(client, &format!("FT.CREATE i ON JSON FILTER @n>0 SCHEMA $.a.t AS t TAG {vector}"));
    run(client, r#"JSON.SET d $ {"a":{"t":"red","u":"plain"},"n":1,"v":[2],"log":[]}"#);
    for _ in 0..16 {
        run(client, &format!(r#"JSON.ARRAPPEND d $.log "{}""#, "x".repeat(500_000)));
    }
    let value = format!("{:?}", Reply::Bulk(b"plain".to_vec()));
    for line in [
        "FT.SEARCH|i|@t:{red}|SORTBY|t|RETURN|1|$.a.u",
        "FT.SEARCH|i|*=>[KNN 1 @v $q]|PARAMS|2|q|AAAA|RETURN|1|$.a.u|DIALECT|2",
        "FT.AGGREGATE|i|*|LOAD|1|$.a.u",
    ] {
        let reply = client.query(&line.split('|').collect::<Vec<_>>()).unwrap();
        assert!(format!("{reply:?}").contains(&value), "{line}: {reply:?}");
    }
    expect(client, "FT.SEARCH i *", NO_MEMORY);
    run(client, "JSON.SET d $.n 0");
    expect_count(client, "i", 0);
}

#[test]
fn writes_outside_the_indexed_values_add_nothing_to_the_index() {
    let long = "x".repeat(5000);
    for (schema, create, change) in [
        ("SCHEMA t TAG", "HSET d t x".to_owned(), "HINCRBY d n 1"),
        ("SCHEMA t TAG", format!("HSET d t x long {long}"), "HINCRBY d n 1"),
        (
            "ON JSON SCHEMA $.t TAG",
            r#"JSON.SET d $ {"t":"x","n":0}"#.to_owned(),
            "JSON.NUMINCRBY d $.n 1",
        ),
        (
            "ON JSON SCHEMA $.a.t TAG",
            format!(r#"JSON.SET d $ {{"a":{{"t":"x","log":[]}},"long":"{long}"}}"#),
            "JSON.ARRAPPEND d $.a.log 1",
        ),
    ] {
        let server = start();
        let client = &mut server.client();
        run(client, &format!("FT.CREATE i {schema}"));
        run(client, &create);
        let mut round = || {
            for line in [change, "EXPIRE d 1000", "PERSIST d"] {
                run(client, line);
                expect_count(client, "i", 1);
            }
            first_index_stat(client, "memory")
        };
        let sizes: Vec<usize> = (0..8).map(|_| round()).collect();
        assert!(sizes.iter().all(|size| *size == sizes[0]), "{schema}: {sizes:?}");
    }
}

#[test]
fn a_higher_limit_brings_the_keys_that_lacked_memory() {
    let server = start();
    let client = &mut server.client();
    expect(client, "FT.CREATE i SCHEMA t TAG", "OK");
    call(client, "HSET a t", &repeated(40_000, |it| format!("{it},")));
    expect_count(client, "i", 0);
    expect(client, "CONFIG SET search-max-memory 128mb", "OK");
    expect_count(client, "i", 1);
    eventually("the tags stay in memory", || first_index_stat(client, "memory") < 100_000);
    call(client, "DEL a", "");
    expect_count(client, "i", 0);
    assert!(first_index_stat(client, "memory") < 10_000, "{}", first_index_stat(client, "memory"));
}

#[test]
fn each_key_that_is_too_large_is_counted_and_logged_once() {
    let server = start();
    let client = &mut server.client();
    expect(client, "FT.CREATE i SCHEMA t TAG", "OK");
    let check = |client: &mut Connection, key: &str, count: i64| {
        let Reply::Array(info) = client.call(&[b"FT.INFO", b"i"]) else { panic!() };
        let place = info.iter().position(|it| format!("{it:?}").contains("hash_indexing_failures"));
        assert_eq!(info[place.unwrap() + 1], Reply::Integer(count));
        let Some(Reply::Array(errors)) = info.last() else { panic!() };
        assert_eq!(errors.last(), Some(&Reply::Bulk(key.into())));
        let is_about_key = |line: &str| line.contains("key not indexed") && line.contains(key);
        aryavarth_testkit::eventually("the key is logged", || {
            server.log().text().lines().any(is_about_key)
        });
        let log = server.log().text();
        let lines = log.lines().filter(|it| is_about_key(it));
        assert_eq!(lines.count(), 1, "{log}");
    };
    for (key, count) in [("first", 1), ("second", 2), ("first", 2)] {
        call(client, &format!("HSET {key} n {count} t"), &repeated(40_000, |it| format!("{it},")));
        check(client, key, count);
    }
    expect(client, "CONFIG SET search-max-memory 256mb", "OK");
    expect_count(client, "i", 2);
    // This value exceeds a fixed size limit that no setting can raise.
    call(client, "CONFIG SET maxmemory-clients 0", "");
    call(client, "HSET third t", &",".repeat(17 << 20));
    check(client, "third", 1);
}

#[test]
fn the_measured_size_of_an_index_does_not_drift() {
    let server = start();
    let client = &mut server.client();
    let vector = "VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
    expect(client, &format!("FT.CREATE i SCHEMA t TEXT SORTABLE n NUMERIC v {vector}"), "OK");
    let mut round = || {
        for line in ["HSET a t walking n 1 v ab", "HSET a t talked", "HSET a n bad", "DEL a"] {
            call(client, line, "");
            call(client, "FT.SEARCH i *", "");
        }
        first_index_stat(client, "memory")
    };
    let sizes: Vec<usize> = (0..20).map(|_| round()).collect();
    assert!(sizes[2] > 0 && sizes[2..].iter().all(|size| *size == sizes[2]), "{sizes:?}");
}

#[test]
fn an_index_above_the_limit_is_described_and_dropped_with_its_keys() {
    let server = start();
    let client = &mut server.client();
    expect(client, "CONFIG SET search-max-memory 100", "OK");
    for line in ["HSET d:low n 1", "HSET d:bad n 7 m x", "HSET other n 7", "SET d:string 7"] {
        call(client, line, "");
    }
    let create = "FT.CREATE i PREFIX 1 d: FILTER @n>5 SCHEMA n NUMERIC m NUMERIC";
    for drop in
        [&["FT.DROPINDEX i DD"][..], &["MULTI", "HSET d:new n 9", "FT.DROPINDEX i DD", "EXEC"]]
    {
        run_pipeline(client, (0..300).map(|it| format!("HSET d:{it} n 7")));
        expect(client, create, "OK");
        expect(client, "FT.SEARCH i *", "OOM");
        expect(client, "FT.INFO i", "raise search-max-memory");
        drop.iter().for_each(|line| run(client, line));
        expect(client, "FT.INFO i", "not found");
        assert_eq!(client.call(&[b"DBSIZE"]), Reply::Integer(4));
    }
}

#[test]
fn a_request_that_multiplies_a_path_or_a_value_is_bounded() {
    let server = start();
    let before = peak(&server);
    let client = &mut server.client();
    let path = format!("${}", ".a".repeat(10_000));
    expect(
        client,
        &format!("FT.CREATE j ON JSON SCHEMA {path} AS p TAG $.s AS s TAG NOINDEX"),
        "OK",
    );
    call(client, "JSON.SET k $", &format!(r#"{{"s":"{}"}}"#, "x".repeat(500_000)));
    let aliases = |name: &str| repeated(1000, |it| format!(" {name} AS a{it}"));
    // This request succeeds because all aliases of a schema field share its path instead of copying
    // it.
    expect(client, &format!("FT.SEARCH j @p:{{x}} RETURN 3000 {}", aliases("p")), "Integer(0)");
    let reducers = repeated(1000, |it| format!(" REDUCE FIRST_VALUE 1 @s AS r{it}"));
    for line in [
        format!("FT.SEARCH j * RETURN 3000 {}", aliases(&path[..2001])),
        format!("FT.SEARCH j * RETURN 3000 {}", aliases("s")),
        format!("FT.AGGREGATE j * LOAD 3000 {}", aliases("s")),
        format!("FT.AGGREGATE j * {}", repeated(250, |it| format!(" APPLY @s AS a{it}"))),
        format!("FT.AGGREGATE j * GROUPBY 1000 {}", "@s ".repeat(1000)),
        format!("FT.AGGREGATE j * GROUPBY 0 {reducers}"),
        format!("FT.AGGREGATE j * APPLY split('a,b,c,d') AS l GROUPBY 40 {}", "@l ".repeat(40)),
        format!("JSON.GET k $[{}'s']", "'s',".repeat(1000)),
        format!("JSON.GET k {}", repeated(1000, |it| format!(" $['s','{it}']"))),
        format!("JSON.MGET {} $.s", "k ".repeat(1000)),
    ] {
        expect(client, &line, NO_MEMORY);
    }
    expect_count(client, "j", 1);
    assert!(peak(&server) < before + MOST, "{} after {before}", peak(&server));
}

#[test]
fn repeated_tags_and_separators_must_fit_in_memory() {
    let server = start();
    let before = peak(&server);
    let client = &mut server.client();
    run(client, "FT.CREATE i SCHEMA t TEXT");
    run(client, &format!("HSET d t {}", "red,1,2,3,4,5,6,7,8,".repeat(1000)));
    for option in ["HIGHLIGHT TAGS x", "SUMMARIZE FRAGS 1000 SEPARATOR"] {
        expect(client, &format!("FT.SEARCH i red {option} {}", "x".repeat(500_000)), NO_MEMORY);
        run(client, &format!("FT.SEARCH i red {option} x"));
    }
    assert!(peak(&server) < before + MOST, "{} after {before}", peak(&server));
}

/// Reads an aggregation to its end with a cursor, and returns the number of rows.
fn count_cursor_rows(client: &mut Connection, index: &str, steps: &str) -> usize {
    let mut line = format!("FT.AGGREGATE {index} * {steps} WITHCURSOR COUNT 5");
    let mut count = 0;
    loop {
        let reply = run_command(client, &line);
        let Reply::Array(page) = &reply else { panic!("{index} {steps}: {reply:?}") };
        let [Reply::Array(rows), Reply::Integer(id)] = &page[..] else { panic!("no page") };
        count += rows.len() - 1;
        if *id == 0 {
            return count;
        }
        line = format!("FT.CURSOR READ {index} {id}");
    }
}

#[test]
fn only_the_rows_of_one_page_must_fit_in_memory() {
    let server = start();
    let client = &mut server.client();
    run(client, "FT.CREATE h SCHEMA n NUMERIC");
    run(client, "FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC");
    let text = "x".repeat(50_000);
    for number in 0..160 {
        run(client, &format!("HSET h{number} n {number} other {number} text {text}"));
        run(client, &format!(r#"JSON.SET j{number} $ {{"n":{number},"text":"{text}"}}"#));
    }
    run(client, "CONFIG SET maxmemory-clients 4mb");
    for index in ["h", "j"] {
        expect(client, &format!("FT.AGGREGATE {index} * LOAD *"), NO_MEMORY);
        assert_eq!(count_cursor_rows(client, index, "LOAD *"), 160);
        let steps = "LOAD * APPLY 0-@n AS m SORTBY 1 @m FILTER @n>9 LIMIT 5 140";
        assert_eq!(count_cursor_rows(client, index, steps), 140);
        run(client, &format!("FT.AGGREGATE {index} * LOAD * SORTBY 1 @n LIMIT 150 2"));
        run(client, &format!("FT.AGGREGATE {index} * LOAD * SORTBY 1 @n GROUPBY 1 @n"));
        run(client, &format!("FT.SEARCH {index} * SORTBY n LIMIT 150 2"));
    }
    assert_eq!(count_cursor_rows(client, "h", "LOAD * SORTBY 1 @other"), 160);
}

#[test]
fn a_timeout_ends_the_expression_of_one_row() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    expect(client, "FT.CREATE i SCHEMA n NUMERIC", "OK");
    call(client, "HSET a n 1 t", &"\u{e4}".repeat(500_000));
    expect_count(client, "i", 1);
    // This expression takes several seconds for a single row. No later step checks the timeout, so
    // the timeout must be detected while the expression is being evaluated.
    let operand = format!("+strlen({}@t{})", "upper(lower(".repeat(14), "))".repeat(14));
    let line = format!("FT.AGGREGATE i * TIMEOUT 50 LOAD 1 t FILTER 0*(0{})", operand.repeat(60));
    expect(client, &line, "Timeout limit was reached");
}

#[test]
fn a_reply_does_not_count_twice() {
    let server = start();
    let client = &mut server.client();
    let item = "x".repeat(10_000);
    run_pipeline(client, (0..900).map(|_| format!("RPUSH l {item}")));
    let Reply::Array(items) = client.call(&[b"LRANGE", b"l", b"0", b"-1"]) else { panic!() };
    assert_eq!(items.len(), 900);
}

#[test]
fn all_definitions_together_are_limited() {
    let server = start();
    let client = &mut server.client();
    let create =
        |number| format!("FT.CREATE i{number} PREFIX 1 {} SCHEMA t TAG", "p".repeat(64_000));
    (0..32).for_each(|number| expect(client, &create(number), "OK"));
    expect(client, &create(32), "definitions of all indexes");
}
