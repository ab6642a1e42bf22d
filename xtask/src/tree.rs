//! The files of the repository, in memory.

use std::cell::OnceCell;
use std::path::Path;
use std::{fs, io};

use crate::rust::{self, Line};

/// Folders that tools fill.
const SKIPPED: [&str; 6] = [".git", "target", "node_modules", "__pycache__", "corpus", "artifacts"];

pub struct Tree {
    pub files: Vec<File>,
}

pub struct File {
    /// The path from the root of the repository.
    pub path: String,
    /// Empty for a binary file.
    pub text: String,
    lines: OnceCell<Vec<Line>>,
}

impl Tree {
    /// Reads the repository in which Cargo runs this program.
    #[expect(clippy::disallowed_methods, reason = "reads the source, not a store")]
    pub fn of_repository() -> io::Result<Tree> {
        let own = std::env::var_os("CARGO_MANIFEST_DIR");
        let own = own.ok_or_else(|| io::Error::other("start this program with `cargo xtask`"))?;
        let root = Path::new(&own).join("..");
        let mut files = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(root.join(&folder))? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if entry.file_type()?.is_dir() && !SKIPPED.contains(&name.as_str()) {
                    folders.push(format!("{folder}{name}/"));
                } else if entry.path().is_file() {
                    let text = String::from_utf8(fs::read(entry.path())?).unwrap_or_default();
                    files.push(File::new(format!("{folder}{name}"), text));
                }
            }
        }
        files.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(Tree { files })
    }

    #[cfg(test)]
    pub fn of(files: &[(&str, &str)]) -> Tree {
        let files = files.iter().map(|&(path, text)| File::new(path.into(), text.into()));
        Tree { files: files.collect() }
    }

    /// The text of a file; empty if it is missing.
    pub fn text(&self, path: &str) -> &str {
        self.files.iter().find(|file| file.path == path).map_or("", |file| &file.text)
    }

    /// The Rust files of the crates and the fuzzers, without generated ones.
    pub fn rust(&self) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|File { path, .. }| {
            !path.starts_with("tests/applications/")
                && path.ends_with(".rs")
                && !path.ends_with(".v1.rs")
        })
    }

    /// The Rust files in the folders `src` of the crates, without files of tests.
    pub fn product(&self) -> impl Iterator<Item = &File> {
        self.rust().filter(|file| file.in_crate().1.starts_with("src/") && !file.is_test())
    }
}

impl File {
    fn new(path: String, text: String) -> File {
        File { path, text, lines: OnceCell::new() }
    }

    /// Returns the name of the directory of the crate that contains this file, and the file's path
    /// within that directory. Both are empty unless the file is a manifest or is below `src`.
    pub fn in_crate(&self) -> (&str, &str) {
        let Some(end) = self.path.find("/src/").or_else(|| self.path.find("/Cargo.toml")) else {
            return ("", "");
        };
        let name = self.path[..end].rsplit('/').next().unwrap_or_default();
        (name, &self.path[end + 1..])
    }

    pub fn is_test(&self) -> bool {
        self.path.contains("/tests/") || self.path.ends_with("tests.rs")
    }

    /// The lines of a Rust file.
    pub fn lines(&self) -> &[Line] {
        self.lines.get_or_init(|| rust::lines(&self.text))
    }

    pub fn lines_without_tests(&self) -> impl Iterator<Item = &Line> {
        self.lines().iter().filter(|line| !line.is_test)
    }
}

/// The places with which findings begin.
#[cfg(test)]
pub fn places(findings: &[String]) -> Vec<&str> {
    findings.iter().map(|finding| finding.split_once(": ").unwrap().0).collect()
}
