//! Borrowed and owned argument lists of a request. The first argument is the command name.

/// The capacity that [`OwnedRequest::clear`] retains, as a number of arguments and a number of
/// bytes.
const RETAINED_CAPACITY: (usize, usize) = (1024, 1 << 20);

/// The byte offset and length of an argument within its buffer.
pub(super) type ArgumentRange = (u32, u32);

/// A request's command name and arguments, borrowed from the receive buffer.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    ranges: &'a [ArgumentRange],
}

impl<'a> Args<'a> {
    pub(super) fn new(bytes: &'a [u8], ranges: &'a [ArgumentRange]) -> Args<'a> {
        Args { bytes, ranges }
    }

    pub(super) fn parts(&self) -> (&'a [u8], &'a [ArgumentRange]) {
        (self.bytes, self.ranges)
    }

    /// Returns the number of arguments, including the command name.
    #[inline]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the argument at `index`, or `None` if the index is out of bounds.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        let (start, length) = *self.ranges.get(index)?;
        self.bytes.get(start as usize..start as usize + length as usize)
    }

    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone + use<'a> {
        let bytes = self.bytes;
        self.ranges
            .iter()
            .map(move |(start, length)| &bytes[*start as usize..*start as usize + *length as usize])
    }

    /// Returns the arguments starting at `index`.
    pub fn starting_at(&self, index: usize) -> Args<'a> {
        Args { bytes: self.bytes, ranges: &self.ranges[index.min(self.ranges.len())..] }
    }

    /// Iterates over the arguments in pairs, such as keys and their values. An unpaired final
    /// argument is skipped.
    pub fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.iter().step_by(2).zip(self.iter().skip(1).step_by(2))
    }

    /// Splits the list into the first `count` arguments and the rest.
    pub fn split_at(&self, count: usize) -> (Args<'a>, Args<'a>) {
        let (first, rest) = self.ranges.split_at(count.min(self.ranges.len()));
        (Args { bytes: self.bytes, ranges: first }, Args { bytes: self.bytes, ranges: rest })
    }

    /// Returns whether the argument at `index` equals the uppercase keyword `word`, ignoring
    /// ASCII case.
    pub fn matches_keyword(&self, index: usize, word: &str) -> bool {
        self.get(index).is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Returns the total length of all arguments in bytes.
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.ranges.iter().map(|(_, length)| *length as usize).sum()
    }
}

impl std::ops::Index<usize> for Args<'_> {
    type Output = [u8];

    /// Returns an argument whose presence is guaranteed by the command's arity.
    ///
    /// # Panics
    /// Panics if the index is out of bounds.
    #[inline]
    fn index(&self, number: usize) -> &[u8] {
        self.get(number).expect("the arity of the command was checked")
    }
}

impl std::fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|word| word.escape_ascii().to_string())).finish()
    }
}

/// An owned copy of a request's arguments, used for example to queue a command after `MULTI`.
#[derive(Clone, Default)]
pub struct OwnedRequest {
    bytes: Vec<u8>,
    ranges: Vec<ArgumentRange>,
}

impl OwnedRequest {
    pub fn from_args(args: Args<'_>) -> OwnedRequest {
        OwnedRequest::from_arguments(args.iter())
    }

    pub fn from_arguments<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> OwnedRequest {
        let mut request = OwnedRequest::default();
        for word in words {
            request.ranges.push((request.bytes.len() as u32, word.len() as u32));
            request.bytes.extend_from_slice(word);
        }
        request
    }

    /// Creates an empty request with capacity for `argument_count` arguments totalling `bytes`
    /// bytes.
    pub fn with_capacity(argument_count: usize, bytes: usize) -> OwnedRequest {
        OwnedRequest {
            bytes: Vec::with_capacity(bytes),
            ranges: Vec::with_capacity(argument_count),
        }
    }

    /// Appends one argument formed by concatenating `first` and `second`.
    pub fn push_concatenated(&mut self, [first, second]: [&[u8]; 2]) {
        let length = first.len() + second.len();
        self.ranges.push((self.bytes.len() as u32, length as u32));
        self.bytes.extend_from_slice(first);
        self.bytes.extend_from_slice(second);
    }

    /// Removes all arguments and releases any excess capacity left by an unusually large request.
    pub fn clear(&mut self) {
        self.ranges.clear();
        self.ranges.shrink_to(RETAINED_CAPACITY.0);
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY.1);
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.ranges)
    }

    pub(super) fn into_parts(self) -> (Vec<u8>, Vec<ArgumentRange>) {
        (self.bytes, self.ranges)
    }

    /// Returns the heap memory allocated by this request, in bytes.
    pub fn allocated_bytes(&self) -> usize {
        self.bytes.capacity() + self.ranges.capacity() * size_of::<ArgumentRange>()
    }
}

impl std::fmt::Debug for OwnedRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.args(), f)
    }
}

/// Indexed access to a request's arguments, regardless of how they are stored. Index 0 is the
/// command name.
pub trait Arguments {
    /// Returns the number of arguments, including the command name.
    fn count(&self) -> usize;

    /// Returns the argument at `index`, which must be in bounds.
    fn argument(&self, index: usize) -> &[u8];
}

impl<A: AsRef<[u8]>> Arguments for [A] {
    fn count(&self) -> usize {
        self.len()
    }

    fn argument(&self, index: usize) -> &[u8] {
        self[index].as_ref()
    }
}

impl<A: Arguments + ?Sized> Arguments for &A {
    fn count(&self) -> usize {
        (**self).count()
    }

    fn argument(&self, index: usize) -> &[u8] {
        (**self).argument(index)
    }
}

impl Arguments for Args<'_> {
    fn count(&self) -> usize {
        self.len()
    }

    fn argument(&self, index: usize) -> &[u8] {
        &self[index]
    }
}
