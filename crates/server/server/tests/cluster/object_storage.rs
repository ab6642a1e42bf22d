//! Tests `backup-to`, `aryavarth backups` and `aryavarth restore URL`, using a local directory as
//! the object storage.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aryavarth_backup::Timestamp;
use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset, eventually};
use tempfile::TempDir;

use crate::replicated::{assert_replies, connect, leader_and_followers, reply_text, run_command};

struct Bucket {
    directory: TempDir,
    url: &'static str,
}

impl Bucket {
    fn new() -> Bucket {
        let directory = tempfile::tempdir().unwrap();
        Bucket { url: format!("file://{}", directory.path().display()).leak(), directory }
    }

    fn settings(&self, others: &[&'static str]) -> &'static [&'static str] {
        [&["--backup-to", self.url, "--backup-lag", "600ms"], others].concat().leak()
    }

    /// Picks a timestamp later than all writes so far, waits until the backup can be restored to
    /// it, and returns it.
    fn await_restore_point(&self) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let moment = Timestamp(now.as_millis() as u64 + 50).to_string();
        eventually("the backup does not reach the moment", || {
            std::thread::sleep(Duration::from_millis(100));
            self.end().is_some_and(|end| end >= moment)
        });
        moment
    }

    /// Returns the backup histories in the bucket, least recently written first.
    fn histories(&self) -> Vec<serde_json::Value> {
        let words = ["--json", "backups", self.url, "--list-only"];
        let listed = Command::new(crate::program()).args(words).output().unwrap();
        let lines = str::from_utf8(&listed.stdout).unwrap().lines();
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn end(&self) -> Option<String> {
        Some(self.histories().last()?["restorable"].as_array()?.last()?["to"].as_str()?.to_owned())
    }

    /// Resolves a relative path against the directory of the bucket's only backup history.
    fn path(&self, inside: &str) -> std::path::PathBuf {
        let history = self.directory.path().read_dir().unwrap().next();
        history.map_or(self.directory.path().to_owned(), |it| it.unwrap().path()).join(inside)
    }

    /// Restores the backup into the given directory, and returns the command's exit code and
    /// output.
    fn restore(&self, to: &Path, options: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(crate::program());
        let ended = command
            .arg("--dir")
            .arg(to)
            .args(["restore", self.url])
            .args(options)
            .output()
            .unwrap();
        (ended.status.code(), String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap())
    }

    /// Restores the backup, starts a server on the restored store, and calls `check` with a
    /// connection to it.
    fn inspect(&self, options: &[&str], check: impl FnOnce(&mut Connection)) {
        let site = TestCluster::new_unstarted(1, None);
        let (code, said) = self.restore(&site.store_path(0), options);
        assert_eq!(code, Some(0), "{said}");
        let _server = site.start_standalone(0, &[]);
        check(&mut connect(&site, 0));
    }
}

#[test]
fn writes_during_the_rounds_of_a_backup_leave_no_gap() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    let end = SystemTime::now() + Duration::from_secs(3);
    std::thread::scope(|scope| {
        for mut client in [(); 4].map(|()| connect(&site, 0)) {
            scope.spawn(move || {
                while SystemTime::now() < end {
                    assert_replies(&mut client, &[("SET key 1", "OK")]);
                }
            });
        }
    });
    bucket.await_restore_point();
    let spans = &bucket.histories()[0]["restorable"];
    assert_eq!(spans.as_array().unwrap().len(), 1, "{spans}");
}

#[test]
fn a_backup_to_a_path_is_restorable_without_waiting_for_the_next_upload() {
    let bucket = Bucket::new();
    let path = bucket.url.strip_prefix("file://").unwrap();
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, &["--backup-to", path, "--backup-lag", "30m"]);
    eventually("the log does not reach the full backup", || bucket.end().is_some());
    let reply = run_command(&mut connect(&site, 0), &format!("BGSAVE TO {path}/copy"));
    assert!(reply.contains("a setting uses this path"), "{reply}");
}

