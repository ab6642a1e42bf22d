//! Fuzz target for JSON paths. The input is three lines: a path, a document and a new value.

use aryavarth_jsonpath::edit::{self, WriteMode};
use aryavarth_jsonpath::{BudgetRequest, Path, Value, WorkBudget, parse, to_text};
use aryavarth_types::json::Json;
use aryavarth_types::module::DataType;

/// Maximum memory of one operation, in bytes.
const MEMORY: usize = 16 << 20;

/// Selects, writes and removes the values matched by the input's path. Returns the number of
/// matches.
pub fn fuzz_json(bytes: &[u8]) -> usize {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let [path, document, new] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let path = within_limit(|budget| Path::parse_with_budget(path, budget));
    let root = parse(document);
    assert_eq!(root.is_ok(), Json::decode(document).is_some(), "both parsers agree");
    let (Ok(path), Ok(root)) = (path, root) else { return 0 };
    let Ok(matches) = within_limit(|budget| path.select_with_budget(&root, budget)) else {
        return 0;
    };
    let new = parse(new).unwrap_or_default();
    for how in [WriteMode::Set, WriteMode::OnlyAdd, WriteMode::OnlyReplace, WriteMode::Merge] {
        let mut root = root.clone();
        let written =
            within_limit(|budget| edit::write_at_path(&mut root, &path, (how, &new), budget));
        if let Ok(is_written) = written {
            assert!(how != WriteMode::OnlyReplace || is_written != matches.is_empty());
            check(&root);
        }
    }
    let mut rest = root.clone();
    if let Ok(count) = within_limit(|budget| edit::remove(&mut rest, &path, budget)) {
        assert!(count <= matches.len() && (count == 0) == (rest == root));
        check(&rest);
    }
    matches.len()
}

fn within_limit<R>(work: impl FnOnce(&mut WorkBudget<'_>) -> R) -> R {
    let mut used = 0;
    work(&mut WorkBudget::new(&mut |need| {
        used += if let BudgetRequest::Memory(bytes) = need { bytes } else { 0 };
        used <= MEMORY
    }))
}

/// Asserts that a document survives a round trip through its stored form.
fn check(root: &Value) {
    let text = to_text(root);
    assert_eq!(parse(text.as_bytes()).as_ref(), Ok(root));
    assert_eq!(Json::decode(text.as_bytes()), Some(Json(text.into_bytes())));
}
