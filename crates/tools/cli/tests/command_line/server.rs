//! Tests CLI commands against a fake server.

use aryavarth_testkit::{eventually, send_signal};
use aryavarth_types::rdb::{self, Object};
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;
use serde_json::{Value, json};

use crate::fake::{FakeServer, Fault};
use crate::{TestDir, error};

/// Prepends `--addr` and the server's address to `arguments`.
fn at<'a>(address: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    [&["--addr", address], arguments].concat()
}

struct Remote {
    place: TestDir,
    fake: FakeServer,
    address: String,
}

impl Remote {
    fn new() -> Remote {
        let fake = FakeServer::start();
        let address = fake.address();
        Remote { place: TestDir::new(), fake, address }
    }

    fn run(&self, arguments: &[&str]) -> assert_cmd::assert::Assert {
        self.command(arguments).assert()
    }

    fn command(&self, arguments: &[&str]) -> assert_cmd::Command {
        let mut command = crate::aryavarth();
        let arguments = at(&self.address, arguments);
        command.current_dir(self.place.directory.path()).args(arguments);
        command
    }

    fn text(&self, arguments: &[&str]) -> String {
        let done = self.run(arguments).success().stderr("");
        String::from_utf8(done.get_output().stdout.clone()).unwrap()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[&["--json"], arguments].concat())).unwrap()
    }
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn values_are_set_and_got_as_in_a_directory() {
    let remote = Remote::new();
    assert_eq!(remote.text(&["set", "k", "v"]), "");
    assert_eq!(remote.text(&["get", "k"]), "v\n");
    assert_eq!(remote.text(&["get", "k", "--raw"]), "v");
    remote.command(&["set", "in", "-"]).write_stdin(b"\x00\xff\r\n").assert().success();
    assert_eq!(remote.fake.get(b"in").unwrap().0, b"\x00\xff\r\n");
    assert_eq!(remote.text(&["get", "in", "--output", "copy"]), "");
    assert_eq!(remote.place.read("copy"), b"\x00\xff\r\n");
    remote.run(&["get", "absent"]).code(1).stderr("Key not found\n");
    remote.run(&["set", "k", "w", "--if-absent"]).code(1).stderr("Key already there\n");
    remote.run(&["set", "x", "w", "--if-present"]).code(1).stderr("Key not found\n");
    remote.text(&["set", "t", "v", "--ttl", "1h"]);
    assert_eq!(remote.fake.get(b"t").unwrap().1, Some(3_600_000));
    let entry = json!({ "key": "k", "value": "v", "version": null, "expires_at": null });
    assert_eq!(remote.json(&["get", "k"]), entry);
    remote.run(&["rm", "k", "x", "t"]).code(1).stderr("Key not found: x\n");
    assert_eq!(remote.text(&["list"]), "in\n");
    assert_eq!(remote.place.directory.path().read_dir().unwrap().count(), 1, "no store is made");
}

#[test]
fn the_address_may_come_from_the_environment() {
    let remote = Remote::new();
    remote.fake.put(b"k", b"v", None);
    let ask = |arguments: &[&str]| {
        let mut command = remote.place.aryavarth(arguments);
        command.env("ARYAVARTH_ADDR", &remote.address).assert()
    };
    // An explicit `--dir` overrides the address from the environment, except for commands that
    // require a server.
    ask(&["get", "k"]).code(8);
    ask(&["cli", "get", "k"]).success().stdout("v\n");
    let mut command = crate::aryavarth();
    command.env("ARYAVARTH_ADDR", remote.fake.url()).args(["get", "k"]).assert().stdout("v\n");
    remote.run(&["--dir", "x", "get", "k"]).code(2).stderr(contains("--dir and --addr"));
    remote
        .run(&["--durability", "os", "get", "k"])
        .code(2)
        .stderr(contains("a server has its own"));
    for wrong in ["", "h:x", "http://h", "redis://h/x"] {
        let mut command = crate::aryavarth();
        let output = command.current_dir(remote.place.directory.path()).args(at(wrong, &["count"]));
        output.assert().code(if wrong.is_empty() { 8 } else { 2 });
    }
}

