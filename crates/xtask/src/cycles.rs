//! Finds cycles of imports between the top-level modules of a crate, without its tests. The state of
//! a feature, in its `state.rs`, may be named from anywhere: functions take it instead of the whole server.

use std::collections::{BTreeMap, BTreeSet};

use crate::rust::leading_identifier;
use crate::tree::Tree;

/// The first place at which one module names another.
type Imports<'a> = BTreeMap<(&'a str, String), String>;

pub fn check(tree: &Tree, name: &str) -> Vec<String> {
    let files: Vec<_> = tree.product().filter(|file| file.in_crate().0 == name).collect();
    if files.is_empty() {
        return vec![format!("{name}: must have no cycles, but is no crate")];
    }
    let mut imports = Imports::new();
    for file in files {
        let path = &file.in_crate().1["src/".len()..];
        let module = leading_identifier(path);
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let code: Vec<&str> =
            file.lines().iter().map(|line| if line.is_test { "" } else { &*line.code }).collect();
        let code = code.join("\n");
        for root in ["crate::", &"super::".repeat(depth)] {
            for (at, _) in code.match_indices(root) {
                let mut words =
                    code[at..].split(|it: char| !it.is_alphanumeric() && !"_:".contains(it));
                if words.next().is_some_and(|path| path.contains("::state::")) {
                    continue;
                }
                for imported in first_segments(&code[at + root.len()..]) {
                    let place = || format!("{}:{}", file.path, code[..=at].lines().count());
                    imports.entry((module, imported.to_owned())).or_insert_with(place);
                }
            }
        }
    }
    imports.retain(|(from, _), _| *from != name);
    let cyclic = imports.iter().filter(|((from, to), _)| from != to && reaches(&imports, to, from));
    cyclic.map(|((from, to), place)| format!("{place}: {from} imports {to} in a cycle")).collect()
}

/// `a` for a text that begins with `a::b`; `a` and `d` for `{a::{b, c}, d}`.
fn first_segments(text: &str) -> Vec<&str> {
    if !text.starts_with('{') {
        return vec![leading_identifier(text)];
    }
    let (mut segments, mut depth) = (Vec::new(), 0);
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
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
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
    use crate::tree::places;

    fn with_last(text: &str) -> Tree {
        Tree::of(&[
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
                places(&check(&with_last(text), "x")),
                ["a.rs:2", "b/mod.rs:1", "c/part.rs:1"].map(|it| format!("crates/x/src/{it}"))
            );
        }
    }

    #[test]
    fn the_module_with_the_state_of_the_crate_may_import_its_users() {
        let files =
            [("crates/x/src/x.rs", "use crate::a;"), ("crates/x/src/a.rs", "use crate::x;")];
        assert!(check(&Tree::of(&files), "x").is_empty());
    }

    #[test]
    fn the_state_of_a_feature_may_be_named_from_below() {
        assert!(check(&with_last("use crate::a::state::A;"), "x").is_empty());
        assert!(!check(&with_last("use crate::a::A;\nuse crate::a::state::B;"), "x").is_empty());
    }

    #[test]
    fn comments_tests_and_inner_modules_close_none() {
        let text = "// crate::a\n#[cfg(test)]\nuse crate::a;\nuse super::a;\nuse crate::{d::{a}};";
        assert!(check(&with_last(text), "x").is_empty());
        assert_eq!(places(&check(&with_last(text), "renamed")), ["renamed"]);
    }
}
