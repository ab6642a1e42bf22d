//! Tests that client limits do not apply to commands replayed from a data file or received from a
//! primary.

use std::path::Path;
use std::time::Duration;

use aryavarth_testkit::{eventually, wait_for_value};
use redis::{Connection, Pipeline, RedisResult};

use super::service::{Service, TIMEOUT};

/// The limits to test, each given as lines of a `redis.conf`.
const LIMITS: &[&[&str]] = &[
    &["max-arguments 16"],
    &["max-multi-commands 1"],
    &["proto-max-bulk-len 1mb"],
    &["client-query-buffer-limit 1mb"],
    &["maxmemory-clients 1mb"],
    &["client-output-buffer-limit normal 1kb 1kb 0"],
    &["min-replicas-to-write 1"],
    &["timeout 1"],
    &["user default off"],
    &["user default on nopass ~other +get"],
];
/// Commands that a connected client runs to impose further limits at runtime.
const COMMANDS: &[&str] = &["CLIENT PAUSE 100000 WRITE", "CONFIG SET maxclients 1"];

const LONG: usize = 3 << 19;
const MANY: usize = 500;

/// Returns a pipeline of writes that together exceed every limit. Their keys start with `prefix`.
fn writes(prefix: &str) -> Pipeline {
    let key = |name| format!("{prefix}{name}");
    let mut writes = redis::pipe();
    writes.set(key("long"), vec![b'x'; LONG]).rpush(key("list"), Vec::from_iter(0..MANY));
    writes.cmd("MULTI");
    (0..MANY).for_each(|_| _ = writes.incr(key("count"), 1));
    writes.cmd("EXEC");
    writes.cmd("EVAL").arg(&["redis.call('SET', KEYS[1], 1)", "1", &key("script")]);
    writes
}

fn has_writes(client: &mut Connection, prefix: &str) -> RedisResult<bool> {
    let key = |name| format!("{prefix}{name}");
    let mut reads = redis::pipe();
    reads.strlen(key("long")).llen(key("list")).get(key("count")).get(key("script"));
    Ok(reads.query::<Vec<Option<usize>>>(client)? == [LONG, MANY, MANY, 1].map(Some))
}

fn start(directory: &Path, limit: &[&str]) -> Service {
    let lines = limit.iter().chain(&["user reader on >secret ~* +@all", "durability os"]);
    let options: Vec<Vec<&str>> = lines.map(|line| line.split(' ').collect()).collect();
    let options: Vec<&[&str]> = options.iter().map(Vec::as_slice).collect();
    let service = Service::start_with_redis_options(directory, &options);
    eventually("the data is loaded", || !service.server().loading.is_active());
    service
}

fn client(service: &Service) -> Connection {
    let url = format!("redis://reader:secret@127.0.0.1:{}/", service.port);
    let server = redis::Client::open(url).unwrap();
    // Retry, because `timeout 1` may close the connection of a slow client during login.
    let client = wait_for_value("a client logs in", || server.get_connection().ok());
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

/// Runs `request`, reconnecting and retrying if `timeout 1` has closed the connection.
fn reconnecting<T>(
    service: &Service,
    connection: &mut Connection,
    request: impl Fn(&mut Connection) -> RedisResult<T>,
) -> RedisResult<T> {
    wait_for_value("the server replies", || match request(connection) {
        Err(error) if error.is_connection_dropped() => {
            *connection = client(service);
            None
        }
        reply => Some(reply),
    })
}

fn run(client: &mut Connection, line: &str) -> RedisResult<String> {
    let words: Vec<&str> = line.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(client)
}

/// Returns the client ID of the replica's connection on its primary.
fn link_id(source: &mut Connection) -> String {
    let clients = run(source, "CLIENT LIST").unwrap();
    let link =
        clients.lines().find(|line| line.contains("cmd=psync") || line.contains("cmd=replconf"));
    link.unwrap().split(' ').next().unwrap().to_owned()
}

#[test]
fn files_are_loaded_under_each_limit() {
    let saved = tempfile::tempdir().unwrap();
    let source = start(saved.path(), &[]);
    writes("").exec(&mut client(&source)).unwrap();
    run(&mut client(&source), "SAVE").unwrap();
    let files = [
        ("dump.rdb", std::fs::read(saved.path().join("dump.rdb")).unwrap()),
        ("appendonly.aof", writes("").get_packed_pipeline()),
    ];
    for (limit, (name, bytes)) in
        LIMITS.iter().flat_map(|it| files.iter().map(move |file| (it, file)))
    {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(name), bytes).unwrap();
        let service = start(directory.path(), limit);
        let is_loaded = reconnecting(&service, &mut client(&service), |it| has_writes(it, ""));
        assert!(is_loaded.unwrap(), "{name} with {limit:?}");
    }
}

#[test]
fn a_source_is_followed_under_each_limit() {
    let settings = LIMITS.iter().map(|limit| (*limit, "PING"));
    for (limit, command) in settings.chain(COMMANDS.iter().map(|command| (&[][..], *command))) {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let source = start(directories[0].path(), &[]);
        let replica = start(directories[1].path(), limit);
        let mut writer = client(&source);
        let mut reader = client(&replica);
        writes("snapshot-").exec(&mut writer).unwrap();
        for line in [command.to_owned(), format!("REPLICAOF 127.0.0.1 {}", source.port)] {
            reconnecting(&replica, &mut reader, |it| run(it, &line)).unwrap();
        }
        let case = format!("{limit:?} {command}");
        let mut await_writes = |prefix: &str| {
            eventually(&case, || {
                reconnecting(&replica, &mut reader, |it| has_writes(it, prefix)).unwrap_or(false)
            });
        };
        await_writes("snapshot-");
        let link = link_id(&mut writer);
        if limit == ["timeout 1"] {
            // Wait long enough for the replica to close the idle replication link, should it
            // wrongly apply the timeout.
            std::thread::sleep(Duration::from_millis(2500));
        }
        writes("stream-").exec(&mut writer).unwrap();
        await_writes("stream-");
        assert_eq!(link_id(&mut writer), link, "the replica has begun again: {case}");
    }
}
