//! Parses words, phrases and tags.

use super::parse::{ParsedNode, Parser, TextFieldScope};
use super::scanner::{Scanner, unescape};
use super::{Node, Pattern, ProximityConstraint};
use crate::document::normalize_tag;
use crate::error::{Result, SearchError, check_limit, invalid_request};
use crate::schema::{FieldNumber, Flag};
use crate::text::{self, is_word_byte, lower_case};
use crate::words::parse_number;

/// Maximum length in bytes of a wildcard or fuzzy pattern, which has to be matched against every
/// term.
pub(crate) const LONGEST_PATTERN: usize = 1024;
const MAX_FUZZINESS: usize = 3;

/// The kind of token that starts the next subexpression. It determines which operator the
/// subexpression binds to.
pub(super) enum LeadingToken {
    /// A plain word that is not a stop word.
    Word,
    Number,
    /// A word with `*` or `%`, a wildcard pattern, or a parameter.
    Pattern,
    Other,
}

pub(super) fn leading_token(parser: &Parser<'_>) -> LeadingToken {
    let rest = parser.input.remaining_input();
    let (word, length) = literal(rest);
    match rest {
        [b'%' | b'$', ..] => LeadingToken::Pattern,
        [b'w', b'\'', ..] if !parser.is_dialect_1() => LeadingToken::Pattern,
        _ if rest.get(length) == Some(&b'*') => LeadingToken::Pattern,
        [b'-' | b'0'..=b'9', ..] if parse_number(&rest[..length]).is_some() => LeadingToken::Number,
        _ if length == 0 || is_stop_word(parser, &lower_case(word)) => LeadingToken::Other,
        _ => LeadingToken::Word,
    }
}

/// Returns whether the input is at the start of a single-quoted phrase, as opposed to an
/// apostrophe.
pub(super) fn is_at_quote(parser: &Parser<'_>) -> bool {
    let (before, rest) = parser.input.text.split_at(parser.input.at);
    !parser.is_dialect_1()
        && !before.last().is_some_and(|byte| is_word_byte(*byte))
        && rest.strip_prefix(b"'").is_some_and(|rest| rest.contains(&b'\''))
}

/// Parses one word or phrase, or `*`.
pub(super) fn parse_text_term(parser: &mut Parser<'_>, scope: &TextFieldScope) -> ParsedNode {
    let language = parser.options.language;
    let term = |pattern| match &pattern {
        Pattern::Prefix(text) | Pattern::Glob(text) if language.contains_ideographs(text) => {
            Err(in_pattern())
        }
        Pattern::Fuzzy(text, _) if language.contains_ideographs(text.as_bytes()) => {
            Err(in_pattern())
        }
        _ => Ok(Some(Node::Term(scope.clone(), pattern))),
    };
    if let Some(pattern) = wildcard(parser)? {
        return term(Pattern::Glob(lower_case(pattern)));
    }
    if let [quote @ (b'"' | b'\''), ..] = *parser.input.remaining_input() {
        parser.input.at += 1;
        let text = parser.input.read_until_quote(quote)?;
        if !text.is_empty() && parser.input.consume_adjacent_token("*") {
            let prefix = pattern(parser, End::Closed, lower_case(unescape(text)), End::Open)?;
            return prefix.map_or(Ok(Some(Node::NOTHING)), term);
        }
        return phrase(parser, scope, text);
    }
    let fuzziness = parser.input.consume_while(|byte| byte == b'%').len();
    let left = if fuzziness == 0 && parser.input.consume_adjacent_token("*") {
        End::Open
    } else {
        End::Closed
    };
    let word = lower_case(word(parser)?);
    parser.count_term_against_limits(word.len())?;
    if word.is_empty() {
        return if left == End::Open {
            Ok(Some(Node::All))
        } else {
            Err(parser.input.syntax_error())
        };
    }
    if fuzziness > 0 {
        if fuzziness > MAX_FUZZINESS || !parser.input.consume_adjacent_token(&"%".repeat(fuzziness))
        {
            return Err(parser.input.syntax_error());
        }
        check_limit(word.len(), LONGEST_PATTERN, "bytes in a pattern")?;
        return term(Pattern::Fuzzy(String::from_utf8_lossy(&word).into_owned(), fuzziness));
    }
    let right = if parser.input.consume_adjacent_token("*") { End::Open } else { End::Closed };
    // Ideographic (CJK) text is searched as a phrase that can match anywhere, so a `*` next to an
    // ideograph has no effect.
    let is_bounded = |end, byte: Option<&u8>| end == End::Closed || !byte.is_some_and(u8::is_ascii);
    if language.contains_ideographs(&word)
        && is_bounded(left, word.first())
        && is_bounded(right, word.last())
    {
        if is_stop_word(parser, &word) {
            return Ok(None);
        }
        let synonyms = expand_synonyms(parser, scope, &word)?;
        return Ok(phrase(parser, scope, &word)?.map(|node| with_alternatives(node, synonyms)));
    }
    let Some(pattern) = pattern(parser, left, word, right)? else { return Ok(Some(Node::NOTHING)) };
    match pattern {
        Pattern::Exact(word) if is_stop_word(parser, &word) => Ok(None),
        Pattern::Exact(word) if !parser.options.is_verbatim => {
            let synonyms = expand_synonyms(parser, scope, &word)?;
            Ok(Some(with_alternatives(stemmed(parser, scope, word), synonyms)))
        }
        pattern => term(pattern),
    }
}

