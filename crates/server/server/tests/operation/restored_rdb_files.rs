//! Tests RDB files that an operator places next to an existing store: either the file is loaded, or
//! the server refuses to start.

use std::collections::BTreeMap;
use std::fs;
use std::io::BufReader;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use aryavarth_diagnostics::known_files::KnownFiles;
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_settings::{ConfigSources, RedisArguments};
use aryavarth_testkit::{TestServer, eventually};
use redis::Commands;

use super::redis_data_files::{
    APPEND_ONLY, DUMP, connect_when_loaded, directory_with_fixtures, fixture, receive_snapshot,
    send_inline_command,
};
use super::service::Service;

const NO_SAVE: &[&[&str]] = &[&["save", ""]];
pub const APPENDONLY_YES: &[&[&str]] = &[&["appendonly", "yes"]];
const NOSAVE: &str = "SHUTDOWN NOSAVE";

/// Starts a server, runs the commands, and stops it. Returns the keys that existed at startup,
/// sorted and separated by spaces.
pub fn run_server_once(path: &Path, options: &[&[&str]], lines: &[&str]) -> String {
    let service = Service::start_with_redis_options(path, options);
    let mut client = connect_when_loaded(&service);
    let mut keys: Vec<String> = client.keys("*").unwrap();
    for line in lines {
        let done = redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).exec(&mut client);
        assert_eq!(done.is_ok(), *line != NOSAVE, "{line}: {done:?}");
    }
    service.stop().unwrap();
    keys.sort();
    keys.join(" ")
}

/// Returns an RDB file saved by an unrelated store, containing only the key `backup`.
fn backup() -> Vec<u8> {
    let directory = directory_with_fixtures(&[]);
    run_server_once(directory.path(), &[], &["SET backup 1", "SAVE"]);
    fs::read(directory.path().join("dump.rdb")).unwrap()
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]),
    }
}

/// Copies a directory recursively, like `cp -R`.
pub fn copy_directory(from: &Path, to: &Path) {
    for (file, bytes) in files(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::write(target, bytes).unwrap();
    }
}

pub fn redis_config_sources() -> ConfigSources {
    ConfigSources { redis: Some(RedisArguments::default()), ..ConfigSources::default() }
}

#[track_caller]
fn assert_refused(path: &Path, sources: ConfigSources, settings: &[(&str, &str)], advice: &str) {
    let before = files(path);
    let error = Service::open_in(path, sources, settings).err().unwrap().to_string();
    assert!(error.contains(advice), "{error}");
    assert!(files(path) == before, "a refusal changed the directory");
}

/// Returns the keys of each store that was set aside when a loaded file replaced it.
fn earlier_stores(path: &Path) -> Vec<String> {
    let folders = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let keys = |folder: PathBuf| {
        let other = directory_with_fixtures(&[]);
        copy_directory(&folder, &other.path().join("segments"));
        run_server_once(other.path(), &[], &[])
    };
    folders.filter(|it| it.to_str().unwrap().contains("segments-before")).map(keys).collect()
}

#[test]
fn the_file_of_another_store_replaces_an_empty_or_saved_store() {
    let backup = backup();
    for lines in [&[][..], &["SET old 1", "FLUSHALL"], &["SET old 1", "SAVE"]] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        run_server_once(path, &[], lines);
        fs::write(path.join("dump.rdb"), &backup).unwrap();
        assert_eq!(run_server_once(path, NO_SAVE, &["SET later 1"]), "backup", "{lines:?}");
        assert_eq!(run_server_once(path, &[], &[]), "backup later", "{lines:?}");
    }
}

#[test]
fn an_earlier_file_of_the_same_store_is_loaded_each_time() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let service = Service::start_with_redis_options(path, &[]);
    redis::pipe().set("night", 1).cmd("SAVE").exec(&mut connect_when_loaded(&service)).unwrap();
    let last_night = fs::read(path.join("dump.rdb")).unwrap();
    redis::pipe().del("night").set("day", 1).exec(&mut connect_when_loaded(&service)).unwrap();
    service.stop().unwrap();
    for _ in 0..2 {
        fs::write(path.join("dump.rdb"), &last_night).unwrap();
        assert_eq!(run_server_once(path, &[], &["SET day 2"]), "night");
    }
}

