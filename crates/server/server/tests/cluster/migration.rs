//! Tests `aryavarth migrate`, with a standalone server standing in for the source Redis.

use aryavarth_testkit::{Connection, Process, Reply, TestCluster};

const OLD: usize = 0;
const NEW: usize = 1;

/// Two standalone servers: the source and the target of a migration.
struct Servers {
    _processes: [Process; 2],
    sites: TestCluster,
}

impl Servers {
    fn start() -> Servers {
        let sites = TestCluster::new_unstarted(2, None);
        let processes = [
            sites.start_standalone(OLD, &[]),
            sites.start_standalone(NEW, &["--max-key-length", "1024"]),
        ];
        Servers { _processes: processes, sites }
    }

    fn connect(&self, server: usize) -> Connection {
        Connection::open(self.sites.address(server)).unwrap()
    }

    fn ask(&self, server: usize, words: &[&str]) -> Reply {
        self.connect(server).query(words).unwrap()
    }

    fn url(&self, login: &str) -> String {
        format!("redis://{login}{}", self.sites.address(OLD))
    }

    /// Runs `aryavarth migrate` with the given arguments, and asserts that it exits with `code` and
    /// that its output contains `part`.
    #[track_caller]
    fn migrate(&self, words: &[&str], code: i32, part: &str) {
        let output = self.sites.cli_command(NEW, &[&["migrate"], words].concat()).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && said.contains(part),
            "{}: {said}",
            output.status
        );
    }
}

#[test]
fn no_acknowledged_write_is_lost_in_a_migration() {
    let servers = Servers::start();
    let mut writer = servers.connect(OLD);
    servers.ask(OLD, &["CONFIG", "SET", "requirepass", "secret"]);
    writer.query(&["AUTH", "secret"]).unwrap();
    let writing = std::thread::spawn(move || {
        let mut acknowledged = 0;
        while let Ok(Reply::Integer(count)) = writer.query(&["INCR", "count"]) {
            acknowledged = count;
        }
        acknowledged
    });
    servers.migrate(&[&servers.url(":secret@")], 0, "has caught up");
    assert!(matches!(servers.ask(NEW, &["INCR", "count"]), Reply::Error(_)));
    servers.migrate(&["finish"], 14, "ARYAVARTH_FROM_PASSWORD");
    servers.ask(NEW, &["CONFIG", "SET", "min-replicas-to-write", "1"]);
    servers.migrate(&["finish", &servers.url(":secret@")], 14, "fewer replicas");
    servers.ask(NEW, &["CONFIG", "SET", "min-replicas-to-write", "0"]);
    let reverse = [&format!("redis://{}", servers.sites.address(NEW)), "--replace"];
    servers.migrate(&reverse, 14, "is a replica");
    servers.migrate(&["finish", &servers.url(":secret@")], 0, "has all writes");
    let last = writing.join().unwrap();
    assert!(
        matches!(servers.ask(NEW, &["INCR", "count"]), Reply::Integer(next) if next == last + 1)
    );
    servers.migrate(&["finish"], 14, "follows no Redis");
}

#[test]
fn a_restart_after_a_migration_does_not_resume_replication() {
    let sites = TestCluster::new_unstarted(2, None);
    let _old = sites.start_standalone(OLD, &[]);
    let file = sites.store_path(NEW).with_extension("toml");
    let link = file.with_extension("link");
    std::fs::write(&file, format!("replicaof = \"{}\"\n", sites.address(OLD).replace(':', " ")))
        .unwrap();
    // The server refuses to rewrite a configuration file that is a symbolic link, which makes the
    // first `migrate finish` fail.
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let start = || sites.start_standalone(NEW, &["--config", link.to_str().unwrap()]);
    let ask = |server, words: &[&str]| {
        Connection::open(sites.address(server)).unwrap().query(words).unwrap()
    };
    let new = start();
    assert!(
        sites.cli_command(NEW, &["migrate", sites.address(OLD)]).output().unwrap().status.success()
    );
    let finish = || sites.cli_command(NEW, &["migrate", "finish"]).output().unwrap();
    let refusal = String::from_utf8(finish().stderr).unwrap();
    assert!(refusal.contains("replicaof: cannot remove it from"), "{refusal}");
    assert!(matches!(ask(OLD, &["INCR", "count"]), Reply::Integer(1)));
    std::fs::rename(&file, &link).unwrap();
    assert!(finish().status.success());
    assert!(matches!(ask(NEW, &["INCR", "count"]), Reply::Integer(2)));
    drop(new);
    let _new = start();
    assert!(matches!(ask(NEW, &["INCR", "count"]), Reply::Integer(3)));
}

#[test]
fn a_migration_that_would_lose_keys_is_refused_before_it_begins() {
    let servers = Servers::start();
    let url = servers.url("");
    servers.ask(OLD, &["SET", "short", "1"]);
    servers.ask(NEW, &["SET", "own", "1"]);
    servers.migrate(
        &[&format!("redis://{}", servers.sites.address(NEW))],
        2,
        "cannot follow itself",
    );
    servers.migrate(&[&url], 10, "--replace");
    servers.migrate(&[&url, "--replace", "--check"], 0, "1 key can be taken over");
    servers.ask(OLD, &["SET", &"k".repeat(2000), "1"]);
    servers.migrate(&[&url, "--replace"], 9, "longer than max-key-length");
    assert!(matches!(servers.ask(NEW, &["INCR", "own"]), Reply::Integer(2)));
}

#[test]
fn a_loss_is_counted_and_needs_consent() {
    let servers = Servers::start();
    let url = servers.url("");
    servers.ask(OLD, &["MSET", "short", "1", &"k".repeat(2000), "1"]);
    for user in ["ann", "bob", "eve"] {
        servers.ask(OLD, &["ACL", "SETUSER", user]);
    }
    servers.ask(NEW, &["ACL", "SETUSER", "bob"]);
    servers.ask(OLD, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    for part in ["1 key (", "2 ACL users (ann, eve)", "--allow-loss", "maxmemory-policy is not"] {
        servers.migrate(&[&url], 9, part);
    }
    servers.migrate(&[&url, "--allow-loss"], 0, "1 key can be taken over");
    servers.migrate(&["finish"], 0, "lacks 2 ACL users");
    assert!(matches!(servers.ask(NEW, &["INCR", "short"]), Reply::Integer(2)));
    let Reply::Array(setting) = servers.ask(NEW, &["CONFIG", "GET", "skip-unreadable"]) else {
        panic!("no setting")
    };
    assert!(matches!(&setting[1], Reply::Bulk(value) if value == b"no"));
}

#[test]
fn a_migration_that_exceeds_maxmemory_fails_and_keeps_all_keys() {
    let servers = Servers::start();
    for key in ["a", "b", "c"] {
        servers.ask(OLD, &["SET", key, &"x".repeat(10_000)]);
    }
    servers.ask(NEW, &["CONFIG", "SET", "maxmemory", "25000", "maxmemory-policy", "allkeys-lru"]);
    let figures = "29.35 KiB of data, and a maxmemory of 24.41 KiB: it would evict keys";
    servers.migrate(&[&servers.url("")], 14, figures);
    servers.migrate(&["finish"], 14, "--allow-over-maxmemory");
    assert!(matches!(servers.ask(NEW, &["DBSIZE"]), Reply::Integer(3)));
    assert!(matches!(servers.ask(OLD, &["INCR", "count"]), Reply::Integer(1)));
    servers.migrate(&["finish", "--allow-over-maxmemory"], 0, "has all writes");
}
