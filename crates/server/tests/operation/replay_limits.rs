//! No limit of clients applies to the commands of a file or a source.

use std::path::Path;
use std::time::Duration;

use aryavarth_testkit::eventually;
use redis::{Commands, Connection, Pipeline};

use super::service::{Service, TIMEOUT};

/// Each limit as lines of a `redis.conf`.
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
/// Limits that a connected client sets.
const COMMANDS: &[&str] = &["CLIENT PAUSE 100000 WRITE", "CONFIG SET maxclients 1"];

const LONG: usize = 3 << 19;
const MANY: usize = 500;

/// Writes that exceed each limit. The names of their keys begin with `prefix`.
fn writes(prefix: &str) -> Pipeline {
    let (key, mut writes) = (|name| format!("{prefix}{name}"), redis::pipe());
    writes.set(key("long"), vec![b'x'; LONG]).rpush(key("list"), Vec::from_iter(0..MANY));
    writes.cmd("MULTI");
    (0..MANY).for_each(|_| _ = writes.incr(key("count"), 1));
    writes.cmd("EXEC");
    writes.cmd("EVAL").arg(&["redis.call('SET', KEYS[1], 1)", "1", &key("script")]);
    writes
}

fn has_writes(client: &mut Connection, prefix: &str) -> bool {
    let (key, mut reads) = (|name| format!("{prefix}{name}"), redis::pipe());
    reads.strlen(key("long")).llen(key("list")).get(key("count")).get(key("script"));
    reads.query::<Vec<Option<usize>>>(client).ok() == Some([LONG, MANY, MANY, 1].map(Some).into())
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
    let client = redis::Client::open(url).unwrap().get_connection().unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

fn run(client: &mut Connection, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(client).unwrap()
}

/// The ID of the connection of the replica at its source.
fn link_id(source: &mut Connection) -> String {
    let clients = run(source, "CLIENT LIST");
    let link =
        clients.lines().find(|line| line.contains("cmd=psync") || line.contains("cmd=replconf"));
    link.unwrap().split(' ').next().unwrap().to_owned()
}

#[test]
fn files_are_loaded_under_each_limit() {
    let saved = tempfile::tempdir().unwrap();
    let source = start(saved.path(), &[]);
    writes("").exec(&mut client(&source)).unwrap();
    run(&mut client(&source), "SAVE");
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
        assert!(has_writes(&mut client(&service), ""), "{name} with {limit:?}");
    }
}

#[test]
fn a_source_is_followed_under_each_limit() {
    let settings = LIMITS.iter().map(|limit| (*limit, "PING"));
    for (limit, command) in settings.chain(COMMANDS.iter().map(|command| (&[][..], *command))) {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let source = start(directories[0].path(), &[]);
        let replica = start(directories[1].path(), limit);
        let (mut writer, mut reader) = (client(&source), client(&replica));
        writes("snapshot-").exec(&mut writer).unwrap();
        run(&mut reader, command);
        run(&mut reader, &format!("REPLICAOF 127.0.0.1 {}", source.port));
        let case = format!("{limit:?} {command}");
        eventually(&case, || has_writes(&mut reader, "snapshot-"));
        let link = link_id(&mut writer);
        if limit == ["timeout 1"] {
            for _ in 0..25 {
                std::thread::sleep(Duration::from_millis(100));
                reader.ping::<()>().unwrap();
            }
        }
        writes("stream-").exec(&mut writer).unwrap();
        eventually(&case, || has_writes(&mut reader, "stream-"));
        assert_eq!(link_id(&mut writer), link, "the replica has begun again: {case}");
    }
}
