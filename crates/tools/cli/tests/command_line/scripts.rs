//! Golden tests. Each file matching `tests/scripts/*.txt` contains shell commands and their
//! expected output.
//!
//! ```text
//! # A remark.
//! $ aryavarth get absent
//! Key not found
//! [exit 1]
//! ```
//!
//! If a script mentions `server.store`, a store with a server's data layout is created at that path
//! first.
//!
//! All commands of a script run in the same fresh directory, whose path appears as `DIR`. Standard
//! output and standard error are merged, a nonzero exit code is appended on its own line, and empty
//! lines appear as `[blank]`. Run `UPDATE=1 cargo test` to rewrite the scripts with the current
//! output, and then review the diff.

use std::path::Path;
use std::process::{Command, Stdio};

#[test]
fn scripts_print_what_they_say() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    aryavarth_testkit::golden::check_golden_scripts(&scripts, run);
}

/// Runs a script and returns its text with the actual output of each command.
fn run(script: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    if script.contains("server.store") {
        crate::large_collections::create_store_with_collections(
            &directory.path().join("server.store"),
        );
    }
    let links = tempfile::tempdir().unwrap();
    for name in ["redis-cli", "valkey-cli"] {
        std::os::unix::fs::symlink(crate::program(), links.path().join(name)).unwrap();
    }
    let mut actual = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            actual += &format!("{line}\n{}", shell(command, directory.path(), links.path()));
        } else if line.is_empty() || line.starts_with('#') {
            actual += &format!("{line}\n");
        }
    }
    actual
}

fn shell(command: &str, directory: &Path, links: &Path) -> String {
    let programs = crate::program().parent().unwrap().display();
    let path = format!("{}:{programs}:{}", links.display(), std::env::var("PATH").unwrap());
    let output = Command::new("sh")
        .args(["-c", &format!("exec 2>&1; {command}")])
        .current_dir(directory)
        .env("PATH", path)
        .env("LC_ALL", "C")
        // Name the directory explicitly, because otherwise a Redis running on this machine would
        // trigger a warning.
        .env("ARYAVARTH_DIR", ".")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let mut text = String::from_utf8(output.stdout).unwrap();
    if !text.is_empty() && !text.ends_with('\n') {
        text += "\n[no newline]\n";
    }
    match output.status.code() {
        Some(0) => {}
        Some(code) => text += &format!("[exit {code}]\n"),
        None => text += "[killed]\n",
    }
    let real = directory.canonicalize().unwrap();
    let text =
        text.replace(real.to_str().unwrap(), "DIR").replace(directory.to_str().unwrap(), "DIR");
    text.lines().map(|line| format!("{}\n", unmistakable(line))).collect()
}

/// Encodes a line of output so that the next run cannot mistake it for part of the script.
fn unmistakable(line: &str) -> &str {
    assert!(!line.starts_with('#') && !line.starts_with("$ "), "looks like the script: {line}");
    if line.is_empty() { "[blank]" } else { line }
}
