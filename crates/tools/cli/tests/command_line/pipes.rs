//! Tests the CLI in pipelines. For example, it must exit quietly when a reader such as `head`
//! closes the pipe early.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use crate::TestDir;

/// Creates a store whose listing is too large to fit in a pipe buffer.
fn large() -> TestDir {
    let place = TestDir::new();
    let text: String = (0..20_000).map(|n| format!("{n} {}\n", "x".repeat(40))).collect();
    place.write("words.txt", text);
    place.text(&["--durability", "os", "import", "words.txt"]);
    place
}

#[test]
fn a_reader_may_leave_after_one_line() {
    let place = large();
    for arguments in [&["list", "--values"][..], &["export", "-"], &["log"], &["--json", "list"]] {
        let mut child = Command::new(crate::program())
            .arg("--dir")
            .arg(place.store())
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::with_capacity(64, child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(!line.is_empty());
        let mut complaints = String::new();
        child.stderr.take().unwrap().read_to_string(&mut complaints).unwrap();
        assert!(child.wait().unwrap().success(), "{arguments:?}");
        assert_eq!(complaints, "", "{arguments:?}");
    }
}

/// Simulates `aryavarth list | xargs aryavarth rm`, where the reader stops reading until its own
/// command on the store has finished.
#[test]
fn a_stalled_reader_can_open_the_store() {
    let place = large();
    for arguments in [&["list", "--values"][..], &["export", "-"], &["log"], &["--json", "list"]] {
        let mut child = Command::new(crate::program())
            .arg("--dir")
            .arg(place.store())
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut reader = BufReader::with_capacity(64, child.stdout.take().unwrap());
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        place.run(&["--lock-timeout", "1m", "set", "other", "value"]).success();
        let lines = 1 + reader.lines().map(Result::unwrap).count();
        assert!(child.wait().unwrap().success(), "{arguments:?}");
        assert!(lines >= 20_000, "{arguments:?}: {lines}");
    }
}

#[test]
fn an_import_continues_when_its_output_is_closed() {
    let place = TestDir::new();
    let mut child = Command::new(crate::program())
        .arg("--dir")
        .arg(place.store())
        .args(["import", "-", "--format", "lines", "--batch", "1", "--acknowledge"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    child.stdin.take().unwrap().write_all(b"1\n2\n3\n").unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(place.text(&["count"]), "3\n");
}
