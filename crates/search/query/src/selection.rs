//! Describes which parts of a key must be read, so that the cost of indexing it or returning its
//! fields does not depend on the size of the rest.

use aryavarth_jsonpath::{CandidateChildren, Path, to_quoted_json_string};
use aryavarth_types::json::tree::JsonProjection;

use crate::schema::Selector;

/// Values at this nesting depth are read in full, which bounds how often their text is scanned.
const MAX_DEPTH: usize = 8;
/// An object is read in full if one step of a path lists more than this many of its members.
const MAX_UNION_NAMES: usize = 16;

/// Selects which fields of a hash, or which paths of a JSON document, to read.
#[derive(Clone, Copy, Debug)]
pub enum FieldSelection<'a> {
    All,
    /// The content that is read is valid only for these selectors, which must be distinct.
    Fields(&'a [&'a Selector]),
}

impl FieldSelection<'_> {
    pub fn includes_hash_field(self, name: &[u8]) -> bool {
        let FieldSelection::Fields(selectors) = self else { return true };
        selectors.iter().any(|selector| selector.text == name)
    }

    /// Returns a projection that preserves the matches of every selected path, and their order.
    pub fn json_projection(self) -> JsonProjection {
        let FieldSelection::Fields(selectors) = self else { return JsonProjection::Whole };
        let paths: Vec<&Path> = selectors.iter().filter_map(|it| it.path.as_ref()).collect();
        project(&paths, 0)
    }
}

/// Returns the projection for a value that all `paths` reach after `depth` steps.
fn project(paths: &[&Path], depth: usize) -> JsonProjection {
    if depth == MAX_DEPTH {
        return JsonProjection::Whole;
    }
    project_members(paths, depth)
        .or_else(|| project_children(paths, depth))
        .unwrap_or(JsonProjection::Whole)
}

/// Returns `None` unless the next step of every path selects members by name.
fn project_members(paths: &[&Path], depth: usize) -> Option<JsonProjection> {
    // A single path needs no sorting or grouping.
    if let [path] = paths
        && let CandidateChildren::Name(name) = path.candidate_children(depth, 0)?
    {
        let member = (to_quoted_json_string(name), project(paths, depth + 1));
        return Some(JsonProjection::Members(vec![member]));
    }
    let mut named: Vec<(Vec<u8>, Option<&Path>)> = Vec::new();
    for &path in paths {
        match path.candidate_children(depth, 0)? {
            CandidateChildren::Name(name) => named.push((to_quoted_json_string(name), Some(path))),
            // A path is not followed beyond a union, because successive unions would make the
            // projection grow exponentially.
            CandidateChildren::Names(names) if names.len() <= MAX_UNION_NAMES => {
                named.extend(names.into_iter().map(|name| (to_quoted_json_string(name), None)));
            }
            _ => return None,
        }
    }
    named.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let members = named.chunk_by_mut(|one, other| one.0 == other.0).map(|group| {
        let paths: Option<Vec<&Path>> = group.iter().map(|it| it.1).collect();
        let projection = paths.map_or(JsonProjection::Whole, |it| project(&it, depth + 1));
        (std::mem::take(&mut group[0].0), projection)
    });
    Some(JsonProjection::Members(members.collect()))
}

