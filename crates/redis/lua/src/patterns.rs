//! An interruptible matcher for Lua 5.1 patterns such as `%a+` and `(%d*)-`.
//!
//! The matcher follows the structure of the one in Lua's `lstrlib.c` (MIT license), so that it
//! produces the same results and errors.
//!
//! Lua's own implementation backtracks without limit, and its recursion depth grows with the length
//! of the pattern. No hook can interrupt it, and it can overflow the stack. This implementation
//! counts its steps and enforces the depth limit of later Lua versions.

use std::ffi::CStr;

use crate::redis::{STOPPED, ScriptState};

const MAX_CAPTURES: usize = 32;
/// Maximum recursion depth of the matcher, which limits the number of captures and repetitions in a
/// pattern.
const MAX_DEPTH: u32 = 200;
/// Number of character comparisons that count as one step of work.
const BYTES_COMPARED_PER_STEP: usize = 8;

/// A substring or position captured by a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capture {
    pub start: usize,
    pub length: CaptureLength,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CaptureLength {
    /// The capture's closing parenthesis has not been matched yet.
    Open,
    /// A position capture, written `()`.
    Position,
    Bytes(usize),
}

/// The end offset of a match, `None` if there is no match, or an error message.
type Match = Result<Option<usize>, &'static CStr>;

/// Matches a pattern against a string. This type must not need a destructor, because Lua errors
/// skip destructors.
pub(crate) struct Matcher<'t> {
    text: &'t [u8],
    pattern: &'t [u8],
    shared: &'t ScriptState,
    captures: [Capture; MAX_CAPTURES],
    /// Number of entries of `captures` that are in use.
    level: usize,
    depth: u32,
}