#[test]
fn a_seed_that_is_copied_at_each_start_leaves_no_store_without_writes() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    for lines in [&[][..], &[NOSAVE], &["SAVE", NOSAVE], &[], &["SET own 1"], &[], &[]] {
        fs::copy(fixture("dump.rdb"), path.join("dump.rdb")).unwrap();
        let keys = run_server_once(path, &[], lines);
        assert!(keys.contains("string") && !keys.contains("own"), "{keys}");
    }
    assert!(matches!(&earlier_stores(path)[..], [keys] if keys.contains("own")));
    assert_eq!(files(&path.join("redis-originals")).len(), 1);
}

#[test]
fn a_store_without_writes_is_kept_if_another_file_replaces_it() {
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path();
    let seeded = run_server_once(path, &[], &[]);
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    assert_eq!(run_server_once(path, &[], &[]), "backup");
    assert_eq!(earlier_stores(path), [seeded]);
}

#[test]
fn a_fourth_store_with_writes_is_replaced_only_if_the_operator_decides() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let seed = backup();
    let put_back = || fs::write(path.join("dump.rdb"), &seed).unwrap();
    for _ in 0..4 {
        put_back();
        assert_eq!(run_server_once(path, &[], &["SET own 1"]), "backup");
    }
    put_back();
    assert_refused(path, redis_config_sources(), &[], "rm -r '");
    for _ in 0..2 {
        assert_eq!(
            run_server_once(path, &[&["keep-replaced-data", "no"]], &["SET other 1"]),
            "backup"
        );
        put_back();
    }
    assert_eq!(earlier_stores(path), ["backup own"; 3]);
}

#[test]
fn a_store_is_never_removed_for_a_seed_that_was_only_touched() {
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path();
    let options: &[&[&str]] = &[&["keep-replaced-data", "no"]];
    run_server_once(path, options, &["SET own 1", NOSAVE]);
    fs::File::open(path.join("dump.rdb")).unwrap().set_modified(SystemTime::now()).unwrap();
    run_server_once(path, options, &[]);
    assert!(matches!(&earlier_stores(path)[..], [keys] if keys.contains("own")));
}

#[test]
fn an_entry_point_that_removes_the_store_can_load_its_seed_at_every_start() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    for last in [&[][..], &[NOSAVE], &["SAVE", "SET own 2", NOSAVE], &[], &[], &[]] {
        fs::copy(fixture("dump.rdb"), path.join("dump.rdb")).unwrap();
        let keys = run_server_once(path, &[], &[&["SET own 1"], last].concat());
        assert!(keys.contains("string") && !keys.contains("own"), "{keys}");
        fs::remove_dir_all(path.join("segments")).unwrap();
    }
    assert!(earlier_stores(path).is_empty());
}

#[test]
fn a_store_is_never_removed_for_a_truncated_file_or_for_its_own_last_save() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let file = path.join("dump.rdb");
    run_server_once(path, &[], &["SET a 1", "SAVE", "SET b 1", NOSAVE]);
    fs::write(&file, fs::read(&file).unwrap()).unwrap();
    assert_eq!(run_server_once(path, &[&["keep-replaced-data", "no"]], &["SET c 1"]), "a");
    assert_eq!(earlier_stores(path), ["a b"]);
    let backup = backup();
    fs::write(&file, &backup[..backup.len() - 12]).unwrap();
    assert_refused(path, redis_config_sources(), &[("keep-replaced-data", "no")], "cannot load");
}

