//! Checks that each Rust file starts with a module comment and uses no forbidden names.

use crate::rules::{self, NameRestriction};
use crate::tree::{File, SourceTree};

pub fn check_module_docs(tree: &SourceTree) -> Vec<String> {
    let bare = tree.rust_files().filter(|file| !file.text.starts_with("//!"));
    bare.map(|file| format!("{}: begin with //! and the purpose of the file", file.path)).collect()
}

pub fn check_todo_markers(tree: &SourceTree, markers: &[&str]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in tree.rust_files().filter(|file| file.path != rules::PATH) {
        for marker in markers.iter().filter(|marker| file.text.contains(**marker)) {
            findings.push(format!("{}: finish what `{marker}` marks", file.path));
        }
    }
    findings
}

pub fn check_forbidden_names(tree: &SourceTree, restrictions: &[NameRestriction]) -> Vec<String> {
    let mut findings = Vec::new();
    for NameRestriction { around, except, names, why } in restrictions {
        for folder in around.iter().chain(*except) {
            if !tree.rust_files().any(|file| file.path.starts_with(folder)) {
                findings.push(format!("{folder}: a wall names this path, which has no files"));
            }
        }
        let is_in = |file: &File, paths: &[&str]| paths.iter().any(|it| file.path.starts_with(it));
        for file in
            tree.production_files().filter(|file| is_in(file, around) && !is_in(file, except))
        {
            for line in file.non_test_lines() {
                let code = with_whole_paths(&line.code);
                if let Some(name) = names.split(' ').find(|name| code.contains(name)) {
                    findings.push(format!("{}:{}: names `{name}`; {why}", file.path, line.number));
                }
            }
        }
    }
    findings
}

/// Expands a grouped import such as `std::{fs, io}` so that each name has the full prefix.
fn with_whole_paths(code: &str) -> String {
    let Some((prefix, names)) = code.split_once("::{") else { return code.to_owned() };
    names.split(", ").map(|name| format!("{prefix}::{name} ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::extract_locations;

    #[test]
    fn a_file_needs_a_heading_and_must_be_finished() {
        let tree = SourceTree::from_files(&[
            ("crates/a/src/good.rs", "//! A.\nuse a;"),
            ("crates/a/src/bad.rs", "use a;\nuse b;\n// LATER"),
        ]);
        for findings in [check_module_docs(&tree), check_todo_markers(&tree, &["LATER"])] {
            assert_eq!(extract_locations(&findings), ["crates/a/src/bad.rs"]);
        }
    }

    #[test]
    fn a_name_restriction_applies_to_its_folder_which_must_exist() {
        let text = "// std::fs\nuse std::fs;\nuse std::{fmt, fs};\nuse std::fmt;";
        let paths = ["crates/a/src/a.rs", "crates/a/src/os.rs", "crates/b/src/b.rs"];
        let around = &["crates/a/", "crates/moved/"];
        let except = &["crates/a/src/os"];
        let wall = NameRestriction { around, except, names: "std::net std::fs", why: "" };
        assert_eq!(
            extract_locations(&check_forbidden_names(
                &SourceTree::from_files(&paths.map(|path| (path, text))),
                &[wall]
            )),
            ["crates/moved/", "crates/a/src/a.rs:2", "crates/a/src/a.rs:3"]
        );
    }
}