#[test]
fn keys_are_listed_once_and_counted() {
    let remote = Remote::new();
    for key in ["a*1", "a*2", "ab", "b"] {
        remote.fake.put(key.as_bytes(), b"v\t", (key == "b").then_some(4_102_444_800_000));
    }
    assert_eq!(sorted(&remote.text(&["list"])), ["a*1", "a*2", "ab", "b"]);
    assert_eq!(
        sorted(&remote.text(&["list", "--prefix", "a*", "--values"])),
        ["a*1\tv\\t", "a*2\tv\\t"]
    );
    assert_eq!(remote.text(&["list", "--limit", "3"]).lines().count(), 3);
    assert_eq!(remote.json(&["list", "--prefix", "b"])["expires_at"], 4_102_444_800_000_u64);
    assert_eq!(remote.text(&["count"]), "4\n");
    assert_eq!(remote.text(&["count", "--prefix", "a*"]), "2\n");
    remote.fake.put_non_string(b"l", "list");
    let output = remote.run(&["list", "--values"]).success();
    output.stderr("aryavarth: warning: skipped 1 key of unknown types\n");
    remote.run(&["get", "l"]).code(9).stderr(contains("WRONGTYPE"));
}

/// Another client may overwrite a key between the read of its value and the read of its expiry.
#[test]
fn a_value_is_not_paired_with_the_expiry_of_a_later_write() {
    let remote = Remote::new();
    remote.fake.put(b"k", b"old", None);
    remote.fake.inject_fault("GET", 0, Fault::Overwrites("new", 4_102_444_800_000));
    assert_eq!(remote.text(&["export", "out.jsonl"]), "exported 1 record\n");
    let new = "{\"cmd\":\"Set\",\"key\":\"k\",\"value\":\"new\",\"expires_at\":4102444800000}\n";
    assert_eq!(String::from_utf8(remote.place.read("out.jsonl")).unwrap(), new);
}

#[test]
fn the_server_describes_itself() {
    let remote = Remote::new();
    assert_eq!(remote.text(&["stats"]), "# Server\nredis_version:7.2.0\ntcp_port:1\n");
    let stats = json!({ "server": { "redis_version": "7.2.0", "tcp_port": 1 } });
    assert_eq!(remote.json(&["stats"]), stats);
}

#[test]
fn files_round_trip_through_a_server() {
    let remote = Remote::new();
    let line = |n: u32| match n % 3 {
        0 => format!("{{\"cmd\":\"Set\",\"key\":\"{n:05}\",\"value\":\"v{n}\"}}\n"),
        1 => format!("{{\"cmd\":\"Set\",\"key\":\"{n:05}\",\"value_base64\":\"/w==\"}}\n"),
        _ => format!(
            "{{\"cmd\":\"Set\",\"key\":\"{n:05}\",\"value\":\"\",\"expires_at\":4102444800000}}\n"
        ),
    };
    let text: String = (0..5000).map(line).collect();
    remote.place.write("in.jsonl", &text);
    assert_eq!(remote.text(&["import", "in.jsonl", "--batch", "300"]), "imported 5,000 records\n");
    assert_eq!(remote.fake.len(), 5000);
    assert_eq!(remote.text(&["export", "out.jsonl"]), "exported 5,000 records\n");
    let out = String::from_utf8(remote.place.read("out.jsonl")).unwrap();
    assert!(sorted(&out) == sorted(&text));
    remote.place.write("bad.tsv", "k\tv\nbad\n");
    let output = remote.run(&["import", "bad.tsv"]).code(9);
    output.stderr(contains("bad.tsv:2").and(contains("1 record")));
    assert!(remote.fake.get(b"k").is_some());
}

