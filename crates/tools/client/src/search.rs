//! Reconstructs the `FT.CREATE` command for an index by querying a Redis server. RDB files also
//! contain index definitions, but their format changes with most releases.

use aryavarth_resp::{Command, ErrorKind, Value, cmd};

/// Maps the `index_definition` fields of `FT.INFO` to the corresponding `FT.CREATE` options.
const OPTIONS: [(&str, &str); 6] = [
    ("key_type", "ON"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
];
/// Maps the vector parameters reported by `FT.INFO`, in upper case, to the corresponding
/// `FT.CREATE` options.
const VECTOR_OPTIONS: [(&str, &str); 7] = [
    ("DATA_TYPE", "TYPE"),
    ("DIM", "DIM"),
    ("DISTANCE_METRIC", "DISTANCE_METRIC"),
    ("M", "M"),
    ("EF_CONSTRUCTION", "EF_CONSTRUCTION"),
    ("EF_RUNTIME", "EF_RUNTIME"),
    ("EPSILON", "EPSILON"),
];
/// A word that is used in a test query to detect the `PHONETIC` option. The only sign of that
/// option is that the query plan contains the word's phonetic code.
const PHONETIC_WORD: &str = "smith";
const PHONETIC_SOUND: &str = "<SM0";
const MALFORMED: &str = "FT.INFO has an unknown form";

type Words = Vec<Vec<u8>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchIndex {
    /// The arguments of `FT.CREATE` that follow the index name.
    pub words: Words,
    /// The part of the definition that all servers report identically: the key type, the key
    /// prefixes, and each field's path, name and type.
    pub outline: Words,
    /// Pairs of a term and the id of a synonym group that contains it.
    pub synonyms: Vec<[Vec<u8>; 2]>,
}

impl SearchIndex {
    /// Returns the index names in an `FT._LIST` reply.
    pub fn parse_index_names(list: &Value) -> Words {
        list.elements().iter().filter_map(word).collect()
    }

    /// Returns the real index name from an `FT.INFO` reply, which may have been requested through
    /// an alias.
    pub fn name_from_info(info: &Value) -> Option<Vec<u8>> {
        word(field(info, "index_name")?)
    }

    /// Fetches the definition of one index from a server. The inner error explains why the index
    /// cannot be recreated elsewhere.
    ///
    /// # Errors
    /// Returns any error from the callback that sends the commands.
    pub fn fetch<E>(
        name: &[u8],
        mut ask: impl FnMut(&Command) -> Result<Value, E>,
    ) -> Result<Result<SearchIndex, String>, E> {
        let info = ask(&cmd("FT.INFO").arg(name))?;
        let synonyms = ask(&cmd("FT.SYNDUMP").arg(name))?;
        let plan = ask(&cmd("FT.EXPLAIN").arg(name).arg(PHONETIC_WORD))?;
        let mut replies = [&synonyms, &plan].into_iter();
        let is_denied = |reply: &Value| match reply {
            Value::Error(error) => error.kind() == ErrorKind::NoPermission,
            _ => false,
        };
        Ok(match replies.find(|reply| is_denied(reply)) {
            Some(Value::Error(error)) => Err(error.to_string()),
            _ if plan.text().is_some_and(|plan| plan.contains(PHONETIC_SOUND)) => {
                Err("PHONETIC is not supported".into())
            }
            _ => SearchIndex::from_info(&info)
                .map(|index| SearchIndex { synonyms: synonym_pairs(&synonyms), ..index }),
        })
    }

    /// Parses an `FT.INFO` reply in RESP2. Unknown statistics are ignored. Unknown options are kept
    /// as arguments, so that the destination server can reject them by name.
    ///
    /// # Errors
    /// Fails if the reply is an error or part of the definition is missing.
    pub fn from_info(info: &Value) -> Result<SearchIndex, String> {
        if let Value::Error(error) = info {
            return Err(error.to_string());
        }
        let definition = field(info, "index_definition").ok_or(MALFORMED)?;
        let value = |name| field(definition, name).and_then(word);
        let prefixes =
            field(definition, "prefixes").map(SearchIndex::parse_index_names).ok_or(MALFORMED)?;
        let mut outline = [vec![value("key_type").ok_or(MALFORMED)?], prefixes.clone()].concat();
        let options = OPTIONS.iter().filter_map(|(name, it)| Some([(*it).into(), value(name)?]));
        let mut words: Words = options.flatten().collect();
        words.extend(counted("PREFIX", prefixes));
        // Redis omits the default score when it is 0.
        words.extend(["SCORE".into(), value("default_score").unwrap_or("0".into())]);
        if value("indexes_all").is_some_and(|it| it == b"true") {
            words.extend(["INDEXALL", "ENABLE"].map(Vec::from));
        }
        words.extend(
            field(info, "index_options").into_iter().flat_map(SearchIndex::parse_index_names),
        );
        if let Some(list) = field(info, "stopwords_list") {
            words.extend(counted("STOPWORDS", SearchIndex::parse_index_names(list)));
        }
        words.push("SCHEMA".into());
        for attribute in field(info, "attributes").ok_or(MALFORMED)?.elements() {
            let all = SearchIndex::parse_index_names(attribute);
            let [_, path, _, name, _, kind, rest @ ..] = &all[..] else {
                return Err(MALFORMED.into());
            };
            outline.extend([path, name, kind].map(Vec::clone));
            words.push(path.clone());
            if name != path {
                words.extend(["AS".into(), name.clone()]);
            }
            words.push(kind.clone());
            words.extend(if kind == b"VECTOR" { vector(rest)? } else { rest.to_vec() });
        }
        Ok(SearchIndex { words, outline, synonyms: Vec::new() })
    }
}

/// Parses an `FT.SYNDUMP` reply in RESP2.
fn synonym_pairs(dump: &Value) -> Vec<[Vec<u8>; 2]> {
    let mut pairs = Vec::new();
    for entry in dump.elements().chunks_exact(2) {
        let groups = entry[1].elements().iter();
        pairs.extend(groups.filter_map(|group| Some([word(&entry[0])?, word(group)?])));
    }
    pairs
}

/// Builds the `FT.CREATE` arguments that follow `VECTOR` for a vector field.
fn vector(attribute: &[Vec<u8>]) -> Result<Words, &'static str> {
    let (algorithm, mut rest) = match attribute {
        [name, algorithm, rest @ ..] if name == b"algorithm" => (algorithm, rest),
        _ => return Err("FT.INFO of this release does not show the parameters of vectors"),
    };
    let mut options = Vec::new();
    while let [name, value, after @ ..] = rest {
        let is_named = |row: &&(&str, &str)| name.eq_ignore_ascii_case(row.0.as_bytes());
        let Some((_, option)) = VECTOR_OPTIONS.iter().find(is_named) else { break };
        options.extend([(*option).into(), value.clone()]);
        rest = after;
    }
    Ok([counted(algorithm.clone(), options), rest.to_vec()].concat())
}

