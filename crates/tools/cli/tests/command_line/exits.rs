//! Exit codes, and how failures are reported.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;
use serde_json::json;

use crate::{TestDir, error};

#[test]
fn the_help_has_the_exit_codes() {
    let place = TestDir::new();
    place.run(&["--help"]).success().stdout(contains("Exit codes")).stdout(contains("not_found"));
    place.run(&["--version"]).success().stdout(contains("aryavarth 0."));
    place.run(&["set", "--help"]).success().stdout(contains("--if-absent"));
}

#[test]
fn a_wrong_command_line_is_code_2() {
    let place = TestDir::new();
    let wrong: [&[&str]; 8] = [
        &[],
        &["frobnicate"],
        &["set", "k"],
        &["set", "k", "v", "--file", "f"],
        &["get"],
        &["rm"],
        &["--durability", "sometimes", "get", "k"],
        &["get", "k", "--raw", "--json"],
    ];
    for arguments in wrong {
        place.run(arguments).code(2).stdout("");
    }
    let outcome = place.run(&["--json", "set", "k"]).code(2).stdout("");
    assert_eq!(error(&outcome)["kind"], "usage");
    place.text(&["set", "k", "v"]);
    place.run(&["--durability", "interval:0ms", "get", "k"]).code(2);
}

#[test]
fn errors_of_the_server_have_the_same_form() {
    aryavarth_testkit::binary_path("aryavarth-server");
    let place = TestDir::new();
    let serve = ["serve", "--maxclients", "0"];
    place.run(&serve).code(2).stdout("").stderr(contains("aryavarth: --maxclients: maxclients: "));
    let outcome = place.run(&[&["--json"], &serve[..]].concat()).code(2);
    assert_eq!(error(&outcome)["kind"], "usage");
}

#[test]
fn a_missing_server_is_reported_with_how_to_get_it() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("aryavarth");
    crate::copy_program(&program);
    let run = |arguments: &[&str]| {
        let output = Command::new(&program).args(arguments).env("PATH", directory.path()).output();
        let output = output.unwrap();
        (output.status.code(), [output.stdout, output.stderr].concat())
    };
    let (code, said) = run(&["serve"]);
    let said = String::from_utf8(said).unwrap();
    assert_eq!(code, Some(6), "{said}");
    assert!(said.contains("not installed") && said.contains("cargo install --path"), "{said}");
    // `serve --help` works even without the server binary.
    assert_eq!(run(&["serve", "--help"]).0, Some(0));
}

#[test]
fn commands_on_a_missing_store_create_no_files() {
    let place = TestDir::new();
    let reading: [&[&str]; 12] = [
        &["get", "k"],
        &["rm", "k"],
        &["list"],
        &["count"],
        &["stats"],
        &["verify"],
        &["compact"],
        &["backup", "copy"],
        &["export", "out.jsonl"],
        &["log"],
        &["set", "k", "v", "--if-present"],
        &["export", "-", "--skip-damaged"],
    ];
    let empty = place.path("empty");
    fs::create_dir(&empty).unwrap();
    for dir in [place.store(), empty.clone()] {
        for arguments in reading {
            let dir = dir.to_str().unwrap();
            let mut command = crate::aryavarth();
            command.current_dir(place.directory.path()).args(["--dir", dir]).args(arguments);
            let no_store = command.assert();
            no_store.code(8).stdout("").stderr(contains(format!("no store in {dir}")));
        }
    }
    assert!(!place.store().exists());
    assert_eq!(empty.read_dir().unwrap().count(), 0);
    assert_eq!(place.directory.path().read_dir().unwrap().count(), 1);
    place.run(&["restore", "absent"]).code(8);
    assert!(!place.store().exists());
}

#[test]
fn errors_are_printed_for_people_or_as_json() {
    let place = TestDir::new();
    let outcome = place.run(&["rm", "k"]);
    let dir = place.store().display().to_string();
    outcome.stderr(format!(
        "aryavarth: no store in {dir}; check the directory\n\
         hint: `aryavarth --dir {dir} set KEY VALUE` creates one\n"
    ));
    let outcome = place.run(&["rm", "k", "--json"]);
    let expected = json!({
        "kind": "no_store",
        "message": format!("no store in {dir}; check the directory"),
        "hint": format!("`aryavarth --dir {dir} set KEY VALUE` creates one"),
    });
    assert_eq!(error(&outcome), expected);
    // The error for a read command does not suggest creating a store. The directory name may simply
    // be mistyped, and the hint would distract from that.
    place.run(&["get", "k"]).stderr(format!("aryavarth: no store in {dir}; check the directory\n"));
    place.text(&["set", "k", "v"]);
    let outcome = place.run(&["--json", "get", "x"]).code(1);
    assert_eq!(error(&outcome), json!({ "kind": "not_found", "message": "Key not found" }));
}

#[test]
fn a_backup_directory_cannot_be_used_as_a_store() {
    aryavarth_testkit::binary_path("aryavarth-server");
    let place = TestDir::new();
    place.write("store/history-1/shard-1/seal/1_1", "");
    let restore = format!("`aryavarth --dir NEW restore {}`", place.store().display());
    let serve = ["serve", "--port", "1"];
    for arguments in [&["get", "k"][..], &["set", "k", "v"], &["backup", "x"], &serve] {
        let outcome = place.run(arguments).code(8).stdout("");
        outcome.stderr(contains("is a backup").and(contains(restore.clone())));
    }
    assert_eq!(place.store().read_dir().unwrap().count(), 1);
    // A `history-1` folder alone does not identify a backup, because other programs use that name
    // too.
    place.write("page/history-1/index", "{}");
    let page = place.path("page");
    crate::aryavarth().arg("--dir").arg(page).args(["set", "k", "v"]).assert().success();
}

