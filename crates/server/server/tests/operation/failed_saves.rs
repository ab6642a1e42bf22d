//! Tests that a required save either succeeds or fails visibly, and never leaves an outdated
//! `dump.rdb` behind.

use std::fs;
use std::path::Path;

use aryavarth_testkit::{Connection, TestServer, eventually};
use redis::Commands;

use super::admin::get;
use super::redis_data_files::{DUMP, connect_when_loaded, directory_with_fixtures, fixture};
use super::restored_rdb_files::{redis_config_sources, run_server_once};
use super::saving::{file_contains, info_field, read_preserved_original};
use super::service::Service;
use crate::small_disk::SmallDisk;

/// Makes saves fail by creating a directory with the name of their temporary file.
fn block_saves(path: &Path) {
    fs::create_dir(path.join("dump.rdb.tmp")).unwrap();
}

fn allow_saves(path: &Path) {
    fs::remove_dir(path.join("dump.rdb.tmp")).unwrap();
}

#[track_caller]
fn assert_set_aside(path: &Path) {
    assert!(!path.join("dump.rdb").exists(), "the outdated file still has its name");
    assert!(path.join("dump.rdb.outdated").is_file());
}

#[test]
fn each_kind_of_failed_save_is_reported_and_sets_the_file_aside() {
    for lines in [
        &["SAVE"][..],
        &["BGSAVE"],
        &["FLUSHALL"],
        &["MULTI", "FLUSHALL", "EXEC"],
        &["CONFIG|SET|save|1 1"],
    ] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let service = Service::start_with_redis_options(path, &[]);
        let mut client = connect_when_loaded(&service);
        redis::pipe().set("old", 1).cmd("SAVE").set("new", 1).exec(&mut client).unwrap();
        assert!(get(&service, "/metrics").1.contains("\naryavarth_save_failed 0\n"));
        block_saves(path);
        for line in lines {
            let reply = redis::Cmd::new().arg(Vec::from_iter(line.split('|'))).exec(&mut client);
            assert_eq!(reply.is_err(), *line == "SAVE", "{line}");
        }
        eventually("the save fails", || info_field(&mut client, "rdb_last_bgsave_status") == "err");
        assert_set_aside(path);
        assert!(info_field(&mut client, "aryavarth_save_problem").contains("dump.rdb.outdated"));
        let metrics = get(&service, "/metrics").1;
        assert!(metrics.contains("\naryavarth_save_failed 1\n"), "{lines:?}");
        assert!(metrics.contains("\nredis_rdb_last_bgsave_status 0\n"), "{lines:?}");
        assert!(get(&service, "/status").1.contains("save failing: "), "{lines:?}");
        assert_eq!(get(&service, "/readyz").0, 200);
        let () = client.set("later", 1).unwrap();
        assert!(service.stop().unwrap_err().to_string().contains("were not saved"), "{lines:?}");

        allow_saves(path);
        assert!(run_server_once(path, &[], &[]).contains("later"), "{lines:?}");
        assert!(
            file_contains(&path.join("dump.rdb"), "later")
                && !path.join("dump.rdb.outdated").exists()
        );
    }
}

#[test]
fn startup_after_a_failed_shutdown_serves_the_store_and_saves_immediately() {
    for is_list_outdated in [false, true] {
        let directory = directory_with_fixtures(DUMP);
        let path = directory.path();
        let start = || TestServer::new().set("dir", path.display()).start();
        let server = start();
        eventually("the load", || {
            !server.client().query(&["SET", "new", "1"]).unwrap().has_error()
        });
        let list = path.join("segments/known-files");
        let known = fs::read(&list).unwrap();
        block_saves(path);
        assert_eq!(server.terminate(), Some(6));
        assert_set_aside(path);
        if is_list_outdated {
            // Restore the old `known-files` list, as if the volume had been too full to update it.
            fs::write(&list, known).unwrap();
        }
        let service = Service::start_with_redis_options(path, &[]);
        assert_eq!(info_field(&mut connect_when_loaded(&service), "rdb_last_bgsave_status"), "err");
        service.stop().unwrap_err();

        allow_saves(path);
        let server = start();
        eventually("a save", || server.client().info_field("rdb_last_bgsave_status") == "ok");
        assert!(
            file_contains(&path.join("dump.rdb"), "new")
                && !path.join("dump.rdb.outdated").exists()
        );
        assert_eq!(
            read_preserved_original(path, "dump.rdb"),
            fs::read(fixture("dump.rdb")).unwrap()
        );
    }
}

#[test]
fn a_backup_that_appears_after_a_failed_save_is_loaded_only_if_the_operator_confirms_it() {
    for (removed, keys) in [("dump.rdb", "a b"), ("dump.rdb.outdated", "a")] {
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        run_server_once(path, &[], &["SET a 1"]);
        let backup = fs::read(path.join("dump.rdb")).unwrap();
        let service = Service::start_with_redis_options(path, &[]);
        let () = connect_when_loaded(&service).set("b", 1).unwrap();
        block_saves(path);
        service.stop().unwrap_err();
        allow_saves(path);
        fs::write(path.join("dump.rdb"), backup).unwrap();
        let refusal = Service::start_in(path).err().unwrap().to_string();
        assert!(refusal.contains("the last save did not succeed"), "{refusal}");
        fs::remove_file(path.join(removed)).unwrap();
        assert_eq!(run_server_once(path, &[], &[]), keys);
    }
}

