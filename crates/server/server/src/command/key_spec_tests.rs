//! Tests that each command's key specifications find the right keys.

use crate::command::RegisteredCommand;
use crate::command::registry::{find, find_by_full_name};
use aryavarth_acl::spec::keys::*;

/// Returns the keys of a command line, each formatted as `index:flags`.
fn keys(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let spec = find(words[0].as_bytes()).unwrap();
    let spec = match spec.has_subcommands() {
        false => spec,
        true => find_by_full_name(format!("{}|{}", words[0], words[1]).as_bytes()).unwrap(),
    };
    show(spec, &words)
}

fn show(spec: &RegisteredCommand, words: &[&str]) -> String {
    match key_positions(spec, words) {
        Ok(keys) => {
            let text = keys.iter().map(|key| {
                format!("{}:{}", key.index, key.flags.names().collect::<Vec<_>>().join("+"))
            });
            text.collect::<Vec<_>>().join(" ")
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn key_positions_and_access_flags_are_found() {
    let expected = [
        ("get k", "1:RO+access"),
        ("set k v", "1:OW+update"),
        ("set k v nx GET", "1:RW+access+update"),
        ("set k v IFEQ x", "1:RW+access+update"),
        ("delex k", "1:RM+delete"),
        ("delex k ifdne x", "1:RW+access+delete"),
        ("mget a b c", "1:RO+access 2:RO+access 3:RO+access"),
        ("mset a 1 b 2", "1:OW+update 3:OW+update"),
        ("copy a b db 1", "1:RO+access 2:OW+update"),
        ("rename a b", "1:RW+access+delete 2:OW+update"),
        ("lcs a b len", "1:RO+access 2:RO+access"),
        ("bitop and d a b", "2:OW+update 3:RO+access 4:RO+access"),
        ("bitfield k get u8 0", "1:RO+access"),
        ("bitfield k", "1:RO+access"),
        ("bitfield k overflow sat incrby u8 0 1", "1:RW+access+update"),
        ("object encoding k", "2:RO"),
        ("memory usage k samples 1", "2:RO"),
        ("msetex 2 a 1 b 2 ex 9", "2:OW+update 4:OW+update"),
        ("georadius k 0 0 1 m count 5 storedist d", "1:RO+access 9:OW+update"),
        ("sort k by w_* get # limit 0 store", "1:RO+access"),
        ("sort k store a desc store b", "1:RO+access 6:OW+update"),
        ("sort k get store store d", "1:RO+access 5:OW+update"),
        ("del a b", "1:RM+delete 2:RM+delete"),
        ("xread count 2 streams a b 0 0", "4:RO+access 5:RO+access"),
        ("xreadgroup group streams b streams a >", "5:RO+access"),
        ("xreadgroup group g streams streams a b > >", "5:RO+access 6:RO+access"),
        ("xread count streams streams a 0", "4:RO+access"),
        ("xread streams streams count 0 0", "2:RO+access 3:RO+access"),
        ("xread block 1 a streams b 0", "Invalid arguments specified for command"),
        ("georadius k 0 0 1 m store a storedist b store c", "1:RO+access 11:OW+update"),
        ("georadius k 0 0 1 m store storedist count 1", "1:RO+access 7:OW+update"),
        ("georadiusbymember k m 1 m storedist a store b", "1:RO+access 8:OW+update"),
        ("sort k by store get limit store a store b", "1:RO+access 9:OW+update"),
        ("xgroup create k g $", "2:RW+insert"),
        ("eval script 1 a b", "3:RW+access+update"),
        ("eval script 0 a b", ""),
    ];
    for (line, wanted) in expected {
        assert_eq!(keys(line), wanted, "{line}");
    }
}

#[test]
fn failed_key_extraction_reports_the_reason() {
    assert_eq!(keys("ping"), "The command has no key arguments");
    assert_eq!(keys("get"), "Invalid number of arguments specified for command");
    for line in ["msetex 0 a 1", "msetex x a 1", "msetex 3 a 1", "msetex -1 a 1", "msetex +1 a 1"] {
        assert_eq!(keys(line), "Invalid arguments specified for command", "{line}");
    }
    let huge = format!("msetex {} a 1", usize::MAX);
    assert_eq!(keys(&huge), "Invalid arguments specified for command");
}

#[test]
fn too_few_arguments_yield_what_is_there() {
    let spec = find(b"copy").unwrap();
    assert_eq!(spec.key_indexes(["copy"].as_slice()).count(), 0);
    assert_eq!(spec.key_indexes(["copy", "a"].as_slice()).count(), 1);
    assert_eq!(find(b"bitop").unwrap().key_indexes(["bitop"].as_slice()).count(), 0);
}

#[test]
fn ranges_are_those_of_redis() {
    let range = |name: &str| {
        let range = find_by_full_name(name.as_bytes()).unwrap().key_range();
        (range.first, range.last, range.step)
    };
    assert_eq!(range("get"), (1, 1, 1));
    assert_eq!(range("mset"), (1, -1, 2));
    assert_eq!(range("bitop"), (2, -1, 1));
    assert_eq!(range("copy"), (1, 2, 1));
    assert_eq!(range("lcs"), (1, 2, 1));
    assert_eq!(range("object|freq"), (2, 2, 1));
    assert_eq!(range("msetex"), (0, 0, 0));
    assert_eq!(range("sort"), (1, 1, 1));
    assert_eq!(range("georadius"), (1, 1, 1));
    assert_eq!(range("xread"), (0, 0, 0));
    assert_eq!(range("ping"), (0, 0, 0));
}