impl<'t> Matcher<'t> {
    /// Creates a matcher. `pattern` must not contain a NUL byte.
    pub(crate) fn new(
        text: &'t [u8],
        pattern: &'t [u8],
        script_state: &'t ScriptState,
    ) -> Matcher<'t> {
        let captures = [Capture { start: 0, length: CaptureLength::Open }; MAX_CAPTURES];
        Matcher { text, pattern, shared: script_state, captures, level: 0, depth: 0 }
    }

    pub(crate) fn captures(&self) -> &[Capture] {
        &self.captures[..self.level]
    }

    /// Returns the start and end offsets of the first match at or after `start`.
    pub(crate) fn find(
        &mut self,
        start: usize,
        is_anchored: bool,
    ) -> Result<Option<(usize, usize)>, &'static CStr> {
        for start in start..=self.text.len() {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some((start, end)));
            }
            if is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Tries to match the pattern at exactly offset `start` of the text.
    pub(crate) fn match_at(&mut self, start: usize) -> Match {
        (self.level, self.depth) = (0, 0);
        self.nested(start, 0)
    }

    fn work(&self, steps: usize) -> Result<(), &'static CStr> {
        if self.shared.charge_work(steps) { Err(STOPPED) } else { Ok(()) }
    }

    /// Returns the pattern byte at offset `place`, or 0 past the end.
    fn at(&self, place: usize) -> u8 {
        self.pattern.get(place).copied().unwrap_or(0)
    }

    /// Matches `pattern[place..]` against `text[start..]`, enforcing the recursion limit.
    fn nested(&mut self, start: usize, place: usize) -> Match {
        if self.depth == MAX_DEPTH {
            return Err(c"pattern too complex");
        }
        self.depth += 1;
        let end = self.items(start, place);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut start: usize, mut place: usize) -> Match {
        loop {
            self.work(1)?;
            match (self.at(place), self.at(place + 1)) {
                (0, _) => return Ok(Some(start)),
                (b'(', b')') => {
                    return self.begin_capture(start, place + 2, CaptureLength::Position);
                }
                (b'(', _) => return self.begin_capture(start, place + 1, CaptureLength::Open),
                (b')', _) => return self.end_capture(start, place + 1),
                (b'$', 0) => return Ok(Some(start).filter(|start| *start == self.text.len())),
                (b'%', b'b') => {
                    let Some(end) = self.balanced(start, place + 2)? else { return Ok(None) };
                    (start, place) = (end, place + 4);
                }
                (b'%', b'f') => {
                    let Some(next) = self.frontier(start, place + 2)? else { return Ok(None) };
                    place = next;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.back_reference(start, digit)? else { return Ok(None) };
                    (start, place) = (end, place + 2);
                }
                _ => {
                    let next = self.class_end(place)?;
                    self.work((next - place) / BYTES_COMPARED_PER_STEP)?;
                    let matches = self.is_single(start, place, next);
                    match self.at(next) {
                        b'?' => {
                            if matches && let Some(end) = self.nested(start + 1, next + 1)? {
                                return Ok(Some(end));
                            }
                            place = next + 1;
                        }
                        b'*' => return self.longest(start, place, next),
                        b'+' if matches => return self.longest(start + 1, place, next),
                        b'-' => return self.shortest(start, place, next),
                        _ if !matches => return Ok(None),
                        _ => (start, place) = (start + 1, next),
                    }
                }
            }
        }
    }

    /// Greedily repeats the character class at `place..next`, then backtracks until the rest of the
    /// pattern matches.
    fn longest(&mut self, start: usize, place: usize, next: usize) -> Match {
        let steps = 1 + (next - place) / BYTES_COMPARED_PER_STEP;
        let mut end = start;
        while self.is_single(end, place, next) {
            self.work(steps)?;
            end += 1;
        }
        loop {
            if let Some(found) = self.nested(end, next + 1)? {
                return Ok(Some(found));
            }
            if end == start {
                return Ok(None);
            }
            end -= 1;
        }
    }

    /// Repeats the character class at `place..next` as few times as possible for the rest of the
    /// pattern to match.
    fn shortest(&mut self, mut start: usize, place: usize, next: usize) -> Match {
        let steps = 1 + (next - place) / BYTES_COMPARED_PER_STEP;
        loop {
            if let Some(found) = self.nested(start, next + 1)? {
                return Ok(Some(found));
            }
            self.work(steps)?;
            if !self.is_single(start, place, next) {
                return Ok(None);
            }
            start += 1;
        }
    }

    fn begin_capture(&mut self, start: usize, place: usize, length: CaptureLength) -> Match {
        if self.level == MAX_CAPTURES {
            return Err(c"too many captures");
        }
        self.captures[self.level] = Capture { start, length };
        self.level += 1;
        let found = self.nested(start, place)?;
        if found.is_none() {
            self.level -= 1;
        }
        Ok(found)
    }

    fn end_capture(&mut self, start: usize, place: usize) -> Match {
        let open =
            self.captures().iter().rposition(|capture| capture.length == CaptureLength::Open);
        let number = open.ok_or(c"invalid pattern capture")?;
        self.captures[number].length = CaptureLength::Bytes(start - self.captures[number].start);
        let found = self.nested(start, place)?;
        if found.is_none() {
            self.captures[number].length = CaptureLength::Open;
        }
        Ok(found)
    }

    /// Matches a back-reference such as `%1`, which repeats the text of an earlier capture.
    fn back_reference(&self, start: usize, digit: u8) -> Match {
        let capture = digit.checked_sub(b'1').and_then(|it| self.captures().get(usize::from(it)));
        let known = match capture {
            None | Some(Capture { length: CaptureLength::Open, .. }) => {
                return Err(c"invalid capture index");
            }
            Some(Capture { length: CaptureLength::Position, .. }) => return Ok(None),
            Some(Capture { start, length: CaptureLength::Bytes(length) }) => {
                &self.text[*start..start + length]
            }
        };
        self.work(known.len() / BYTES_COMPARED_PER_STEP)?;
        Ok(self.text[start..].starts_with(known).then(|| start + known.len()))
    }

    /// Matches `%bxy`, the text from an `x` to the `y` that balances it.
    fn balanced(&self, start: usize, place: usize) -> Match {
        let opening = self.at(place);
        let closing = self.at(place + 1);
        if opening == 0 || closing == 0 {
            return Err(c"unbalanced pattern");
        }
        if self.text.get(start) != Some(&opening) {
            return Ok(None);
        }
        let mut open = 1_usize;
        for end in start + 1..self.text.len() {
            self.work(1)?;
            let byte = self.text[end];
            if byte == closing {
                open -= 1;
                if open == 0 {
                    return Ok(Some(end + 1));
                }
            } else if byte == opening {
                open += 1;
            }
        }
        Ok(None)
    }

    /// Matches the frontier `%f[set]`, a transition from a character outside the set to one inside
    /// it. Returns the offset of the next pattern item.
    fn frontier(&self, start: usize, place: usize) -> Match {
        if self.at(place) != b'[' {
            return Err(c"missing '[' after '%f' in pattern");
        }
        let next = self.class_end(place)?;
        self.work((next - place) / BYTES_COMPARED_PER_STEP)?;
        let before = start.checked_sub(1).map_or(0, |before| self.text[before]);
        let after = self.text.get(start).copied().unwrap_or(0);
        let begins =
            !self.is_in_set(before, place, next - 1) && self.is_in_set(after, place, next - 1);
        Ok(begins.then_some(next))
    }

    /// Returns the pattern offset just past the character class that starts at `place`.
    fn class_end(&self, place: usize) -> Result<usize, &'static CStr> {
        let mut next = place + 1;
        match self.at(place) {
            b'%' if self.at(next) == 0 => Err(c"malformed pattern (ends with '%')"),
            b'%' => Ok(next + 1),
            b'[' => {
                next += usize::from(self.at(next) == b'^');
                // Consume a character before looking for `]`, because a set may start with a
                // literal `]`.
                loop {
                    let character = self.at(next);
                    if character == 0 {
                        return Err(c"malformed pattern (missing ']')");
                    }
                    next += 1;
                    next += usize::from(character == b'%' && self.at(next) != 0);
                    if self.at(next) == b']' {
                        return Ok(next + 1);
                    }
                }
            }
            _ => Ok(next),
        }
    }

    /// Returns whether the text byte at `start` belongs to the character class at `place..next` of
    /// the pattern.
    fn is_single(&self, start: usize, place: usize, next: usize) -> bool {
        let Some(byte) = self.text.get(start).copied() else { return false };
        match self.at(place) {
            b'.' => true,
            b'%' => is_in_class(byte, self.at(place + 1)),
            b'[' => self.is_in_set(byte, place, next - 1),
            other => other == byte,
        }
    }

    /// Returns whether `byte` belongs to the set whose brackets are at pattern offsets `place` and
    /// `last`.
    fn is_in_set(&self, byte: u8, mut place: usize, last: usize) -> bool {
        let is_negated = self.at(place + 1) == b'^';
        place += 1 + usize::from(is_negated);
        while place < last {
            let is_range = self.at(place + 1) == b'-' && place + 2 < last;
            let (is_in, length) = match self.at(place) {
                b'%' => (is_in_class(byte, self.at(place + 1)), 2),
                first if is_range => ((first..=self.at(place + 2)).contains(&byte), 3),
                other => (other == byte, 1),
            };
            if is_in {
                return !is_negated;
            }
            place += length;
        }
        is_negated
    }
}

/// Returns whether `byte` belongs to a class such as `%a`. An uppercase class letter denotes the
/// complement.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte == b' ' || (b'\t'..=b'\r').contains(&byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in == class.is_ascii_lowercase()
}