#[test]
fn a_seed_after_a_failed_save_replaces_the_data_only_if_the_operator_confirms() {
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path();
    let copy_seed = || fs::copy(fixture("dump.rdb"), path.join("dump.rdb")).unwrap();
    run_server_once(path, &[], &["SET own 1"]);
    copy_seed();
    let service = Service::start_with_redis_options(path, &[]);
    let () = connect_when_loaded(&service).set("own", 2).unwrap();
    block_saves(path);
    assert!(service.stop().unwrap_err().to_string().contains("start the server again"));
    allow_saves(path);
    copy_seed();
    let refusal = Service::open_in(path, redis_config_sources(), &[]).err().unwrap().to_string();
    for part in ["MiB free", "rm -r '"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    // `keep-replaced-data no` must not be taken as permission to replace the data. A script may
    // have copied the initial RDB file into the directory merely because `dump.rdb` was missing.
    let setting = [("keep-replaced-data", "no")];
    let refusal =
        Service::open_in(path, redis_config_sources(), &setting).err().unwrap().to_string();
    assert!(refusal.contains("segments to another directory"), "{refusal}");
    fs::remove_dir_all(path.join("segments")).unwrap();
    let keys = run_server_once(path, &[], &[]);
    assert!(keys.contains("string") && !keys.contains("own"), "{keys}");
}

#[test]
fn a_failed_save_leaves_a_file_that_is_current_or_the_only_copy() {
    let keeps_nothing: &[&[&str]] = &[&["save", ""], &["appendonly", "no"]];
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path();
    let service = Service::start_with_redis_options(path, keeps_nothing);
    fs::create_dir(path.join(format!(
        "dump.rdb.{}.tmp",
        info_field(&mut connect_when_loaded(&service), "run_id")
    )))
    .unwrap();
    redis::pipe().set("new", 1).cmd("SAVE").exec(&mut connect_when_loaded(&service)).unwrap_err();
    service.stop().unwrap();

    block_saves(path);
    let service = Service::start_with_redis_options(path, &[&["save", ""]]);
    redis::cmd("SAVE").exec(&mut connect_when_loaded(&service)).unwrap_err();
    service.stop().unwrap();
    assert_eq!(fs::read(path.join("dump.rdb")).unwrap(), fs::read(fixture("dump.rdb")).unwrap());
}

#[test]
fn a_server_that_is_told_to_write_after_a_failed_save_does_so_and_keeps_the_writes() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let option = ["stop-writes-on-bgsave-error", "no"];
    let service = Service::start_with_redis_options(path, &[&option]);
    let mut client = connect_when_loaded(&service);
    block_saves(path);
    redis::cmd("SAVE").exec(&mut client).unwrap_err();
    redis::pipe().cmd("CONFIG").arg("SET").arg(&option).set("later", 1).exec(&mut client).unwrap();
    service.stop().unwrap_err();
    allow_saves(path);
    assert_eq!(run_server_once(path, &[&option], &[]), "later");
}

#[test]
fn a_forced_shutdown_reports_its_failed_save() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_in(directory.path()).unwrap();
    block_saves(directory.path());
    redis::cmd("SHUTDOWN")
        .arg(&["SAVE", "FORCE"])
        .exec(&mut connect_when_loaded(&service))
        .unwrap_err();
    service.stop().unwrap_err();
}

#[test]
fn the_file_has_all_acknowledged_writes_when_shutdown_returns() {
    for request in [&["SHUTDOWN"][..], &["SHUTDOWN", "SAVE"]] {
        let mut server = TestServer::new().set("save", "3600 1").start();
        let mut writer = server.client();
        let mut client = server.client();
        client.call(&[b"SAVE"]);
        writer.call(&[b"SET", b"key", b"write-0"]);
        let writes = std::thread::spawn(move || {
            let is_acknowledged = |number: &u64| {
                let reply = writer.query(&["SET", "key", &format!("write-{number}")]);
                reply.is_ok_and(|reply| !reply.has_error())
            };
            (1..u64::MAX).take_while(is_acknowledged).last().unwrap_or(0)
        });
        client.query(request).unwrap_err();
        let saved = fs::read(server.store_path().join("dump.rdb")).unwrap();
        let saved = String::from_utf8_lossy(&saved);
        let last = writes.join().unwrap();
        assert!([last, last + 1].iter().any(|it| saved.contains(&format!("write-{it}"))));
        assert_eq!(server.await_exit(), Some(0));
    }
}