#[test]
fn a_file_that_is_put_back_beside_unsaved_writes_is_loaded_and_the_store_is_kept() {
    for (choice, keys) in ["a", "a b", "backup"].into_iter().enumerate() {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let file = directory.path().join("dump.rdb");
        run_server_once(path, &[], &["SET a 1"]);
        let earlier = fs::read(&file).unwrap();
        run_server_once(path, &[], &["SET b 1", "SAVE", "SET c 1", NOSAVE]);
        let last = fs::read(&file).unwrap();
        assert_eq!(run_server_once(path, &[], &[NOSAVE]), "a b c");
        fs::write(&file, &[earlier, last, backup()][choice]).unwrap();
        assert_eq!(run_server_once(path, &[], &[]), keys);
        assert_eq!(earlier_stores(path), ["a b c"]);
    }
}

#[test]
fn the_last_file_replaces_later_writes_only_if_it_was_put_back_for_a_redis() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let file = directory.path().join("dump.rdb");
    let server = TestServer::new().with_free_tcp_port().set("dir", path.display()).start();
    let url = format!("redis://127.0.0.1:{}/", server.port());
    let mut client = redis::Client::open(url).unwrap().get_connection().unwrap();
    redis::pipe().set("a", 1).cmd("SAVE").set("b", 1).exec(&mut client).unwrap();
    server.kill();
    fs::set_permissions(&file, fs::metadata(&file).unwrap().permissions()).unwrap();
    assert_eq!(run_server_once(path, &[], &[NOSAVE]), "a b");
    fs::write(&file, fs::read(&file).unwrap()).unwrap();
    assert_refused(path, ConfigSources::default(), &[], "segments/known-files");
    assert_eq!(run_server_once(path, &[], &[]), "a");
}

#[test]
fn a_directory_that_is_restored_in_place_has_all_writes() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    run_server_once(path, &[], &["SET a 1", "SAVE", "SET b 1", NOSAVE]);
    let backup = files(path);
    run_server_once(path, &[], &["SET c 1"]);
    // Restore the backup in place, touching only the files that differ, as `rsync -a --delete`
    // does.
    let present = files(path);
    for file in present.keys().filter(|file| backup.get(*file) != present.get(*file)) {
        fs::remove_file(file).unwrap();
    }
    for (file, bytes) in backup.iter().filter(|(file, _)| !file.exists()) {
        fs::write(file, bytes).unwrap();
    }
    assert_eq!(run_server_once(path, &[], &[]), "a b");
}

#[test]
fn a_first_save_that_ends_before_its_rename_is_no_removal() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let file = directory.path().join("dump.rdb");
    let service = Service::start_with_redis_options(path, NO_SAVE);
    fs::create_dir(&file).unwrap();
    redis::pipe().set("a", 1).cmd("SAVE").exec(&mut connect_when_loaded(&service)).unwrap_err();
    service.stop().unwrap();
    fs::remove_dir(&file).unwrap();
    assert_eq!(run_server_once(path, &[], &[]), "a");
}

#[test]
fn a_copy_of_the_directory_or_of_the_store_has_all_writes() {
    let original = directory_with_fixtures(&[]);
    run_server_once(original.path(), &[], &["SET a 1", "SAVE", "SET b 1", NOSAVE]);
    for part in ["", "segments"] {
        let other = directory_with_fixtures(&[]);
        copy_directory(&original.path().join(part), &other.path().join(part));
        assert_eq!(run_server_once(other.path(), &[], &[]), "a b", "{part}");
    }
}

#[test]
fn a_server_without_options_of_redis_leaves_an_rdb_file() {
    let original = directory_with_fixtures(&[]);
    let other = directory_with_fixtures(&[]);
    run_server_once(original.path(), &[], &["SET a 1"]);
    fs::copy(original.path().join("dump.rdb"), other.path().join("dump.rdb")).unwrap();
    assert_eq!(run_server_once(other.path(), &[], &[]), "a");
}

