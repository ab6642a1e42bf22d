//! Tests a server under real container limits: the kernel must never OOM-kill it, and a cache must
//! never reject a write for lack of disk space.

use std::path::{Path, PathBuf};

use aryavarth_testkit::{Connection, Reply, TestServer, encode_request, eventually, poll};

use super::failed_saves::write_megabytes;
use super::index_limit::{add_index_entries, is_index_full_error};
use crate::small_disk::SmallDisk;

/// Number of list items or keys in each request.
const ITEMS: usize = 10_000;
/// Number of requests. It is large enough that the container would run out of memory if every item
/// had its own index entry.
const REQUESTS: usize = 800;

/// A cgroup with a memory limit, and a directory for the store.
struct Container {
    group: PathBuf,
    directory: tempfile::TempDir,
}

impl Container {
    fn new() -> Container {
        Container::with_megabytes(64)
    }

    fn with_megabytes(megabytes: u64) -> Container {
        let root = Path::new("/sys/fs/cgroup");
        let directory = tempfile::tempdir().unwrap();
        let (parent, limit, swap) = if root.join("cgroup.controllers").exists() {
            std::fs::write(root.join("cgroup.subtree_control"), "+memory").unwrap();
            (root.to_owned(), "memory.max", "memory.swap.max")
        } else {
            let own = std::fs::read_to_string("/proc/self/cgroup").unwrap();
            let own = own.lines().find_map(|line| line.split_once(":memory:/")).unwrap().1;
            (root.join("memory").join(own), "memory.limit_in_bytes", "memory.swappiness")
        };
        let group = parent.join(directory.path().file_name().unwrap());
        std::fs::create_dir(&group).unwrap();
        std::fs::write(group.join(limit), (megabytes << 20).to_string()).unwrap();
        // Ignore errors, because this file does not exist if the kernel has no swap support.
        let _ = std::fs::write(group.join(swap), "0");
        Container { group, directory }
    }

    fn start(&self, arguments: &[&str]) -> TestServer {
        let join = format!("echo $$ >{}/cgroup.procs || exit 1", self.group.display());
        TestServer::new()
            .set("dir", self.directory.path().display())
            .start_with_shell_prelude(&join, arguments)
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        poll(aryavarth_testkit::TIMEOUT, || std::fs::remove_dir(&self.group).ok());
    }
}

