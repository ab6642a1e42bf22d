//! Tests panic containment: no value or query can crash the server, because a panic in
//! side-effect-free work fails only that work.

use std::fs;
use std::path::PathBuf;

use aryavarth_testkit::{Connection, Reply, TestServer, eventually, quick_or_full};

use super::search::{
    assert_error, first_index_stat, is_graph_complete, run, run_command, run_pipeline,
    vector_writes,
};

const INTERNAL: &str = "internal error";
const VECTORS: &str = "FT.CREATE i SCHEMA v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

/// A server into which panics can be injected. It logs to a separate file, so that the test harness
/// does not treat them as failures.
struct Planted {
    server: TestServer,
    client: Connection,
    subjects: PathBuf,
}

impl Planted {
    fn start() -> Planted {
        let server = TestServer::new().set("durability", "os");
        let [subjects, log] = ["subjects", "own-log"].map(|name| server.path().join(name));
        let prelude = format!("export PLANTED_CONTAINED_PANICS='{}'", subjects.display());
        let server = server.set("logfile", log.display()).start_with_shell_prelude(&prelude, &[]);
        Planted { client: server.client(), server, subjects }
    }

    /// Injects panics into the operations that the server runs with panic isolation. From now on,
    /// such an operation panics if its description starts with any line of `lines`.
    fn plant(&self, lines: &str) {
        let new = self.subjects.with_extension("new");
        fs::write(&new, lines).unwrap();
        fs::rename(new, &self.subjects).unwrap();
    }

    fn count_in_log(&self, text: &str) -> usize {
        fs::read_to_string(self.server.path().join("own-log")).unwrap().matches(text).count()
    }

    fn shows(&mut self, line: &str, text: &str) -> bool {
        format!("{:?}", run_command(&mut self.client, line)).contains(text)
    }

    fn count(&mut self) -> Reply {
        let Reply::Array(mut found) = run_command(&mut self.client, "FT.SEARCH i * LIMIT 0 0")
        else {
            panic!("the search has failed")
        };
        found.remove(0)
    }
}

#[test]
fn a_panic_in_pure_work_is_an_error_that_undoes_its_transaction() {
    let mut it = Planted::start();
    for line in ["FT.CREATE i SCHEMA t TEXT", "HSET h t a", "JSON.SET j $ 1", "BF.ADD b 1"] {
        run(&mut it.client, line);
    }
    let cases = [
        ("query", "FT.SEARCH i a"),
        ("search in i", "FT.SEARCH i a"),
        ("search in i", "FT.AGGREGATE i a"),
        ("search in i", "FT.INFO i"),
        ("results", "FT.SEARCH i a"),
        ("schema", "FT.CREATE other SCHEMA t TEXT"),
        ("json", "JSON.GET j $"),
        ("json", "JSON.NUMINCRBY j $ 1"),
        ("bf", "BF.EXISTS b 1"),
        ("pfadd", "PFADD p 1"),
        ("restore", "RESTORE r 0 x"),
        ("rpush", "RPUSH p 1"),
        ("hset", "HSET p t a"),
        ("sadd", "SADD p 1"),
        ("zadd", "ZADD p 1 a"),
        ("xadd", "XADD p * a 1"),
        ("setbit", "SETBIT p 1 1"),
        ("geoadd", "GEOADD p 1 1 a"),
        ("Lua", "EVAL return(redis.call('SET','before',1)) 0"),
    ];
    for (subject, line) in cases {
        it.plant(subject);
        assert_error(&run_command(&mut it.client, line), INTERNAL);
        ["MULTI", "SET before 1", line].iter().for_each(|line| run(&mut it.client, line));
        let aborted = run_command(&mut it.client, "EXEC");
        assert_error(&aborted, "EXECABORT");
        assert_error(&aborted, INTERNAL);
        assert_eq!(
            run_command(&mut it.client, "EXISTS before other p r"),
            Reply::Integer(0),
            "{line}"
        );
    }
    it.plant("json");
    let script = "redis.call('SET','before',1) redis.pcall('JSON.GET','j')";
    assert_error(&it.client.query(&["EVAL", script, "0"]).unwrap(), INTERNAL);
    assert_eq!(run_command(&mut it.client, "EXISTS before"), Reply::Integer(0));

    it.plant("");
    assert_eq!(run_command(&mut it.client, "JSON.GET j"), Reply::Bulk(b"1".into()));
    assert_eq!(run_command(&mut it.client, "EVAL return(1) 0"), Reply::Integer(1));
    assert_eq!(it.count(), Reply::Integer(1));
    let panics: usize = it.client.info_field("aryavarth_contained_panics").parse().unwrap();
    assert!(panics > 2 * cases.len());
    eventually("each is logged", || it.count_in_log("thread panicked, its work fails") == panics);
}