/// Calls `persists` with increasing TTLs, in milliseconds, until it manages to remove the TTL
/// before it expires. Returns the TTL that succeeded.
fn persist_in_time(mut persists: impl FnMut(u64) -> bool) -> u64 {
    [1500, 6000, 24_000].into_iter().find(|ttl| persists(*ttl)).expect("no deadline is removed")
}

#[test]
fn fields_of_hashes_are_restored_with_their_deadlines() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    let mut client = connect(&site, 0);
    let many: String = (0..2000).map(|field| format!(" field-{field} value")).collect();
    let mut longest = 0;
    for (key, others) in [("small", ""), ("large", &many[..])] {
        // These field TTLs will already have expired by the time the restore replays the log.
        let ttl = persist_in_time(|ttl| {
            run_command(&mut client, &format!("HSET {key} a 1 b 1 c 1 d 1 e 1 brief 1{others}"));
            assert_replies(
                &mut client,
                &[(&format!("HPEXPIRE {key} {ttl} FIELDS 2 d brief"), "[1 1]")],
            );
            run_command(&mut client, &format!("HPERSIST {key} FIELDS 1 d")) == "[1]"
        });
        longest = ttl.max(longest);
        let lines = [
            "HEXPIRE KEY 1000 FIELDS 3 a b c",
            "HINCRBY KEY a 1",
            "HSET KEY b 2",
            "HSETEX KEY EX 2000 FIELDS 1 e 2",
            "COPY KEY KEY:copy",
            "RENAME KEY KEY:moved",
        ];
        for line in lines {
            assert!(
                !run_command(&mut client, &line.replace("KEY", key)).starts_with("ERR"),
                "{line}"
            );
        }
    }
    bucket.await_restore_point();
    std::thread::sleep(Duration::from_millis(longest));
    bucket.inspect(&[], |it| {
        for key in ["small:moved", "small:copy", "large:moved", "large:copy"] {
            let left = run_command(it, &format!("HTTL {key} FIELDS 6 a b c d e brief"));
            let left = left.trim_matches(['[', ']']).split(' ').map(|it| it.parse().unwrap());
            let rounded =
                |seconds: i64| if seconds < 0 { seconds } else { (seconds + 500) / 1000 * 1000 };
            assert_eq!(
                left.map(rounded).collect::<Vec<_>>(),
                [1000, -1, 1000, -1, 2000, -2],
                "{key}"
            );
        }
    });
}