fn push_numbers(client: &mut Connection) {
    let numbers: Vec<String> = (0..ITEMS).map(|number| number.to_string()).collect();
    for list in (0..REQUESTS).map(|list| list.to_string()) {
        let words: Vec<&str> =
            ["RPUSH", &list].into_iter().chain(numbers.iter().map(String::as_str)).collect();
        let reply = client.query(&words).unwrap();
        assert_eq!(reply.as_u64(), Some(ITEMS as u64), "{reply:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn eight_million_short_items_fit_into_the_container() {
    let container = Container::new();
    let server = container.start(&[]);
    push_numbers(&mut server.client());
    server.kill();
    let server = container.start(&[]);
    let mut client = server.client();
    for list in 0..REQUESTS {
        assert_eq!(
            client.call(&[b"LINDEX", list.to_string().as_bytes(), b"9999"]),
            Reply::Bulk(b"9999".to_vec())
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_shutdown_saves_more_data_than_the_container_has_memory() {
    let container = Container::new();
    let server = container.start(&[]);
    server.client().call(&[b"SAVE"]);
    write_megabytes(&mut server.client(), "key", 100);
    assert_eq!(server.terminate(), Some(0));
    let saved = container.directory.path().join("dump.rdb").metadata().unwrap();
    assert!(saved.len() > 100_000_000, "{}", saved.len());
}

/// Saves the data, and starts a server that has only the RDB file.
fn reload(container: &Container, server: TestServer) -> TestServer {
    server.client().call(&[b"SAVE"]);
    server.kill();
    std::fs::remove_dir_all(container.directory.path().join("segments")).unwrap();
    let server = container.start(&[]);
    eventually("the load", || server.client().info_field("loading") == "0");
    server
}

#[test]
#[ignore = "needs root"]
fn a_filter_that_exceeds_the_container_is_saved_and_loaded() {
    let container = Container::new();
    let server = container.start(&[]);
    let mut client = server.client();
    // The filter's first layer takes 2 kB, and its second layer about 70 MB.
    client.call(&[b"BF.RESERVE", b"filter", b"0.01", b"1500", b"EXPANSION", b"30000"]);
    let items: Vec<String> = (0..2000).map(|number| number.to_string()).collect();
    let with_items = |command: &'static str| -> Vec<&str> {
        [command, "filter"].into_iter().chain(items.iter().map(String::as_str)).collect()
    };
    assert!(!client.query(&with_items("BF.MADD")).unwrap().has_error());
    client.call(&[b"EXPIRE", b"filter", b"9000"]);
    let reads =
        [with_items("BF.MEXISTS"), vec!["BF.INFO", "filter"], vec!["PEXPIRETIME", "filter"]];
    let read = |server: &TestServer| reads.each_ref().map(|it| server.client().query(it).unwrap());
    let before = read(&server);
    assert!(read(&reload(&container, server)) == before);
}

#[test]
#[ignore = "needs root"]
fn a_document_grows_only_as_far_as_it_can_be_loaded() {
    let container = Container::new();
    let server = container.start(&[]);
    let mut client = server.client();
    client.call(&[b"JSON.SET", b"document", b"$", b"[]"]);
    let item = format!("\"{}\"", "x".repeat(50_000));
    let mut replies =
        (0..200).map(|_| client.query(&["JSON.ARRAPPEND", "document", "$", &item]).unwrap());
    let refusal = replies.find(Reply::has_error);
    assert!(format!("{refusal:?}").contains("too large to load"), "{refusal:?}");
    let length =
        |server: &TestServer| server.client().call(&[b"JSON.ARRLEN", b"document"]).as_u64();
    let before = length(&server);
    assert!(before > Some(60), "{before:?}");
    assert_eq!(length(&reload(&container, server)), before);
}

#[test]
#[ignore = "needs root"]
fn a_cache_of_short_items_survives_in_its_container() {
    let container = Container::new();
    let cache = ["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"];
    let server = container.start(&cache);
    push_numbers(&mut server.client());
    server.kill();
    let server = container.start(&cache);
    let newest = (REQUESTS - 1).to_string();
    assert_eq!(server.client().call(&[b"LLEN", newest.as_bytes()]).as_u64(), Some(ITEMS as u64));
}

#[test]
#[ignore = "needs root"]
fn an_index_that_fills_its_container_refuses_writes_and_opens_again() {
    let container = Container::new();
    let server = container.start(&[]);
    let mut client = server.client();
    let mut is_refused = |request: &usize| {
        is_index_full_error(&add_index_entries(&mut client, "MSET", &request.to_string(), ITEMS))
    };
    let keys = ITEMS * (0..REQUESTS).find(&mut is_refused).expect("a write is refused");
    assert!(keys > 2_000_000, "only {keys} keys fit");
    server.kill();
    let server = container.start(&[]);
    let mut client = server.client();
    assert_eq!(client.call(&[b"DBSIZE"]).as_u64(), Some(keys as u64));
    // Log replay replaces the index tables that were loaded from the checkpoint. Check that the old
    // tables' memory was released instead of remaining as fragmentation.
    let unused: i64 = client.info_field("mem_fragmentation_bytes").parse().unwrap();
    assert!(unused < 14 << 20, "{unused}");
    for request in 0..10 {
        let mut words = vec!["DEL".to_owned()];
        words.extend((0..ITEMS).map(|number| format!("{request}:{number}")));
        client.query(&words.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    }
    eventually("writes resume", || !client.query(&["SET", "key", "1"]).unwrap().has_error());
}

#[test]
#[ignore = "needs root"]
fn a_cache_of_100_megabytes_refuses_no_write_on_a_volume_of_128() {
    let directory = tempfile::tempdir().unwrap();
    let _disk = SmallDisk::mount(directory.path(), 128);
    let server = TestServer::new().set("dir", directory.path().display());
    let server = server.set("maxmemory", "100mb").set("maxmemory-policy", "allkeys-lru").start();
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let mut client = server.client();
            let value = vec![writer; 50_000];
            scope.spawn(move || {
                for number in 0..2500 {
                    client.call(&[b"SET", format!("{writer}:{number}").as_bytes(), &value]);
                }
            });
        }
    });
    let keys = server.client().call(&[b"DBSIZE"]);
    assert!(matches!(keys, Reply::Integer(1900..)), "{keys:?}");
}

/// Length in bytes of the values used to fill a 128 MiB container.
const VALUE: usize = 10_000;
const KEEP_NOTHING: [&str; 4] = ["--save", "", "--appendonly", "no"];

/// Sets `keys` in pipelines, and returns the error replies.
fn set_all(server: &TestServer, keys: impl Iterator<Item = usize>) -> Vec<Reply> {
    let mut client = server.client();
    let set = |key: &usize| encode_request(&["SET", &key.to_string(), &"x".repeat(VALUE)]);
    let keys: Vec<usize> = keys.collect();
    let replies = keys.chunks(50).flat_map(|keys| {
        client.send_and_receive(&keys.iter().flat_map(set).collect::<Vec<u8>>(), keys.len())
    });
    replies.filter(Reply::has_error).collect()
}

/// Writes 80 MB, overwrites the same amount in scattered order, and then writes another 80 MB to
/// exceed the limit.
fn overwrite_and_overfill(server: &TestServer, policy: &str) {
    let mut client = server.client();
    let mut keys = || client.call(&[b"DBSIZE"]).as_u64().unwrap();
    let scattered = (0..8000_usize).map(|number| number * number / 7 % 8000);
    assert_eq!(set_all(server, (0..8000).chain(scattered)), []);
    assert_eq!(keys(), 8000, "{policy}");
    let errors = set_all(server, 8000..16_000);
    assert_eq!(errors.is_empty(), policy != "noeviction");
    let is_oom = |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("OOM "));
    assert_eq!(errors.iter().find(|reply| !is_oom(reply)), None);
    assert!(keys() > 8000);
    server.client().call(&[b"FLUSHALL"]);
    eventually("writes resume", || set_all(server, 0..100).is_empty());
}

/// Runs [`overwrite_and_overfill`] with and without eviction, in a 128 MiB container whose `dir` is
/// a tmpfs of size `megabytes`. `start` receives the container, the tmpfs and the `maxmemory`
/// arguments.
fn fill_container(megabytes: u32, start: impl Fn(&Container, &SmallDisk, &[&str]) -> TestServer) {
    for policy in ["allkeys-lru", "noeviction"] {
        let container = Container::with_megabytes(128);
        let disk = SmallDisk::mount(container.directory.path(), megabytes);
        let server =
            start(&container, &disk, &["--maxmemory", "100mb", "--maxmemory-policy", policy]);
        overwrite_and_overfill(&server, policy);
        server.kill();
    }
}

#[test]
#[ignore = "needs root"]
fn files_without_names_on_a_tmpfs_stay_within_the_container() {
    fill_container(1024, |container, _, limit| container.start(&[limit, &KEEP_NOTHING].concat()));
}

#[test]
#[ignore = "needs root"]
fn files_of_a_persistent_server_on_a_tmpfs_stay_within_the_container() {
    fill_container(1024, |container, _, limit| container.start(limit));
}

#[test]
#[ignore = "needs root"]
fn files_stay_within_the_container_if_the_volume_is_full() {
    fill_container(8, |container, disk, limit| {
        let server = container.start(&[limit, &KEEP_NOTHING].concat());
        disk.fill();
        server
    });
}

#[test]
#[ignore = "needs root"]
fn files_stay_within_the_container_if_no_directory_can_be_written() {
    let read_only = "mount -t tmpfs -o ro none /var/tmp && exec /proc/self/fd/3 \"$@\"";
    fill_container(8, |container, _, limit| {
        // Open the server binary before mounting, because the mount may hide the binary's path.
        let prelude = format!(
            "echo $$ >{}/cgroup.procs || exit 1; export TMPDIR=/proc/sys; \
             exec unshare -m sh -c '{read_only}' sh \"$@\" 3<\"$0\"",
            container.group.display()
        );
        let server = TestServer::new().set("dir", "/proc/sys");
        let server = server.start_with_shell_prelude(&prelude, &[limit, &KEEP_NOTHING].concat());
        assert!(server.client().info_field("aryavarth_durability").contains("no directory"));
        server
    });
}

#[test]
#[ignore = "needs root"]
fn a_large_write_waits_until_a_full_cache_has_made_room() {
    let container = Container::with_megabytes(128);
    let _disk = SmallDisk::mount(container.directory.path(), 1024);
    let server = container.start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    for (keys, length) in [(0..120_u32, 1_000_000), (120..140, 5_000_000)] {
        for key in keys {
            client.call(&[b"SET", key.to_string().as_bytes(), &vec![b'x'; length]]);
        }
    }
    server.kill();
}

#[test]
#[ignore = "needs root"]
fn a_save_to_a_tmpfs_fails_before_it_fills_the_container() {
    let container = Container::with_megabytes(128);
    let _disk = SmallDisk::mount(container.directory.path(), 1024);
    let server = container.start(&[]);
    assert_eq!(set_all(&server, 0..8000), []);
    let reply = server.client().query(&["SAVE"]).unwrap();
    assert!(matches!(&reply, Reply::Error(text) if text.contains("the file needs")), "{reply:?}");
    server.kill();
    let server = container.start(&[]);
    assert_eq!(server.client().call(&[b"DBSIZE"]), Reply::Integer(8000));
    server.kill();
}