/// Pipelined commands share one write batch, so a panicking command may have overwritten an element
/// that an earlier command wrote.
#[test]
fn a_panicking_command_preserves_other_writes_in_its_batch() {
    let mut it = Planted::start();
    let long = "x".repeat(9000);
    let many = "1 ".repeat(6000) + "1";
    for line in [format!("HSET h long {long} n 0 m 0"), format!("XADD s 1-1 long {long}")] {
        run(&mut it.client, &line);
    }
    it.plant("hincrby\nhdel\nxdel\nlmove\nlpush\ndel");
    let divided = format!("LPUSH new {long} {long}");
    let moved = format!("LPUSH new {many}");
    let lines = [
        ("HSET h n 5 m 5", "HINCRBY h n 1"),
        ("HSET h m 6", "HINCRBY h m 1000"),
        ("HSET h m 7", "HDEL h m n long"),
        ("XADD s 2-1 a 1", "XDEL s 2-1"),
        ("RPUSH list a", "LMOVE list new LEFT LEFT"),
        ("SET a 1", divided.as_str()),
        ("SET b 1", "DEL a b h s"),
        ("SET c 1", moved.as_str()),
    ];
    let words = lines.iter().flat_map(|it| [it.0, it.1]).map(|it| it.split(' ').collect());
    it.client.send_all(&words.collect::<Vec<Vec<_>>>()).unwrap();
    for (kept, _) in lines {
        assert!(!it.client.read_reply().unwrap().has_error(), "{kept}");
        assert_error(&it.client.read_reply().unwrap(), INTERNAL);
    }
    let fields = ["5", "7"].map(|it| Reply::Bulk(it.into())).to_vec();
    assert_eq!(run_command(&mut it.client, "HMGET h n m"), Reply::Array(fields));
    assert!(it.shows("XRANGE s 2 +", &format!("{:?}", Reply::Bulk(b"2-1".into()))));
    for (line, count) in [("HLEN h", 3), ("XLEN s", 2), ("EXISTS a b c list", 4), ("EXISTS new", 0)]
    {
        assert_eq!(run_command(&mut it.client, line), Reply::Integer(count), "{line}");
    }
}

#[test]
fn a_waiting_command_that_panics_takes_no_element() {
    let mut it = Planted::start();
    let mut waiting = it.server.client();
    waiting.send(&["BLPOP", "list", "0"]).unwrap();
    eventually("the client waits", || it.client.info_field("blocked_clients") == "1");
    it.plant("blpop");
    run(&mut it.client, "RPUSH list a");
    assert_error(&waiting.read_reply().unwrap(), INTERNAL);
    assert_eq!(run_command(&mut it.client, "LLEN list"), Reply::Integer(1));
}

#[test]
fn a_panic_in_a_library_that_loads_off_the_workers_is_contained() {
    let mut it = Planted::start();
    let library = "#!lua name=l\nlocal n = 0 for i = 1, 2000000 do n = n + 1 end \
                   redis.register_function('f', function() return n end)";
    it.client.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]);
    it.plant("Lua");
    assert_error(&run_command(&mut it.client, "FCALL f 0"), INTERNAL);
    it.plant("");
    assert_eq!(run_command(&mut it.client, "FCALL f 0"), Reply::Integer(2_000_000));
}

