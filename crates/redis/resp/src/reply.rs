//! Encodes replies in RESP2 or RESP3. Types that RESP2 lacks are mapped to their closest
//! equivalent.
//!
//! ```text
//!              RESP2            RESP3
//!  null        $-1 / *-1        _
//!  map         *2n, flat        %n
//!  set         *n               ~n
//!  push        *n               >n
//!  double      $… as text       ,…
//!  boolean     :1 / :0          #t / #f
//!  verbatim    $…               =… with its format
//! ```
//!
//! A reply can be bounded by a length limit and by a memory budget shared between clients. The
//! encoding methods do not return errors when a bound is exceeded. Instead, the reply is marked as
//! truncated, which the caller must check before sending it.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The version of the protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, which a client uses until it sends `HELLO 3`.
    #[default]
    Two,
    Three,
}

impl Protocol {
    /// Returns the protocol version as a number.
    pub fn version_number(self) -> i64 {
        match self {
            Protocol::Two => 2,
            Protocol::Three => 3,
        }
    }
}

/// Buffers of at least this many bytes grow by a quarter. Smaller buffers double in size.
const SLOW_GROWTH_THRESHOLD: usize = 16 << 20;
/// Upper bound on the encoded length of a header or number, in bytes.
const MAX_HEADER_LENGTH: usize = 32;

/// The smallest increase in buffer capacity that is charged to the budget, in bytes.
const MIN_CHARGED_GROWTH: usize = 64 << 10;

/// A memory budget shared by the buffers of multiple clients.
#[derive(Clone, Copy, Debug)]
pub struct BufferBudget<'a> {
    /// Number of bytes currently charged to the budget.
    pub used: &'a AtomicUsize,
    pub limit: usize,
}

/// Encodes one reply.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// Maximum length of the buffer in bytes. It is set to 0 once the reply has exceeded a limit.
    most: usize,
    budget: Option<BufferBudget<'a>>,
    /// Number of bytes that this reply has charged to the budget.
    charged: usize,
    /// The fragment's accounting state, if this encoder writes into a fragment.
    progress: Option<&'a FragmentAccounting>,
}

/// A savepoint to which a reply can be [rewound](Reply::roll_back_to).
#[derive(Clone, Copy, Debug)]
pub struct ReplySavepoint {
    length: usize,
    most: usize,
}

/// Tracks whether a fragment has been truncated and how much budget it has used, across all
/// encoders that write to it.
#[derive(Debug, Default)]
struct FragmentAccounting {
    is_cut: Cell<bool>,
    charged: Cell<usize>,
}

/// A separately buffered part of a reply. It allows content to be encoded before the bytes that
/// precede it, such as an element count, are known.
#[derive(Debug)]
pub struct ReplyFragment<'a> {
    bytes: Vec<u8>,
    protocol: Protocol,
    most: usize,
    budget: Option<BufferBudget<'a>>,
    progress: FragmentAccounting,
}

impl Drop for ReplyFragment<'_> {
    fn drop(&mut self) {
        self.end_charge();
    }
}

impl ReplyFragment<'_> {
    fn end_charge(&self) {
        if let (Some(budget), charged @ 1..) = (self.budget, self.progress.charged.take()) {
            budget.used.fetch_sub(charged, Ordering::Relaxed);
            aryavarth_base::heap::charge_to_current_thread(charged);
        }
    }

    /// Returns an encoder that appends to this fragment.
    pub fn encoder(&mut self) -> Reply<'_> {
        let reply = Reply::new_with_limit(&mut self.bytes, self.protocol, self.most);
        Reply { budget: self.budget, progress: Some(&self.progress), ..reply }
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the length of the fragment in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Discards all bytes at or after the offset `start`.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
    }
}

