//! Splits text into words, and finds their stems.

use std::ops::Range;

use frostem::{Algorithm, Stemmer};

use crate::error::{Result, SearchError, invalid_request, sanitize_for_error};

/// Redis's default stop words, which are not indexed.
pub(crate) const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on \
    or such that the their then there these they this to was will with";

/// Minimum length that a word in a document must have to be stemmed.
pub const MIN_STEMMED_WORD_LENGTH: usize = 4;

const LANGUAGES: &[(&str, Algorithm)] = &[
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    // Chinese uses the English stemmer for any Latin-script words in the text.
    ("chinese", Algorithm::English),
    ("danish", Algorithm::Danish),
    // `DutchPorter` is the algorithm that was called `dutch` before Snowball 3.
    ("dutch", Algorithm::DutchPorter),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

const MISSING_LANGUAGES: &str =
    "armenian basque catalan hindi indonesian irish lithuanian nepali serbian yiddish";

/// A supported language, represented by its index in `LANGUAGES`. The default is English.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Language(u8);

impl Language {
    pub fn parse(name: &[u8]) -> Result<Language> {
        let is_named = |known: &str| known.as_bytes().eq_ignore_ascii_case(name);
        match LANGUAGES.iter().position(|(known, _)| is_named(known)) {
            Some(row) => Ok(Language(row as u8)),
            None if MISSING_LANGUAGES.split(' ').any(is_named) => {
                Err(SearchError::Unsupported(format!("the language {}", sanitize_for_error(name))))
            }
            None => Err(invalid_request("No such language")),
        }
    }

    pub fn name(self) -> &'static str {
        LANGUAGES[usize::from(self.0)].0
    }

    /// Returns the language's numeric id, which is below 32 and is stored in index files.
    pub fn id(self) -> u8 {
        self.0
    }

    /// Returns whether the language is written without spaces between words.
    ///
    /// In such a language, each ideograph is indexed as its own word, and a query word is searched
    /// as a phrase of ideographs. This avoids the need for a dictionary.
    fn lacks_spaces(self) -> bool {
        self.name() == "chinese"
    }

    /// Returns whether a query word contains characters that this language indexes individually.
    pub fn contains_ideographs(self, word: &[u8]) -> bool {
        self.lacks_spaces() && (0..word.len()).any(|at| leading_chinese_char(&word[at..]).is_some())
    }

    /// Returns whether `text` starts with a character that this language tokenizes individually.
    pub(crate) fn starts_with_ideograph(self, text: &[u8]) -> bool {
        self.lacks_spaces() && leading_chinese_char(text).is_some()
    }

    /// Returns the stem of a lowercase word.
    pub fn stem(self, word: &[u8]) -> Vec<u8> {
        let stemmer = Stemmer::new(LANGUAGES[usize::from(self.0)].1);
        match str::from_utf8(word) {
            // Do not stem long words, because some stemmers take quadratic time.
            Ok(word) if word.len() <= 64 => stemmer.stem(word).into_owned().into_bytes(),
            _ => word.to_vec(),
        }
    }
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Reads bytes while `accepts_byte` accepts them, and also accepts any non-alphanumeric byte
/// escaped by a backslash. Returns the unescaped text and the number of input bytes consumed.
pub(crate) fn read_escaped(text: &[u8], accepts_byte: impl Fn(u8) -> bool) -> (Vec<u8>, usize) {
    let mut word = Vec::new();
    let mut length = 0;
    loop {
        let (byte, step) = match text[length..] {
            [b'\\', sign, ..] if !sign.is_ascii_alphanumeric() => (sign, 2),
            [byte, ..] if accepts_byte(byte) => (byte, 1),
            _ => return (word, length),
        };
        word.push(byte);
        length += step;
    }
}

/// Splits text into lowercase words. A backslash makes the next character part of the current word.
pub(crate) fn tokenize(text: &[u8], language: Language) -> impl Iterator<Item = Vec<u8>> {
    tokenize_with_ranges(text, language).map(|(_, word)| word)
}

/// Splits text like [`tokenize`], and also returns the byte range of each word in `text`.
pub(crate) fn tokenize_with_ranges(
    text: &[u8],
    language: Language,
) -> impl Iterator<Item = (Range<usize>, Vec<u8>)> {
    let mut bytes = text.iter();
    let lacks_spaces = language.lacks_spaces();
    std::iter::from_fn(move || {
        let mut word = Vec::new();
        let mut range = 0..0;
        loop {
            range.end = text.len() - bytes.len();
            if word.is_empty() {
                range.start = range.end;
            }
            if lacks_spaces && let Some(sign) = leading_chinese_char(bytes.as_slice()) {
                if !word.is_empty() {
                    break;
                }
                bytes.nth(sign.len_utf8() - 1);
                if sign.is_alphanumeric() {
                    range.end += sign.len_utf8();
                    return Some((range, lower_case(sign.to_string().into_bytes())));
                }
                continue;
            }
            let Some(&byte) = bytes.next() else { break };
            match byte {
                b'\\' => word.extend(bytes.next()),
                _ if is_word_byte(byte) => word.push(byte),
                _ if word.is_empty() => {}
                _ => break,
            }
        }
        (!word.is_empty()).then(|| (range, lower_case(word)))
    })
}

/// Returns the first character of `text` if it is an ideograph or a punctuation mark used in
/// Chinese.
fn leading_chinese_char(text: &[u8]) -> Option<char> {
    let first = text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next()?;
    // These Unicode ranges cover general punctuation, CJK radicals through unified ideographs,
    // compatibility and full-width forms, and rare ideographs.
    matches!(u32::from(first), 0x2000..=0x206f | 0x2e80..=0x9fff | 0xf900..=0xffef | 0x20000..=0x3ffff)
        .then_some(first)
}

pub(crate) fn lower_case(mut text: Vec<u8>) -> Vec<u8> {
    match str::from_utf8(&text) {
        Ok(unicode) if !unicode.is_ascii() => {
            // Convert each character separately. With `str::to_lowercase`, the result for a letter
            // can depend on the next letter, so a lowercased prefix might no longer match the
            // lowercased word.
            unicode.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes()
        }
        _ => {
            text.make_ascii_lowercase();
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_separates_words_unless_it_is_escaped() {
        let text = "Über-all,\nsnake_case a\\-B 3.14 \\";
        let found: Vec<_> = tokenize(text.as_bytes(), Language::default()).collect();
        assert_eq!(found, ["über", "all", "snake_case", "a-b", "3", "14"].map(str::as_bytes));
    }

    #[test]
    fn a_stemmer_may_shorten_a_word_twice() {
        let greek = Language::parse(b"greek").unwrap();
        assert_eq!(String::from_utf8(greek.stem("αντίθετε".as_bytes())).unwrap(), "ανετ");
    }

    /// Stemmers hold byte offsets into a word while they modify it, which can make the offsets
    /// invalid. This test therefore generates words with several affixes and with characters of
    /// every UTF-8 length.
    #[test]
    fn no_word_makes_a_stemmer_panic() {
        const LATIN: &str = "a e i o u y b d g k l m n r s t ä å ã ç é ë î ı ö ø ő ş ș ü ß ' qu ij \
            ed en er es ing ies heit ung lig ement ación mente ção issä nak ului ler ki dır";
        let mut random = fastrand::Rng::with_seed(1);
        for (name, _) in LANGUAGES {
            let parts = match *name {
                "arabic" => "ال وال بال لل ف و س ي ت ن ا أ آ ؤ ة ـ ﻻ ها هم كما ون ات تما كتب",
                "greek" => {
                    "α ά ε η ι ο ς ν τ θ ρ αντί ετε αμε ανε ουσα ηκα ιζα ματα ιστε οντας αδες"
                }
                "russian" => "а е ё и о я ь н в т ся ость ейш ами ого ующ вши ила ешь",
                "tamil" => "அ எ வ க ட ம ன ் ா ி ு ை கள் ங்கள் உம் ும் ில் க்கு கிற த்த",
                _ => LATIN,
            };
            let parts: Vec<&str> = parts.split(' ').chain(["1", "é", "用", "😀"]).collect();
            let language = Language::parse(name.as_bytes()).unwrap();
            let mut stemmed = 0;
            for _ in 0..2000 {
                let length = random.usize(..7);
                let word: String =
                    (0..length).map(|_| parts[random.usize(..parts.len())]).collect();
                stemmed += usize::from(language.stem(word.as_bytes()) != word.as_bytes());
            }
            assert!(stemmed >= 100, "the words reach too few rules of {name}: {stemmed}");
        }
    }

    #[test]
    fn each_chinese_character_is_a_word() {
        let chinese = Language::parse(b"chinese").unwrap();
        let found: Vec<_> = tokenize("“用Rust编程”，café。".as_bytes(), chinese).collect();
        assert_eq!(found, ["用", "rust", "编", "程", "café"].map(str::as_bytes));
    }
}