#[test]
fn a_single_server_is_restored_to_a_time_a_position_and_a_prefix() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    let server = site.start_standalone(0, &[]);
    let mut client = connect(&site, 0);
    let items: Vec<String> = (0..5000).map(|item| format!("item-{item}")).collect();
    assert_replies(
        &mut client,
        &[(&format!("RPUSH a:list {}", items.join(" ")), "5000"), ("HSET a:hash f 1", "1")],
    );
    assert_replies(&mut client, &[("XADD stream 1-1 f v", "1-1"), ("SET timed 1 EX 1000", "OK")]);
    assert_replies(
        &mut client,
        &[("HSET fields f 1 g 2", "2"), ("HEXPIRE fields 1000 FIELDS 1 f", "[1]")],
    );
    client.query(&["FUNCTION", "LOAD", library]).unwrap();
    drop(server);
    let server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    let mut client = connect(&site, 0);
    assert_replies(
        &mut client,
        &[("LPOP a:list", "item-0"), ("HINCRBY a:hash f 2", "3"), ("SET b 1", "OK")],
    );
    assert_replies(&mut client, &[("RENAME b a:moved", "OK"), ("XADD stream 2-1 f v", "2-1")]);
    // The key's original TTL will already have expired by the time the restore replays the log.
    let ttl = persist_in_time(|ttl| {
        assert_replies(&mut client, &[(&format!("SET saved 1 PX {ttl}"), "OK")]);
        run_command(&mut client, "PERSIST saved") == "1"
    });
    assert_replies(&mut client, &[(&format!("SET brief 1 PX {ttl}"), "OK")]);
    // Ask the server for the expiration time instead of computing it. After a crash, the server's
    // clock can be up to two seconds ahead of the wall clock, which the restored store uses. The
    // reply is negative if the key has already expired.
    let deadline = run_command(&mut client, "PEXPIRETIME brief").parse().unwrap_or(0);
    let deadline = SystemTime::UNIX_EPOCH + Duration::from_millis(deadline);
    let position = run_command(&mut client, "CHANGES $").split(' ').nth(1).unwrap().to_owned();
    let before = bucket.await_restore_point();
    drop(server);
    let server = site.start_standalone(0, bucket.settings(&[]));
    let mut client = connect(&site, 0);
    eventually("the deadline does not pass", || SystemTime::now() > deadline);
    assert_replies(&mut client, &[("DEL a:list", "1"), ("SWAPDB 0 3", "OK"), ("SET last 1", "OK")]);
    bucket.await_restore_point();
    drop(server);

    for until in [&before, &position] {
        bucket.inspect(&["--until", until], |it| {
            assert_replies(
                it,
                &[("LLEN a:list", "4999"), ("HGET a:hash f", "3"), ("XLEN stream", "2")],
            );
            assert_replies(it, &[("TTL saved", "-1"), ("EXISTS brief", "0"), ("EXISTS last", "0")]);
            assert_replies(it, &[("FCALL f 0", "7")]);
            assert_ne!(run_command(it, "HTTL fields FIELDS 1 f"), "[-1]");
            assert_replies(it, &[("HLEN fields", "2")]);
            assert!((500..1000).contains(&run_command(it, "TTL timed").parse::<i64>().unwrap()));
        });
    }
    bucket.inspect(&["--until", &before, "--prefix", "a:"], |it| {
        assert_replies(
            it,
            &[("DBSIZE", "3"), ("GET a:moved", "1"), ("LINDEX a:list -1", "item-4999")],
        );
    });
    bucket.inspect(&[], |it| {
        assert_replies(
            it,
            &[("KEYS *", "[last]"), ("SELECT 3", "OK"), ("EXISTS a:list a:hash", "1")],
        );
    });

    let target = site.store_path(0).with_file_name("refused");
    assert_eq!(bucket.restore(&target, &["--until", "2999-01-01T00:00:00Z"]).0, Some(18));
    let piece = std::fs::read_dir(bucket.path("shard-1/piece")).unwrap().next();
    std::fs::write(piece.unwrap().unwrap().path(), "other bytes").unwrap();
    let (code, said) = bucket.restore(&target, &[]);
    assert!(code == Some(3) && said.contains("is corrupt") && !target.exists(), "{said}");
    let verified = Command::new(crate::program()).args(["backups", bucket.url]).output().unwrap();
    assert_eq!(verified.status.code(), Some(3));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_write_that_is_not_recorded_is_a_gap_until_the_next_full_backup() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    drop(server);
    let mut set = Command::new(crate::program());
    assert!(
        set.arg("--dir")
            .arg(site.store_path(0))
            .args(["set", "a", "1"])
            .status()
            .unwrap()
            .success()
    );
    let within =
        Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64);
    let _server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    let (code, said) = bucket
        .restore(&site.store_path(0).with_file_name("gap"), &["--until", &within.to_string()]);
    assert!(code == Some(18) && said.contains("has a gap"), "{said}");
    bucket.inspect(&[], |it| assert_replies(it, &[("GET a", "1")]));

    // For a value this large, the change stream records only the key.
    connect(&site, 0).query(&["SET", "long", &"x".repeat(40 << 20)]).unwrap();
    bucket.await_restore_point();
    bucket.inspect(&[], |it| assert_replies(it, &[("STRLEN long", &(40 << 20).to_string())]));
}