impl<'a> Reply<'a> {
    /// Creates an encoder that appends a reply to `out`.
    #[inline(always)]
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Reply<'a> {
        Reply::new_with_limit(out, protocol, usize::MAX)
    }

    /// Like [`new`](Reply::new), but limits `out` to roughly `max_length` bytes. A write that
    /// exceeds the limit truncates the reply, which [`is_truncated`](Reply::is_truncated) reports.
    #[inline(always)]
    pub fn new_with_limit(
        out: &'a mut Vec<u8>,
        protocol: Protocol,
        max_length: usize,
    ) -> Reply<'a> {
        Reply { out, protocol, most: max_length.max(1), budget: None, charged: 0, progress: None }
    }

    /// Limits the buffer to roughly `max_length` bytes, as
    /// [`new_with_limit`](Reply::new_with_limit) does.
    #[inline(always)]
    pub fn with_max_length(self, max_length: usize) -> Reply<'a> {
        Reply { most: max_length.max(1), ..self }
    }

    /// Charges buffer growth to `budget` before allocating. If the budget is exhausted, the reply
    /// is [truncated](Reply::is_truncated).
    pub fn with_budget(self, budget: BufferBudget<'a>) -> Reply<'a> {
        Reply { budget: Some(budget), ..self }
    }

    /// Runs `work` with the reply's budget limit temporarily doubled.
    #[inline(always)]
    pub fn with_doubled_budget<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let budget = self.budget;
        self.budget = budget.map(|it| BufferBudget { limit: it.limit.saturating_mul(2), ..it });
        let result = work(self);
        self.budget = budget;
        result
    }

    /// Truncates the reply if its budget would still be exceeded after `bytes_to_release` bytes are
    /// released.
    #[inline(always)]
    pub fn truncate_if_over_budget(&mut self, bytes_to_release: usize) {
        if self.charged > 0
            && let Some(BufferBudget { used, limit }) = self.budget
            && used.load(Ordering::Relaxed).saturating_sub(bytes_to_release) > limit
        {
            self.mark_truncated();
        }
    }

    #[inline(always)]
    pub fn savepoint(&self) -> ReplySavepoint {
        ReplySavepoint { length: self.out.len(), most: self.most }
    }

    /// Discards everything written since `savepoint`. If those writes truncated the reply, this
    /// clears the truncation and frees the excess memory.
    pub fn roll_back_to(&mut self, savepoint: ReplySavepoint) {
        self.out.truncate(savepoint.length);
        if self.is_truncated() {
            aryavarth_base::heap::run_unmetered(|| self.out.shrink_to(MIN_CHARGED_GROWTH));
        }
        self.most = savepoint.most;
    }

    /// Returns the number of bytes that this reply has charged to the budget. A caller that takes
    /// over accounting for the buffer must release that amount from the budget.
    pub fn charged_bytes(&self) -> usize {
        self.charged
    }

    /// Returns whether the reply was truncated because it exceeded a limit. A truncated reply must
    /// not be sent.
    pub fn is_truncated(&self) -> bool {
        self.most == 0
    }

    /// Like [`is_truncated`](Reply::is_truncated), but first compares the reply's length with its
    /// limit. This is needed because nulls and simple strings are written without a length check.
    /// Commands call this to stop early when their reply is too large.
    #[inline]
    pub fn check_overflow(&mut self) -> bool {
        self.is_truncated() || !self.check_capacity(0)
    }

    /// Returns whether the reply may grow by `additional_bytes` bytes, and marks it as
    /// [truncated](Reply::is_truncated) if not. Call this before building a large element.
    pub fn check_capacity(&mut self, additional_bytes: usize) -> bool {
        let is_left = self.budget.is_none_or(|BufferBudget { used, limit }| {
            additional_bytes < MIN_CHARGED_GROWTH
                || used.load(Ordering::Relaxed).saturating_add(additional_bytes) <= limit
        });
        (is_left && self.out.len().saturating_add(additional_bytes) <= self.most)
            || self.mark_truncated()
    }

    /// Creates a fragment to be appended later. Its length limit is the space currently remaining
    /// in this reply.
    pub fn new_fragment(&self) -> ReplyFragment<'a> {
        let Reply { protocol, budget, .. } = *self;
        let most = self.most.saturating_sub(self.out.len());
        ReplyFragment {
            bytes: Vec::new(),
            protocol,
            most,
            budget,
            progress: FragmentAccounting::default(),
        }
    }

    /// Appends a previously encoded fragment to the reply.
    pub fn append(&mut self, part: &ReplyFragment<'_>) {
        // Release the memory charged for the fragment, because its bytes are charged to the reply
        // from now on.
        part.end_charge();
        if part.progress.is_cut.get() {
            self.mark_truncated();
        } else if self.reserve(part.bytes.len()) {
            self.out.extend_from_slice(&part.bytes);
        }
    }

    /// Marks the reply as truncated. Always returns `false`.
    fn mark_truncated(&mut self) -> bool {
        self.most = 0;
        self.progress.iter().for_each(|it| it.is_cut.set(true));
        false
    }

    /// Reserves space for `more` bytes. Returns `false` if that would exceed a limit.
    #[inline]
    fn reserve(&mut self, more: usize) -> bool {
        if self.out.len().saturating_add(more) > self.most {
            return self.mark_truncated();
        }
        self.out.capacity() - self.out.len() >= more || self.grow(more)
    }

    /// Grows the buffer. Returns `false` if the budget is insufficient.
    #[cold]
    fn grow(&mut self, more: usize) -> bool {
        let length = self.out.len();
        let ample = more.max(if length < SLOW_GROWTH_THRESHOLD { length } else { length / 4 });
        // Unused capacity also counts against the budget, so over-allocate only when that cannot
        // push the client over its limit.
        let is_far_from_limit = self.budget.is_none_or(|BufferBudget { used, limit }| {
            ample < MIN_CHARGED_GROWTH
                || used.load(Ordering::Relaxed).saturating_add(ample) <= limit / 4
        });
        let more =
            if is_far_from_limit { ample } else { more + MIN_CHARGED_GROWTH.max(length / 16) };
        let growth = length + more - self.out.capacity();
        if growth >= MIN_CHARGED_GROWTH
            && let Some(BufferBudget { used, limit }) = self.budget
        {
            if used.fetch_add(growth, Ordering::Relaxed).saturating_add(growth) > limit {
                used.fetch_sub(growth, Ordering::Relaxed);
                return self.mark_truncated();
            }
            self.charged += growth;
            self.progress.iter().for_each(|it| it.charged.set(it.charged.get() + growth));
            // The growth is already charged to the budget, so keep the command's heap meter from
            // counting it again.
            aryavarth_base::heap::run_unmetered(|| self.out.reserve_exact(more));
        } else {
            self.out.reserve_exact(more);
        }
        true
    }

    /// Returns the protocol version in which the reply is encoded.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol version for the rest of the reply, as `HELLO` requires.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// Returns the underlying output buffer, which also contains earlier replies.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.out
    }

    fn header(&mut self, kind: u8, number: i64) {
        if !self.reserve(MAX_HEADER_LENGTH) {
            return;
        }
        let digit = |number: i64| b'0' + (number % 10) as u8;
        // Fast paths for the common one- and two-digit numbers: a fixed-size copy needs no function
        // call.
        match number {
            0..10 => self.out.extend_from_slice(&[kind, digit(number), b'\r', b'\n']),
            10..100 => {
                let line = [kind, digit(number / 10), digit(number), b'\r', b'\n'];
                self.out.extend_from_slice(&line);
            }
            _ => {
                self.out.push(kind);
                crate::integer::write_i64(self.out, number);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a simple string, which must not contain line breaks.
    pub fn simple_string(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']));
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes an error reply whose `text` starts with the error code. Line breaks are replaced by
    /// spaces so that the text cannot inject another reply.
    pub fn error(&mut self, text: &str) {
        self.out.push(b'-');
        let text = text.trim_end_matches(['\r', '\n']);
        self.out.extend(text.bytes().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { b }));
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes an integer reply.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// Writes an integer, or null for `None`.
    pub fn integer_or_null(&mut self, number: Option<i64>) {
        match number {
            Some(number) => self.integer(number),
            None => self.null(),
        }
    }

    /// Writes a non-negative integer, such as a count or a length.
    pub fn unsigned_integer(&mut self, number: usize) {
        self.integer(i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.reserve(bytes.len().saturating_add(2 * MAX_HEADER_LENGTH)) {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string of `length` bytes, whose contents `fill` appends directly to the
    /// buffer.
    ///
    /// # Errors
    /// Returns any error from `fill`, leaving the reply unchanged.
    pub fn bulk_with<E>(
        &mut self,
        length: usize,
        fill: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.reserve(length.saturating_add(2 * MAX_HEADER_LENGTH)) {
            let start = self.out.len();
            self.header(b'$', length as i64);
            fill(self.out).inspect_err(|_| self.out.truncate(start))?;
            self.out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Writes a bulk string, or null for `None`.
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes an array of bulk strings.
    pub fn bulk_array(
        &mut self,
        items: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>,
    ) {
        let items = items.into_iter();
        self.array_header(items.len());
        items.for_each(|item| self.bulk(item.as_ref()));
    }

    /// Writes a null, which RESP2 encodes as a null bulk string.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"$-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// Writes a null where the client expects an array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"*-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// Writes an array header. The caller must then write `length` elements.
    pub fn array_header(&mut self, length: usize) {
        self.header(b'*', length as i64);
    }

    /// Writes a map header. The caller must then write `length` key-value pairs.
    pub fn map_header(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', 2 * length as i64),
            Protocol::Three => self.header(b'%', length as i64),
        }
    }

    /// Writes a map key. The caller must then write its value, as in
    /// `reply.field("length").count(3)`.
    #[must_use = "the value must follow"]
    pub fn map_key(&mut self, name: &str) -> &mut Self {
        self.bulk(name.as_bytes());
        self
    }

    /// Writes a set header. The caller must then write `length` elements.
    pub fn set_header(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', length as i64),
            Protocol::Three => self.header(b'~', length as i64),
        }
    }

    /// Writes the header of a push message. The caller must then write `length` elements.
    pub fn push_header(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', length as i64),
            Protocol::Three => self.header(b'>', length as i64),
        }
    }

    /// Writes a floating-point number.
    pub fn double(&mut self, number: f64) {
        if let Some(whole) = crate::double::as_exact_integer(number) {
            return self
                .preformatted_double(crate::integer::IntegerText::from_i64(whole).as_bytes());
        }
        let mut text = Vec::with_capacity(24);
        crate::double::write_f64(&mut text, number);
        self.preformatted_double(&text);
    }

    /// Writes a floating-point number that is already formatted as text.
    pub fn preformatted_double(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Two => self.bulk(text),
            Protocol::Three => {
                self.out.push(b',');
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Writes a boolean, which RESP2 encodes as the integer 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        match self.protocol {
            Protocol::Two => self.integer(i64::from(value)),
            Protocol::Three => {
                self.out.extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" });
            }
        }
    }

    /// Writes human-readable text as a verbatim string, or as a bulk string in RESP2.
    pub fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Two => self.bulk(text.as_bytes()),
            Protocol::Three => {
                if !self.reserve(text.len().saturating_add(2 * MAX_HEADER_LENGTH)) {
                    return;
                }
                self.header(b'=', text.len() as i64 + 4);
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text.as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }
}