#[test]
fn an_export_that_a_signal_ends_leaves_nothing_behind() {
    let remote = Remote::new();
    remote.fake.inject_fault("SCAN", 0, Fault::IsSilent);
    let directory = remote.place.directory.path();
    let files = || directory.read_dir().unwrap().count();
    let mut child = std::process::Command::new(crate::program())
        .current_dir(directory)
        .args(["--addr", &remote.address, "--wait", "1m", "export", "out.jsonl"])
        .spawn()
        .unwrap();
    eventually("the export begins", || {
        assert_eq!(child.try_wait().unwrap(), None, "it ended by itself");
        files() > 0
    });
    send_signal(&child.id().to_string(), "-TERM");
    assert_eq!(child.wait().unwrap().code(), None, "the signal ends it");
    assert_eq!(files(), 0);
}

#[test]
fn commands_that_need_files_reject_a_server_address() {
    let remote = Remote::new();
    for arguments in [
        &["verify"][..],
        &["compact"],
        &["log"],
        &["backup", "--hard-links", "x"],
        &["export", "-", "--skip-damaged"],
    ] {
        let output = remote.run(arguments).code(2).stdout("");
        let hint = contains("hint").and(contains("while the server is stopped"));
        output.stderr(contains("works on the files of a store").and(hint));
    }
}

#[test]
fn a_redis_is_imported_instead_of_backed_up() {
    let remote = Remote::new();
    let from = format!("import --from {}`", remote.fake.url());
    remote.run(&["backup", "x"]).code(14).stderr(contains(from));
    assert!(!remote.place.path("x").exists());
}

#[test]
fn a_server_that_is_not_there_is_code_13() {
    let mut command = crate::aryavarth();
    let output = command.args(["--json", "--addr", "127.0.0.1:1", "count"]).assert().code(13);
    let message = "no server at 127.0.0.1:1: connection refused";
    assert_eq!(error(&output), json!({ "kind": "unreachable", "message": message }));
}

#[test]
fn a_node_that_is_silent_does_not_keep_the_next_one_from_being_asked() {
    let remote = Remote::new();
    remote.fake.put(b"k", b"v", None);
    // Simulate a stopped process: the kernel accepts connections, but nothing ever replies.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = frozen.local_addr().unwrap().to_string();
    let mut command = crate::aryavarth();
    // Use a timeout so long that the test fails if the CLI waits for the silent node.
    command.args(["--wait", "1h"]);
    let output = command.args(["--addr", &format!("{silent},{}", remote.address), "get", "k"]);
    let warning = format!("{silent} does not answer: using {}", remote.address);
    output.assert().success().stdout("v\n").stderr(contains(warning));
}

#[test]
fn a_connection_that_breaks_leaves_reads_undone_and_writes_unknown() {
    let remote = Remote::new();
    remote.fake.put(b"k", b"v", None);
    remote.fake.inject_fault("GET", 0, Fault::HangsUp);
    remote.fake.inject_fault("SET", 0, Fault::HangsUp);
    remote.fake.inject_fault("DBSIZE", 0, Fault::IsSilent);
    remote.run(&["get", "k"]).code(13).stderr(contains("closed the connection"));
    let output = remote.run(&["set", "k", "w"]).code(7);
    output.stderr(contains("closed the connection; the write may or may not be applied"));
    let output = remote.run(&["--wait", "100ms", "count"]).code(13);
    output.stderr(contains("no answer from").and(contains("within 100ms")));
    remote.run(&["--wait", "0s", "count"]).code(2);
    remote.fake.clear_faults();
    remote.fake.inject_fault("EXEC", 2, Fault::HangsUp);
    remote.place.write("a.tsv", "k\tv\n".repeat(100));
    let output = remote.run(&["import", "a.tsv", "--batch", "10"]).code(7);
    output.stderr(contains("after ").and(contains("may or may not be applied")));
}

