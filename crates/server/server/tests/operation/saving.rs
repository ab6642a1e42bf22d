//! Tests the `save` option, and the files that allow a Redis to take over in the server's
//! directory.

use std::fs;
use std::path::Path;

use aryavarth_testkit::eventually;
use redis::{Commands, Connection};

use super::redis_data_files::{
    APPEND_ONLY, DUMP, connect_when_loaded, directory_with_fixtures, fixture,
};
use super::service::Service;

const MANIFEST: &str = APPEND_ONLY[0];

pub fn info_field(client: &mut Connection, name: &str) -> String {
    let page: String = redis::cmd("INFO").query(client).unwrap();
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap().to_owned()
}

pub fn file_contains(file: &Path, text: &str) -> bool {
    fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

/// Returns the preserved original of a Redis file that the server has since replaced.
pub fn read_preserved_original(directory: &Path, name: &str) -> Vec<u8> {
    let folders = fs::read_dir(directory.join("redis-originals")).unwrap();
    folders.into_iter().find_map(|it| fs::read(it.unwrap().path().join(name)).ok()).unwrap()
}

#[test]
fn a_save_point_writes_the_rdb_file_and_flushall_empties_it() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_with_redis_options(directory.path(), &[&["save", "1", "2"]]);
    let mut client = connect_when_loaded(&service);
    let file = directory.path().join("dump.rdb");
    let started = info_field(&mut client, "rdb_last_save_time");
    let () = client.set("first", 1).unwrap();
    assert_eq!(info_field(&mut client, "rdb_changes_since_last_save"), "1");
    let () = client.set("second", 2).unwrap();
    eventually("the point is reached", || info_field(&mut client, "rdb_saves") == "1");
    assert!(file_contains(&file, "REDIS0010") && file_contains(&file, "second"));
    assert_eq!(info_field(&mut client, "rdb_changes_since_last_save"), "0");
    assert!(redis::cmd("LASTSAVE").query::<u64>(&mut client).unwrap() > started.parse().unwrap());
    redis::cmd("SWAPDB").arg(&[0, 1]).exec(&mut client).unwrap();
    assert_ne!(info_field(&mut client, "rdb_changes_since_last_save"), "0");
    redis::cmd("FLUSHALL").exec(&mut client).unwrap();
    assert!(file_contains(&file, "REDIS0010") && !file_contains(&file, "second"));
}

#[test]
fn backup_rounds_do_not_count_as_unsaved_changes() {
    let backups = directory_with_fixtures(&[]);
    let directory = directory_with_fixtures(&[]);
    let url = format!("file://{}", backups.path().display());
    let options: [&[&str]; 3] =
        [&["save", "9000", "1"], &["backup-to", &url], &["backup-lag", "500ms"]];
    let service = Service::start_with_redis_options(directory.path(), &options);
    let mut client = connect_when_loaded(&service);
    let store = service.server().data.store_for_tests();
    eventually("rounds pass without a change", || {
        redis::cmd("SAVE").exec(&mut client).unwrap();
        let saved = store.last_version();
        eventually("some rounds", || store.last_version().0 >= saved.0 + 8);
        info_field(&mut client, "rdb_changes_since_last_save") == "0"
    });
    let () = client.set("key", 1).unwrap();
    let written = store.last_version();
    eventually("two rounds", || store.last_version().0 >= written.0 + 2);
    assert_ne!(info_field(&mut client, "rdb_changes_since_last_save"), "0");
}

#[test]
fn a_redis_can_continue_after_save_and_rounds_of_a_backup() {
    let backups = directory_with_fixtures(&[]);
    let directory = directory_with_fixtures(&[]);
    let url = format!("file://{}", backups.path().display());
    let options: [&[&str]; 2] = [&["backup-to", &url], &["backup-lag", "500ms"]];
    let service = Service::start_with_redis_options(directory.path(), &options);
    let mut client = connect_when_loaded(&service);
    let store = service.server().data.store_for_tests();
    eventually("rounds pass without a change", || {
        redis::cmd("SAVE").exec(&mut client).unwrap();
        let saved = store.last_version();
        eventually("a round", || store.last_version() > saved);
        info_field(&mut client, "rdb_changes_since_last_save") == "0"
    });
    service.stop().unwrap();
    assert!(directory.path().join(aryavarth_diagnostics::known_files::HANDOVER_MARKER).exists());
}

#[test]
fn a_redis_can_continue_after_save_and_a_sweep() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_with_redis_options(directory.path(), &[]);
    let mut client = connect_when_loaded(&service);
    let elements = service.server().data.databases().elements_keyspace();
    eventually("SAVE comes before the sweep", || {
        let () = client.rpush("list", vec!["x".repeat(9000); 2]).unwrap();
        redis::pipe().del("list").cmd("SAVE").exec(&mut client).unwrap();
        !elements.is_empty()
    });
    eventually("the sweep", || elements.is_empty());
    service.stop().unwrap();
    assert!(directory.path().join(aryavarth_diagnostics::known_files::HANDOVER_MARKER).exists());
}

