//! Encodes replies. Types that RESP2 lacks are converted to similar ones.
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

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The version of the protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default, until `HELLO 3`.
    #[default]
    Two,
    Three,
}

impl Protocol {
    /// The number of the version.
    pub fn number(self) -> i64 {
        match self {
            Protocol::Two => 2,
            Protocol::Three => 3,
        }
    }
}

/// Length from which on a buffer grows by a quarter, in bytes. Shorter ones are doubled.
const LARGE: usize = 16 << 20;
/// Maximum length of a header or a number, in bytes.
const SHORT: usize = 32;

/// Growth of a buffer from which on it is charged, in bytes.
const CHARGED_FROM: usize = 64 << 10;

/// Memory that the buffers of several clients share.
#[derive(Clone, Copy, Debug)]
pub struct Budget<'a> {
    /// Bytes in use.
    pub used: &'a AtomicUsize,
    pub limit: usize,
}

/// Encodes one reply.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// Maximum length of the buffer. 0 once the reply has exceeded it.
    most: usize,
    budget: Option<Budget<'a>>,
    /// Bytes of the budget that this reply has used.
    charged: usize,
    /// Set if the reply continues a fragment.
    progress: Option<&'a Progress>,
}

/// The state of a reply, to which it can [return](Reply::rewind).
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    length: usize,
    most: usize,
}

/// What the replies to a fragment have done so far.
#[derive(Debug, Default)]
struct Progress {
    is_cut: Cell<bool>,
    charged: Cell<usize>,
}

/// A part of a reply that is written before what precedes it, such as the number of its elements.
#[derive(Debug)]
pub struct Fragment<'a> {
    bytes: Vec<u8>,
    protocol: Protocol,
    most: usize,
    budget: Option<Budget<'a>>,
    progress: Progress,
}

impl Drop for Fragment<'_> {
    fn drop(&mut self) {
        self.end_charge();
    }
}

impl Fragment<'_> {
    fn end_charge(&self) {
        if let (Some(budget), charged @ 1..) = (self.budget, self.progress.charged.take()) {
            budget.used.fetch_sub(charged, Ordering::Relaxed);
            aryavarth_base::heap::adopt(charged);
        }
    }

    /// Appends to the fragment.
    pub fn reply(&mut self) -> Reply<'_> {
        let reply = Reply::limited(&mut self.bytes, self.protocol, self.most);
        Reply { budget: self.budget, progress: Some(&self.progress), ..reply }
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Its length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Drops everything from `start` on.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
    }
}