#[test]
fn replacing_all_data_leaves_a_gap_that_cannot_be_restored() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, bucket.settings(&[]));
    bucket.await_restore_point();
    let mut client = connect(&site, 0);
    let mut loader = connect(&site, 0);
    assert_replies(&mut client, &[("MSET a old b old", "OK")]);
    let before = bucket.await_restore_point();
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let set = |key| format!("*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n$3\r\nnew\r\n");
    let mut times = vec![now()];
    for step in [&["BEGIN"][..], &["ADD", &set('a')], &["ADD", &set('c')], &["COMMIT"]] {
        assert_eq!(reply_text(&loader.query(&[&["REPLACEDATA"], step].concat()).unwrap()), "OK");
        times.push(now());
        std::thread::sleep(Duration::from_millis(300));
        times.push(now());
    }
    assert_replies(&mut client, &[("SET d later", "OK")]);
    bucket.await_restore_point();
    assert_eq!(bucket.histories()[0]["restorable"].as_array().unwrap().len(), 2, "no gap");
    for time in times {
        let new = TestCluster::new_unstarted(1, None);
        let until = Timestamp(time).to_string();
        let (code, said) = bucket.restore(&new.store_path(0), &["--until", &until]);
        if code != Some(18) {
            assert_eq!(code, Some(0), "{said}");
            let _server = new.start_standalone(0, &[]);
            let found = run_command(&mut connect(&new, 0), "MGET a b c");
            assert!(["[old old nil]", "[new nil new]"].contains(&&*found), "{until}: {found}");
        }
    }
    bucket.inspect(&[], |it| assert_replies(it, &[("MGET a b c d", "[new nil new later]")]));

    // Roll the running server back to an earlier point in its own backup.
    let words = ["restore", bucket.url, "--until", &before, "--replace"];
    let ended = site.cli_command(0, &words).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    assert_replies(&mut client, &[("MGET a b c d", "[old old nil nil]")]);
    bucket.await_restore_point();
    bucket.inspect(&[], |it| assert_replies(it, &[("MGET a b c d", "[old old nil nil]")]));
}

#[test]
fn a_full_backup_completes_although_writes_outrun_its_snapshot() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let settings = bucket.settings(&["--snapshot-memory", "1", "--backup-every", "1s"]);
    let _server = site.start_standalone(0, settings);
    let mut client = connect(&site, 0);
    (0..50).for_each(|key| _ = client.query(&["SET", &key.to_string(), &"x".repeat(200_000)]));
    let mut count = 0;
    let fulls = || bucket.path("shard-1/full").read_dir().map_or(0, Iterator::count);
    let goal = fulls() + 2;
    eventually("no full backup", || {
        (0..200).for_each(|_| count = run_command(&mut client, "INCR n").parse().unwrap());
        fulls() >= goal
    });
    bucket.await_restore_point();
    assert!(!run_command(&mut client, "INFO persistence").contains("backup failing"));
    bucket
        .inspect(&[], |it| assert_replies(it, &[("GET n", &count.to_string()), ("DBSIZE", "51")]));
}

#[test]
fn a_graceful_shutdown_writes_the_last_changes() {
    for awaits_full_backup in [true, false] {
        let bucket = Bucket::new();
        let site = TestCluster::new_unstarted(1, None);
        let mut server =
            site.start_standalone(0, &["--backup-to", bucket.url, "--backup-lag", "30m"]);
        if awaits_full_backup {
            eventually("no full backup", || bucket.end().is_some());
        }
        let mut client = connect(&site, 0);
        assert_replies(&mut client, &[("INCR n", "1")]);
        let writer = std::thread::spawn(move || {
            std::iter::from_fn(|| client.query(&["INCR", "n"]).ok()?.as_u64()).last().unwrap_or(1)
        });
        assert_eq!(server.terminate().unwrap().code(), Some(0));
        let acknowledged = writer.join().unwrap();
        bucket.inspect(&[], |it| {
            assert!(run_command(it, "GET n").parse::<u64>().unwrap() >= acknowledged)
        });
    }
}

#[test]
fn a_shutdown_during_an_uncommitted_replacement_backs_up_the_old_data() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let mut server = site.start_standalone(0, &["--backup-to", bucket.url, "--backup-lag", "30m"]);
    eventually("no full backup", || bucket.end().is_some());
    let mut client = connect(&site, 0);
    assert_replies(&mut client, &[("SET a 1", "OK")]);
    assert!(!client.query(&["REPLACEDATA", "BEGIN"]).unwrap().has_error());
    assert_eq!(server.terminate().unwrap().code(), Some(0));
    bucket.inspect(&[], |it| assert_replies(it, &[("GET a", "1")]));
}

