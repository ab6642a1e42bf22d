//! `import --from` while clients write to the source, which is a server of ours.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use aryavarth_testkit::{Reply, TestServer, free_port};
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::Place;

/// Number of keys before the copy.
const KEYS: usize = 40_000;

struct Source {
    place: Place,
    server: TestServer,
    url: String,
}

impl Source {
    fn start() -> Source {
        let place = Place::new();
        let lines: String = (0..KEYS).map(|number| format!("key:{number}\told\n")).collect();
        place.write("keys.tsv", lines);
        place.text(&["--durability", "os", "import", "keys.tsv"]);
        let port = free_port("127.0.0.1");
        let server = place.serve_on(port, &["--durability", "os"]);
        Source { place, server, url: format!("redis://127.0.0.1:{port}") }
    }

    /// Writes until `stop` is set: new values, removals, other types, other databases.
    fn write(&self, stop: &Arc<AtomicBool>) -> JoinHandle<usize> {
        let mut connection = self.server.client();
        let stop = Arc::clone(stop);
        std::thread::spawn(move || {
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                number += 1;
                let key = format!("key:{}", number * 7919 % KEYS);
                let (key, other) = (key.as_bytes(), format!("new:{number}"));
                let words: Vec<&[u8]> = match number % 5 {
                    0 => vec![b"DEL", key],
                    1 => vec![b"SET", key, b"changed"],
                    2 => vec![b"RPUSH", other.as_bytes(), b"a", b"b"],
                    3 => vec![b"COPY", key, other.as_bytes(), b"DB", b"3"],
                    _ => vec![b"APPEND", key, b"+"],
                };
                connection.call(&words);
            }
            number
        })
    }
}

fn exported(place: &Place) -> Vec<String> {
    let text = place.text(&["export", "-"]);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Copies while a client writes for two seconds. `None` if the copy ended before the client: it then
/// took a stall of the client for the end of its writes.
fn copy_during_writes(source: &Source) -> Option<Place> {
    let (target, stop) = (Place::new(), Arc::new(AtomicBool::new(false)));
    let writer = source.write(&stop);
    let mut import = target.aryavarth(&["--durability", "os", "import", "--from", &source.url]);
    let import = std::thread::spawn(move || import.assert());
    std::thread::sleep(std::time::Duration::from_secs(2));
    let has_ended_early = import.is_finished();
    stop.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let import = import.join().unwrap();
    if has_ended_early || import.get_output().status.code() == Some(7) {
        return None;
    }
    import.success().stdout(contains("changes made meanwhile")).stderr("");
    Some(target)
}

#[test]
fn writes_during_a_copy_are_copied() {
    let source = Source::start();
    let mut connection = source.server.client();
    let code = b"#!lua name=one\nredis.register_function('one', function() return 1 end)";
    connection.call(&[b"FUNCTION", b"LOAD", code]);
    let target = (0..3).find_map(|_| copy_during_writes(&source)).expect("no copy is complete");
    assert_eq!(source.server.terminate(), Some(0));
    let (theirs, ours) = (exported(&source.place), exported(&target));
    assert!(theirs == ours, "{} and {} records", theirs.len(), ours.len());
    let server = target.serve(&[]);
    let mut connection = server.client();
    assert_eq!(connection.call(&[b"FCALL", b"one", b"0"]), Reply::Integer(1));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_copy_fails_if_clients_do_not_stop() {
    let (source, target) = (Source::start(), Place::new());
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [source.write(&stop), source.write(&stop)];
    let failed = target.run(&["--durability", "os", "import", "--from", &source.url]).code(7);
    failed.stderr(contains("still write to").and(contains("stop the clients")));
    stop.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| assert!(writer.join().unwrap() > 0));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_source_that_hides_its_changes_is_compared() {
    let (source, target) = (Source::start(), Place::new());
    let mut connection = source.server.client();
    let mut permit = |rules: &str| {
        let words = format!("ACL SETUSER ann reset on >secret ~* {rules}");
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        assert_eq!(connection.call(&words), Reply::Simple("OK".to_owned()));
    };
    let url = source.url.replace("redis://", "redis://ann:secret@");
    let import = |code: i32| target.run(&["import", "--from", &url]).code(code);
    permit("+@all -client|tracking");
    import(0);
    let stop = Arc::new(AtomicBool::new(false));
    let writer = source.write(&stop);
    import(7).stderr(contains("does not report which keys"));
    stop.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    permit("+@read +select +ping");
    let url = format!("{url}/0");
    target.run(&["import", "--from", &url]).code(14).stderr(contains("CLIENT TRACKING"));
}
