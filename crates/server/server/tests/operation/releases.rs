//! Tests compatibility with the files in `tests/releases`, which were written by Redis 7.0.15,
//! Redis 8.8.0 and Valkey 9.1.0.
//!
//! - `NAME.conf` comes from `DEBUG CONFIG-REWRITE-FORCE-ALL`, which writes all options, including
//!   hidden ones.
//! - `NAME.acl` comes from `ACL SAVE`. The user `all` is granted every command and category by
//!   name, and `none` is denied each of them.
//! - `arrays.rdb` contains 1,000 strings, three arrays and a vector set.
//! - `producers.rdb` contains three streams: `s` with two producer IDs, `tuned` after `XCFGSET`,
//!   and `plain`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aryavarth_testkit::eventually;

use super::service::{Service, assert_reply};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(name)
}

fn start(directory: &Path, release: &str) -> Service {
    let [settings, users] = ["conf", "acl"].map(|kind| fixture(&format!("{release}.{kind}")));
    let options = [["include", settings.to_str().unwrap()], ["aclfile", users.to_str().unwrap()]];
    Service::start_with_redis_options(directory, &[&options[0], &options[1]])
}

#[test]
fn settings_and_users_of_each_release_are_taken() {
    for release in ["redis-7.0", "redis-8.8", "valkey-9.1"] {
        let directory = tempfile::tempdir().unwrap();
        let service = start(directory.path(), release);
        let mut client = service.connect();
        assert_reply(&mut client, "AUTH all secret\r\nSET a 1\r\n", "+OK\r\n+OK\r\n");
        let denied = "-NOPERM User none has no permissions to run the 'get' command\r\n";
        assert_reply(&mut client, "AUTH none secret\r\nGET a\r\n", &format!("+OK\r\n{denied}"));
    }
}

#[test]
fn a_user_of_valkey_stays_in_its_databases() {
    let directory = tempfile::tempdir().unwrap();
    let service = start(directory.path(), "valkey-9.1");
    let replies = "+OK\r\n-NOPERM No permissions to access database\r\n+OK\r\n+OK\r\n";
    assert_reply(
        &mut service.connect(),
        "AUTH tenant secret\r\nGET a\r\nSELECT 2\r\nSET a 1\r\n",
        replies,
    );
}

#[test]
fn debug_can_be_disabled() {
    for (value, reply) in [("no", "-ERR DEBUG command not allowed"), ("local", "+OK\r\n")] {
        let directory = tempfile::tempdir().unwrap();
        let options = [&["enable-debug-command", value][..]];
        let service = Service::start_with_redis_options(directory.path(), &options);
        assert_reply(&mut service.connect(), "DEBUG LOG text\r\n", reply);
    }
}

#[test]
fn a_value_of_an_unknown_type_stops_the_start_or_costs_only_its_key() {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(fixture("arrays.rdb"), directory.path().join("dump.rdb")).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
    let error = service.stop().unwrap_err().to_string();
    assert!(error.contains("has the type") && error.contains("SKIP_UNREADABLE"), "{error}");
    assert!(error.contains("cannot be kept: 3"), "{error}");
    let service =
        Service::start_with_redis_options(directory.path(), &[&["skip-unreadable", "yes"]]);
    eventually("the data is loaded", || !service.server().loading.is_active());
    assert_reply(&mut service.connect(), "DBSIZE\r\n", ":1000\r\n");
}

#[test]
fn starting_as_a_sentinel_fails_and_suggests_two_alternatives() {
    for (name, words) in [
        ("redis-sentinel", &["sentinel.conf"][..]),
        ("valkey-sentinel", &[]),
        ("redis-server", &["sentinel.conf", "--sentinel"]),
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_aryavarth-server"));
        let output = program.arg0(name).args(words).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(said.contains("`sentinel-port`") && said.contains("watch these servers"), "{said}");
    }
}

#[test]
fn under_the_name_of_redis_the_log_is_on_standard_output() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let start = |options: &[&str]| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_aryavarth-server"));
        program.arg0("redis-server").current_dir(directory.path()).args(options);
        program.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let port = taken.local_addr().unwrap().port().to_string();
    let refused = start(&["--bind", "127.0.0.1", "--port", &port]).wait_with_output().unwrap();
    let log = String::from_utf8(refused.stdout).unwrap();
    assert!(log.contains("Address already in use"), "{log}");

    let mut server = start(&["--port", "0", "--unixsocket", "socket"]);
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let is_ready = lines.any(|line| line.ends_with("* Ready to accept connections unix"));
    server.kill().unwrap();
    let errors = String::from_utf8(server.wait_with_output().unwrap().stderr).unwrap();
    assert!(is_ready && errors.is_empty(), "{errors}");
}

#[test]
fn a_skipped_command_does_not_discard_its_transaction() {
    let directory = tempfile::tempdir().unwrap();
    let mut file = Vec::new();
    for line in ["MULTI", "SET a 1", "ARSET array 0 x", "SET b 1", "EXEC"] {
        let words: Vec<&str> = line.split(' ').collect();
        file.extend(redis::cmd(words[0]).arg(&words[1..]).get_packed_command());
    }
    fs::write(directory.path().join("appendonly.aof"), file).unwrap();
    let options = [&["skip-unreadable", "yes"][..], &["appendonly", "yes"]];
    let service = Service::start_with_redis_options(directory.path(), &options);
    eventually("the data is loaded", || !service.server().loading.is_active());
    assert_reply(&mut service.connect(), "EXISTS a b\r\n", ":2\r\n");
}

#[test]
fn idempotent_producers_are_loaded() {
    let mut commands = Vec::new();
    // The second `XADD` must be treated as a duplicate, even though its idempotency record has
    // expired by now.
    for line in ["XADD s IDMP p i 1-0 a 1", "XADD s IDMP p i * a 1", "XADD s IDMPAUTO q 2-0 a 2"] {
        let words: Vec<&str> = line.split(' ').collect();
        commands.extend(redis::cmd(words[0]).arg(&words[1..]).get_packed_command());
    }
    let snapshot = fs::read(fixture("producers.rdb")).unwrap();
    for (name, file) in [("dump.rdb", snapshot), ("appendonly.aof", commands)] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(name), file).unwrap();
        let service = Service::start_in(directory.path()).unwrap();
        eventually("the data is loaded", || !service.server().loading.is_active());
        assert_reply(&mut service.connect(), "XLEN s\r\n", ":2\r\n");
        let added = "EVAL \"return redis.call('XINFO','STREAM','s')[24]\" 0\r\n";
        assert_reply(&mut service.connect(), added, ":2\r\n");
    }
}