#[test]
fn a_failed_save_is_visible() {
    let directory = directory_with_fixtures(&[]);
    fs::create_dir(directory.path().join("dump.rdb.tmp")).unwrap();
    let service = Service::start_with_redis_options(directory.path(), &[&["save", "1", "1"]]);
    let mut client = connect_when_loaded(&service);
    let () = client.set("key", 1).unwrap();
    eventually("the save fails", || info_field(&mut client, "rdb_last_bgsave_status") == "err");
    assert_eq!(info_field(&mut client, "rdb_changes_since_last_save"), "1");
    assert!(service.stop().unwrap_err().to_string().contains("the store has all data"));
}

#[test]
fn an_rdb_file_that_was_there_stays_fresh() {
    let directory = directory_with_fixtures(DUMP);
    let file = directory.path().join("dump.rdb");
    let service = Service::start_in(directory.path()).unwrap();
    let () = connect_when_loaded(&service).set("after-the-move", 1).unwrap();
    service.stop().unwrap();
    assert!(file_contains(&file, "after-the-move"));
    assert_eq!(
        read_preserved_original(directory.path(), "dump.rdb"),
        fs::read(fixture("dump.rdb")).unwrap()
    );

    let service = Service::start_in(directory.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    assert_eq!(info_field(&mut connection, "rdb_changes_since_last_save"), "0");
    let () = connection.set("unsaved", 1).unwrap();
    redis::cmd("SHUTDOWN").arg("NOSAVE").exec(&mut connection).unwrap_err();
    service.stop().unwrap();
    assert!(!file_contains(&file, "unsaved"));

    let service = Service::start_with_redis_options(directory.path(), &[&["save", ""]]);
    assert_eq!(info_field(&mut connect_when_loaded(&service), "rdb_changes_since_last_save"), "1");
    service.stop().unwrap();
    assert!(!file_contains(&file, "unsaved"));
}

#[test]
fn append_only_files_are_either_current_or_unloadable() {
    let directory = directory_with_fixtures(APPEND_ONLY);
    let path = directory.path();
    let start = || Service::start_with_redis_options(directory.path(), &[&["appendonly", "yes"]]);
    for (number, key) in [(3, "first-run"), (4, "second-run")] {
        let service = start();
        let () = connect_when_loaded(&service).set(key, 1).unwrap();
        assert!(file_contains(&path.join(MANIFEST), "OUTDATED"));
        service.stop().unwrap();
        let base = format!("appendonly.aof.{number}.base.rdb");
        assert!(
            !file_contains(&path.join(MANIFEST), "OUTDATED")
                && file_contains(&path.join(MANIFEST), &base)
        );
        assert!(file_contains(&path.join("appendonlydir").join(base), key));
        assert_eq!(fs::read_dir(path.join("appendonlydir")).unwrap().count(), 3);
    }
    for name in APPEND_ONLY {
        assert_eq!(read_preserved_original(path, name), fs::read(fixture(name)).unwrap(), "{name}");
    }
    // Start without `appendonly yes`. As in Redis, that setting would keep the append-only files up
    // to date even with `NOSAVE`.
    let service = Service::start_in(path).unwrap();
    redis::cmd("SHUTDOWN").arg("NOSAVE").exec(&mut connect_when_loaded(&service)).unwrap_err();
    service.stop().unwrap();
    assert!(file_contains(&path.join(MANIFEST), "OUTDATED"));
}

#[test]
fn what_a_redis_has_written_in_between_is_loaded() {
    let directory = directory_with_fixtures(APPEND_ONLY);
    let service = Service::start_in(directory.path()).unwrap();
    let () = connect_when_loaded(&service).set("here", 1).unwrap();
    service.stop().unwrap();
    let log = directory.path().join("appendonlydir/appendonly.aof.3.incr.aof");
    fs::write(log, "*3\r\n$3\r\nSET\r\n$5\r\nthere\r\n$1\r\n2\r\n").unwrap();
    let service = Service::start_with_redis_options(directory.path(), &[&["appendonly", "yes"]]);
    assert_eq!(
        connect_when_loaded(&service).mget::<_, (u8, u8)>(&["here", "there"]).unwrap(),
        (1, 2)
    );
}

#[test]
fn a_sharded_cluster_refuses_save_and_the_files_of_a_redis() {
    use aryavarth_settings::{Config, ConfigSources, RedisArguments};
    let directory = directory_with_fixtures(DUMP);
    let flags = [("cluster", "yes"), ("dir", directory.path().to_str().unwrap())];
    let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let mut sources = ConfigSources { flags, ..ConfigSources::default() };
    let error = aryavarth_server::start(Config::load(&sources).unwrap(), &sources).err().unwrap();
    assert!(error.to_string().contains("has the data of a Redis"), "{error}");
    let options = vec![["save", "60", "1"].map(String::from).to_vec()];
    sources.redis = Some(RedisArguments { options, ..RedisArguments::default() });
    assert!(Config::load(&sources).err().unwrap().to_string().contains("writes no RDB file"));
}
