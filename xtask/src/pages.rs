//! Checks that the links, files, tests and metrics mentioned in the documentation exist, and that
//! the README's example is tested.

use crate::rust::Line;
use crate::tree::{File, SourceTree};

/// The introductory guides, in which references to source files are checked.
const GUIDES: [&str; 3] = ["ARCHITECTURE.md", "CONTRIBUTING.md", "docs/tour.md"];
const LIBRARY: &str = "crates/engine/src/lib.rs";

pub fn check_markdown_pages(tree: &SourceTree) -> Vec<String> {
    let mut findings = Vec::new();
    if !has_tested_example(tree) {
        findings.push(format!("README.md: the example must be the first one of {LIBRARY}"));
    }
    // Wrap each path in slashes, so that a substring search only matches whole path components.
    let paths: String = tree.files.iter().map(|file| format!("\n/{}/", file.path)).collect();
    for page in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        let is_broken = |link: &&str| !paths.contains(&format!("\n/{}/", target(page, link)));
        let mut missing: Vec<&str> = links(page).filter(is_broken).collect();
        if GUIDES.contains(&page.path.as_str()) {
            let named = quoted(page, "_./-").filter(|it| it.ends_with(".rs") || it.ends_with('/'));
            missing
                .extend(named.filter(|it| !paths.contains(&format!("/{}/", it.trim_matches('/')))));
        }
        if page.path.starts_with("docs/") {
            let long = quoted(page, "_").filter(|it| it.split('_').count() > 3);
            let long = long.filter(|it| !it.split('_').any(str::is_empty));
            missing.extend(long.filter(|name| !is_in_source(tree, name)));
        }
        findings.extend(missing.iter().map(|name| format!("{}: {name} is missing", page.path)));
    }
    findings
}

/// Returns whether the README's Rust example matches the library's first doctest, which
/// `cargo test` runs.
fn has_tested_example(tree: &SourceTree) -> bool {
    let comments = tree.text(LIBRARY).lines().filter_map(|line| line.strip_prefix("//!"));
    let lines = comments.map(|line| line.strip_prefix(' ').unwrap_or(line));
    let library = lines.filter(|line| !line.starts_with("# ")).collect::<Vec<_>>().join("\n");
    let shown: String = blocks(tree.text("README.md"), "rust\n").collect();
    blocks(&library, "\n").next() == Some(&shown)
}

/// Returns the code blocks in `page` whose opening fence is followed by `opening`.
fn blocks<'a>(page: &'a str, opening: &str) -> impl Iterator<Item = &'a str> {
    page.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(opening))
}

/// Returns the page's links to other files, without their anchors.
fn links(page: &File) -> impl Iterator<Item = &str> {
    let links = page.text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    links.filter(|link| !link.is_empty() && !link.starts_with("http"))
}

/// Resolves a link in `page` to a path relative to the repository root.
fn target(page: &File, link: &str) -> String {
    let mut parts: Vec<&str> = page.path.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Returns the backquoted names in `page` that consist only of lower-case letters, digits and the
/// characters in `signs`.
fn quoted<'a>(page: &'a File, signs: &'a str) -> impl Iterator<Item = &'a str> {
    let fits = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || signs.contains(it);
    page.text.split('`').filter(move |name| name.len() > 1 && name.chars().all(fits))
}

/// Returns whether `name` occurs in the source as a function, field or string. Unit suffixes are
/// ignored, because metrics are declared without them.
fn is_in_source(tree: &SourceTree, name: &str) -> bool {
    let units = ["_total", "_seconds", "_bytes"];
    let stem = units.iter().find_map(|unit| name.strip_suffix(unit)).unwrap_or(name);
    let has_name = |line: &Line| {
        line.declared_name("fn") == Some(name)
            || line.strings.iter().any(|text| text.contains(stem))
            || line.code.trim().strip_prefix(name).is_some_and(|rest| rest.starts_with(':'))
    };
    tree.rust_files().filter(|file| file.text.contains(stem)).flat_map(File::lines).any(has_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::extract_locations;

    const README: &str = "```sh\nls\n```\n```rust\nrun();\n```";

    fn findings(readme: &str, tour: &str) -> Vec<String> {
        let library = "//! ```text\n//! a\n//! ```\n//! ```\n//! # hidden();\n//! run();\n//! ```\n\
            fn a_b_c_d() { metric(\"e_f_g\") } // h_i_j_k";
        check_markdown_pages(&SourceTree::from_files(&[
            ("README.md", readme),
            ("docs/tour.md", tour),
            (LIBRARY, library),
        ]))
    }

    #[test]
    fn the_example_must_exist_and_be_that_of_the_library() {
        for readme in ["", "```rust\nwalk();\n```"] {
            assert_eq!(extract_locations(&findings(readme, "")), ["README.md"]);
        }
    }

    #[test]
    fn links_files_and_long_names_must_exist() {
        let good = "[a](../README.md#a) [b](#b) [c](https://c) [d](../crates/) `src/lib.rs` \
            `engine/` `a_b_c_d` `e_f_g_total`";
        assert_eq!(findings(README, good), [""; 0]);
        for bad in ["[a](README.md)", "[a](../../README.md)", "`ib.rs`", "`gone/`", "`h_i_j_k`"] {
            assert_eq!(extract_locations(&findings(README, bad)), ["docs/tour.md"], "{bad}");
        }
    }
}
