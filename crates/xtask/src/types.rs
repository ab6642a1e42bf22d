//! Rules against types that know everything: their fields, and the files that use them whole.

use std::collections::{BTreeMap, BTreeSet};

use crate::rules::Ceiling;
use crate::rust::{Line, is_of_identifier, leading_identifier};
use crate::tree::{File, Tree};

/// Finds types with methods in more than `most` files.
pub fn spread(tree: &Tree, most: usize) -> Vec<String> {
    let mut files: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for file in tree.product() {
        for name in file.lines_without_tests().filter_map(implemented) {
            files.entry((file.in_crate().0, name)).or_default().insert(&file.path);
        }
    }
    files.retain(|_, files| files.len() > most);
    let findings = files.iter().map(|((home, name), files)| {
        format!("{home}/{name}: methods in {} files, more than {most}; divide it", files.len())
    });
    findings.collect()
}

/// The type whose own methods begin in this line.
fn implemented(line: &Line) -> Option<&str> {
    let rest = line.code.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    // The name follows the first space outside the parameters.
    let is_balanced = |text: &str| {
        text.matches('<').count() + text.matches("->").count() == text.matches('>').count()
    };
    let (at, _) = rest.match_indices(' ').find(|(at, _)| is_balanced(&rest[..*at]))?;
    Some(leading_identifier(&rest[at + 1..]))
}

pub fn ceilings(tree: &Tree, ceilings: &[Ceiling]) -> Vec<String> {
    let mut findings = Vec::new();
    for Ceiling { name, crates, fields, files } in ceilings {
        let scope = || tree.product().filter(|file| crates.contains(&file.in_crate().0));
        let Some(found) = scope().filter_map(|file| count_fields(file, name)).max() else {
            findings.push(format!("{name}: has a ceiling, but is no struct of {crates:?}"));
            continue;
        };
        if found > *fields {
            findings.push(format!("{name}: {found} fields, more than {fields}"));
        }
        let takers = scope().filter(|file| file.lines_without_tests().any(|it| takes(it, name)));
        let found = takers.count();
        if found > *files {
            findings.push(format!("{name}: {found} files take it whole, more than {files}"));
        }
    }
    findings
}

fn count_fields(file: &File, name: &str) -> Option<usize> {
    let begins = |line: &&Line| line.code.ends_with('{') && line.declared("struct") == Some(name);
    let mut lines = file.lines_without_tests();
    lines.find(begins)?;
    let body = lines.take_while(|line| line.code.trim() != "}");
    Some(body.filter(|line| line.code.contains(": ") || line.code.ends_with(':')).count())
}

/// Whether the line has a reference or a shared pointer to the type.
fn takes(line: &Line, name: &str) -> bool {
    line.code.match_indices(name).any(|(at, _)| {
        let before = line.code[..at].trim_end_matches("mut ");
        let lifetime = before.strip_suffix(' ').map(|it| it.trim_end_matches(is_of_identifier));
        leading_identifier(&line.code[at..]) == name
            && (["&", "Arc<", "Weak<"].iter().any(|pointer| before.ends_with(pointer))
                || lifetime.is_some_and(|before| before.ends_with("&'")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::places;

    #[test]
    fn methods_count_but_traits_and_other_crates_do_not() {
        let tree = Tree::of(&[
            ("crates/a/src/1.rs", "impl Big {\n}\nimpl Big {\n}"),
            ("crates/a/src/2.rs", "impl<F: Fn() -> Vec<u8>, G> Big<F, G> {"),
            ("crates/a/src/3.rs", "impl Big for Big {"),
            ("crates/b/src/4.rs", "impl Big {"),
        ]);
        assert_eq!(places(&spread(&tree, 1)), ["a/Big"]);
        assert!(spread(&tree, 2).is_empty());
    }

    #[test]
    fn fields_and_files_above_a_ceiling_are_found() {
        let tree = Tree::of(&[
            ("crates/a/src/0.rs", "pub struct Big {\n/// A: a\na: u8,\npub b: u8,\n}\nfn f(c: u8)"),
            ("crates/a/src/1.rs", "fn f(big: &Big)"),
            ("crates/a/src/2.rs", "fn f(big: &'a mut Big)"),
            ("crates/a/src/3.rs", "fn f(big: &Arc<Big>)"),
            ("crates/a/src/4.rs", "fn f(other: &Bigger) -> Big"),
        ]);
        let check = |name, fields, files| {
            ceilings(&tree, &[Ceiling { name, crates: &["a"], fields, files }])
        };
        assert!(check("Big", 2, 3).is_empty());
        assert_eq!(check("Big", 1, 3), ["Big: 2 fields, more than 1"]);
        assert_eq!(check("Big", 2, 2), ["Big: 3 files take it whole, more than 2"]);
        assert_eq!(places(&check("Renamed", 9, 9)), ["Renamed"]);
    }
}
