//! Finds words and identifiers for which the field has a better term.

use crate::needles::Needles;
use crate::rules;
use crate::rust::{Line, identifiers, is_of_identifier};
use crate::tree::{File, Tree};

/// `rules` has words, separated by `|`, and what to write instead.
pub fn in_prose(tree: &Tree, rules: &[(&str, &str)]) -> Vec<String> {
    let mut findings = Vec::new();
    let words = Needles::new(each(rules).map(|(word, _)| word));
    for file in tree.files.iter().filter(|file| has_prose(file)) {
        let prose = prose(file).join("\n").to_ascii_lowercase();
        let found = words.found_in(&prose);
        for (word, better) in each(rules).filter(|(word, _)| found.contains(word)) {
            for (at, _) in prose.match_indices(word) {
                // After a dash, it is a part of a name such as that of an option.
                if !prose[..at].ends_with(|it| is_of_identifier(it) || it == '-')
                    && !prose[at + word.len()..].starts_with(is_of_identifier)
                {
                    let number = prose[..at].matches('\n').count() + 1;
                    findings.push(format!("{}:{number}: `{word}`; write: {better}", file.path));
                }
            }
        }
    }
    findings
}

/// A name of `rules` stands for that identifier; with a leading `*`, for all that contain it in any case.
pub fn in_identifiers(tree: &Tree, rules: &[(&str, &str)]) -> Vec<String> {
    let mut findings = Vec::new();
    let plain = |name: &str| name.trim_start_matches('*').to_ascii_lowercase();
    let names: Vec<String> = each(rules).map(|(name, _)| plain(name)).collect();
    let names = Needles::new(names.iter().map(String::as_str));
    for file in tree.rust() {
        let found = names.found_in(&file.text.to_ascii_lowercase());
        for (name, better) in each(rules).filter(|(name, _)| found.contains(plain(name).as_str())) {
            let has_name = |line: &&Line| match name.strip_prefix('*') {
                Some(part) => identifiers(&line.code).any(|it| {
                    it.to_ascii_lowercase().contains(&part.to_ascii_lowercase())
                        && !rules::EXTERNAL_NAMES.contains(&it)
                }),
                None => identifiers(&line.code).any(|it| it == name),
            };
            for Line { number, .. } in file.lines().iter().filter(has_name) {
                findings.push(format!("{}:{number}: `{name}`; write: {better}", file.path));
            }
        }
    }
    findings
}

fn each<'a>(rules: &[(&'a str, &'a str)]) -> impl Iterator<Item = (&'a str, &'a str)> {
    rules.iter().flat_map(|&(words, better)| words.split('|').map(move |word| (word, better)))
}

fn has_prose(file: &File) -> bool {
    let (path, inner) = (&file.path, file.in_crate().1);
    if path.contains("/tests/") {
        return path.ends_with(".rs") || path.ends_with(".txt");
    }
    (inner.starts_with("src/") && path != rules::PATH)
        || (inner.is_empty() && path.ends_with(".md"))
        || path.starts_with("deploy/")
}

/// The prose of each line: no code, no targets of links, no names in backquotes.
fn prose(file: &File) -> Vec<String> {
    if file.path.ends_with(".rs") {
        return file.lines().iter().map(prose_of_rust).collect();
    }
    let mut is_code = false;
    let of_line = |line: &str| {
        let line = line.trim_start();
        is_code ^= line.starts_with("```");
        let is_prose = if file.path.ends_with(".md") { !is_code } else { line.starts_with("# ") };
        if is_prose { without(&without(line, "`", '`'), "](", ')') } else { String::new() }
    };
    file.text.lines().map(of_line).collect()
}

/// The comment, the messages, and a name that is a sentence.
fn prose_of_rust(line: &Line) -> String {
    if line.comment.is_empty() && line.strings.is_empty() && !line.code.contains('_') {
        return String::new();
    }
    let sentence = line.declared("fn").filter(|name| name.matches('_').count() > 2);
    let mut text = sentence.unwrap_or_default().replace('_', " ");
    for part in line.strings.iter().chain([&line.comment]).filter(|part| part.contains(' ')) {
        text.extend([" ", part]);
    }
    without(&without(&text, "`", '`'), "{", '}')
}

/// Removes all that is between `open` and `close`.
fn without(mut text: &str, open: &str, close: char) -> String {
    let mut kept = String::new();
    while let Some((before, rest)) = text.split_once(open)
        && let Some((_, after)) = rest.split_once(close)
    {
        kept.extend([before, " "]);
        text = after;
    }
    kept + text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::places;

    fn count(path: &str, text: &str) -> usize {
        in_prose(&Tree::of(&[(path, text)]), &[("odd|very rare", "usual")]).len()
    }

    #[test]
    fn words_count_in_the_prose_of_rust_only() {
        for text in ["// Odd.", "f(\"very rare\")", "\"a \\\n is odd\"", "fn it_is_odd_here() {"] {
            assert_eq!(count("crates/a/src/a.rs", text), 1, "{text}");
            assert_eq!(count("crates/a/tests/a.rs", text), 1, "{text}");
        }
        let text = "fn is_odd(odd: u8) { f(\"odd\", \"an {odd}\") } // `odd` --skip-odd odds";
        assert_eq!(count("crates/a/src/a.rs", text), 0);
    }

    #[test]
    fn words_count_in_the_prose_of_pages_and_scripts_only() {
        let tree = Tree::of(&[
            ("docs/a.md", "`odd` [a](odd.md)\n```\nodd\n```\nOdd"),
            ("deploy/script", "echo odd\n  # odd"),
        ]);
        assert_eq!(places(&in_prose(&tree, &[("odd", "")])), ["docs/a.md:5", "deploy/script:2"]);
    }

    #[test]
    fn an_identifier_is_banned_whole_or_as_a_part() {
        let tree =
            Tree::of(&[("tests/fuzz/a.rs", "struct Odd;\nconst MAX_ODDS: u8;\nf(\"Odd\") // Odd")]);
        assert_eq!(places(&in_identifiers(&tree, &[("Odd", "")])), ["tests/fuzz/a.rs:1"]);
        assert_eq!(
            places(&in_identifiers(&tree, &[("*odd", "")])),
            ["tests/fuzz/a.rs:1", "tests/fuzz/a.rs:2"]
        );
        assert_eq!(places(&in_identifiers(&tree, &[("*Odds", "")])), ["tests/fuzz/a.rs:2"]);
    }

    #[test]
    fn an_external_name_may_have_a_banned_part() {
        let tree = Tree::of(&[("tests/fuzz/a.rs", "let on_damage;\nlet on_damage_too;")]);
        assert_eq!(places(&in_identifiers(&tree, &[("*damage", "")])), ["tests/fuzz/a.rs:2"]);
    }
}