#[test]
fn removed_files_empty_only_a_server_that_had_saved_everything() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let file = directory.path().join("dump.rdb");
    run_server_once(path, &[], &["SET a 1"]);
    fs::remove_file(&file).unwrap();
    assert_eq!(run_server_once(path, &[], &["SET b 1", "SAVE", "SET c 1", NOSAVE]), "");
    assert_eq!(earlier_stores(path), ["a"]);
    fs::remove_file(&file).unwrap();
    assert_refused(path, redis_config_sources(), &[], "dump.rdb was removed");
    // When it is not started as `redis-server`, the server does not require the RDB file.
    drop(Service::start_in(path).unwrap());
    assert_eq!(run_server_once(path, APPENDONLY_YES, &[]), "b c");
    fs::remove_dir_all(path.join("appendonlydir")).unwrap();
    assert_refused(path, redis_config_sources(), &[("appendonly", "yes")], "manifest was removed");
    fs::remove_file(&file).unwrap();
    assert_eq!(run_server_once(path, APPENDONLY_YES, &[]), "");
}

#[test]
fn a_file_that_a_client_has_received_is_a_backup_only_if_it_comes_later() {
    for is_put_back in [false, true] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let file = directory.path().join("dump.rdb");
        let service = Service::start_with_redis_options(path, NO_SAVE);
        let () = connect_when_loaded(&service).set("a", 1).unwrap();
        let mut receiver = BufReader::new(service.connect());
        assert_eq!(send_inline_command(&mut receiver, "REPLCONF capa eof rdb-only 1"), "+OK");
        let received = receive_snapshot(&mut receiver, "SYNC");
        if !is_put_back {
            fs::write(&file, &received).unwrap();
        }
        let () = connect_when_loaded(&service).set("b", 1).unwrap();
        service.stop().unwrap();
        if is_put_back {
            fs::write(&file, &received).unwrap();
        }
        assert_eq!(run_server_once(path, &[], &[]), if is_put_back { "a" } else { "a b" });
        assert_eq!(path.join("redis-originals").exists(), is_put_back);
    }
}

fn refresh_list(server: &TestServer) {
    let mut client = BufReader::new(TcpStream::connect(("127.0.0.1", server.port())).unwrap());
    // Changing `dbfilename` refreshes the list of known files, which otherwise happens once a
    // minute.
    for line in ["CONFIG SET dbfilename other.rdb", "CONFIG SET dbfilename dump.rdb"] {
        assert_eq!(send_inline_command(&mut client, line), "+OK");
    }
}

/// Starts a server, writes the key `a`, downloads a snapshot to the file `backup`, and then writes
/// the key `b`.
fn fetch_between_writes(path: &Path, is_old: bool) -> (TestServer, Vec<u8>) {
    let server = TestServer::new()
        .with_free_tcp_port()
        .set("dir", path.display())
        .set("enable-protected-configs", "yes")
        .start();
    let connect = || BufReader::new(TcpStream::connect(("127.0.0.1", server.port())).unwrap());
    let mut client = connect();
    let mut receiver = connect();
    assert_eq!(send_inline_command(&mut client, "SET a 1"), "+OK");
    assert_eq!(send_inline_command(&mut receiver, "REPLCONF capa eof rdb-only 1"), "+OK");
    let backup = path.join("backup");
    let fetched = receive_snapshot(&mut receiver, "SYNC");
    fs::write(&backup, &fetched).unwrap();
    if is_old {
        fs::File::open(&backup).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let mut known = KnownFiles::read(path).unwrap();
        known.record_rdb_transfer(RdbOriginHeader::from_file(&backup), 5);
        known.write().unwrap();
    }
    assert_eq!(send_inline_command(&mut client, "SET b 1"), "+OK");
    refresh_list(&server);
    (server, fetched)
}

#[test]
fn a_fetched_file_that_is_moved_back_after_a_kill_is_loaded_unless_its_transfer_has_just_ended() {
    for is_old in [true, false] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let (server, fetched) = fetch_between_writes(path, is_old);
        server.kill();
        fs::rename(path.join("backup"), path.join("dump.rdb")).unwrap();
        if !is_old {
            let server = TestServer::new().set("dir", path.display()).start();
            eventually("the advice", || server.log().text().contains(NOSAVE));
            server.kill();
        }
        assert_eq!(run_server_once(path, &[], &["SAVE"]), if is_old { "a" } else { "a b" });
        assert_eq!(Vec::from_iter(files(&path.join("redis-originals")).into_values()), [fetched]);
    }
}