#[test]
fn a_record_that_the_server_refuses_is_named_and_the_others_are_counted() {
    let remote = Remote::new();
    remote.fake.set_max_value_length(1000);
    let line = |n: usize| format!("{n:04}\t{}\n", "x".repeat(if n == 2500 { 2000 } else { 1 }));
    remote.place.write("a.tsv", (0..6000).map(line).collect::<String>());
    let output = remote.run(&["import", "a.tsv"]).code(14).stdout("");
    let count = "after 2,500 records (and 3,499 later ones): key \"2500\": ";
    output.stderr(contains(count).and(contains("the value has 2000 bytes")));
    assert_eq!(remote.fake.len(), 5999);
}

#[test]
fn tls_that_only_one_side_uses_is_reported() {
    // This listener accepts connections but never replies, like a plaintext Redis that is waiting
    // for the end of a line.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let run = |arguments: &[&str]| crate::aryavarth().args(arguments).assert().code(13);
    let output = run(&["--addr", &address, "--tls", "--wait", "200ms", "count"]);
    output.stderr(contains("TLS handshake").and(contains("omit --tls")));
    let url = format!("rediss://{address}");
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().to_str().unwrap();
    let output = run(&["--dir", store, "--wait", "200ms", "import", "--from", &url]);
    output.stderr(contains("write redis://").and(contains("--tls").not()));
    // Simulate a TLS server, which closes the connection when it receives plaintext.
    let fake = FakeServer::start();
    fake.inject_fault("CLIENT", 0, Fault::HangsUp);
    let output = run(&["--addr", &fake.address(), "count"]);
    output.stderr(contains("closed the connection").and(contains("add --tls")));
    let output = run(&["--dir", store, "import", "--from", &fake.url()]);
    output.stderr(contains("write rediss://").and(contains("--tls").not()));
}

/// Using a CA certificate as the server certificate is an easy mistake, because `openssl req -x509`
/// creates one by default.
#[test]
fn a_ca_certificate_is_rejected_as_a_server_certificate() {
    let mut params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let place = TestDir::new();
    place.write("certificate.pem", certificate.pem());
    let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
    let secret = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], secret)
        .unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut connection = rustls::ServerConnection::new(config.into()).unwrap();
        // The handshake is expected to fail, because the client rejects the certificate.
        let _ = connection.complete_io(&mut stream);
    });
    let mut command = crate::aryavarth();
    command.current_dir(place.directory.path()).args(["--addr", &address, "--tls"]);
    let output = command.args(["--cacert", "certificate.pem", "count"]).assert().code(13);
    output.stderr(contains("-addext basicConstraints=critical,CA:FALSE"));
}

#[test]
fn refusals_have_their_codes() {
    for (reply, code) in [
        ("MISCONF Errors writing to the disk", 5),
        ("OOM command not allowed", 5),
        ("READONLY You can't write against a read only replica.", 12),
        ("NOPERM this user has no permissions", 14),
        ("ERR unknown command", 14),
        ("LOADING Redis is loading the dataset in memory", 13),
        ("UNKNOWN the leadership was lost", 7),
    ] {
        let remote = Remote::new();
        remote.fake.inject_fault("SET", 0, Fault::Refuses(reply));
        remote.run(&["set", "k", "v"]).code(code).stderr(contains(reply));
        remote.place.write("a.tsv", "k\tv\n");
        remote.run(&["import", "a.tsv"]).code(code).stderr(contains(reply));
    }
}

