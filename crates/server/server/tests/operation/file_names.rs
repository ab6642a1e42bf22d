//! Tests that clients cannot use names or text of their choice to overwrite the server's files or
//! inject content into them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;

use aryavarth_resp::cmd;
use aryavarth_settings::{Config, ConfigSources, RedisArguments};

use super::service::{Service, assert_reply};

const OWN_NAMES: [&str; 8] = [
    "loading-redis-data",
    "handed-over-to-redis",
    "redis-files-seen",
    "segments",
    "logs",
    "backup-copy",
    "cluster.toml",
    "..",
];

/// Sends a command on a new connection and returns the first line of the reply.
fn call(service: &Service, words: &[&str]) -> String {
    let mut stream = service.connect();
    let mut line = String::new();
    let command = words[1..].iter().fold(cmd(words[0]), |command, word| command.arg(word));
    stream.write_all(&command.to_resp_bytes()).unwrap();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.trim_end().to_owned()
}

fn from_file(directory: &Path) -> Result<Service, aryavarth_server::Error> {
    Service::open_in(directory, sources(directory), &[])
}

fn sources(directory: &Path) -> ConfigSources {
    let file = Some(directory.join("redis.conf"));
    let redis = Some(RedisArguments { file, ..RedisArguments::default() });
    ConfigSources { redis, ..ConfigSources::default() }
}

#[test]
fn the_name_of_the_rdb_file_is_protected_by_default() {
    let reply = call(&Service::start(&[]), &["CONFIG", "SET", "DBfilename", "other.rdb"]);
    assert!(reply.ends_with("can't set protected config"), "{reply}");
}

#[test]
fn a_client_cannot_save_over_another_file() {
    let directory = tempfile::tempdir().unwrap();
    let options = [&["enable-protected-configs", "local"][..]];
    let service = Service::start_with_redis_options(directory.path(), &options);
    for name in OWN_NAMES.into_iter().chain(["users.acl", "appendonly.aof", ""]) {
        let reply = call(&service, &["CONFIG", "SET", "dbfilename", name]);
        assert!(reply.contains("must end with .rdb"), "{name}: {reply}");
    }
    assert_reply(
        &mut service.connect(),
        "CONFIG SET dbfilename b.rdb\r\nSAVE\r\n",
        "+OK\r\n+OK\r\n",
    );
    assert!(directory.path().join("b.rdb").is_file());
}

#[test]
fn a_setting_that_names_a_file_of_the_server_stops_the_start() {
    for option in ["dbfilename", "appendfilename", "appenddirname"] {
        for name in OWN_NAMES {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("redis.conf"), format!("{option} {name}\n")).unwrap();
            let error = from_file(directory.path()).err().expect(name).to_string();
            assert!(error.contains(option), "{error}");
        }
    }
}

#[test]
fn a_foreign_file_with_the_name_of_the_mark_does_not_remove_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    assert_reply(&mut service.connect(), "SET a 1\r\n", "+OK\r\n");
    drop(service);
    let mark = directory.path().join("loading-redis-data");
    fs::write(&mark, "REDIS0010").unwrap();
    assert!(Service::start_in(directory.path()).is_err());
    fs::remove_file(mark).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    assert_reply(&mut service.connect(), "GET a\r\n", "$1\r\n1\r\n");
}

#[test]
fn a_copy_of_the_store_stays_away_from_the_files_of_the_server() {
    let scratch = tempfile::tempdir().unwrap();
    fs::create_dir(scratch.path().join("data")).unwrap();
    std::os::unix::fs::symlink("data", scratch.path().join("link")).unwrap();
    let service = Service::start_in(&scratch.path().join("data")).unwrap();
    let copy = |to| call(&service, &["BGSAVE", "TO", scratch.path().join(to).to_str().unwrap()]);
    for target in [
        "data/loading-redis-data",
        "data/segments/checkpoint.tmp",
        "data/dump.rdb/x",
        "link/backup-copy",
        "data/backups/../logs",
        "missing/../data/logs",
    ] {
        assert!(copy(target).starts_with("-ERR"), "{target}");
    }
    assert_eq!([copy("data/backups/monday"), copy("outside")], ["+OK", "+OK"]);
    assert_eq!(call(&service, &["BGSAVE", "TO", "backups/friday"]), "+OK");
    assert!(scratch.path().join("data/backups/friday").is_dir());
}

#[test]
fn a_client_can_neither_add_a_line_to_the_configuration_nor_break_it() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("redis.conf"), "").unwrap();
    let service = from_file(directory.path()).unwrap();
    for request in [
        &["ACL", "SETUSER", "a", "+select|0\nenable-protected-configs yes"][..],
        &["CONFIG", "SET", "masteruser", "x\nenable-protected-configs yes"],
        &["ACL", "SETUSER", "b\"", "~it's", "(~\"x +get)"],
        &["REPLICAOF", "\"host", "1"],
    ] {
        call(&service, request);
        assert_eq!(call(&service, &["CONFIG", "REWRITE"]), "+OK", "{request:?}");
        let config = Config::load(&sources(directory.path())).unwrap();
        assert_eq!(config.display_value("enable-protected-configs"), "no", "{request:?}");
    }
}