#[test]
fn a_fetched_file_that_is_moved_in_while_the_server_runs_replaces_no_writes() {
    for is_killed in [true, false] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let (server, fetched) = fetch_between_writes(path, true);
        fs::rename(path.join("backup"), path.join("dump.rdb")).unwrap();
        if is_killed {
            refresh_list(&server);
            server.kill();
        } else {
            assert_eq!(server.terminate(), Some(0));
        }
        assert_eq!(run_server_once(path, &[], &["SAVE"]), "a b");
        assert_eq!(Vec::from_iter(files(&path.join("redis-originals")).into_values()), [fetched]);
    }
}

#[test]
fn the_log_says_how_to_go_back_to_the_file_that_was_saved_last() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    run_server_once(path, NO_SAVE, &["SET a 1", "SAVE", "DEL a"]);
    let server = TestServer::new().set("dir", path.display()).start();
    eventually("the advice", || server.log().text().contains("RDB file not loaded"));
    server.kill();
    fs::remove_dir_all(path.join("segments")).unwrap();
    assert_eq!(run_server_once(path, &[], &[]), "a");
}

#[test]
fn appendonly_chooses_the_files_that_count() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let options: &[&[&str]] = &[&["appendonly", "yes"], &["save", ""]];
    run_server_once(path, options, &["SET old 1"]);
    let backup = backup();
    fs::write(path.join("dump.rdb"), &backup).unwrap();
    assert_refused(path, ConfigSources::default(), &[], "choose the kind of files");
    assert_eq!(run_server_once(path, options, &[]), "old");
    assert_eq!(fs::read(path.join("dump.rdb")).unwrap(), backup);
    assert_refused(path, redis_config_sources(), &[], "choose the kind of files");
}

#[test]
fn append_only_files_that_were_not_loaded_stay_as_they_are() {
    let directory = directory_with_fixtures(&[DUMP, APPEND_ONLY].concat());
    for _ in 0..2 {
        run_server_once(directory.path(), &[], &["SET later 1"]);
    }
    for name in APPEND_ONLY {
        let now = fs::read(directory.path().join(name));
        let before = fs::read(fixture(name));
        assert_eq!(now.unwrap(), before.unwrap(), "{name}");
    }
}

#[test]
fn a_replica_serves_its_file_until_it_reaches_its_primary() {
    let primary = Service::start(&[]);
    let () = connect_when_loaded(&primary).set("primary", 1).unwrap();
    let directory = directory_with_fixtures(&[]);
    let port = primary.port.to_string();
    let path = directory.path();
    let unreachable: &[&[&str]] = &[&["replicaof", "127.0.0.1", "1"]];
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    assert_eq!(run_server_once(path, unreachable, &["REPLICAOF NO ONE", "SET own 1"]), "backup");
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    assert_eq!(run_server_once(path, unreachable, &[]), "backup");
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    let replica = Service::start_with_redis_options(path, &[&["replicaof", "127.0.0.1", &port]]);
    eventually("it follows", || connect_when_loaded(&replica).exists("primary").unwrap_or(false));
}

#[test]
fn the_store_returns_if_the_file_cannot_be_loaded() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    run_server_once(path, &[], &["SET old 1", "SAVE"]);
    let backup = backup();
    fs::write(path.join("dump.rdb"), &backup[..backup.len() - 12]).unwrap();
    let before = files(path);
    let service = Service::start_in(path).unwrap();
    eventually("the load fails", || service.server().data.shutdown_signal().is_requested());
    service.stop().unwrap_err();
    assert!(files(path) == before);
}

#[test]
fn the_store_returns_after_a_start_that_ended_before_its_load() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    run_server_once(path, &[], &["SET old 1", "SAVE"]);
    let saved = fs::read(path.join("dump.rdb")).unwrap();
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert!(Service::open_in(path, ConfigSources::default(), &[("port", &port)]).is_err());
    fs::write(path.join("dump.rdb"), saved).unwrap();
    assert_eq!(run_server_once(path, &[], &[]), "old");
    assert!(earlier_stores(path).is_empty() && !path.join("redis-originals").exists());
}

