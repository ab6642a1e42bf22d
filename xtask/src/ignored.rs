//! Finds the tests that `cargo test` ignores. Each must give a known reason, which determines the
//! step of `.ci/run` that runs it.

use crate::rust::identifiers;
use crate::tree::SourceTree;

struct Ignored<'a> {
    place: String,
    name: &'a str,
    /// The reason given in the `ignore` attribute. Empty if there is none or if the test is ignored
    /// conditionally.
    reason: &'a str,
}

/// Reports ignored tests whose reason does not start with any of `reasons`.
pub fn check_ignore_reasons(tree: &SourceTree, reasons: &[&str]) -> Vec<String> {
    let mut tests = all(tree);
    tests.retain(|test| !reasons.iter().any(|reason| test.reason.starts_with(reason)));
    let finding = |Ignored { place, name, .. }| {
        format!("{place}: no step runs `{name}`; use a known reason, or add a step")
    };
    tests.into_iter().map(finding).collect()
}

/// Returns the names of the ignored tests whose reason starts with `reason`.
pub fn ignored_test_names<'a>(tree: &'a SourceTree, reason: &str) -> Vec<&'a str> {
    all(tree).iter().filter(|test| test.reason.starts_with(reason)).map(|test| test.name).collect()
}

fn all(tree: &SourceTree) -> Vec<Ignored<'_>> {
    let mut tests = Vec::new();
    for file in tree.rust_files().filter(|file| file.text.contains("ignore")) {
        for (index, line) in file.lines().iter().enumerate() {
            let code = line.code.trim();
            let rest = &file.lines()[index..];
            let reason = if code.starts_with("#[ignore") {
                line.strings.first().map_or("", String::as_str)
            } else if code.starts_with("#[cfg_attr(") {
                let last = rest.iter().position(|line| line.code.contains(']')).unwrap_or(0);
                let mut words = rest[..=last].iter().flat_map(|line| identifiers(&line.code));
                if words.nth(1) == Some("miri") || !words.any(|word| word == "ignore") {
                    continue;
                }
                ""
            } else {
                continue;
            };
            let name = rest.iter().find_map(|line| line.declared_name("fn")).unwrap_or_default();
            tests.push(Ignored { place: format!("{}:{}", file.path, line.number), name, reason });
        }
    }
    tests
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(attribute: &str) -> SourceTree {
        SourceTree::from_files(&[(
            "crates/a/tests/a.rs",
            &format!("{attribute}\n#[test]\nfn slow() {{}}"),
        )])
    }

    #[test]
    fn an_ignored_test_needs_a_known_reason() {
        for (attribute, count) in [
            ("#[ignore]", 1),
            ("#[ignore = \"flaky\"]", 1),
            ("#[cfg_attr(\nunix,\nignore = \"long\"\n)]", 1),
            ("#[cfg_attr(miri, ignore)]", 0),
            ("#[ignore = \"long; an hour\"]", 0),
        ] {
            assert_eq!(
                check_ignore_reasons(&with(attribute), &["long"]).len(),
                count,
                "{attribute}"
            );
        }
    }

    #[test]
    fn tests_are_listed_by_their_reason() {
        let tree = with("#[ignore = \"long; an hour\"]");
        assert_eq!(ignored_test_names(&tree, "long;"), ["slow"]);
        assert!(ignored_test_names(&tree, "needs root").is_empty());
    }
}
