//! Parses the boolean structure of a query by recursive descent. Operator precedence depends on the
//! dialect:
//!
//! ```text
//!  query           dialect 1        dialects 2 to 4
//!  -a b            -(a b)           (-a) b
//!  -a -b           (-a) (-b)        (-a) (-b)
//!  @f:a b          @f:(a b)         (@f:a) b
//!  @f:a b*         (@f:a) b*        @f:(a b*)
//!  (a) (b) | c     a (b | c)        (a b) | c
//! ```

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::scanner::Scanner;
use super::terms::LeadingToken;
use super::{
    Node, ProximityConstraint, Query, QueryOptions, SimilarityQuery, brackets, terms, vectors,
};
use crate::budget::SearchBudget;
use crate::error::{Result, SearchError, check_limit, invalid_request, sanitize_for_error};
use crate::schema::{FieldNumber, Flag, Schema};
use crate::words::{parse, parse_number};

const MAX_DEPTH: usize = 64;
/// Maximum length of a query in bytes, counting a parameter's value every time that it is used.
const MAX_BYTES: usize = 4 << 20;
const MAX_TERMS: usize = 100_000;
/// Punctuation that has no special meaning in a query and only separates words.
const IGNORED: &[u8] = b"!#&+,./;<>?^`";

/// The text fields in which words are searched.
pub(super) type TextFieldScope = Arc<[FieldNumber]>;
/// The result of parsing a subexpression, which is `None` if it contains only stop words.
pub(super) type ParsedNode = Result<Option<Node>>;

pub(super) struct Parser<'a> {
    pub input: Scanner<'a>,
    pub schema: &'a Schema,
    pub options: &'a QueryOptions<'a>,
    pub ranges: Vec<(Vec<u8>, Arc<SimilarityQuery>)>,
    pub synonym_groups: BTreeSet<Vec<u8>>,
    memory: &'a dyn SearchBudget,
    depth: usize,
    terms: usize,
    bytes: usize,
    last_named_field: Option<FieldNumber>,
}

impl Query {
    pub(crate) fn parse(
        text: &[u8],
        schema: &Schema,
        options: &QueryOptions<'_>,
        memory: &dyn SearchBudget,
    ) -> Result<Query> {
        check_limit(text.len(), MAX_BYTES, "bytes in a query")?;
        let input = Scanner { text, at: 0, parameters: &options.parameters };
        let mut parser = Parser {
            input,
            schema,
            options,
            memory,
            ranges: Vec::new(),
            synonym_groups: BTreeSet::new(),
            depth: 0,
            terms: 0,
            bytes: 0,
            last_named_field: options.fields.iter().flatten().copied().max(),
        };
        let scope = parser.scope(0..schema.fields.len());
        let filter = if parser.peek().is_some() { parser.expression(&scope)? } else { None };
        // Redis rejects a `KNN` clause in dialect 1, but it is accepted here because Valkey clients
        // send it without specifying a dialect.
        let is_nearest = parser.input.consume_token_pair(["=>", "["]);
        let nearest = is_nearest.then(|| vectors::parse_knn(&mut parser)).transpose()?;
        if parser.peek().is_some() {
            return Err(parser.input.syntax_error());
        }
        Ok(Query {
            filter: filter.unwrap_or(Node::NOTHING),
            nearest,
            ranges: parser.ranges,
            synonym_groups: parser.synonym_groups,
            last_named_field: parser.last_named_field,
        })
    }
}