#[test]
fn a_restored_store_is_not_replaced_by_the_file_of_its_predecessor() {
    let restored = directory_with_fixtures(&[]);
    run_server_once(restored.path(), &[], &["SET restored 1", "SAVE"]);
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    run_server_once(path, &[], &["SAVE"]);
    fs::remove_dir_all(path.join("segments")).unwrap();
    fs::rename(restored.path().join("segments"), path.join("segments")).unwrap();
    assert_refused(path, ConfigSources::default(), &[], "diverged");
}

#[test]
fn a_restored_store_continues_only_beside_an_earlier_file_of_its_own() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let file = directory.path().join("dump.rdb");
    run_server_once(path, &[], &["SET a 1"]);
    let earlier = fs::read(&file).unwrap();
    run_server_once(path, &[], &["SET b 1", "BGSAVE TO backups/noon", "SET c 1"]);
    fs::remove_dir_all(path.join("segments")).unwrap();
    fs::rename(path.join("backups/noon/segments"), path.join("segments")).unwrap();
    assert_refused(path, redis_config_sources(), &[], "diverged");
    fs::write(&file, earlier).unwrap();
    assert_eq!(run_server_once(path, &[], &[]), "a b");
}

#[test]
fn a_save_preserves_each_foreign_file_that_it_replaces() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let service = Service::start_in(path).unwrap();
    let put = [backup(), b"REDIS0010".to_vec()];
    for file in &put {
        fs::write(path.join("dump.rdb"), file).unwrap();
        redis::pipe().cmd("SAVE").cmd("SAVE").exec(&mut connect_when_loaded(&service)).unwrap();
    }
    assert_eq!(Vec::from_iter(files(&path.join("redis-originals")).into_values()), put);
}

#[test]
fn servers_that_use_one_directory_in_turn_each_keep_their_own_data() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let servers: [(&str, &[&[&str]]); 4] = [
        ("a", &[&["dbfilename", "a.rdb"], &["appendonly", "yes"]]),
        ("b", &[&["dbfilename", "b.rdb"]]),
        ("c", &[&["dbfilename", "c.rdb"], &["save", ""]]),
        ("d", &[&["dbfilename", "d.rdb"], &["appendonly", "yes"], &["appendfilename", "d.aof"]]),
    ];
    for (key, options) in servers {
        assert_eq!(run_server_once(path, options, &[&format!("SET {key} 1")]), "", "{key}");
    }
    for (key, options) in servers {
        assert_eq!(run_server_once(path, options, &[&format!("SET {key}2 1"), NOSAVE]), key);
    }
    for (key, options) in servers {
        assert_eq!(run_server_once(path, options, &[]), format!("{key} {key}2"));
    }
    assert!(earlier_stores(path).is_empty() && !path.join("redis-originals").exists());
}

#[test]
fn a_renamed_file_of_a_third_server_says_nothing_about_the_owner_of_a_store() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let named = |name, lines: &[&str]| run_server_once(path, &[&["dbfilename", name]], lines);
    run_server_once(path, APPENDONLY_YES, &["SET a 1"]);
    named("b.rdb", &["SET b 1", NOSAVE]);
    named("c.rdb", &["SET c 1", NOSAVE]);
    // Renumber the base file. This simulates two AOF rewrites of the same data within one second.
    let base = |number| path.join(format!("appendonlydir/appendonly.aof.{number}.base.rdb"));
    fs::rename(base(1), base(2)).unwrap();
    assert_eq!(["b.rdb", "new.rdb", "c.rdb"].map(|name| named(name, &[])), ["b", "", "c"]);
}

#[test]
fn a_second_server_does_not_move_the_store_of_a_running_one() {
    let directory = directory_with_fixtures(&[]);
    let _running = Service::start_with_redis_options(directory.path(), &[]);
    assert!(
        Service::open_in(directory.path(), redis_config_sources(), &[("dbfilename", "b.rdb")])
            .is_err()
    );
    assert!(directory.path().join("segments/manifest").exists());
}