/// Returns the nodes that match the synonyms of `word`. As in Redis, synonyms are not stemmed, and
/// each group includes the word itself, which therefore scores higher than its synonyms.
fn expand_synonyms(
    parser: &mut Parser<'_>,
    scope: &TextFieldScope,
    word: &[u8],
) -> Result<Vec<Node>> {
    let schema = parser.schema;
    let groups = schema.synonyms.groups_by_term().get(word).filter(|_| !parser.options.is_verbatim);
    let mut nodes = Vec::new();
    for group in groups.into_iter().flatten() {
        parser.count_term_against_limits(group.len())?;
        parser.synonym_groups.insert(group.clone());
        let mut words = Vec::new();
        for term in schema.synonyms.terms_of(group) {
            parser.count_term_against_limits(term.len())?;
            if parser.options.language.contains_ideographs(term) {
                nodes.extend(phrase(parser, scope, term)?);
            } else {
                words.push(term.clone());
            }
        }
        nodes.push(Node::Term(scope.clone(), Pattern::AnyOf(words)));
    }
    Ok(nodes)
}

fn with_alternatives(node: Node, mut alternatives: Vec<Node>) -> Node {
    if alternatives.is_empty() {
        return node;
    }
    alternatives.insert(0, node);
    Node::Or(alternatives)
}

fn in_pattern() -> SearchError {
    SearchError::Unsupported("a Chinese character in a pattern".to_owned())
}

/// Reads a word, number or parameter value. Returns an empty vector if none follows.
fn word(parser: &mut Parser<'_>) -> Result<Vec<u8>> {
    if !parser.is_dialect_1() && parser.input.consume_adjacent_token("$") {
        return Ok(unescape(parser.input.read_parameter()?));
    }
    let (word, length) = literal(parser.input.remaining_input());
    parser.input.at += length;
    Ok(word)
}

/// Returns the unescaped word or number at the start of `text`, and the number of input bytes that
/// it occupies.
fn literal(text: &[u8]) -> (Vec<u8>, usize) {
    let sign = usize::from(matches!(text, [b'-', b'0'..=b'9', ..]));
    let end_from = |at: usize| at + text::read_escaped(&text[at..], is_word_byte).1;
    let mut end = end_from(sign);
    let is_integer =
        end > 0 && text[..end].iter().all(|it| matches!(it, b'0'..=b'9' | b'-' | b'\\'));
    if is_integer && let [b'.', b'0'..=b'9', ..] = text[end..] {
        end = end_from(end + 1);
    }
    (unescape(&text[..end]), end)
}

/// Builds the query node for a stemmed word. If any field in `scope` uses stemming, the stem is
/// also searched literally in the `NOSTEM` fields.
fn stemmed(parser: &Parser<'_>, scope: &TextFieldScope, word: Vec<u8>) -> Node {
    let stem = parser.options.language.stem(&word);
    let lacks_stems = |field: &FieldNumber| parser.schema.fields[*field].has_flag(Flag::NoStem);
    let plain: TextFieldScope = scope.iter().copied().filter(lacks_stems).collect();
    if stem == word || plain.is_empty() || plain.len() == scope.len() {
        return Node::Term(scope.clone(), Pattern::Stemmed { word, stem });
    }
    let in_plain = Node::Term(plain, Pattern::Exact(stem.clone()));
    Node::Or(vec![Node::Term(scope.clone(), Pattern::Stemmed { word, stem }), in_plain])
}

fn is_stop_word(parser: &Parser<'_>, word: &[u8]) -> bool {
    !parser.options.keeps_stop_words && parser.schema.stop_words.contains(word)
}

fn phrase(parser: &mut Parser<'_>, scope: &TextFieldScope, text: &[u8]) -> ParsedNode {
    let term = |word| Node::Term(scope.clone(), Pattern::Exact(word));
    if text.is_empty() {
        check_empty(parser, scope)?;
        return Ok(Some(term(Vec::new())));
    }
    let parameter = text.strip_prefix(b"$").and_then(|it| parser.input.lookup_parameter(it).ok());
    let text = parameter.unwrap_or(text);
    let mut nodes = Vec::new();
    parser.count_term_against_limits(text.len())?;
    for word in text::tokenize(text, parser.options.language) {
        parser.count_term_against_limits(0)?;
        if !is_stop_word(parser, &word) {
            nodes.push(term(word));
        }
    }
    Ok(if nodes.len() > 1 {
        Some(Node::And(nodes, ProximityConstraint::PHRASE))
    } else {
        nodes.pop()
    })
}

