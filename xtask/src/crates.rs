//! Checks that crates only have permitted dependencies and are not imported under other names.

use crate::rust::identifiers;
use crate::tree::SourceTree;

/// Reports dependencies on workspace crates and on `confined` libraries that are not listed in
/// `allowed`.
pub fn check_dependencies(
    tree: &SourceTree,
    allowed: &[(&str, &str)],
    confined: &[&str],
) -> Vec<String> {
    let mut findings = Vec::new();
    for manifest in tree.files.iter().filter(|file| file.crate_and_path().1 == "Cargo.toml") {
        let name = manifest.crate_and_path().0;
        let allowed = allowed.iter().find(|row| row.0 == name).map_or("", |row| row.1);
        for package in packages(&manifest.text) {
            let used = match package.strip_prefix("aryavarth-") {
                Some(folder) => folder,
                None if package == "aryavarth" => "engine",
                None if confined.contains(&package) => package,
                None => continue,
            };
            if !allowed.split(' ').any(|it| it == used) {
                findings.push(format!("{name}: must not depend on {used}"));
            }
        }
    }
    findings
}

/// Returns the dependencies listed in a manifest, excluding dev and build dependencies.
fn packages(manifest: &str) -> Vec<&str> {
    let mut packages = Vec::new();
    let mut is_listing = false;
    for line in manifest.lines() {
        if line.starts_with('[') {
            let mut path = line.trim_matches(['[', ']']).split('.');
            is_listing = path.any(|part| part == "dependencies");
            packages.extend(path.next());
        } else if is_listing {
            packages.extend(line.trim().split(['.', ' ', '=']).next());
        }
    }
    packages
}

/// Reports imports and manifests that give a workspace crate an alias.
pub fn check_aliases(tree: &SourceTree) -> Vec<String> {
    let mut places = Vec::new();
    for file in tree.rust_files() {
        for line in file.lines().iter().filter(|line| line.code.contains(" as ")) {
            let words: Vec<&str> = identifiers(&line.code).filter(|it| *it != "self").collect();
            if words.windows(2).any(|pair| pair[0].starts_with("aryavarth") && pair[1] == "as") {
                places.push(format!("{}:{}", file.path, line.number));
            }
        }
    }
    let manifests = tree.files.iter().filter(|file| file.path.ends_with("Cargo.toml"));
    let renaming = manifests.filter(|file| file.text.contains("package = \"aryavarth"));
    places.extend(renaming.map(|file| file.path.clone()));
    places.iter().map(|place| format!("{place}: use the crate by its own name")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::extract_locations;

    #[test]
    fn each_form_of_a_dependency_needs_permission() {
        let manifest = "[dependencies]\naryavarth.workspace = true\nlarge = '1'\nsmall = '1'\n\
            [dev-dependencies]\naryavarth-kit = '1'\n[dependencies.aryavarth-b]\npath = 'b'\n\
            [target.'cfg(unix)'.dependencies]\naryavarth-c = '1'";
        let tree = SourceTree::from_files(&[("crates/a/Cargo.toml", manifest)]);
        let all = ["engine", "large", "b", "c"].map(|it| format!("a: must not depend on {it}"));
        assert_eq!(check_dependencies(&tree, &[("other", "b")], &["large"]), all);
        assert!(check_dependencies(&tree, &[("a", "b c engine large")], &["large"]).is_empty());
    }

    #[test]
    fn an_item_may_have_a_second_name_but_a_crate_may_not() {
        let text = "use aryavarth::A as B;\npub use aryavarth_a as a;\nuse aryavarth::{self as b};";
        let tree = SourceTree::from_files(&[
            ("tests/fuzz/a.rs", text),
            ("Cargo.toml", "a.package = \"aryavarth-a\""),
        ]);
        assert_eq!(
            extract_locations(&check_aliases(&tree)),
            ["tests/fuzz/a.rs:2", "tests/fuzz/a.rs:3", "Cargo.toml"]
        );
    }
}