impl<'a> Reply<'a> {
    /// Appends the reply to `out`.
    #[inline(always)]
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Reply<'a> {
        Reply::limited(out, protocol, usize::MAX)
    }

    /// As [`new`](Reply::new), but `out` grows to at most about `most` bytes. What exceeds that is
    /// not written, and neither is the rest: see [`is_cut`](Reply::is_cut).
    #[inline(always)]
    pub fn limited(out: &'a mut Vec<u8>, protocol: Protocol, most: usize) -> Reply<'a> {
        Reply { out, protocol, most: most.max(1), budget: None, charged: 0, progress: None }
    }

    /// Lets the buffer grow to at most about `most` bytes, as [`limited`](Reply::limited).
    #[inline(always)]
    pub fn up_to(self, most: usize) -> Reply<'a> {
        Reply { most: most.max(1), ..self }
    }

    /// Takes memory from a budget before the buffer grows. If there is none left, the reply is
    /// [cut](Reply::is_cut).
    pub fn with_budget(self, budget: Budget<'a>) -> Reply<'a> {
        Reply { budget: Some(budget), ..self }
    }

    /// Lets the reply use twice the limit of its budget during `work`.
    #[inline(always)]
    pub fn with_overdraft<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let budget = self.budget;
        self.budget = budget.map(|it| Budget { limit: it.limit.saturating_mul(2), ..it });
        let result = work(self);
        self.budget = budget;
        result
    }

    /// Cuts a reply that exceeds its budget even after `freed` bytes of it are given back.
    #[inline(always)]
    pub fn repay_overdraft(&mut self, freed: usize) {
        if self.charged > 0
            && let Some(Budget { used, limit }) = self.budget
            && used.load(Ordering::Relaxed).saturating_sub(freed) > limit
        {
            self.cut();
        }
    }

    #[inline(always)]
    pub fn mark(&self) -> Mark {
        Mark { length: self.out.len(), most: self.most }
    }

    /// Drops what follows `mark`. If that has cut the reply, it is no longer cut, and frees its memory.
    pub fn rewind(&mut self, mark: Mark) {
        self.out.truncate(mark.length);
        if self.is_cut() {
            aryavarth_base::heap::exempt(|| self.out.shrink_to(CHARGED_FROM));
        }
        self.most = mark.most;
    }

    /// Bytes that were added to the use of the budget. The caller subtracts them once it accounts
    /// for the buffer.
    pub fn charged(&self) -> usize {
        self.charged
    }

    /// Whether the reply is incomplete, because it is longer than allowed. It must not be sent.
    pub fn is_cut(&self) -> bool {
        self.most == 0
    }

    /// As [`is_cut`](Reply::is_cut), after a check of the length, which nulls and simple strings leave out.
    /// A command that stops early for its reply asks this.
    #[inline]
    pub fn overflows(&mut self) -> bool {
        self.is_cut() || !self.allows(0)
    }

    /// Whether the reply may become so many bytes longer. If not, it is [cut](Reply::is_cut). Call it
    /// before a long part is built.
    pub fn allows(&mut self, more: usize) -> bool {
        let is_left = self.budget.is_none_or(|Budget { used, limit }| {
            more < CHARGED_FROM || used.load(Ordering::Relaxed).saturating_add(more) <= limit
        });
        (is_left && self.out.len().saturating_add(more) <= self.most) || self.cut()
    }

    /// Begins a part that is appended later. It is as long as the reply may become now.
    pub fn fragment(&self) -> Fragment<'a> {
        let Reply { protocol, budget, .. } = *self;
        let most = self.most.saturating_sub(self.out.len());
        Fragment { bytes: Vec::new(), protocol, most, budget, progress: Progress::default() }
    }

    /// Appends a part.
    pub fn append(&mut self, part: &Fragment<'_>) {
        // The reply counts these bytes from now on.
        part.end_charge();
        if part.progress.is_cut.get() {
            self.cut();
        } else if self.reserve(part.bytes.len()) {
            self.out.extend_from_slice(&part.bytes);
        }
    }

    /// Writes nothing more.
    fn cut(&mut self) -> bool {
        self.most = 0;
        self.progress.iter().for_each(|it| it.is_cut.set(true));
        false
    }

    /// Makes room for further bytes. Returns `false` if they are too many.
    #[inline]
    fn reserve(&mut self, more: usize) -> bool {
        if self.out.len().saturating_add(more) > self.most {
            return self.cut();
        }
        self.out.capacity() - self.out.len() >= more || self.grow(more)
    }

    /// Makes the buffer larger. Returns `false` if the budget does not allow that.
    #[cold]
    fn grow(&mut self, more: usize) -> bool {
        let length = self.out.len();
        let ample = more.max(if length < LARGE { length } else { length / 4 });
        // Unused capacity counts too, so it must not take a client beyond the limit.
        let is_far_from_limit = self.budget.is_none_or(|Budget { used, limit }| {
            ample < CHARGED_FROM || used.load(Ordering::Relaxed).saturating_add(ample) <= limit / 4
        });
        let more = if is_far_from_limit { ample } else { more + CHARGED_FROM.max(length / 16) };
        let growth = length + more - self.out.capacity();
        if growth >= CHARGED_FROM
            && let Some(Budget { used, limit }) = self.budget
        {
            if used.fetch_add(growth, Ordering::Relaxed).saturating_add(growth) > limit {
                used.fetch_sub(growth, Ordering::Relaxed);
                return self.cut();
            }
            self.charged += growth;
            self.progress.iter().for_each(|it| it.charged.set(it.charged.get() + growth));
            // Otherwise the measured memory of the command would count it again.
            aryavarth_base::heap::exempt(|| self.out.reserve_exact(more));
        } else {
            self.out.reserve_exact(more);
        }
        true
    }

    /// The version of the protocol.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Changes the version for the rest of the reply, as `HELLO` does.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// The buffer, including earlier replies.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.out
    }

    fn header(&mut self, kind: u8, number: i64) {
        if !self.reserve(SHORT) {
            return;
        }
        let digit = |number: i64| b'0' + (number % 10) as u8;
        // Most lengths are short, and a copy of a fixed length needs no call.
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

    /// A simple string without line ends.
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']));
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// An error that begins with its code. Line ends become spaces, so that the text cannot contain
    /// another reply.
    pub fn error(&mut self, text: &str) {
        self.out.push(b'-');
        let text = text.trim_end_matches(['\r', '\n']);
        self.out.extend(text.bytes().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { b }));
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// An integer, or null.
    pub fn integer_or_null(&mut self, number: Option<i64>) {
        match number {
            Some(number) => self.integer(number),
            None => self.null(),
        }
    }

    /// A non-negative integer, such as a count or a length.
    pub fn count(&mut self, number: usize) {
        self.integer(i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.reserve(bytes.len().saturating_add(2 * SHORT)) {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A bulk string of `length` bytes, which `fill` appends to the buffer.
    ///
    /// # Errors
    /// Those of `fill`. The reply is unchanged then.
    pub fn bulk_with<E>(
        &mut self,
        length: usize,
        fill: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.reserve(length.saturating_add(2 * SHORT)) {
            let start = self.out.len();
            self.header(b'$', length as i64);
            fill(self.out).inspect_err(|_| self.out.truncate(start))?;
            self.out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// A bulk string, or null.
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// An array of bulk strings.
    pub fn bulks(
        &mut self,
        items: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>,
    ) {
        let items = items.into_iter();
        self.array(items.len());
        items.for_each(|item| self.bulk(item.as_ref()));
    }

    /// Null.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"$-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// Null in place of an array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Two => b"*-1\r\n",
            Protocol::Three => b"_\r\n",
        });
    }

    /// The header of an array. `length` elements must follow.
    pub fn array(&mut self, length: usize) {
        self.header(b'*', length as i64);
    }

    /// The header of a map. `length` pairs of key and value must follow.
    pub fn map(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', 2 * length as i64),
            Protocol::Three => self.header(b'%', length as i64),
        }
    }

    /// A key of a map. Its value must follow: `reply.field("length").count(3)`.
    #[must_use = "the value must follow"]
    pub fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name.as_bytes());
        self
    }

    /// The header of a set. `length` elements must follow.
    pub fn set(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', length as i64),
            Protocol::Three => self.header(b'~', length as i64),
        }
    }

    /// The header of a push message. `length` elements must follow.
    pub fn push(&mut self, length: usize) {
        match self.protocol {
            Protocol::Two => self.header(b'*', length as i64),
            Protocol::Three => self.header(b'>', length as i64),
        }
    }

    /// A floating-point number.
    pub fn double(&mut self, number: f64) {
        if let Some(whole) = crate::double::whole(number) {
            return self.double_text(crate::integer::Text::of_i64(whole).as_bytes());
        }
        let mut text = Vec::with_capacity(24);
        crate::double::write_f64(&mut text, number);
        self.double_text(&text);
    }

    /// A floating-point number whose text is given.
    pub fn double_text(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Two => self.bulk(text),
            Protocol::Three => {
                self.out.push(b',');
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// A boolean.
    pub fn boolean(&mut self, yes: bool) {
        match self.protocol {
            Protocol::Two => self.integer(i64::from(yes)),
            Protocol::Three => {
                self.out.extend_from_slice(if yes { b"#t\r\n" } else { b"#f\r\n" });
            }
        }
    }

    /// Text for people.
    pub fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Two => self.bulk(text.as_bytes()),
            Protocol::Three => {
                if !self.reserve(text.len().saturating_add(2 * SHORT)) {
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