#[test]
fn a_panic_in_the_snapshot_of_a_source_leaves_the_old_data() {
    let source = TestServer::new().with_free_tcp_port().start();
    run(&mut source.client(), "SET new 1");
    for subject in ["RDB stream", "RDB value", "restore"] {
        let mut it = Planted::start();
        run(&mut it.client, "SET old 1");
        it.plant(subject);
        run(&mut it.client, &format!("REPLICAOF 127.0.0.1 {}", source.port()));
        eventually("the snapshot fails", || it.count_in_log("met a bug") > 0);
        let only = |key: &str| Reply::Array(vec![Reply::Bulk(key.into())]);
        eventually("the old data is there", || {
            run_command(&mut it.client, "KEYS *") == only("old")
        });
        it.plant("");
        eventually("the next snapshot loads", || {
            run_command(&mut it.client, "KEYS *") == only("new")
        });
    }
}

#[test]
fn a_panic_undoes_the_transaction_of_a_source() {
    let source = TestServer::new().with_free_tcp_port().start();
    let mut it = Planted::start();
    run(&mut it.client, &format!("REPLICAOF 127.0.0.1 {}", source.port()));
    eventually("the link is up", || it.client.info_field("master_link_status") == "up");
    // Make snapshots panic as well, so that a full resynchronization cannot deliver the keys.
    it.plant("rpush\nRDB stream");
    let mut writer = source.client();
    ["MULTI", "SET a 1", "RPUSH list 1", "EXEC"].iter().for_each(|line| run(&mut writer, line));
    eventually("the next snapshot fails", || it.count_in_log("its snapshot met a bug") > 0);
    eventually("no key is there", || {
        run_command(&mut it.client, "EXISTS a list") == Reply::Integer(0)
    });
}

#[test]
fn a_repeated_panic_does_not_fill_the_log() {
    let mut it = Planted::start();
    it.plant("pfcount");
    (0..300).for_each(|_| assert_error(&run_command(&mut it.client, "PFCOUNT p"), INTERNAL));
    eventually("102 are logged", || it.count_in_log("thread panicked, its") == 102);
}