#[test]
fn a_shutdown_fails_if_the_last_changes_cannot_be_backed_up() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let settings = ["--backup-to", bucket.url, "--backup-lag", "30m"];
    let mut server = site.start_standalone(0, &settings);
    eventually("no full backup", || bucket.end().is_some());
    let log = bucket.path("shard-1/log");
    let moved = log.with_extension("moved");
    std::fs::rename(&log, &moved).unwrap();
    std::fs::write(&log, "").unwrap();
    assert_replies(&mut connect(&site, 0), &[("SET a 1", "OK")]);
    assert_eq!(server.terminate().unwrap().code(), Some(6));

    std::fs::remove_file(&log).unwrap();
    std::fs::rename(&moved, &log).unwrap();
    let mut server = site.start_standalone(0, &settings);
    assert_replies(&mut connect(&site, 0), &[("GET a", "1")]);
    eventually("the backup continues", || bucket.end().is_some());
    assert_eq!(server.terminate().unwrap().code(), Some(0));
    bucket.inspect(&[], |it| assert_replies(it, &[("GET a", "1")]));
}

#[test]
fn a_stopping_node_warns_that_the_backup_may_lack_the_last_writes() {
    let bucket = Bucket::new();
    let settings = bucket.settings(&["--replicated"]);
    let cluster = TestCluster::new_unstarted(1, None).with_args(settings).start_all();
    connect(&cluster, 0).query(&["SHUTDOWN"]).unwrap_err();
    cluster.await_log(0, "the backup may lack the last writes", 1);
}

/// Appends to 20 lists in round-robin order, so that a lost or duplicated change shows up in their
/// lengths.
fn push(cluster: &TestCluster, writes: usize) {
    let mut client = Client::new(cluster.running_addresses());
    (0..writes).for_each(|number| {
        _ = client.send_request(&["RPUSH", &format!("list:{}", number % 20), "x"])
    });
}

/// Returns a restorable timestamp together with the lengths of the lists at that time.
fn record_restore_point(cluster: &TestCluster, bucket: &Bucket) -> (String, Vec<String>) {
    let mut client = Client::new(cluster.running_addresses());
    let length = |key| loop {
        if let Outcome::Answered(reply) = client.send_request(&["LLEN", &format!("list:{key}")])
            && reply_text(&reply).parse::<u64>().is_ok()
        {
            return reply_text(&reply);
        }
    };
    let lengths = (0..20).map(length).collect();
    (bucket.await_restore_point(), lengths)
}

