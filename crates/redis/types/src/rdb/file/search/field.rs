//! Decodes the schema fields of a search index saved in an RDB file.
//!
//! ```text
//!  name │ 0, or 1 and path │ kind │ flags │ place among the sortable fields │ options of the kind
//! ```

use super::{Words, counted, one_of, text};
use crate::rdb::module::ModuleReader;

const TEXT: u64 = 0x1;
const NUMERIC: u64 = 0x2;
const GEO: u64 = 0x4;
const TAG: u64 = 0x8;
const VECTOR: u64 = 0x10;
const GEOSHAPE: u64 = 0x20;

/// Field options and their flag bits. They are listed in an order that Redis accepts, because the
/// definition may be sent back to Redis.
const FLAGS: [(&str, u64); 7] = [
    ("NOSTEM", 0x2),
    ("WITHSUFFIXTRIE", 0x40),
    ("INDEXEMPTY", 0x100),
    ("INDEXMISSING", 0x200),
    ("SORTABLE", 0x1),
    ("UNF", 0x20),
    ("NOINDEX", 0x4),
];
const IS_PHONETIC: u64 = 0x8;
/// A field flag that Redis derives from the field's path, so it has no corresponding `FT.CREATE`
/// option.
const HAS_UNORDERED_VALUES: u64 = 0x80;
/// The case sensitivity bit in the separate flags word of a tag field.
const IS_CASE_SENSITIVE: u64 = 0x1;

const FLAT: u64 = 0;
const HNSW: u64 = 1;
/// A tiered vector index, which puts a buffer in front of another algorithm.
const TIERED: u64 = 2;
/// The `EF_RUNTIME` that Redis saves when none was specified. It is omitted on import so that this
/// server's own default applies.
const DEFAULT_EFFORT: u64 = 10;

pub(super) struct Field {
    kind: u64,
    flags: u64,
    /// The `FT.CREATE` arguments that define this field. Never empty.
    words: Words,
}

impl Field {
    pub(super) fn is_phonetic(&self) -> bool {
        self.flags & IS_PHONETIC != 0
    }

    /// Returns whether `word` would be mistaken for one of this field's options if it followed the
    /// field.
    fn may_take(&self, word: &[u8]) -> bool {
        let own: &[&str] = match self.kind {
            TEXT => &["WEIGHT", "PHONETIC"],
            TAG => &["SEPARATOR", "CASESENSITIVE"],
            _ => &[],
        };
        let mut options = FLAGS.iter().map(|(name, _)| name).chain(own);
        options.any(|option| option.as_bytes().eq_ignore_ascii_case(word))
    }
}

/// Builds the `SCHEMA` clause of `FT.CREATE` from the given fields.
pub(super) fn schema_arguments(fields: Vec<Field>) -> Words {
    let mut words = vec![Vec::from("SCHEMA")];
    let mut fields = fields.into_iter().peekable();
    while let Some(field) = fields.next() {
        let is_ambiguous = fields.peek().is_some_and(|next| field.may_take(&next.words[0]));
        words.extend(field.words);
        if is_ambiguous {
            // This field's name could be mistaken for an option of the previous field. Separate the
            // two with `SCHEMA ADD`, as `FT.ALTER` does.
            words.extend(["SCHEMA", "ADD"].map(Vec::from));
        }
    }
    words
}

pub(super) fn read(reader: &mut ModuleReader<'_, '_>) -> Option<Field> {
    let name = text(reader)?;
    let mut words = match reader.read_unsigned()? {
        0 => vec![name],
        _ => vec![text(reader)?, "AS".into(), name],
    };
    let kind = reader.read_unsigned()?;
    let flags = reader.read_unsigned()?;
    let _place = reader.read_unsigned()?;
    words.extend(match kind {
        TEXT => {
            let _number = reader.read_unsigned()?;
            let weight = reader.read_double()?;
            vec!["TEXT".into(), "WEIGHT".into(), weight.to_string().into()]
        }
        NUMERIC => vec!["NUMERIC".into()],
        GEO => vec!["GEO".into()],
        TAG => tag(reader)?,
        VECTOR => vector(reader)?,
        GEOSHAPE => vec!["GEOSHAPE".into(), one_of("FLAT SPHERICAL", reader)?],
        _ => return None,
    });
    let mut unknown = flags & !(IS_PHONETIC | HAS_UNORDERED_VALUES);
    for (name, flag) in FLAGS.into_iter().filter(|(_, flag)| flags & flag != 0) {
        words.push(name.into());
        unknown &= !flag;
    }
    (unknown == 0).then_some(Field { kind, flags, words })
}

fn tag(from: &mut ModuleReader<'_, '_>) -> Option<Words> {
    let flags = from.read_unsigned()?;
    let separator = from.read_string()?;
    let mut words = vec!["TAG".into(), "SEPARATOR".into(), separator.into_owned()];
    words.extend((flags & IS_CASE_SENSITIVE != 0).then(|| "CASESENSITIVE".into()));
    Some(words)
}

/// Reads the options of a vector field. `EPSILON` is not saved, so it reverts to the default, as it
/// does in Redis.
fn vector(from: &mut ModuleReader<'_, '_>) -> Option<Words> {
    let number = |name: &str, value: u64| [Vec::from(name), value.to_string().into()];
    let _bytes = from.read_unsigned()?;
    let algorithm = from.read_unsigned()?;
    let name = match algorithm {
        FLAT => "FLAT",
        TIERED if from.read_unsigned()? == HNSW => from.read_unsigned().map(|_threshold| "HNSW")?,
        _ => return None,
    };
    let mut options = vec!["TYPE".into(), one_of("FLOAT32 FLOAT64 BFLOAT16 FLOAT16", from)?];
    options.extend(number("DIM", from.read_unsigned()?));
    options.extend(["DISTANCE_METRIC".into(), one_of("L2 IP COSINE", from)?]);
    let _has_several = from.read_unsigned()?;
    let _capacity = from.read_unsigned()?;
    if algorithm == FLAT {
        let _block_size = from.read_unsigned()?;
    } else {
        options.extend(number("M", from.read_unsigned()?));
        options.extend(number("EF_CONSTRUCTION", from.read_unsigned()?));
        match from.read_unsigned()? {
            DEFAULT_EFFORT => {}
            effort => options.extend(number("EF_RUNTIME", effort)),
        }
    }
    Some(std::iter::once("VECTOR".into()).chain(counted(name, options)).collect())
}
