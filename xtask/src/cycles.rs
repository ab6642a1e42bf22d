//! Finds import cycles between the top-level modules of a crate, ignoring test code.

use std::collections::{BTreeMap, BTreeSet};

use crate::rust::leading_identifier;
use crate::tree::SourceTree;

/// Maps each pair of importing and imported module to the source location of the first such import.
type Imports<'a> = BTreeMap<(&'a str, String), String>;

/// Reports the import cycles between a crate's top-level modules, skipping imports made by
/// `ignored_module`. `groups` lists directories whose submodules also count as top-level modules.
pub fn find_import_cycles(
    tree: &SourceTree,
    crate_name: &str,
    ignored_module: Option<&str>,
    groups: &[&str],
) -> Vec<String> {
    let files: Vec<_> =
        tree.production_files().filter(|file| file.crate_and_path().0 == crate_name).collect();
    if files.is_empty() {
        return vec![format!("{crate_name}: must have no cycles, but is no crate")];
    }
    let library = files.iter().find(|file| file.crate_and_path().1 == "src/lib.rs");
    let origins = library.map(|&file| origins(&file.text)).unwrap_or_default();
    let mut imports = Imports::new();
    for file in files {
        let path = &file.crate_and_path().1["src/".len()..];
        let in_group = groups.iter().find_map(|it| path.strip_prefix(it)?.strip_prefix('/'));
        let module = leading_identifier(in_group.unwrap_or(path));
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let code: Vec<&str> =
            file.lines().iter().map(|line| if line.is_test { "" } else { &*line.code }).collect();
        let code = code.join("\n");
        let mut roots = vec!["crate::".to_owned(), "super::".repeat(depth)];
        roots.extend(groups.iter().map(|group| format!("{group}::")));
        roots.extend((in_group.is_some() && depth > 1).then(|| "super::".repeat(depth - 1)));
        for root in &roots {
            for (at, _) in code.match_indices(root) {
                for imported in first_segments(&code[at + root.len()..]) {
                    let imported = origins.get(imported).copied().unwrap_or(imported);
                    let place = || format!("{}:{}", file.path, code[..=at].lines().count());
                    imports.entry((module, imported.to_owned())).or_insert_with(place);
                }
            }
        }
    }
    imports.retain(|(from, _), _| Some(*from) != ignored_module);
    let cyclic = imports.iter().filter(|((from, to), _)| from != to && reaches(&imports, to, from));
    cyclic.map(|((from, to), place)| format!("{place}: {from} imports {to} in a cycle")).collect()
}

/// Maps each name that the crate root re-exports to the module that defines it.
fn origins(root: &str) -> BTreeMap<&str, &str> {
    let mut origins = BTreeMap::new();
    for (path, _) in root.split("pub use ").skip(1).filter_map(|text| text.split_once(';')) {
        let path = path.trim_start_matches("self::").trim_start_matches("crate::");
        let names = path.rsplit("::").next().map(first_segments).unwrap_or_default();
        let names = names.into_iter().filter(|name| !name.is_empty());
        origins.extend(names.map(|name| (name, leading_identifier(path))));
    }
    origins
}

/// Returns the first segment of each path that `text` starts with: `a` for `a::b`, and `a` and `d`
/// for `{a::{b, c}, d}`.
fn first_segments(text: &str) -> Vec<&str> {
    if !text.starts_with('{') {
        return vec![leading_identifier(text)];
    }
    let mut segments = Vec::new();
    let mut depth = 0;
    for (at, sign) in text.match_indices(['{', ',', '}']) {
        depth += i32::from(sign == "{") - i32::from(sign == "}");
        match depth {
            0 => break,
            1 => segments.push(leading_identifier(text[at + 1..].trim_start())),
            _ => {}
        }
    }
    segments
}

fn reaches(imports: &Imports<'_>, start: &str, goal: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(
                imports.keys().filter(|(from, _)| *from == module).map(|(_, to)| to.as_str()),
            );
        }
    }
    seen.contains(goal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::extract_locations;

    fn with_last(text: &str) -> SourceTree {
        SourceTree::from_files(&[
            ("crates/x/src/top.rs", "use crate::a::A;"),
            ("crates/x/src/a.rs", "use crate::a::B;\nuse crate::b::B;"),
            ("crates/x/src/b/mod.rs", "use super::c::C;"),
            ("crates/x/src/c/part.rs", text),
        ])
    }

    #[test]
    fn each_form_of_an_import_closes_a_cycle() {
        for text in ["crate::a::f();", "use crate::{\nd::{e, f},\na};", "use super::super::a;"] {
            assert_eq!(
                extract_locations(&find_import_cycles(&with_last(text), "x", Some("x"), &[])),
                ["a.rs:2", "b/mod.rs:1", "c/part.rs:1"].map(|it| format!("crates/x/src/{it}"))
            );
        }
    }

    #[test]
    fn a_name_that_the_root_exports_counts_as_its_module() {
        let files = [
            ("crates/x/src/lib.rs", "pub use self::a::part::{A, Other};"),
            ("crates/x/src/a.rs", "use crate::b::B;"),
            ("crates/x/src/b.rs", "use crate::Other;"),
        ];
        assert_eq!(
            find_import_cycles(&SourceTree::from_files(&files), "x", Some("x"), &[]).len(),
            2
        );
    }

    #[test]
    fn the_module_with_the_state_of_the_crate_may_import_its_users() {
        let files =
            [("crates/x/src/x.rs", "use crate::a;"), ("crates/x/src/a.rs", "use crate::x;")];
        assert!(
            find_import_cycles(&SourceTree::from_files(&files), "x", Some("x"), &[]).is_empty()
        );
    }

    #[test]
    fn the_modules_of_a_group_have_their_own_places_in_the_order() {
        let with_low = |text| {
            SourceTree::from_files(&[
                ("crates/x/src/g/high.rs", "use crate::a::A;"),
                ("crates/x/src/a.rs", "use crate::g::low::state::B;"),
                ("crates/x/src/g/low/mod.rs", text),
            ])
        };
        assert!(find_import_cycles(&with_low(""), "x", Some("x"), &["g"]).is_empty());
        assert!(!find_import_cycles(&with_low(""), "x", Some("x"), &[]).is_empty());
        for text in ["use super::high;", "use crate::g::{high};", "use crate::a;"] {
            assert!(
                !find_import_cycles(&with_low(text), "x", Some("x"), &["g"]).is_empty(),
                "{text}"
            );
        }
    }

    #[test]
    fn comments_tests_and_inner_modules_do_not_form_cycles() {
        let text = "// crate::a\n#[cfg(test)]\nuse crate::a;\nuse super::a;\nuse crate::{d::{a}};";
        assert!(find_import_cycles(&with_last(text), "x", Some("x"), &[]).is_empty());
        assert_eq!(
            extract_locations(&find_import_cycles(&with_last(text), "renamed", Some("x"), &[])),
            ["renamed"]
        );
    }
}
