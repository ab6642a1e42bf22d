//! Generates the compatibility samples for this release. `PROGRAMS` names the directory that
//! contains the release binaries.
//!
//! Keys prefixed with `old` are written before a restart, so they are in the checkpoint and in the
//! full backup. Keys prefixed with `new` exist only in the logs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use aryavarth_backup::Timestamp;
use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{TestCluster, eventually};

use super::{NODES, Shape, answer, beside, check_contents, on_store, samples, succeed};
use crate::all_types::{self, run_command};

const USER: &str = "reader on >secret ~* +@read";

/// Write commands for the data that the shared `all_types` helpers do not cover. `KEY` is replaced
/// by the key prefix, `MANY` by 2000 words, and `ARRAY` by those words as a JSON array.
const WRITES: &[&str] = &[
    "SETRANGE KEY:long 200000 end",
    "SETRANGE KEY:long 70000 middle",
    "SET KEY:नाम जॉन",
    "INCRBY KEY:counter 42",
    "PFADD KEY:sparse a b c",
    "PFADD KEY:dense MANY",
    "GEOADD KEY:places 72.88 19.08 Mumbai",
    "BF.MADD KEY:small:filter a b",
    "BF.INSERT KEY:large:filter CAPACITY 20000 ITEMS MANY",
    "HSET KEY:book:1 title running year 1999 topic sport vector abcd",
    "HSET KEY:book:2 title runs year 2020 topic history vector wxyz",
    r#"JSON.SET KEY:json:small $ {"city":"Pune","numbers":[1,2.5,null]}"#,
    r#"JSON.SET KEY:json:large $ {"city":"Agra","words":ARRAY}"#,
    "JSON.ARRINSERT KEY:json:large $.words 1000 true",
    "FT.CREATE KEY:books PREFIX 1 KEY:book: SCHEMA title TEXT year NUMERIC SORTABLE topic TAG \
     vector VECTOR HNSW 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2",
    "FT.ALIASADD KEY:shelf KEY:books",
    "FT.CREATE KEY:cities ON JSON PREFIX 1 KEY:json: SCHEMA $.city AS city TAG",
    "FT.ALTER KEY:cities SCHEMA ADD $.numbers[0] AS first NUMERIC",
    "RPUSH KEY:dropped MANY",
    "DEL KEY:dropped",
    "EVAL redis.call('SELECT',3);return(redis.call('RPUSH','KEY:elsewhere',unpack(ARGV))) 0 MANY",
];

/// Read commands whose replies are recorded in the samples. Search queries use tabs, because spaces
/// separate the arguments.
const READS: &[&str] = &[
    "GET KEY:document:0",
    "GET KEY:document:300",
    "STRLEN KEY:long",
    "GETRANGE KEY:long 69998 70007",
    "GETRANGE KEY:long -3 -1",
    "GET KEY:नाम",
    "GET KEY:counter",
    "PFCOUNT KEY:sparse",
    "PFCOUNT KEY:dense",
    "GEOHASH KEY:places Mumbai",
    "BF.MEXISTS KEY:small:filter a b c",
    "BF.MEXISTS KEY:large:filter word-0 word-1999 word-2000",
    "JSON.GET KEY:json:small",
    "JSON.GET KEY:json:large",
    "FT.SEARCH KEY:shelf run SORTBY year NOCONTENT",
    "FT.SEARCH KEY:books @topic:{history} NOCONTENT",
    "FT.SEARCH KEY:books *=>[KNN\t1\t@vector\t$near] PARAMS 2 near abce NOCONTENT DIALECT 2",
    "FT.SEARCH KEY:cities @city:{Agra} NOCONTENT",
    "FT.SEARCH KEY:cities @first==1 NOCONTENT DIALECT 2",
    "EXISTS KEY:dropped",
    "EVAL redis.call('SELECT',3);return(redis.call('LRANGE','KEY:elsewhere',0,-1)) 0",
    "FCALL_RO KEY_function 0",
];

