//! Converts the index definitions saved by Redis's search module into `FT.CREATE` arguments.
//!
//! ```text
//!  count │ index │ index │ …
//!  index   name │ flags │ count, field … │ rule │ [stop words] │ [synonyms] │ lifetime │ aliases
//! ```
//!
//! RDB files contain only the definitions, because Redis also rebuilds its indexes from the keys.
//! Spelling dictionaries follow the keys, as a list of `name │ count │ term, score …`.

mod field;

use super::{RdbItem, UnsupportedRdbData};
use crate::catalog::{DictionaryEntry, IndexEntry, SynonymPair};
use crate::rdb::module::ModuleReader;
use crate::rdb::string::Reader;

/// The index encoding version of Redis Stack 7.2 and 7.4. Other versions are rejected, because no
/// test file covers them.
const VERSION: u16 = 23;
/// The module type name under which Redis saves its spelling dictionaries.
pub(super) const DICTIONARIES: &str = "scdtype00";
const DICTIONARY_VERSION: u16 = 1;
/// Maximum memory of all decoded definitions, in bytes.
const MAX_MEMORY: usize = 64 << 20;
/// Estimated memory in bytes for one decoded list element, such as a field with its arguments.
const ELEMENT_BYTES: usize = 256;

const HAS_OFFSETS: u64 = 0x1;
const HAS_FIELD_MASKS: u64 = 0x2;
const HAS_STOP_WORDS: u64 = 0x8;
const HAS_FREQUENCIES: u64 = 0x10;
const HAS_BYTE_OFFSETS: u64 = 0x40;
const IS_WIDE: u64 = 0x80;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;
/// The mask of all recognized index flags. Some have no named constant, because they only duplicate
/// field properties or only affect the initial key scan.
const KNOWN_FLAGS: u64 = 0xf_ffff;

/// The language names, in the order of their numeric codes in the RDB encoding.
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german \
    greek hindi hungarian italian indonesian irish lithuanian nepali norwegian portuguese romanian \
    russian spanish swedish tamil turkish armenian serbian yiddish";

type Words = Vec<Vec<u8>>;

/// Decodes the indexes in the data of module type `id`, along with any unsupported features they
/// use. Returns `None` if the encoding is unknown.
pub(super) fn decode_indexes(id: u64, bytes: &[u8]) -> Option<Vec<RdbItem>> {
    Some(decode_list(id, VERSION, bytes, index)?.into_iter().flatten().collect())
}

/// Decodes the spelling dictionaries in the data of module type `id`. Returns `None` if the
/// encoding is unknown.
pub(super) fn decode_dictionaries(id: u64, bytes: &[u8]) -> Option<Vec<RdbItem>> {
    decode_list(id, DICTIONARY_VERSION, bytes, |from| {
        let name = text(from)?;
        let terms = list(from, |from| text(from).zip(from.read_double()))?;
        let terms = terms.into_iter().map(|(term, _score)| term).collect();
        Some(RdbItem::Dictionary(DictionaryEntry { name, terms }))
    })
}

fn decode_list<T>(
    id: u64,
    version: u16,
    bytes: &[u8],
    element: impl Fn(&mut ModuleReader<'_, '_>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut room = MAX_MEMORY;
    let mut take = |bytes| room.checked_sub(bytes).map(|left| room = left).is_some();
    let mut reader = Reader::with_memory_accounting(bytes, MAX_MEMORY, &mut take);
    let mut from = ModuleReader::new(id, &mut reader);
    if from.version() != version {
        return None;
    }
    let items = list(&mut from, element)?;
    from.read_end_marker()?;
    Some(items)
}

fn index(from: &mut ModuleReader<'_, '_>) -> Option<Vec<RdbItem>> {
    let name = text(from)?;
    let flags = from.read_unsigned().filter(|flags| flags & !KNOWN_FLAGS == 0)?;
    let has = |flag| flags & flag != 0;
    let fields = list(from, field::read)?;
    let mut words = rule(from)?;
    let hints = [
        ("MAXTEXTFIELDS", has(IS_WIDE)),
        ("NOOFFSETS", !has(HAS_OFFSETS)),
        ("NOHL", has(HAS_OFFSETS) && !has(HAS_BYTE_OFFSETS)),
        ("NOFIELDS", !has(HAS_FIELD_MASKS)),
        ("NOFREQS", !has(HAS_FREQUENCIES)),
    ];
    words.extend(those_set(hints).map(Vec::from));
    if has(HAS_STOP_WORDS) {
        words.extend(counted("STOPWORDS", list(from, |from| from.read_string().map(Vec::from))?));
    }
    let synonyms = if has(HAS_SYNONYMS) { list(from, synonym)?.concat() } else { Vec::new() };
    let _lifetime = from.read_unsigned()?;
    let aliases = list(from, text)?.into_iter().collect();
    let lost = those_set([
        ("the option TEMPORARY", has(IS_TEMPORARY)),
        ("the option PHONETIC", fields.iter().any(field::Field::is_phonetic)),
    ]);
    let lost = lost.map(|part| UnsupportedRdbData::PartOfIndex { index: name.clone(), part });
    let mut items: Vec<RdbItem> = lost.map(RdbItem::Unsupported).collect();
    words.extend(field::schema_arguments(fields));
    items.push(RdbItem::Index(IndexEntry { name, aliases, words, synonyms }));
    Some(items)
}

/// Reads a term and the ids of its synonym groups.
fn synonym(from: &mut ModuleReader<'_, '_>) -> Option<Vec<SynonymPair>> {
    let term = text(from)?;
    list(from, |from| {
        from.reserve_memory(term.len())?;
        Some([term.clone(), text(from)?])
    })
}

/// Reads the options that select which keys are indexed and determine their language and score.
fn rule(from: &mut ModuleReader<'_, '_>) -> Option<Words> {
    let mut words = vec!["ON".into(), text(from)?];
    words.extend(counted("PREFIX", list(from, text)?));
    for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
        if from.read_unsigned()? != 0 {
            words.extend([option.into(), text(from)?]);
        }
    }
    words.extend(["SCORE".into(), from.read_double()?.to_string().into()]);
    words.extend(["LANGUAGE".into(), one_of(LANGUAGES, from)?]);
    Some(words)
}

/// Reads a count, and that many elements.
fn list<T>(
    from: &mut ModuleReader<'_, '_>,
    element: impl Fn(&mut ModuleReader<'_, '_>) -> Option<T>,
) -> Option<Vec<T>> {
    (0..from.read_unsigned()?)
        .map(|_| from.reserve_memory(ELEMENT_BYTES).and_then(|()| element(from)))
        .collect()
}

/// Reads a NUL-terminated string and strips the terminator.
fn text(from: &mut ModuleReader<'_, '_>) -> Option<Vec<u8>> {
    from.read_string()?.strip_suffix(b"\0").map(Vec::from)
}

/// Reads an enum index and returns the corresponding entry of the space-separated `names`.
fn one_of(names: &str, from: &mut ModuleReader<'_, '_>) -> Option<Vec<u8>> {
    names.split(' ').nth(usize::try_from(from.read_unsigned()?).ok()?).map(Vec::from)
}

fn counted(option: &str, list: Words) -> impl Iterator<Item = Vec<u8>> {
    [option.into(), list.len().to_string().into()].into_iter().chain(list)
}

fn those_set<const N: usize>(options: [(&str, bool); N]) -> impl Iterator<Item = &str> {
    options.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
}