fn check_empty(parser: &Parser<'_>, fields: &[FieldNumber]) -> Result<()> {
    match fields {
        [field] if !parser.schema.fields[*field].has_flag(Flag::IndexEmpty) => {
            Err(invalid_request(
                "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
            ))
        }
        _ => Ok(()),
    }
}

/// Parses the list of tags in a tag condition, starting after `@field:{`.
pub(super) fn parse_tag_list(
    parser: &mut Parser<'_>,
    field: Option<FieldNumber>,
    offset: usize,
) -> Result<Node> {
    let scope: TextFieldScope =
        parser.expect_field_kind(field, "TAG", offset)?.into_iter().collect();
    let mut nodes = Vec::new();
    loop {
        nodes.extend(tag(parser, &scope)?.map(|pattern| Node::Term(scope.clone(), pattern)));
        if !parser.input.consume_token("|") {
            return parser.input.expect("}").map(|()| Node::Or(nodes));
        }
    }
}

fn tag(parser: &mut Parser<'_>, scope: &TextFieldScope) -> Result<Option<Pattern>> {
    let field = scope.first().map(|number| &parser.schema.fields[*number]);
    let normalized = |tag| if let Some(field) = field { normalize_tag(field, tag) } else { tag };
    parser.input.peek();
    if let Some(pattern) = wildcard(parser)? {
        return Ok(Some(Pattern::Glob(normalized(pattern))));
    }
    let left = if parser.input.consume_adjacent_token("*") { End::Open } else { End::Closed };
    let input = &mut parser.input;
    let tag = match *input.remaining_input() {
        [quote @ (b'"' | b'\''), ..] => {
            input.at += 1;
            unescape(input.read_until_quote(quote)?)
        }
        [b'$', ..] if parser.options.dialect > 1 => {
            input.at += 1;
            unescape(input.read_parameter()?)
        }
        _ => {
            let tag = unquoted_tag(input);
            if tag.is_empty() {
                return Err(input.syntax_error());
            }
            tag
        }
    };
    let right = if input.consume_adjacent_token("*") { End::Open } else { End::Closed };
    parser.count_term_against_limits(tag.len())?;
    if tag.is_empty() {
        check_empty(parser, scope)?;
    }
    // Trim whitespace from a tag that has no wildcards, because the tags of documents are trimmed
    // when they are indexed.
    let is_whole = (left, right) == (End::Closed, End::Closed);
    pattern(parser, left, normalized(if is_whole { tag.trim_ascii().to_vec() } else { tag }), right)
}

/// Reads an unquoted tag, collapsing each run of unescaped whitespace into a single space.
fn unquoted_tag(input: &mut Scanner<'_>) -> Vec<u8> {
    let mut tag = Vec::new();
    loop {
        tag.extend(
            input
                .read_escaped_while(|byte| !b"|{}*".contains(&byte) && !byte.is_ascii_whitespace()),
        );
        if input.consume_while(|byte| byte.is_ascii_whitespace()).is_empty() {
            return tag;
        }
        tag.push(b' ');
    }
}

/// Whether one end of a term has a `*` wildcard (`Open`) or not (`Closed`).
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Open,
    Closed,
}

/// Builds the pattern for a term with optional `*` at either end. Returns `None` if the term is too
/// short to be expanded.
fn pattern(parser: &Parser<'_>, left: End, term: Vec<u8>, right: End) -> Result<Option<Pattern>> {
    match (left, right) {
        (End::Closed, End::Closed) => return Ok(Some(Pattern::Exact(term))),
        _ if term.len() < parser.options.min_prefix => return Ok(None),
        (End::Closed, End::Open) => return Ok(Some(Pattern::Prefix(term))),
        (End::Open, _) => {}
    }
    check_limit(term.len(), LONGEST_PATTERN, "bytes in a pattern")?;
    let mut glob = vec![b'*'];
    term.into_iter().for_each(|byte| glob.extend([b'\\', byte]));
    glob.extend((right == End::Open).then_some(b'*'));
    Ok(Some(Pattern::Glob(glob)))
}

/// Parses an optional wildcard pattern, `w'pattern'`, in which `*` and `?` are the only wildcards.
fn wildcard(parser: &mut Parser<'_>) -> Result<Option<Vec<u8>>> {
    if parser.is_dialect_1() || !parser.input.consume_adjacent_token("w'") {
        return Ok(None);
    }
    let text = parser.input.read_until_quote(b'\'')?;
    let text = text.strip_prefix(b"$").map_or(Ok(text), |it| parser.input.lookup_parameter(it))?;
    check_limit(text.len(), LONGEST_PATTERN, "bytes in a pattern")?;
    parser.count_term_against_limits(text.len())?;
    let mut glob = Vec::new();
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => glob.extend([byte, bytes.next().unwrap_or(byte)]),
            b'[' => glob.extend([b'\\', byte]),
            _ => glob.push(byte),
        }
    }
    Ok(Some(glob))
}