/// A child process that keeps the store locked until this value is dropped.
struct Holder(Child);

impl Holder {
    fn of(place: &TestDir) -> Holder {
        let mut child = Command::new(crate::program())
            .arg("--dir")
            .arg(place.store())
            .args(["import", "-", "--batch", "1", "--acknowledge"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = b"{\"cmd\":\"Set\",\"key\":\"k\",\"value\":\"v\"}\n";
        child.stdin.as_mut().unwrap().write_all(line).unwrap();
        let mut acknowledged = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut acknowledged).unwrap();
        assert_eq!(acknowledged, "1\n");
        Holder(child)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().unwrap();
    }
}

#[test]
fn a_store_in_use_names_the_process() {
    let place = TestDir::new();
    let holder = Holder::of(&place);
    let pid = format!("process {}", holder.0.id());
    let import = ["import", "/dev/null", "--format", "tsv"];
    let run =
        |arguments: &[&str]| place.run(&[&["--lock-timeout", "1ms"], arguments].concat()).code(4);
    for arguments in [&["get", "k"][..], &["set", "k", "w"], &["verify"], &import] {
        run(arguments).stdout("").stderr(contains(&pid));
    }
    // This invocation waits for the default lock timeout.
    assert_eq!(error(&place.run(&["--json", "list"]).code(4))["kind"], "locked");
    run(&["get", "k"]).stderr(contains("connect to it: --addr HOST:PORT"));
    run(&["backup", "copy"]).stderr(contains("connect to it: --addr HOST:PORT"));
    drop(holder);
    assert_eq!(place.text(&["get", "k"]), "v\n");
}

/// Changes one byte of the first record that holds `bytes`.
fn corrupt(place: &TestDir, bytes: &[u8]) {
    for entry in place.store().join("segments").read_dir().unwrap() {
        let path = entry.unwrap().path();
        let mut file = fs::read(&path).unwrap();
        if let Some(at) = file.windows(bytes.len()).position(|window| window == bytes) {
            file[at] ^= 1;
            fs::write(&path, file).unwrap();
            return;
        }
    }
    panic!("not found in any file");
}

#[test]
fn corruption_is_code_3_and_the_rest_can_be_saved() {
    // Without a checkpoint, opening the store reads every record, so the corruption prevents it
    // from opening.
    corruption_is_reported_and_the_rest_saved(0, Checkpoint::Absent);
    // With a checkpoint, the store opens and records are read only on demand.
    corruption_is_reported_and_the_rest_saved(100_000, Checkpoint::Present);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checkpoint {
    Present,
    Absent,
}

#[test]
fn a_salvaged_export_warns_that_values_may_be_stale() {
    let place = TestDir::new();
    place.text(&["set", "k", "old"]);
    place.text(&["set", "k", "the-new-value"]);
    corrupt(&place, b"the-new-value");
    let saved = place.run(&["export", "-", "--skip-damaged"]).code(3);
    saved.stdout(contains("old")).stderr(contains("may have an older value"));
}

fn corruption_is_reported_and_the_rest_saved(padding: usize, checkpoint: Checkpoint) {
    let place = TestDir::new();
    let padding = "x".repeat(padding);
    let line = |n: usize| format!("key{n}\tvalue-of-{n}-end{padding}\n");
    place.write("a.tsv", (0..100).map(line).collect::<String>());
    place.text(&["import", "a.tsv", "--batch", "1"]);
    let present = place.store().join("segments/checkpoint").exists();
    assert_eq!(present, checkpoint == Checkpoint::Present);
    corrupt(&place, b"value-of-50-end");

    place.run(&["verify"]).code(3).stdout(contains("offset")).stderr(contains("1 corrupt place"));
    let outcome = place.run(&["--json", "verify"]).code(3);
    let report: serde_json::Value = serde_json::from_slice(&outcome.get_output().stdout).unwrap();
    assert_eq!(report["damage"].as_array().unwrap().len(), 1);
    assert!(report["damage"][0]["offset"].is_u64());
    assert_eq!(error(&outcome)["kind"], "damage");
    match checkpoint {
        Checkpoint::Present => place.run(&["get", "key1"]).success(),
        Checkpoint::Absent => place.run(&["get", "key1"]).code(3),
    };
    place.run(&["get", "key50"]).code(3).stdout("");

    place.run(&["export", "all.tsv"]).code(3).stderr(contains("--skip-damaged"));
    assert!(!place.path("all.tsv").exists());
    place.run(&["export", "rest.tsv", "--skip-damaged"]).code(3).stderr(contains("warning"));
    let rest: String = (0..100).filter(|n| *n != 50).map(line).collect();
    assert!(place.read("rest.tsv") == rest.as_bytes());
    let saved = place.run(&["--json", "export", "more.tsv", "--skip-damaged"]).code(3);
    assert_eq!(saved.get_output().stdout, b"{\"records\":99,\"damaged\":1}\n");
}