fn fill(site: &TestCluster, shape: Shape, prefix: &str) {
    let mut client = Client::new(site.addresses());
    // Write many strings, because compaction compresses only strings, and only if they make up a
    // large part of a segment.
    for number in 0..600 {
        let document = format!("name=user-{number}{}", ",city=Mumbai".repeat(20));
        run_command(&mut client, &format!("SET {prefix}:document:{number} {document}"));
    }
    all_types::write_all_types(&mut client, prefix);
    let many: Vec<String> = (0..2000).map(|number| format!("word-{number}")).collect();
    for write in WRITES.iter().filter(|write| shape.accepts(write)) {
        let write = write.replace("KEY", prefix).replace("MANY", &many.join(" "));
        run_command(&mut client, &write.replace("ARRAY", &serde_json::json!(many).to_string()));
    }
    let library = format!(
        "#!lua name={prefix}\nredis.register_function{{function_name='{prefix}_function', \
         callback=function() return 'called' end, flags={{'no-writes'}}}}"
    );
    assert!(matches!(client.send_request(&["FUNCTION", "LOAD", &library]), Outcome::Answered(_)));
}

fn contents(site: &TestCluster) -> String {
    let mut client = Client::new(site.addresses());
    let reads = ["old", "new"].into_iter().flat_map(|prefix| {
        let others = READS.iter().map(move |read| read.replace("KEY", prefix));
        all_types::read_commands(prefix).into_iter().chain(others)
    });
    reads.map(|read| answer(&mut client, &read) + "\n").collect()
}

fn pack(site: &TestCluster, names: &[&str], sample: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--exclude", "lock", "--exclude", "reserve", "-czf"]).arg(sample);
    succeed(tar.args(["-C", &beside(site, ".")]).args(names));
}

/// Waits until the continuous backup at `url` contains all writes made so far.
fn await_backup(url: &str) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let moment = Timestamp(now.as_millis() as u64 + 50).to_string();
    eventually("the backup does not reach the moment", || {
        let words = ["--json", "backups", url, "--list-only"];
        let listed = Command::new(crate::program()).args(words).output().unwrap().stdout;
        let history: serde_json::Value = serde_json::from_slice(&listed).unwrap_or_default();
        history["restorable"][0]["to"].as_str().is_some_and(|end| *end >= *moment)
    });
}

fn make_server_and_backups(release: &Path) {
    let site = Shape::Single.plan();
    let users = beside(&site, "users.acl");
    let bucket = beside(&site, "continuous");
    fs::write(&users, "user default on nopass ~* &* +@all\n").unwrap();
    let settings = ["--aclfile", &users, "--segment-size", "64kb", "--compression", "always"];
    let mut server = site.start_standalone(0, &settings);
    fill(&site, Shape::Single, "old");
    let mut client = Client::new(site.addresses());
    run_command(&mut client, &format!("ACL SETUSER {USER}"));
    run_command(&mut client, "ACL SAVE");
    eventually("nothing is compressed", || {
        !run_command(&mut client, "INFO everything").contains("aryavarth_compressed_bytes:0\r")
    });
    assert!(server.terminate().unwrap().success());

    fs::create_dir(&bucket).unwrap();
    let url = format!("file://{bucket}");
    let server = site.start_standalone(0, &["--backup-to", &url, "--backup-lag", "10s"]);
    await_backup(&url);
    fill(&site, Shape::Single, "new");
    await_backup(&url);
    fs::write(release.join("contents.txt"), contents(&site)).unwrap();
    succeed(&mut site.cli_command(0, &["backup", &beside(&site, "logical")]));
    drop(server);
    pack(&site, &["node-0", "users.acl"], &release.join(Shape::Single.sample()));
    on_store(&site, &["export", &beside(&site, "all.jsonl")]);
    pack(&site, &["logical", "continuous", "all.jsonl"], &release.join("backups.tar.gz"));
}

fn make_nodes(release: &Path, shape: Shape) {
    let mut site = shape.plan().start_all();
    fill(&site, shape, "old");
    let mut client = Client::new(site.addresses());
    run_command(&mut client, &format!("ACL CLUSTER-SETUSER {USER}"));
    run_command(&mut client, "CONFIG CLUSTER-SET slowlog-max-len 77");
    for node in 0..NODES {
        assert_eq!(site.stop(node), Some(0));
        site.start_node(node);
        site.await_healthy();
    }
    site.await_balanced_leaders();
    fill(&site, shape, "new");
    check_contents(release, &site, shape);
    (0..NODES).for_each(|node| site.kill(node));
    pack(&site, &["node-0", "node-1", "node-2"], &release.join(shape.sample()));
}

#[test]
#[ignore = "writes into the source tree"]
fn make_samples() {
    let release = samples().join(env!("CARGO_PKG_VERSION"));
    fs::create_dir_all(samples()).unwrap();
    fs::create_dir(&release).expect("the samples of a release are written only once");
    make_server_and_backups(&release);
    make_nodes(&release, Shape::Replicated);
    make_nodes(&release, Shape::Sharded);
}