#[test]
fn redirections_are_followed_up_to_a_limit() {
    let one = Remote::new();
    let other = Remote::new();
    // Make the first node redirect every key command to the second.
    let moved = format!("MOVED 1 {}", other.address).leak();
    for command in ["SET", "GET", "DEL"] {
        one.fake.inject_fault(command, 0, Fault::Refuses(moved));
    }
    assert_eq!(one.text(&["set", "k", "v"]), "");
    assert_eq!(one.text(&["get", "k"]), "v\n");
    assert_eq!(one.text(&["cli", "get", "k"]), "v\n");
    assert_eq!((one.fake.len(), other.fake.len()), (0, 1));
    one.run(&["rm", "k"]).success();
    assert_eq!(other.fake.len(), 0);
    // Create a redirect loop between the two nodes.
    let back = format!("MOVED 1 {}", one.address).leak();
    other.fake.inject_fault("SET", 0, Fault::Refuses(back));
    one.run(&["set", "k", "v"])
        .code(13)
        .stderr(contains("refused: MOVED").and(contains("try again")));
    one.run(&["cli", "set", "k", "v"]).code(1).stdout(contains("MOVED"));
}

#[test]
fn passwords_are_given_and_not_shown() {
    let remote = Remote::new();
    remote.fake.require_password("secret");
    remote.fake.put(b"k", b"v", None);
    let output = remote.run(&["get", "k"]).code(14);
    output.stderr(contains("NOAUTH").and(contains("ARYAVARTH_PASSWORD")));
    remote
        .command(&["get", "k"])
        .env("ARYAVARTH_PASSWORD", "secret")
        .assert()
        .stdout("v\n")
        .stderr("");
    let output = remote.command(&["get", "k"]).env("ARYAVARTH_PASSWORD", "wrong").assert().code(14);
    output.stderr(contains("WRONGPASS").and(contains("wrong").not()));
    remote.place.write("password", "secret\r\n");
    assert_eq!(remote.text(&["--password-file", "password", "get", "k"]), "v\n");
    remote.place.write("empty", "\n");
    remote.run(&["--password-file", "empty", "get", "k"]).code(2);
    remote.run(&["--user", "ann", "get", "k"]).code(2);
    for url in ["redis://:secret@", "redis://ann:secret@"] {
        let mut command = crate::aryavarth();
        let url = format!("{url}{}", remote.address);
        let output = command.args(["--addr", &url, "get", "k"]).assert().success().stdout("v\n");
        output.stderr(contains("warning").and(contains("secret").not()));
    }
    let output = remote.run(&["--password", "secret", "get", "k"]).success().stdout("v\n");
    output.stderr(contains("--password-file").and(contains("secret").not()));
}

// --- import --from ---