/// Returns `None` unless the next step of every path is an index, a slice or a wildcard, and some
/// part of the value can be left out.
fn project_children(paths: &[&Path], depth: usize) -> Option<JsonProjection> {
    let mut head = 0_usize;
    let mut tail = 0_usize;
    for path in paths {
        let (first, last) = path.required_array_ends(depth)?;
        head = head.max(first);
        tail = tail.max(last);
    }
    match project(paths, depth + 1) {
        JsonProjection::Whole if head == usize::MAX => None,
        each => Some(JsonProjection::Children { head, tail, each: Box::new(each) }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use aryavarth_jsonpath::{parse, to_text};
    use aryavarth_types::json::tree::{
        ChildValue, JsonNodeSink, JsonNodeSource, JsonWorkMeter, MalformedNode, NodeNumber, Tree,
    };
    use fastrand::Rng;

    use super::*;
    use crate::schema::DocumentType;

    #[derive(Default)]
    struct Nodes {
        stored: BTreeMap<NodeNumber, Vec<u8>>,
        bytes_read: usize,
    }

    impl JsonWorkMeter for &mut Nodes {
        type Error = MalformedNode;
    }

    impl JsonNodeSource for &mut Nodes {
        type Bytes = Vec<u8>;

        fn read(&mut self, number: NodeNumber) -> Result<Vec<u8>, MalformedNode> {
            let node = self.stored[&number].clone();
            self.bytes_read += node.len();
            Ok(node)
        }
    }

    impl JsonNodeSink for &mut Nodes {
        fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> Result<(), MalformedNode> {
            self.stored.insert(number, node.unwrap().to_vec());
            Ok(())
        }
    }

    fn projection(paths: &[&str]) -> JsonProjection {
        let selectors: Vec<Selector> = paths
            .iter()
            .map(|path| Selector::new(DocumentType::Json, path.as_bytes()).unwrap())
            .collect();
        FieldSelection::Fields(&selectors.iter().collect::<Vec<_>>()).json_projection()
    }

    /// Stores `text` as a tree, and returns its projection and the number of bytes that were read.
    fn read_from_tree(text: &[u8], projection: &JsonProjection) -> (Vec<u8>, usize) {
        let mut nodes = Nodes::default();
        let totals = Tree::build(&mut nodes, text).unwrap();
        let mut tree = Tree { nodes: &mut nodes, totals };
        let root = ChildValue::Long(tree.read_container(NodeNumber::FIRST).unwrap());
        let mut projected = Vec::new();
        tree.write_projection(&root, projection, &mut projected).unwrap();
        (projection.apply_to_text(&projected).unwrap(), nodes.bytes_read)
    }

    fn select(text: &[u8], paths: &[&str]) -> Vec<Vec<String>> {
        let root = parse(text).unwrap();
        let matches = paths.iter().map(|path| Path::parse(path).unwrap().select(&root).unwrap());
        matches.map(|values| values.into_iter().map(to_text).collect()).collect()
    }

    fn random_value(random: &mut Rng, depth: u8) -> String {
        let kinds = [0..2, 0..4, 1..4, 2..4][usize::from(depth)].clone();
        match random.u8(kinds) {
            0 => random.u8(..).to_string(),
            1 => format!("\"{}\"", "],\\\"".repeat(random.usize(..120))),
            2 => {
                let items = (0..random.u8(..8)).map(|_| random_value(random, depth - 1));
                format!("[{}]", items.collect::<Vec<_>>().join(","))
            }
            _ => {
                let members = ["c", "a", "b"]
                    .map(|name| format!("\"{name}\":{}", random_value(random, depth - 1)));
                format!("{{{}}}", members[random.usize(..2)..].join(","))
            }
        }
    }

    #[test]
    fn a_projection_preserves_the_matches_of_its_paths() {
        let steps: Vec<&str> = ".a .a .b .c .x ['b','a'] [*] [*] [0] [2] [-1] [-3] [1:3] [:4:2] \
            [-2:] [-3:-1] [-3:2] [1:] [0,2] ..a [?(@>99)] [?(@!=$.b)]"
            .split(' ')
            .collect();
        let random = &mut Rng::with_seed(1);
        let mut reduced = 0;
        for _ in 0..600 {
            let text = random_value(random, 3).into_bytes();
            let mut paths = vec!["$".to_owned(); random.usize(1..3)];
            for path in &mut paths {
                for _ in 0..random.u8(1..4) {
                    path.push_str(steps[random.usize(..steps.len())]);
                }
            }
            let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
            let projection = projection(&paths);
            let expected = select(&text, &paths);
            let from_text = projection.apply_to_text(&text).unwrap();
            assert_eq!(select(&from_text, &paths), expected, "{paths:?}");
            assert_eq!(
                select(&read_from_tree(&text, &projection).0, &paths),
                expected,
                "{paths:?}"
            );
            reduced += usize::from(from_text.len() < text.len() && !expected[0].is_empty());
        }
        assert!(reduced > 10, "only {reduced} documents with matches were reduced");
    }

    #[test]
    fn unselected_values_are_not_read() {
        let log = "12345678,".repeat(10_000);
        let part = format!(r#"{{"id":1,"text":"{}"}}"#, "x".repeat(50_000));
        let text = format!(r#"{{"log":[{log}7],"parts":[{part},{part}],"user":{{"a":2,"b":3}}}}"#);
        let projection = projection(&["$.user.b", "$.log[-1]", "$.parts[*].id", "$.missing"]);
        let (projected, bytes_read) = read_from_tree(text.as_bytes(), &projection);
        assert_eq!(projected, br#"{"log":[7],"parts":[{"id":1},{"id":1}],"user":{"b":3}}"#);
        assert!(bytes_read < 2000, "{bytes_read} bytes");
    }

    #[test]
    fn text_that_is_not_canonical_is_not_misread() {
        let projection = projection(&["$.a"]);
        for text in [r#"{"a":0,"a":1}"#, r#"{"\u0061":1}"#, r#" {"a":1}"#, r#"{"a": 1} "#] {
            let projected = projection.apply_to_text(text.as_bytes()).unwrap();
            assert_eq!(select(&projected, &["$.a"]), [["1"]], "{text}");
        }
        assert!(projection.apply_to_text(br#"{"b":0, "a":1}"#).is_err());
    }
}