impl Parser<'_> {
    pub fn is_dialect_1(&self) -> bool {
        self.options.dialect == 1
    }

    /// Counts a term and its size towards the query limits. Each term is counted separately, so
    /// that a query cannot evade the limits by referring to a long parameter many times.
    pub fn count_term_against_limits(&mut self, bytes: usize) -> Result<()> {
        (self.terms, self.bytes) = (self.terms + 1, self.bytes + bytes);
        // Charge for the linear scan that finds the term's field, and for stemming the word.
        self.memory.spend(1 + self.schema.fields.len() / 64 + bytes / 32)?;
        check_limit(self.terms, MAX_TERMS, "terms in a query")?;
        check_limit(self.bytes, MAX_BYTES, "bytes in a query")
    }

    /// Skips whitespace and ignored punctuation, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        loop {
            let next = self.input.peek()?;
            let is_ignored = match next {
                b'=' => !self.input.remaining_input().starts_with(b"=>"),
                b'\\' => !self.input.is_at_word(),
                b'\'' => !terms::is_at_quote(self),
                _ => IGNORED.contains(&next) || next.is_ascii_control(),
            };
            if !is_ignored {
                return Some(next);
            }
            self.input.at += 1;
        }
    }

    fn take(&mut self, sign: u8) -> bool {
        let is_next = self.peek() == Some(sign);
        self.input.at += usize::from(is_next);
        is_next
    }

    /// Parses a sequence of subexpressions. The `part` callback parses one of them, and `is_more`
    /// returns whether another follows. If there are several, `join` combines them into one node.
    fn several(
        &mut self,
        mut part: impl FnMut(&mut Self) -> ParsedNode,
        is_more: impl Fn(&mut Self) -> bool,
        join: impl FnOnce(Vec<Node>) -> Node,
    ) -> ParsedNode {
        let mut nodes = Vec::from_iter(part(self)?);
        while is_more(self) {
            nodes.extend(part(self)?);
        }
        Ok(if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() })
    }

    fn union(&mut self, part: impl FnMut(&mut Self) -> ParsedNode) -> ParsedNode {
        self.several(part, |parser| parser.take(b'|'), Node::Or)
    }

    /// Parses an intersection of adjacent subexpressions. Besides the usual terminators, it stops
    /// at any character in `ends`.
    fn intersection(
        &mut self,
        ends: &[u8],
        part: impl FnMut(&mut Self) -> ParsedNode,
    ) -> ParsedNode {
        let proximity = self.options.proximity;
        let is_end = |sign| b"|)=".contains(&sign) || ends.contains(&sign);
        let is_more = |parser: &mut Self| {
            parser.peek().is_some_and(|it| !is_end(it)) || parser.is_at_negative_number()
        };
        self.several(part, is_more, |nodes| Node::And(nodes, proximity))
    }

    fn expression(&mut self, scope: &TextFieldScope) -> ParsedNode {
        match self.is_dialect_1() {
            true => self.intersection(b"", |parser| parser.alternatives(scope)),
            false => self.union(|parser| parser.intersection(b"", |parser| parser.unary(scope))),
        }
    }

    /// Parses a union in dialect 1, where `|` binds more tightly than intersection.
    fn alternatives(&mut self, scope: &TextFieldScope) -> ParsedNode {
        self.union(|parser| parser.unary(scope))
    }

    fn start(&mut self) -> LeadingToken {
        self.peek();
        terms::leading_token(self)
    }

    /// Parses a run of adjacent plain words, which dialect 1 treats as one operand. Only the first
    /// two may be numbers.
    fn plain_words(&mut self, scope: &TextFieldScope) -> ParsedNode {
        let proximity = self.options.proximity;
        let count = Cell::new(0);
        let is_more = |parser: &mut Self| match (parser.start(), count.replace(count.get() + 1)) {
            (LeadingToken::Word, _) | (LeadingToken::Number, 0) => true,
            (LeadingToken::Number | LeadingToken::Pattern | LeadingToken::Other, _) => false,
        };
        self.several(|it| terms::parse_text_term(it, scope), is_more, |it| Node::And(it, proximity))
    }

    /// Parses the operand of `-`, `~` or a field prefix in dialect 2 and later: one subexpression
    /// and any numbers and patterns that follow it.
    fn with_patterns(&mut self, scope: &TextFieldScope) -> ParsedNode {
        let proximity = self.options.proximity;
        let is_more = |parser: &mut Self| {
            matches!(parser.start(), LeadingToken::Number | LeadingToken::Pattern)
        };
        self.several(|it| it.unary(scope), is_more, |it| Node::And(it, proximity))
    }

    fn unary(&mut self, scope: &TextFieldScope) -> ParsedNode {
        self.depth += 1;
        check_limit(self.depth, MAX_DEPTH, "nested parts of a query")?;
        self.count_term_against_limits(0)?;
        let node = if !self.is_at_negative_number() && self.take(b'-') {
            self.operand(scope, b"-~\"")?.map(|node| Node::Not(node.into()))
        } else if self.take(b'~') {
            self.operand(scope, b"~")?.map(|node| Node::Optional(node.into()))
        } else {
            let node = self.primary(scope)?;
            self.with_attributes(node)?
        };
        self.depth -= 1;
        Ok(node)
    }

    fn is_at_negative_number(&mut self) -> bool {
        self.peek().is_some() && matches!(self.input.remaining_input(), [b'-', b'0'..=b'9', ..])
    }

    /// Parses the operand of `-` or `~`. In dialect 1, it extends up to one of the characters in
    /// `ends`.
    fn operand(&mut self, scope: &TextFieldScope, ends: &[u8]) -> ParsedNode {
        match self.is_dialect_1() {
            true => self.intersection(ends, |parser| parser.alternatives(scope)),
            false => self.with_patterns(scope),
        }
    }

    fn primary(&mut self, scope: &TextFieldScope) -> ParsedNode {
        if self.take(b'(') {
            let node = self.expression(scope)?;
            return if self.take(b')') { Ok(node) } else { Err(self.input.syntax_error()) };
        }
        if self.take(b'@') {
            return self.field_condition(scope);
        }
        if !self.is_dialect_1() && self.input.consume_token_pair(["ismissing", "("]) {
            self.input.expect("@")?;
            let number = self.parse_known_field()?;
            self.input.expect(")")?;
            if !self.schema.fields[number].has_flag(Flag::IndexMissing) {
                return Err(invalid_request("'ismissing' requires a field with 'INDEXMISSING'"));
            }
            return Ok(Some(Node::Missing(number)));
        }
        match self.is_dialect_1()
            && matches!(self.start(), LeadingToken::Word | LeadingToken::Number)
        {
            true => self.plain_words(scope),
            false => terms::parse_text_term(self, scope),
        }
    }

    /// Parses the field names after `@` and the condition that applies to them.
    fn field_condition(&mut self, outer: &TextFieldScope) -> ParsedNode {
        let start = self.input.at - 1;
        let mut fields = vec![self.field()?];
        while self.input.consume_adjacent_token("|") {
            self.input.consume_adjacent_token("@");
            fields.push(self.field()?);
            self.count_term_against_limits(0)?;
        }
        let single = if let [field] = fields[..] { field } else { None };
        if !self.input.consume_token(":") {
            return brackets::parse_comparison(self, single, start).map(Some);
        }
        if self.input.consume_token("{") {
            return terms::parse_tag_list(self, single, start).map(Some);
        }
        if self.input.consume_token("[") {
            return brackets::parse(self, single, start).map(Some);
        }
        for field in &fields {
            self.expect_field_kind(*field, "TEXT", start)?;
        }
        let scope =
            self.scope(fields.into_iter().flatten().filter(|it| outer.binary_search(it).is_ok()));
        if self.is_dialect_1() { self.alternatives(&scope) } else { self.with_patterns(&scope) }
    }

    /// Parses a field name. An unknown field matches nothing in dialect 1, and is an error in later
    /// dialects.
    fn field(&mut self) -> Result<Option<FieldNumber>> {
        let offset = self.input.at.saturating_sub(1);
        let name = self.input.read_word();
        match self.schema.find_field(&name) {
            None if name.is_empty() => Err(self.input.syntax_error()),
            None if !self.is_dialect_1() => Err(invalid_request(format!(
                "Unknown field at offset {offset} near {}",
                sanitize_for_error(&name)
            ))),
            found => {
                self.last_named_field = self.last_named_field.max(found);
                Ok(found)
            }
        }
    }

    pub fn parse_known_field(&mut self) -> Result<FieldNumber> {
        self.field()?.ok_or_else(|| self.input.syntax_error())
    }

    /// Returns the field if it is indexed and of the expected kind. In dialect 2 and later, a
    /// different kind is an error.
    pub fn expect_field_kind(
        &self,
        field: Option<FieldNumber>,
        kind: &str,
        offset: usize,
    ) -> Result<Option<FieldNumber>> {
        match field.filter(|number| self.schema.fields[*number].kind.name() == kind) {
            None if !self.is_dialect_1() => {
                Err(invalid_request(format!("Expected a {kind} field at offset {offset}")))
            }
            found => {
                Ok(found.filter(|number| !self.schema.fields[*number].has_flag(Flag::NoIndex)))
            }
        }
    }

    fn scope(&self, fields: impl Iterator<Item = FieldNumber>) -> TextFieldScope {
        let is_chosen = |number| self.options.fields.as_ref().is_none_or(|it| it.contains(&number));
        let mut fields: Vec<_> =
            fields.filter(|it| self.schema.fields[*it].is_text() && is_chosen(*it)).collect();
        fields.sort_unstable();
        fields.dedup();
        fields.into()
    }

    fn with_attributes(&mut self, mut node: Option<Node>) -> ParsedNode {
        let mut weight = None;
        for (name, value) in self.input.parse_attributes()? {
            let wrong = || {
                invalid_request(format!(
                    "Invalid value ({}) for `{name}`",
                    sanitize_for_error(value)
                ))
            };
            let mut unused = ProximityConstraint::ANY;
            let proximity = if let Some(Node::And(_, it)) = &mut node { it } else { &mut unused };
            match name.as_str() {
                "weight" => {
                    let number = parse_number(value).filter(|it| (0.0..=1e9).contains(it));
                    weight = Some(number.ok_or_else(wrong)?);
                }
                "slop" => proximity.slop = parse::<i64>(value).ok_or_else(wrong)?.try_into().ok(),
                "inorder" => proximity.is_ordered = parse_switch(value).ok_or_else(wrong)?,
                "phonetic" if parse_switch(value) == Some(false) => {}
                "phonetic" => return Err(SearchError::unsupported(b"PHONETIC")),
                _ => return Err(invalid_request(format!("Invalid attribute {name}"))),
            }
        }
        Ok(match weight {
            Some(weight) => node.map(|node| Node::Weighted(weight, node.into())),
            None => node,
        })
    }
}

fn parse_switch(value: &[u8]) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        b"true" | b"1" => Some(true),
        b"false" | b"0" => Some(false),
        _ => None,
    }
}