#[test]
fn each_step_of_a_change_of_servers_can_be_interrupted() {
    let a: &[&[&str]] = &[&["dbfilename", "a.rdb"]];
    let b: &[&[&str]] = &[];
    let steps = [
        ("segments", "segments-waiting-2"),
        ("handed-over-to-redis", "segments-waiting-2/handed-over-to-redis"),
        ("segments-waiting-1/handed-over-to-redis", "handed-over-to-redis"),
        ("segments-waiting-1", "segments"),
    ];
    for done in 0..=steps.len() {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        run_server_once(path, a, &["SET a 1"]);
        run_server_once(path, b, &["SET b 1"]);
        for (from, to) in &steps[..done] {
            fs::rename(path.join(from), path.join(to)).unwrap();
        }
        assert_eq!([b, a].map(|options| run_server_once(path, options, &[])), ["b", "a"], "{done}");
        assert!(!path.join("redis-originals").exists(), "a store was loaded again: {done}");
    }
}

#[test]
fn a_new_name_for_the_rdb_file_keeps_the_data_or_is_refused() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let protected: &[&[&str]] = &[&["enable-protected-configs", "yes"]];
    run_server_once(path, protected, &["SET a 1", "CONFIG SET dbfilename a.rdb", NOSAVE]);
    let named = |name, lines: &[&str]| run_server_once(path, &[&["dbfilename", name]], lines);
    assert_eq!(named("a.rdb", &["SAVE", "SET b 1", NOSAVE]), "a");
    fs::rename(path.join("a.rdb"), path.join("b.rdb")).unwrap();
    assert_eq!(named("b.rdb", &[]), "a b");
    assert_refused(
        path,
        ConfigSources::default(),
        &[("dbfilename", "c.rdb")],
        "`dbfilename b.rdb`",
    );
}

#[test]
fn append_only_files_that_are_renamed_after_a_crash_keep_their_store() {
    let crashed = directory_with_fixtures(&[]);
    let directory = directory_with_fixtures(&[]);
    run_server_once(directory.path(), APPENDONLY_YES, &["SET a 1"]);
    let service = Service::start_with_redis_options(directory.path(), APPENDONLY_YES);
    redis::pipe().set("b", 1).exec(&mut connect_when_loaded(&service)).unwrap();
    let path = crashed.path();
    copy_directory(directory.path(), path);
    fs::rename(path.join("appendonlydir"), path.join("renamed")).unwrap();
    assert_eq!(
        run_server_once(path, &[&["appendonly", "yes"], &["appenddirname", "renamed"]], &[]),
        "a b"
    );
}

#[test]
fn a_store_from_before_the_list_of_known_files_continues_or_goes_back() {
    for (last, keys) in [(NOSAVE, "a b"), ("SAVE", "a")] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        run_server_once(path, &[], &["SET a 1"]);
        let earlier = fs::read(path.join("dump.rdb")).unwrap();
        run_server_once(path, &[], &["SET b 1", last]);
        fs::remove_file(path.join("segments/known-files")).unwrap();
        fs::write(path.join("redis-files-seen"), "").unwrap();
        fs::write(path.join("dump.rdb"), earlier).unwrap();
        assert_eq!(run_server_once(path, &[], &[]), keys);
    }
}

#[test]
fn the_empty_key_is_saved_and_loaded() {
    let source = directory_with_fixtures(&[]);
    let target = directory_with_fixtures(&[]);
    run_server_once(source.path(), &[], &["MSET  1 other 2", "SAVE"]);
    fs::copy(source.path().join("dump.rdb"), target.path().join("dump.rdb")).unwrap();
    assert_eq!(run_server_once(target.path(), &[], &[]), " other");
}

#[test]
fn a_node_with_other_names_does_not_displace_the_store() {
    let directory = directory_with_fixtures(&[]);
    run_server_once(directory.path(), &[], &["SET a 1"]);
    let node = [("cluster", "yes"), ("appendonly", "no"), ("dbfilename", "other.rdb")];
    assert_refused(directory.path(), ConfigSources::default(), &node, "dbfilename dump.rdb");
}
