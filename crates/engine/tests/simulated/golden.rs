//! Golden tests of the engine. Each script in `tests/scripts/*.txt` contains commands followed by a
//! `---` line and their expected output.
//!
//! ```text
//! # A remark.
//! set a 1
//! get a
//! ---
//! #1
//! 1
//! ```
//!
//! A script runs on a simulated disk with a fixed random seed and a stopped clock, so the files are
//! byte-for-byte identical on every run. The `dump` and `manifest` commands print those bytes, and
//! `session.rs` lists all commands. `UPDATE=1 cargo test` writes the actual output into the
//! scripts. Review the diff carefully, because these bytes are the on-disk format of existing
//! stores.

mod replicated;
mod session;
mod show;

use std::path::Path;

use session::Session;

#[test]
fn scripts_produce_their_expected_output() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    aryavarth_testkit::golden::check_golden_scripts(&scripts, run);
}

/// Runs a script and returns its text with the actual output of its commands.
fn run(script: &str) -> String {
    let mut session = Session::new();
    let mut blocks = Vec::new();
    for block in script.split("\n\n") {
        let commands: Vec<&str> =
            block.lines().take_while(|line| *line != "---").filter(|l| !l.is_empty()).collect();
        if commands.is_empty() {
            continue;
        }
        let mut actual: Vec<String> = commands.iter().map(|line| (*line).to_owned()).collect();
        let runs = commands.iter().any(|line| !line.starts_with('#'));
        if runs {
            actual.push("---".to_owned());
        }
        for command in commands.iter().filter(|line| !line.starts_with('#')) {
            let output = session.run(command);
            actual.extend(output.lines().map(str::to_owned));
        }
        blocks.push(actual.join("\n"));
    }
    blocks.join("\n\n") + "\n"
}
