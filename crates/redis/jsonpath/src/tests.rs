//! Tests for JSON path evaluation, document edits and resource limits.

use crate::edit::{self, WriteMode};
use crate::{
    BudgetRequest, JsonError, JsonFormatting, MAX_NESTING, Path, SelectedValues, Value, WorkBudget,
};
use crate::{parse, parse_with_budget, to_text};

const DOCUMENT: &str =
    r#"{"a":1,"b":{"a":"x","c":[1,2.0,"s",null,true,{"a":[5]}]},"a-b":2,"é\"":3,"$x":4}"#;

fn value(text: &str) -> Value {
    parse(text.as_bytes()).unwrap()
}

fn path(text: &str) -> Path {
    Path::parse(text).unwrap()
}

fn nested(count: usize) -> String {
    ["[".repeat(count), "]".repeat(count)].concat()
}

#[test]
fn paths_select_the_expected_values() {
    let root = value(DOCUMENT);
    for (text, matches) in [
        ("a", "[1]"),
        (".b.a", r#"["x"]"#),
        ("$x", "[4]"),
        ("$.a-b", "[2]"),
        (r#"$["\u00e9\"", 'a']"#, "[3,1]"),
        ("$..a", r#"[1,"x",[5]]"#),
        ("$.b.c.[-1,0,9]", r#"[{"a":[5]},1]"#),
        ("$.b.c[1:-1:2]", "[2.0,null]"),
        ("$.b.c[4:1]", "[]"),
        ("$.b.c[?(@ == 2)]", "[2.0]"),
        ("$.b.c[?(@ == $.a || @ > false && @ != 1)]", "[1,true]"),
        ("$.b.c[?(@.a[*] >= 5)].a", "[[5]]"),
        ("$.b[?(!@[0])]", r#"["x"]"#),
        (r#"$.b.c[?(@ =~ "(?i)^S\w*")]"#, r#"["s"]"#),
        ("$.b.c[?(@ =~ '(')]", "[]"),
        ("$.a[?(@ < 2)]", "[1]"),
    ] {
        let found = path(text).select(&root).unwrap().into_iter().cloned().collect();
        assert_eq!(to_text(&found), matches, "{text}");
    }
}

#[test]
fn errors_name_the_position() {
    for (text, at) in [("$.", 2), ("$.a b", 4), ("$[a]", 2), ("$['a", 4), ("$[?(@ == x)]", 9)] {
        let error = Path::parse(text).unwrap_err();
        assert!(matches!(error, JsonError::Path { position, .. } if position == at), "{error}");
    }
    assert!(parse(b"[1,\n}").unwrap_err().to_string().ends_with("line 2 column 1"));
}

#[test]
fn deep_paths_are_refused() {
    for part in ["(", "!", "@[?"] {
        assert!(Path::parse(&format!("$[?{}", part.repeat(20_000))).is_err());
    }
}

#[test]
fn costly_work_asks_for_time_first() {
    let root = value(&nested(MAX_NESTING));
    let texts = value(r#"["a"]"#);
    let mut grant = |need| need != BudgetRequest::Time;
    for (text, root) in
        [("$..*..*..*", &root), ("$..[?(@..[?(@..[?(@..x)])])]", &root), ("$[?(@ =~ 'a')]", &texts)]
    {
        let found = path(text).select_with_budget(root, &mut WorkBudget::new(&mut grant));
        assert_eq!(found, Err(JsonError::Refused), "{text}");
    }
    assert!(path("$..*").select_with_budget(&root, &mut WorkBudget::new(&mut grant)).is_ok());
    assert_eq!(path(r"$[?(@ =~ '\w{9999}')]").select(&texts), Err(JsonError::LargePattern));
}

#[test]
fn memory_is_requested_before_it_is_taken() {
    let mut grant = |need| !matches!(need, BudgetRequest::Memory(100_000..));
    let text = format!("[{}0]", "[0],".repeat(1000));
    assert_eq!(
        parse_with_budget(text.as_bytes(), &mut WorkBudget::new(&mut grant)),
        Err(JsonError::Refused)
    );
    let quoted = format!(r#""\"{text}""#);
    assert!(parse_with_budget(quoted.as_bytes(), &mut WorkBudget::new(&mut grant)).is_ok());
    let layout = JsonFormatting { indent: &[b' '; 1000], ..JsonFormatting::default() };
    let printed =
        layout.print(&SelectedValues::One(&value(&nested(99))), &mut WorkBudget::new(&mut grant));
    assert_eq!(printed, Err(JsonError::Refused));
}

#[test]
fn no_write_nests_deeper_than_the_parser_reads() {
    assert!(parse(nested(MAX_NESTING + 1).as_bytes()).is_err());
    for (text, how) in
        [("$.a", WriteMode::Set), ("$.new", WriteMode::Set), ("$.a", WriteMode::Merge)]
    {
        let write = |count| {
            let mut root = value(r#"{"a":1}"#);
            let new = value(&nested(count));
            edit::write_at_path(&mut root, &path(text), (how, &new), &mut WorkBudget::default())?;
            parse(to_text(&root).as_bytes()).map(drop)
        };
        assert_eq!(write(MAX_NESTING - 1), Ok(()));
        assert_eq!(write(MAX_NESTING), Err(JsonError::TooDeep));
    }
}

#[test]
fn matches_within_matches_are_changed_once() {
    let mut root = value(r#"[[[1],[2]],{"z":[3],"a":[],"m":4}]"#);
    let lengths = edit::for_each_match(
        &mut root,
        &path("$..*"),
        &mut WorkBudget::default(),
        |value, _, _| {
            let Value::Array(elements) = value else { return Ok(None) };
            elements.splice(0..0, vec![Value::Null; 9]);
            elements.drain(1..9);
            Ok(Some(elements.len()))
        },
    );
    assert_eq!(lengths.unwrap().into_iter().flatten().collect::<Vec<_>>(), [3, 2, 2, 2, 1]);
    assert_eq!(to_text(&root), r#"[[null,[null,1],[null,2]],{"z":[null,3],"a":[null],"m":4}]"#);
    let removed = edit::remove(&mut root, &path("$..[0,0,'z']"), &mut WorkBudget::default());
    assert_eq!((removed, to_text(&root).as_str()), (Ok(3), r#"[{"a":[],"m":4}]"#));
}

#[test]
fn numbers_are_printed_as_in_redis() {
    let text = "[1,2.0,1e20,1e-7,1.5e300,18446744073709551615,-0.0,1000000000000000.0,1e16]";
    assert_eq!(to_text(&value(text)), text);
}