#[test]
fn one_rebuild_is_enough_for_all_values_that_panic() {
    let mut it = Planted::start();
    it.plant("key bad");
    run(&mut it.client, "FT.CREATE i SCHEMA t TEXT");
    run_pipeline(&mut it.client, (0..20).map(|key| format!("HSET bad{key} t a")));
    run_pipeline(&mut it.client, (0..20).map(|key| format!("HSET good{key} t a")));
    assert_eq!(it.count(), Reply::Integer(20));
    assert!(it.shows("FT.INFO i", r#""hash_indexing_failures"), Integer(20)"#));
    assert!(it.shows("FT.INFO i", "indexing this key panicked"));
    assert!(it.count_in_log("key bad19,") > 0);
    assert_eq!(it.count_in_log("rebuilding"), 1);
}

#[test]
fn a_key_that_panics_only_in_the_index_fails_until_it_changes() {
    let mut it = Planted::start();
    it.plant("key bad, for the index");
    for line in ["HSET bad t a", "HSET good t a", "FT.CREATE i SCHEMA t TEXT"] {
        run(&mut it.client, line);
    }
    assert_eq!(it.count(), Reply::Integer(1));
    let key = format!(r#""last indexing error key"), {:?}"#, Reply::Bulk(b"bad".into()));
    assert!(it.shows("FT.INFO i", &key));
    it.plant("");
    run(&mut it.client, "HSET bad t b");
    assert_eq!(it.count(), Reply::Integer(2));
    assert_eq!(it.count_in_log("rebuilding"), 1);
}

#[test]
fn an_index_whose_rebuilds_all_panic_fails_without_affecting_others() {
    let mut it = Planted::start();
    it.plant("loading graphs of i");
    for line in ["HSET a t a", "FT.CREATE i SCHEMA t TEXT", "FT.CREATE j SCHEMA t TEXT"] {
        run(&mut it.client, line);
    }
    assert_error(&run_command(&mut it.client, "FT.SEARCH i *"), "failed repeatedly");
    assert_eq!(first_index_stat(&mut it.client, "failed"), 1);
    run(&mut it.client, "FT.SEARCH j *");
    assert_eq!(it.count_in_log("rebuilding"), 8);
    it.plant("");
    run(&mut it.client, "FT.DROPINDEX i");
    run(&mut it.client, "FT.CREATE i SCHEMA t TEXT");
    assert_eq!(it.count(), Reply::Integer(1));
}

#[test]
fn an_index_whose_graph_panics_is_searched_without_it() {
    let mut it = Planted::start();
    it.plant("linking graphs");
    for line in ["HSET a v a", "HSET b v z", VECTORS] {
        run(&mut it.client, line);
    }
    eventually("the graph is off", || it.shows("FT.INFO i", "building a graph panicked"));
    let nearest =
        run_command(&mut it.client, "FT.SEARCH i *=>[KNN\t1\t@v\t$v] NOCONTENT PARAMS 2 v y");
    assert_eq!(nearest, Reply::Array(vec![Reply::Integer(1), Reply::Bulk(b"b".into())]));
    assert_eq!(it.count_in_log("rebuilding"), 2);
}

/// The planted panic would reveal a search that repairs the graph.
#[test]
fn a_search_finds_replaced_vectors_without_repairing_the_graph() {
    let mut it = Planted::start();
    it.plant("repairing graphs");
    let mut vector_write = vector_writes();
    run(&mut it.client, &VECTORS.replace("DIM 1", "DIM 64"));
    run_pipeline(&mut it.client, (0..400).map(&mut vector_write));
    eventually("the graph is incomplete", || is_graph_complete(&mut it.client));
    let writes = Vec::from_iter((0..400).map(&mut vector_write));
    run_pipeline(&mut it.client, writes.iter().cloned());
    let (_, vector) = writes[99].rsplit_once(' ').unwrap();
    let search = format!("FT.SEARCH i *=>[KNN\t1\t@v\t$v] NOCONTENT PARAMS 2 v {vector}");
    let nearest = run_command(&mut it.client, &search);
    assert_eq!(nearest, Reply::Array(vec![Reply::Integer(1), Reply::Bulk(b"99".into())]));
    assert_eq!(it.count_in_log("rebuilding"), 0);
}

#[test]
fn a_server_without_indexing_reads_no_key_and_can_drop_the_index() {
    let mut server = TestServer::new().start();
    ["HSET a v a", VECTORS].iter().for_each(|line| run(&mut server.client(), line));
    server.client().send(&["SHUTDOWN"]).unwrap();
    server.await_exit();
    let server = server.set("search-indexing", "no").start();
    let client = &mut server.client();
    for line in ["FT.SEARCH i *", "FT.INFO i", "FT.DROPINDEX i DD"] {
        assert_error(&run_command(client, line), "search-indexing is off");
    }
    assert_eq!((first_index_stat(client, "memory"), first_index_stat(client, "percent")), (0, 0));
    run(client, "FT.DROPINDEX i");
    assert_eq!(run_command(client, "EXISTS a"), Reply::Integer(1));
}

/// Search indexing is disabled so that nothing reads the catalog before the script does.
#[test]
fn a_command_of_a_script_may_be_the_first_to_load_the_stored_libraries() {
    let mut server = TestServer::new().start();
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    assert!(!server.client().query(&["FUNCTION", "LOAD", library]).unwrap().has_error());
    server.client().send(&["SHUTDOWN"]).unwrap();
    server.await_exit();
    let server = server.set("search-indexing", "no").start();
    let indexes = server.client().query(&["EVAL", "return redis.call('FT._LIST')", "0"]).unwrap();
    assert_eq!(indexes, Reply::Array(Vec::new()));
}

/// Encoded numbers, as a pair of the finite values and the non-finite ones.
type Numbers = (Vec<Vec<u8>>, Vec<Vec<u8>>);

/// Returns the edge cases of a floating-point format, each with both signs: zero, the smallest,
/// typical and largest magnitudes, infinity and NaNs.
fn floats(bytes: usize, mantissa_bits: u32) -> Numbers {
    let sign = 1_u64 << (8 * bytes - 1);
    let unit = 1_u64 << mantissa_bits;
    let infinity = sign - unit;
    let one = sign / 2 - unit;
    let signed = |all: &[u64]| {
        let both = all.iter().flat_map(|bits| [*bits, bits | sign]);
        both.map(|bits| bits.to_le_bytes()[..bytes].to_vec()).collect()
    };
    (signed(&[0, 1, 90, unit, one, infinity - 1]), signed(&[infinity, infinity + 1, sign - 1]))
}

fn extreme_numbers() -> [(&'static str, Numbers); 6] {
    let wide = |all: &[f64]| all.iter().map(|it| it.to_le_bytes().to_vec()).collect();
    let finite = wide(&[0.0, -0.0, 5e-324, 1e-46, 1e-45, -1e-43, 1.0, 3.4e38, -3.4e38]);
    let bytes = || ([0, 1, 127, 128, 255].map(|it| vec![it]).to_vec(), Vec::new());
    [
        ("FLOAT32", floats(4, 23)),
        ("FLOAT16", floats(2, 10)),
        ("BFLOAT16", floats(2, 7)),
        // Distances are computed with 32-bit floats, so larger `FLOAT64` values count as
        // non-finite.
        ("FLOAT64", (finite, wide(&[3.5e38, f64::MIN, f64::INFINITY, f64::NAN]))),
        ("INT8", bytes()),
        ("UINT8", bytes()),
    ]
}

/// Panics need no explicit check here, because the test harness fails the test if the server logs
/// one.
#[test]
fn extreme_vectors_of_each_type_and_metric_are_found_or_refused() {
    const KEYS: usize = 100;
    let server = TestServer::new().set("durability", "os").start();
    let client = &mut server.client();
    let mut rng = fastrand::Rng::with_seed(1);
    for (kind, (finite, others)) in extreme_numbers() {
        let fields = ["L2", "IP", "COSINE"].map(|metric| {
            format!("v AS {metric} VECTOR HNSW 8 M 8 TYPE {kind} DIM 2 DISTANCE_METRIC {metric}")
        });
        run(client, "FLUSHALL");
        run(client, &format!("FT.CREATE i SCHEMA {}", fields.join(" ")));
        let mut vector = || [(); 2].map(|()| rng.choice(&finite).unwrap().clone()).concat();
        for _ in 0..quick_or_full(2, 3) {
            for key in 0..KEYS {
                client.call(&[b"HSET", key.to_string().as_bytes(), b"v", &vector()]);
            }
            eventually("the graph is incomplete", || is_graph_complete(client));
        }
        for (key, number) in others.iter().enumerate() {
            client.call(&[b"HSET", format!("x{key}").as_bytes(), b"v", &number.repeat(2)]);
        }
        for metric in ["L2", "IP", "COSINE"] {
            let nearest = |count| (format!("*=>[KNN {count} @{metric} $v EF_RUNTIME 1]"), count);
            for ((query, count), number) in [nearest(1), nearest(2 * KEYS)]
                .iter()
                .flat_map(|query| finite.iter().map(move |number| (query, number)))
            {
                let words = ["FT.SEARCH", "i", query, "LIMIT", "0", "0", "PARAMS", "2", "v"];
                let vector = number.repeat(2);
                let found = client.call(&[&words.map(str::as_bytes)[..], &[&vector]].concat());
                let expected = Reply::Integer(KEYS.min(*count) as i64);
                assert_eq!(found, Reply::Array(vec![expected]), "{kind} {query} {number:?}");
            }
        }
        let failures = format!(r#""hash_indexing_failures"), Integer({})"#, others.len());
        assert!(format!("{:?}", run_command(client, "FT.INFO i")).contains(&failures), "{kind}");
    }
}