fn source() -> FakeServer {
    let fake = FakeServer::start();
    for number in 0..2500 {
        fake.put(format!("key {number}").as_bytes(), format!("value {number}").as_bytes(), None);
    }
    fake.put(b"bytes\xff\r\n", b"\x00\xff", None);
    fake.put(b"until", b"then", Some(4_102_444_800_123));
    fake
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_live_server_is_copied_with_its_expiry() {
    let place = TestDir::new();
    let source = source();
    let url = source.url();
    let output = place.text(&["import", "--from", &url]);
    assert_eq!(
        output,
        format!("copied 2,503 keys from {}\n", source.address()),
        "one is given twice"
    );
    assert_eq!(place.text(&["count"]), "2502\n");
    assert_eq!(place.json(&["get", "until"])["expires_at"], 4_102_444_800_123_u64);
    place.run(&["get", "--key-base64", "Ynl0ZXP/DQo=", "--raw"]).stdout(&b"\x00\xff"[..]);
    // Repeat the import with a server as the target.
    let remote = Remote::new();
    remote.text(&["import", "--from", &url, "--batch", "7"]);
    assert_eq!(remote.fake.len(), 2502);
    assert_eq!(remote.fake.get(b"until").unwrap().1, Some(4_102_444_800_123));
    assert_eq!(place.json(&["import", "--from", &url, "--match", "until*"])["records"], 1);
    assert_eq!(place.text(&["count"]), "2502\n");
}

#[test]
fn databases_keep_their_numbers_unless_one_is_chosen() {
    let place = TestDir::new();
    let source = FakeServer::start();
    source.put(b"first", b"0", None);
    source.select(3);
    source.put(b"third", b"3", None);
    let remote = Remote::new();
    let output = format!("copied 2 keys from {}\n", source.address());
    assert_eq!(place.text(&["import", "--from", &source.url()]), output);
    assert_eq!(remote.text(&["import", "--from", &source.url()]), output);
    assert_eq!(place.text(&["list"]), "first\n");
    let store = aryavarth::KvStore::open(place.store()).unwrap();
    let third = store.keyspace("db3", aryavarth::Keyspace::hashed()).unwrap();
    assert_eq!(third.get("third").unwrap().as_deref(), Some(&b"3"[..]));
    assert_eq!(third.number(), aryavarth::KeyspaceNumber(3), "the one that a server selects");
    drop((store, third));
    remote.fake.select(3);
    assert_eq!((remote.fake.len(), remote.fake.get(b"third")), (1, Some((b"3".to_vec(), None))));
    let url = format!("{}/3", source.url());
    place.text(&["import", "--from", &url]);
    place.text(&["import", "--from", &source.url(), "--db", "3", "--match", "none*"]);
    assert_eq!(place.text(&["get", "third"]), "3\n");
    let output = crate::aryavarth().args(["--addr", &url, "get", "third"]).assert().success();
    output.stdout("3\n");
}

#[test]
fn an_old_server_reports_how_long_a_key_has_left() {
    let place = TestDir::new();
    let source = source();
    source.inject_fault("PEXPIRETIME", 0, Fault::Refuses("ERR unknown command `PEXPIRETIME`"));
    place.text(&["import", "--from", &source.url()]);
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let expires_at = place.json(&["get", "until"])["expires_at"].as_u64().unwrap();
    assert!((now + 3_500_000..=now + 3_600_000).contains(&expires_at), "{expires_at} {now}");
    assert_eq!(place.json(&["get", "key 1"])["expires_at"], json!(null));
}

#[test]
fn all_types_are_copied_and_exported() {
    let remote = Remote::new();
    let source = FakeServer::start();
    let text = |text: &str| text.as_bytes().to_vec();
    let list = rdb::encode(&Object::List(vec![text("a"), text("b")]));
    let members = Object::SortedSet(vec![(text("ann"), 1.0), (text("bob"), 0.1 + 0.2)]);
    source.put_dump_payload(b"list", "list", list);
    source.put_dump_payload(b"zset", "zset", rdb::encode(&members));
    source.put(b"string", b"v", None);
    let lines = [
        r#"{"cmd":"Set","key":"list","type":"list","value":["a","b"]}"#,
        r#"{"cmd":"Set","key":"string","value":"v"}"#,
        r#"{"cmd":"Set","key":"zset","type":"zset","value":[["bob",0.30000000000000004],["ann",1]]}"#,
    ];
    let place = TestDir::new();
    // The count is one too high, because the fake `SCAN` returns one key twice.
    let output = format!("copied 4 keys from {}\n", source.address());
    assert_eq!(place.text(&["import", "--from", &source.url()]), output);
    assert_eq!(sorted(&place.text(&["export", "-"])), lines);
    let mut export = crate::aryavarth();
    let exported = export.args(at(&source.address(), &["export", "-"])).assert().success();
    assert_eq!(sorted(&String::from_utf8_lossy(&exported.get_output().stdout)), lines);
    // Formats other than `jsonl` cannot hold non-string values.
    let mut export = crate::aryavarth();
    let exported = export.args(at(&source.address(), &["export", "-", "--format", "tsv"])).assert();
    exported.code(9).stdout("string\tv\n").stderr(contains("cannot keep 2 keys of other types"));
    // A Redis target receives payloads in its own `DUMP` format, while an Aryavarth target receives
    // the native encoding.
    remote.text(&["import", "--from", &source.url()]);
    let dumped = Object::List(vec![text("a"), text("b")]);
    assert_eq!(remote.fake.restored_payload(b"list"), Some(rdb::encode(&dumped)));
    remote.fake.set_extra_info("aryavarth_version:0.1.0\r\n");
    remote.text(&["import", "--from", &source.url()]);
    assert!(remote.fake.restored_payload(b"list").unwrap().starts_with(b"aryavarth\0"));
}

#[test]
fn what_cannot_be_copied_is_counted() {
    let place = TestDir::new();
    let source = FakeServer::start();
    source.put(b"k", b"v", None);
    source.put(b"", b"v", None);
    source.put(&[b'x'; 70_000], b"v", None);
    // The fake `SCAN` returns one key twice. The key names are chosen so that this duplicate is not
    // one of the keys that the import skips.
    source.put_non_string(b"\x01h1", "vectorset");
    source.put_non_string(b"y", "vectorset");
    // The payload starts with the RDB type byte for module values.
    source.put_dump_payload(b"z", "TSDB-TYPE", b"\x07\x00\x00".to_vec());
    let url = source.url();
    let refused = place.run(&["import", "--from", &url]).code(9);
    refused.stderr(contains("skipped key \"xxx").and(contains("--skip-unreadable")));
    let output = place.run(&["import", "--from", &url, "--skip-unreadable"]).success();
    let skipped = "skipped 1 value of type TSDB-TYPE, 2 values of type vectorset, 1 key too long";
    output.stdout(contains(skipped)).stderr(contains("warning: 4 keys cannot be stored here"));
    let output = place.run(&["--json", "import", "--from", &url, "--strict"]).code(9);
    // Only check that standard error contains the JSON error, because a warning about the overlong
    // key is printed before it.
    let output = output.stderr(contains(r#"{"error":{"kind":"input""#));
    let report: Value = serde_json::from_slice(&output.get_output().stdout).unwrap();
    assert_eq!(report["skipped"]["types"], json!({ "TSDB-TYPE": 1, "vectorset": 2 }));
    assert_eq!(place.text(&["get", ""]), place.text(&["get", "k"]));
    assert_eq!(place.text(&["count"]), "2\n");
}

#[test]
fn a_copy_skips_and_names_what_the_target_refuses() {
    let remote = Remote::new();
    let source = source();
    remote.fake.set_max_value_length(1000);
    source.put(b"long", &[b'x'; 2000], None);
    let url = source.url();
    let output = remote.run(&["import", "--from", &url, "--batch", "100"]).code(9);
    output
        .stdout(contains("skipped 1 key refused by the server"))
        .stderr(contains("skipped key \"long\": ").and(contains("the value has 2000 bytes")));
    assert_eq!(remote.fake.len(), 2502);
    let output = remote.run(&["--json", "import", "--from", &url, "--strict"]).code(9);
    let report: Value = serde_json::from_slice(&output.get_output().stdout).unwrap();
    assert_eq!(report["skipped"]["refused"], 1);
    // An error that is not specific to one key fails the import instead of being skipped.
    remote.fake.inject_fault("SET", 0, Fault::Refuses("NOPERM this user has no permissions"));
    let output = remote.run(&["import", "--from", &url]).code(14);
    output.stderr(contains("NOPERM").and(contains("key \"")));
}

#[test]
fn an_interrupted_import_keeps_the_copied_keys() {
    let place = TestDir::new();
    let source = source();
    let url = source.url();
    source.inject_fault("GET", 1500, Fault::HangsUp);
    let output = place.run(&["import", "--from", &url, "--batch", "100"]).code(7);
    output.stderr(
        contains("it is safe to run the command again").and(contains("closed the connection")),
    );
    // In-flight replies are lost with the connection, but all keys from the first page must have
    // been stored.
    let copied: u64 = place.text(&["count"]).trim().parse().unwrap();
    assert!((1251..1500).contains(&copied), "{copied}");
    source.clear_faults();
    place.text(&["import", "--from", &url]);
    assert_eq!(place.text(&["count"]), "2502\n");
}

#[test]
fn an_invalid_or_unreachable_source_is_reported() {
    let place = TestDir::new();
    for (url, code) in [
        ("dump.rdb", 2),
        ("1", 13),
        ("127.0.0.1:1", 13),
        ("http://127.0.0.1:1", 2),
        ("redis://", 2),
        ("redis://127.0.0.1:1", 13),
    ] {
        place.run(&["import", "--from", url]).code(code).stdout("").stderr(contains("--from"));
    }
    let source = source();
    source.require_password("secret");
    let output =
        place.run(&["import", "--from", &source.url()]).code(14).stderr(contains("NOAUTH"));
    output.stderr(contains("ARYAVARTH_FROM_PASSWORD").and(contains("--password-file").not()));
    let url = format!("redis://ann:wrong@{}", source.address());
    let output = place.run(&["import", "--from", &url]).code(14);
    output.stderr(contains("WRONGPASS").and(contains("ann:wrong").not()));
    let mut command = place.aryavarth(&["import", "--from", &source.url()]);
    command.env("ARYAVARTH_FROM_PASSWORD", "secret").assert().success();
    place.run(&["import", "a.txt", "--from", "redis://h"]).code(2);
    place.run(&["import"]).code(2);
    place.write("a.txt", "a\n");
    place.run(&["import", "a.txt", "--strict"]).code(2).stderr(contains("RDB files"));
}

// --- the cli subcommand ---

#[test]
fn one_command_is_sent() {
    let remote = Remote::new();
    assert_eq!(remote.text(&["cli", "set", "k", "two words"]), "OK\n");
    assert_eq!(remote.text(&["cli", "get", "k"]), "two words\n");
    assert_eq!(remote.text(&["cli", "--formatted", "get", "k"]), "\"two words\"\n");
    assert_eq!(remote.text(&["cli", "--formatted", "get", "x"]), "(nil)\n");
    assert_eq!(remote.text(&["--json", "cli", "get", "x"]), "null\n");
    assert_eq!(remote.text(&["cli", "-r", "3", "-i", "1ms", "ping"]), "PONG\nPONG\nPONG\n");
    let output = remote.command(&["cli", "-x", "set", "in"]).write_stdin("a\nb").assert();
    output.success().stdout("OK\n");
    assert_eq!(remote.fake.get(b"in").unwrap().0, b"a\nb");
    let output = remote.run(&["cli", "--formatted", "frobnicate", "--json"]).code(1).stderr("");
    output.stdout("(error) ERR unknown command 'FROBNICATE'\n");
    remote.fake.inject_fault("SET", 0, Fault::HangsUp);
    remote.run(&["cli", "set", "k", "v"]).code(7);
    // A connection that closes after `SHUTDOWN` counts as success.
    remote.fake.inject_fault("SHUTDOWN", 0, Fault::HangsUp);
    assert_eq!(remote.text(&["cli", "shutdown", "nosave"]), "");
}

#[test]
fn lines_are_commands() {
    let remote = Remote::new();
    let lines = "set k \"a\\x00\\n\"\n\n get k\nnonsense\nset 'k\nget k\nquit\nget k\n";
    let output = remote.command(&["cli", "--formatted"]).write_stdin(lines).assert().code(1);
    let shown = "OK\n\"a\\x00\\n\"\n(error) ERR unknown command 'NONSENSE'\n\"a\\x00\\n\"\n";
    output.stdout(shown).stderr(contains("<stdin>:5"));
    let output = remote.command(&["cli"]).write_stdin("ping\nPING").assert();
    output.success().stdout("PONG\nPONG\n").stderr("");
}

#[test]
fn an_invalid_line_aborts_the_transaction() {
    let remote = Remote::new();
    let lines = "multi\nset from 90\nset to \"110\nexec\n";
    let output = remote.command(&["cli"]).write_stdin(lines).assert().code(9);
    output.stdout("OK\nQUEUED\n").stderr(contains("<stdin>:3"));
    assert!(!remote.fake.received_commands().contains(&"EXEC".to_owned()));
}