fn assert_restored(bucket: &Bucket, moments: &[(String, Vec<String>)]) {
    for (moment, lengths) in moments {
        bucket.inspect(&["--until", moment], |it| {
            let restored: Vec<String> =
                (0..20).map(|key| run_command(it, &format!("LLEN list:{key}"))).collect();
            assert_eq!(&restored, lengths, "at {moment}");
        });
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_next_leader_continues_the_backup() {
    let bucket = Bucket::new();
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(bucket.settings(&["--replicated"]))
        .start_all();
    let mut moments = vec![record_restore_point(&cluster, &bucket)];
    for _ in 0..2 {
        let [leader, ..] = leader_and_followers(&cluster);
        push(&cluster, 60);
        cluster.kill(leader);
        push(&cluster, 60);
        moments.push(record_restore_point(&cluster, &bucket));
        cluster.start_node(leader);
    }
    assert_restored(&bucket, &moments);
    assert_eq!(std::fs::read_dir(bucket.path("shard-1/full")).unwrap().count(), 1);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn all_shards_are_restored_to_the_same_timestamp_across_splits() {
    let bucket = Bucket::new();
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(bucket.settings(&["--backup-every", "3s"]))
        .start_all();
    let shards =
        |cluster: &TestCluster| cluster.status(0).unwrap()["shards"].as_array().unwrap().len();
    push(&cluster, 100);
    let mut moments = vec![record_restore_point(&cluster, &bucket)];
    cluster.add_node();
    while shards(&cluster) <= 4 {
        push(&cluster, 20);
    }
    for _ in 0..2 {
        moments.push(record_restore_point(&cluster, &bucket));
        push(&cluster, 100);
    }
    assert_restored(&bucket, &moments);

    // A new cluster can be bootstrapped from the restored directory.
    let new = TestCluster::new_unstarted(1, 4);
    assert_eq!(bucket.restore(&new.store_path(0), &["--until", &moments[1].0]).0, Some(0));
    assert_eq!(record_restore_point(&new.start_all(), &bucket).1, moments[1].1);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_lost_disk_and_a_rolled_back_store_begin_new_histories() {
    let bucket = Bucket::new();
    let site = TestCluster::new_unstarted(1, None);
    let copy = site.store_path(0).with_file_name("copy");
    let run = |lines: &[(&str, &str)]| {
        let _server = site.start_standalone(0, bucket.settings(&[]));
        bucket.await_restore_point();
        assert_replies(&mut connect(&site, 0), lines);
        bucket.await_restore_point();
    };
    run(&[("SET a old", "OK"), (&format!("BGSAVE TO {}", copy.display()), "OK")]);
    run(&[("SET a good", "OK")]);
    assert_eq!(bucket.histories().len(), 1, "a restart continues its history");
    std::fs::remove_dir_all(site.store_path(0)).unwrap();
    run(&[("SET a empty", "OK")]);
    std::fs::remove_dir_all(site.store_path(0)).unwrap();
    std::fs::rename(&copy, site.store_path(0)).unwrap();
    run(&[("APPEND a er", "5")]);
    let (code, said) = bucket.restore(&copy, &[]);
    assert!(code == Some(2) && said.contains("--history"), "{said}");
    let histories = bucket.histories();
    assert_eq!(histories.len(), 3);
    for (history, value) in histories.iter().zip(["good", "empty", "older"]) {
        let id = history["history"].as_str().unwrap();
        bucket.inspect(&["--history", id], |it| assert_replies(it, &[("GET a", value)]));
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn newer_functions_are_restored_and_a_failing_backup_is_shown() {
    let bucket = Bucket::new();
    let cluster = TestCluster::new_unstarted(1, 2).with_args(bucket.settings(&[])).start_all();
    bucket.await_restore_point();
    let mut client = connect(&cluster, 0);
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    client.query(&["FUNCTION", "LOAD", library]).unwrap();
    bucket.await_restore_point();
    bucket.inspect(&[], |it| assert_replies(it, &[("FCALL f 0", "7")]));
    eventually("not ok", || {
        run_command(&mut connect(&cluster, 0), "INFO").contains("backup_status:ok")
    });
    let away = cluster.store_path(0).with_file_name("away");
    std::fs::rename(bucket.directory.path(), away).unwrap();
    std::fs::write(bucket.directory.path(), "no directory").unwrap();
    cluster.await_status(0, "the failure", |it| it.to_string().contains("backup failing"));
    assert!(run_command(&mut client, "INFO").contains("backup_status:err"));
    std::fs::remove_file(bucket.directory.path()).unwrap();
}

#[test]
fn a_url_never_becomes_a_local_folder() {
    let site = TestCluster::new_unstarted(1, None);
    let here = tempfile::tempdir().unwrap();
    aryavarth::KvStore::open(site.store_path(0)).unwrap().set("k", "v").unwrap();
    for line in [
        "backup --hard-links URL",
        "backup URL?unknown=option",
        "export URL.jsonl",
        "--dir URL set k v",
        "serve --dir URL",
    ] {
        let line = line.replace("URL", "s3://b/x");
        let mut command = Command::new(crate::program());
        command.env("ARYAVARTH_DIR", site.store_path(0));
        let ended = command.current_dir(here.path()).args(line.split(' ')).output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(2) && said.contains("URL"), "{line}: {said}");
    }
    assert_eq!(here.path().read_dir().unwrap().count(), 0);
    let _server = site.start_standalone(0, &[]);
    assert!(
        run_command(&mut connect(&site, 0), "BGSAVE TO s3://b/x")
            .contains("needs a local directory")
    );
}