fn counted(option: impl Into<Vec<u8>>, list: Words) -> Words {
    [vec![option.into(), list.len().to_string().into()], list].concat()
}

fn field<'v>(pairs: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = pairs.elements().chunks_exact(2);
    pairs.find(|pair| word(&pair[0]).is_some_and(|it| it == name.as_bytes())).map(|pair| &pair[1])
}

fn word(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bulk(bytes) => Some(bytes.clone()),
        Value::Simple(text) => Some(text.clone().into()),
        Value::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a reply array from tokens, in which brackets delimit nested arrays.
    fn list<'w>(words: &mut impl Iterator<Item = &'w str>) -> Value {
        let next = || match words.next()? {
            "]" => None,
            "[" => Some(list(words)),
            word => Some(word.parse().map_or(Value::Simple(word.into()), Value::Integer)),
        };
        Value::Array(std::iter::from_fn(next).collect())
    }

    fn command(definition: &str, attribute: &str) -> Result<String, String> {
        let info = format!(
            "index_name i index_options [ NOHL ] index_definition [ key_type JSON prefixes [ a: ] \
             {definition} ] attributes [ [ identifier $.f attribute f type {attribute} ] ] new [ 1 ]"
        );
        let index = SearchIndex::from_info(&list(&mut info.split_whitespace()))?;
        Ok(String::from_utf8(index.words.join(&b' ')).unwrap())
    }

    #[test]
    fn definitions_of_redis_8_are_rebuilt() {
        let graph = "VECTOR algorithm HNSW data_type FLOAT32 dim 4 distance_metric L2 M 7 \
                     ef_construction 99 ef_runtime 20 INDEXMISSING";
        assert_eq!(
            command("default_score 1 indexes_all false", graph).unwrap(),
            "ON JSON PREFIX 1 a: SCORE 1 NOHL SCHEMA $.f AS f VECTOR HNSW 12 TYPE FLOAT32 DIM 4 \
             DISTANCE_METRIC L2 M 7 EF_CONSTRUCTION 99 EF_RUNTIME 20 INDEXMISSING"
        );
        assert_eq!(
            command("filter @f indexes_all true", "TAG SEPARATOR ; NEW").unwrap(),
            "ON JSON FILTER @f PREFIX 1 a: SCORE 0 INDEXALL ENABLE NOHL SCHEMA $.f AS f TAG \
             SEPARATOR ; NEW"
        );
        assert!(command("", "VECTOR").unwrap_err().contains("parameters of vectors"));
    }
}
