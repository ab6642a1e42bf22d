//! Tests JSON trees with malformed nodes and text. The command tests compare tree-backed documents
//! with single-record ones.

use std::collections::BTreeMap;

use aryavarth_testkit::quick_or_full;
use aryavarth_topology::Slot;

use super::*;
use crate::elements::{CollectionPart, ElementRef, ElementSplitStatus};

type Nodes = BTreeMap<NodeNumber, Vec<u8>>;

impl JsonWorkMeter for &mut Nodes {
    type Error = MalformedNode;
}

impl JsonNodeSource for &mut Nodes {
    type Bytes = Vec<u8>;

    fn read(&mut self, number: NodeNumber) -> Result<Vec<u8>, MalformedNode> {
        self.get(&number).cloned().ok_or(MalformedNode)
    }
}

impl JsonNodeSink for &mut Nodes {
    fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> Result<(), MalformedNode> {
        self.remove(&number);
        self.extend(node.map(|node| (number, node.to_vec())));
        Ok(())
    }
}

fn check(nodes: &Nodes, totals: DocumentCounters) -> Result<(), &'static str> {
    let id = CollectionId::new(Slot::for_key(b"k"), 1);
    let mut gathered = DocumentAssembler::new(totals);
    for (number, value) in nodes {
        gathered.add(ElementRef {
            key: &id.element_key(CollectionPart::Nodes, &number.key_suffix()),
            value,
        });
    }
    gathered.check_consistency()
}

fn document(size: usize) -> Vec<u8> {
    let members: Vec<_> = (size..2 * size).map(|it| format!("\"m{it}\":{it}")).collect();
    let items = "12345678,".repeat(size);
    let string = "abcdef\\n".repeat(size);
    format!(r#"{{"a":[{items}0],"s":"{string}",{}}}"#, members.join(",")).into_bytes()
}

#[test]
fn each_missing_or_surplus_node_is_found() {
    let mut nodes = Nodes::new();
    let totals = Tree::build(&mut nodes, &document(200)).unwrap();
    assert_eq!(check(&nodes, totals), Ok(()));
    for number in nodes.keys() {
        let mut fewer = nodes.clone();
        fewer.remove(number);
        assert!(check(&fewer, totals).is_err());
    }
    nodes.insert(NodeNumber(1000), nodes[&NodeNumber::FIRST].clone());
    assert_eq!(check(&nodes, totals), Err("it has a node outside of the document"));
}

#[test]
fn malformed_nodes_cause_no_panic() {
    let mut valid = Nodes::new();
    let old = document(60);
    let new = document(62);
    let totals = Tree::build(&mut valid, &old).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..quick_or_full(250, 3000) {
        let mut nodes = valid.clone();
        let node = random.choice(nodes.values_mut()).unwrap();
        let reach = if random.bool() { 12 } else { 500 };
        let most = if random.bool() { 12 } else { 255 };
        let at = random.usize(..node.len().min(reach));
        node[at] = random.u8(..=most);
        let _ = check(&nodes, totals);
        let mut tree = Tree { nodes: &mut nodes, totals };
        if let Ok(top) = tree.read_container(NodeNumber::FIRST) {
            let description = &mut JsonChangeCommands::new(b"k", 1000);
            let _ = tree.apply_diff(
                (top, Vec::new()),
                &LoadedContainerPart::Whole,
                (&old, &new),
                description,
            );
            let _ = tree.rebuild(&top, b"[]");
        }
    }
}

#[test]
fn non_canonical_text_stays_in_one_record() {
    for start in [r#"{"a":1,"a":2"#, r#"{"a": 1"#, r#"{"\u0061":1"#] {
        let text = format!(r#"{start},"s":"{}"}}"#, "x".repeat(5000));
        let division = split_if_canonical(text.as_bytes(), &mut |_, _, _| panic!("{start}"));
        assert_eq!(division.scattered, ElementSplitStatus::No);
    }
}

#[test]
fn a_name_that_redis_may_read_differently_has_no_path() {
    let has_path = |name: &str| {
        let mut description = JsonChangeCommands::new(b"k", 1000);
        description.record_change(
            "JSON.DEL",
            &[JsonPathSegment::Member(serde_json::to_vec(name).unwrap().into())],
            &[],
            &[],
        );
        description.commands.is_some()
    };
    assert!(["", "a b", "é.*", "a\"", "a'", "\n"].into_iter().all(has_path));
    assert!(![" a", "a ", "a\\b", "\"'", "\0"].into_iter().any(has_path));
}

#[test]
fn names_with_the_same_hash_are_distinct() {
    let mut seen = BTreeMap::new();
    let mut nodes = Nodes::new();
    let mut names = (0..100_000).map(|it| format!("\"n{it}\"").into_bytes());
    let (one, other) = names
        .find_map(|it| Some((seen.insert(node::hash_member_name(None, &it), it.clone())?, it)))
        .unwrap();
    let totals = Tree::build(&mut nodes, &document(100)).unwrap();
    let mut tree = Tree { nodes: &mut nodes, totals };
    let mut top = tree.read_container(NodeNumber::FIRST).unwrap();
    tree.add_member(&mut top, &one, b"1").unwrap();
    tree.add_member(&mut top, &other, b"2").unwrap();
    assert_eq!(check(tree.nodes, tree.totals), Ok(()));
    tree.remove_member(&mut top, &one).unwrap();
    assert!(tree.read_member(&top, &one).unwrap().is_none());
    assert_eq!(check(tree.nodes, tree.totals), Ok(()));
}

#[test]
fn an_index_with_many_colliding_names_gets_a_seed() {
    let names = [
        "qkmcja", "trlkeb", "rqzcaf", "nsbnlf", "hvifmh", "bqqwyh", "nwtavk", "lnfbfr", "ntitks",
        "odmoos",
    ]
    .map(|it| format!("\"{it}\""));
    assert!(names.iter().all(|name| node::hash_member_name(None, name.as_bytes()) == 0));
    // The names are either in the text from which the tree is built, or added one at a time.
    for (initial, added) in [names.split_at(names.len()), names.split_at(0)] {
        let mut text = document(100);
        text.pop();
        text.extend(initial.iter().flat_map(|name| format!(",{name}:1").into_bytes()));
        text.push(b'}');
        let mut nodes = Nodes::new();
        let totals = Tree::build(&mut nodes, &text).unwrap();
        let mut tree = Tree { nodes: &mut nodes, totals };
        let mut top = tree.read_container(NodeNumber::FIRST).unwrap();
        for name in added {
            tree.add_member(&mut top, name.as_bytes(), b"1").unwrap();
        }
        let hash = node::hash_member_name(top.seed, names[0].as_bytes());
        assert!((1..4).contains(&tree.keys_with_hash(top.names.unwrap(), hash).unwrap().len()));
        assert_eq!(check(tree.nodes, tree.totals), Ok(()));
    }
}

#[test]
fn splitter_finds_the_same_children_at_every_level() {
    let text = format!("{}[]{}", r#"[1,"]\"",{"a":[2]},"#.repeat(60), ",3]".repeat(60));
    let mut splitter = scan::Splitter::default();
    let mut level = text.as_bytes();
    for _ in 0..60 {
        let children = splitter.split(level).unwrap();
        assert_eq!(children, scan::children(level).map(Result::unwrap).collect::<Vec<_>>());
        level = children[3];
    }
    assert_eq!(splitter.split(level), Ok(Vec::new()));
    assert_eq!(splitter.split(b"[[1]"), Err(MalformedNode));
}
