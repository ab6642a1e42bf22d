//! `cargo xtask` checks the rules of this repository that the compiler cannot enforce, such as
//! which crates may depend on each other and whether links in the documentation resolve.
//!
//! It reads the repository into memory as text, runs each check with its table of rules, and prints
//! one line per finding:
//!
//! ```text
//!  files ─▶ SourceTree ─▶ a check, with its table from rules.rs ─▶ findings, one per line
//! ```
//!
//! Each check is a pure function of the file tree, so it can be tested by violating its rule in a
//! tree of a few lines.

#![allow(clippy::print_stdout, reason = "the findings are the output")]

mod crates;
mod cycles;
mod files;
mod ignored;
mod pages;
mod rules;
mod rust;
mod tree;

use std::process::ExitCode;

use tree::SourceTree;

const USAGE: &str = "usage: cargo xtask [layout | pages | ignored | list-ignored REASON]";

fn main() -> ExitCode {
    let tree = match SourceTree::read_repository() {
        Ok(tree) => tree,
        Err(error) => {
            eprintln!("cannot read the repository: {error}");
            return ExitCode::FAILURE;
        }
    };
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let findings = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => [layout, pages::check_markdown_pages, ignored].map(|check| check(&tree)).concat(),
        ["layout"] => layout(&tree),
        ["pages"] => pages::check_markdown_pages(&tree),
        ["ignored"] => ignored(&tree),
        ["list-ignored", reason] => {
            ignored::ignored_test_names(&tree, reason).iter().for_each(|name| println!("{name}"));
            Vec::new()
        }
        _ => vec![USAGE.to_owned()],
    };
    if findings.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("{}\nThe rules are in {}.", findings.join("\n"), rules::PATH);
    ExitCode::FAILURE
}

fn layout(tree: &SourceTree) -> Vec<String> {
    [
        files::check_module_docs(tree),
        files::check_todo_markers(tree, rules::UNFINISHED),
        files::check_forbidden_names(tree, rules::WALLS),
        crates::check_dependencies(tree, rules::DEPENDENCIES, rules::RESTRICTED_LIBRARIES),
        crates::check_aliases(tree),
        rules::ACYCLIC_CRATES
            .iter()
            .flat_map(|&(name, hub)| {
                cycles::find_import_cycles(tree, name, hub, rules::MODULE_GROUPS)
            })
            .collect(),
    ]
    .concat()
}

fn ignored(tree: &SourceTree) -> Vec<String> {
    ignored::check_ignore_reasons(tree, rules::ALLOWED_IGNORE_REASONS)
}