#[test]
fn a_replica_saves_the_data_that_has_replaced_its_own() {
    let primary = Service::start(&[]);
    let () = connect_when_loaded(&primary).set("of-the-primary", 1).unwrap();
    let directory = directory_with_fixtures(&[]);
    let replica = Service::start_with_redis_options(directory.path(), &[]);
    let mut pipeline = redis::pipe();
    pipeline.set("own", 1).cmd("SAVE").cmd("REPLICAOF").arg("127.0.0.1").arg(primary.port);
    pipeline.exec(&mut connect_when_loaded(&replica)).unwrap();
    eventually("a save", || file_contains(&directory.path().join("dump.rdb"), "of-the-primary"));
}

/// Writes the given number of megabytes of incompressible data, as keys of 100 kB each.
pub fn write_megabytes(client: &mut Connection, prefix: &str, megabytes: usize) {
    let mut state = 1_u64;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    let value: Vec<u8> = (0..100_000).map(next).collect();
    for number in 0..10 * megabytes {
        client.call(&[b"SET", format!("{prefix}:{number}").as_bytes(), &value]);
    }
}

#[test]
#[ignore = "needs root"]
fn saves_continue_while_the_volume_has_room_for_one_file_and_never_fill_it() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let _disk = SmallDisk::mount(path, 100);
    let server = TestServer::new().set("dir", path.display()).set("save", "3600 1").start();
    let mut client = server.client();
    write_megabytes(&mut client, "first", 38);
    for key in ["round-1", "round-2", "round-3"] {
        client.call(&[b"SET", key.as_bytes(), b"1"]);
        client.call(&[b"SAVE"]);
        assert!(file_contains(&path.join("dump.rdb"), key));
    }
    write_megabytes(&mut client, "second", 14);
    assert!(client.query(&["SAVE"]).unwrap().has_error());
    assert_set_aside(path);
    write_megabytes(&mut client, "third", 1);
    assert_eq!(server.terminate(), Some(6));
}

#[test]
#[ignore = "needs root"]
fn no_copy_looks_current_after_another_program_has_filled_the_volume() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let disk = SmallDisk::mount(path, 64);
    let service = Service::start_with_redis_options(path, &[&["appendonly", "yes"]]);
    let mut connection = connect_when_loaded(&service);
    redis::pipe().cmd("SAVE").cmd("BGREWRITEAOF").exec(&mut connection).unwrap();
    eventually("the rewrite", || info_field(&mut connection, "aof_rewrite_in_progress") == "0");
    // Write a large value, because a tiny RDB file could fit into the few blocks that are freed
    // during shutdown.
    let () = connection.set("new", "x".repeat(2 << 20)).unwrap();
    disk.fill();
    service.stop().unwrap_err();
    assert_set_aside(path);
    assert!(file_contains(&path.join("appendonlydir/appendonly.aof.manifest"), "OUTDATED"));
    disk.remove_ballast();
    assert_eq!(run_server_once(path, &[&["appendonly", "yes"]], &[]), "new");
}

#[test]
#[ignore = "needs root"]
fn a_seed_that_does_not_fit_beside_the_kept_stores_is_refused_before_its_load() {
    let source = TestServer::new().start();
    write_megabytes(&mut source.client(), "key", 10);
    source.client().call(&[b"SAVE"]);
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let _disk = SmallDisk::mount(path, 38);
    let copy_seed =
        || fs::copy(source.store_path().join("dump.rdb"), path.join("dump.rdb")).unwrap();
    for _ in 0..2 {
        copy_seed();
        run_server_once(path, &[], &["SET own 1", "SHUTDOWN NOSAVE"]);
    }
    copy_seed();
    let refusal = Service::open_in(path, redis_config_sources(), &[]).err().unwrap().to_string();
    assert!(refusal.contains("needs at least") && refusal.contains("rm -r '"), "{refusal}");
}

#[test]
#[ignore = "needs root"]
fn the_first_load_warns_of_a_volume_that_is_too_small_and_its_advice_works() {
    let source = TestServer::new().start();
    write_megabytes(&mut source.client(), "key", 37);
    source.client().call(&[b"SAVE"]);
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let _disk = SmallDisk::mount(path, 100);
    for keeps in ["yes", "no"] {
        fs::copy(source.store_path().join("dump.rdb"), path.join("dump.rdb")).unwrap();
        let server = TestServer::new().set("dir", path.display()).set("save", "");
        let server = server.set("keep-replaced-data", keeps).start();
        let mut client = server.client();
        eventually("the load", || !client.query(&["SET", "new", "1"]).unwrap().has_error());
        assert_eq!(client.query(&["SAVE"]).unwrap().has_error(), keeps == "yes");
        let is_warned = || server.log().text().contains("volume is too small to save");
        eventually("a warning only if the save fails", || is_warned() == (keeps == "yes"));
        server.kill();
        if keeps == "yes" {
            fs::remove_dir_all(path.join("segments")).unwrap();
            fs::remove_file(path.join("dump.rdb.outdated")).unwrap();
        }
    }
}
