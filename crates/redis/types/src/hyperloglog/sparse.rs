//! The sparse HyperLogLog encoding, which run-length encodes the registers.
//!
//! ```text
//!  00llllll            l + 1 registers are 0           up to 64
//!  01llllll llllllll   l + 1 registers are 0           up to 16384, the high bits first
//!  1vvvvvll            l + 1 registers are v + 1       up to 4 of a value up to 32
//! ```

use std::fmt;

use super::{HEADER, HyperLogLogError};

/// The default maximum size of a sparse HyperLogLog, in bytes.
pub(super) const DEFAULT_MAX_SPARSE_BYTES: usize = 3000;
/// The largest register value that the sparse encoding can represent.
const HIGHEST_VALUE: u8 = 32;
/// The longest run of zero registers that can be encoded in one byte.
const LONGEST_ZEROS: usize = 64;
const LONGEST_VALUES: usize = 4;
/// Number of runs around an update that are considered for merging.
const JOINED: usize = 5;

/// A run of consecutive registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) value: u8,
    pub(super) length: usize,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Run { value, length } = self;
        match value {
            0 if *length <= LONGEST_ZEROS => write!(f, "z:{length}"),
            0 => write!(f, "Z:{length}"),
            value => write!(f, "v:{value},{length}"),
        }
    }
}

/// The outcome of [`update_register_max`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegisterUpdateOutcome {
    Yes,
    /// The register already held at least the requested value.
    No,
    /// The update requires the dense encoding, so nothing was changed.
    TooLarge,
}

/// Decodes the first run and returns it with its encoded size in bytes.
fn first(bytes: &[u8]) -> Option<(Run, usize)> {
    match *bytes {
        [head @ 0x80..=0xff, ..] => {
            Some((Run { value: (head >> 2 & 0x1f) + 1, length: usize::from(head & 3) + 1 }, 1))
        }
        [head @ 0x40..=0x7f, low, ..] => {
            let length = usize::from(head & 0x3f) << 8 | usize::from(low);
            Some((Run { value: 0, length: length + 1 }, 2))
        }
        [head @ 0..=0x3f, ..] => Some((Run { value: 0, length: usize::from(head) + 1 }, 1)),
        _ => None,
    }
}

/// Iterates over the runs in sparse-encoded register data.
pub(super) fn runs(mut bytes: &[u8]) -> impl Iterator<Item = Result<Run, HyperLogLogError>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let Some((run, size)) = first(bytes) else {
            bytes = &[];
            return Some(Err(HyperLogLogError::Corrupt));
        };
        bytes = &bytes[size..];
        Some(Ok(run))
    })
}

/// Counts how many registers hold each possible value.
pub(super) fn histogram(bytes: &[u8]) -> Result<[u32; 64], HyperLogLogError> {
    let mut counts = [0; 64];
    let mut left = super::REGISTERS;
    for run in runs(bytes) {
        let Run { value, length } = run?;
        left = left.checked_sub(length).ok_or(HyperLogLogError::Corrupt)?;
        counts[usize::from(value)] += length as u32;
    }
    if left == 0 { Ok(counts) } else { Err(HyperLogLogError::Corrupt) }
}

/// Appends a run unless it is empty. The run must fit in a single opcode.
pub(super) fn write_run(into: &mut Vec<u8>, Run { value, length }: Run) {
    let Some(more) = length.checked_sub(1) else { return };
    if value > 0 {
        into.push(0x80 | (value - 1) << 2 | more as u8);
    } else if length <= LONGEST_ZEROS {
        into.push(more as u8);
    } else {
        into.extend_from_slice(&[0x40 | (more >> 8) as u8, more as u8]);
    }
}

/// Raises a register to at least `value`. `bytes` is the whole sparse HyperLogLog, including its
/// header.
pub(super) fn update_register_max(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    longest: usize,
) -> Result<RegisterUpdateOutcome, HyperLogLogError> {
    if value > HIGHEST_VALUE {
        return Ok(RegisterUpdateOutcome::TooLarge);
    }
    // Find the run that contains the register, tracking its offset, the previous run's offset, and
    // its first register index.
    let mut place = HEADER;
    let mut previous = HEADER;
    let mut start = 0;
    let (run, size) = loop {
        let (run, size) = first(&bytes[place..]).ok_or(HyperLogLogError::Corrupt)?;
        if index < start + run.length {
            break (run, size);
        }
        (previous, place, start) = (place, place + size, start + run.length);
    };
    if run.value >= value {
        return Ok(RegisterUpdateOutcome::No);
    }
    let mut split = Vec::with_capacity(5);
    write_run(&mut split, Run { value: run.value, length: index - start });
    write_run(&mut split, Run { value, length: 1 });
    write_run(&mut split, Run { value: run.value, length: start + run.length - 1 - index });
    if split.len() > size && bytes.len() + split.len() - size > longest {
        return Ok(RegisterUpdateOutcome::TooLarge);
    }
    drop(bytes.splice(place..place + size, split));
    join(bytes, previous);
    Ok(RegisterUpdateOutcome::Yes)
}

/// Merges adjacent runs of equal value, examining only the few runs from offset `place` that an
/// update can affect.
fn join(bytes: &mut Vec<u8>, mut place: usize) {
    for _ in 0..JOINED {
        let Some((run, size)) = bytes.get(place..).and_then(first) else { return };
        let next = bytes.get(place + size..).and_then(first);
        match next {
            Some((next, _))
                if run.value > 0
                    && next.value == run.value
                    && run.length + next.length <= LONGEST_VALUES =>
            {
                let mut joined = Vec::with_capacity(1);
                write_run(&mut joined, Run { value: run.value, length: run.length + next.length });
                drop(bytes.splice(place..place + 2, joined));
            }
            _ => place += size,
        }
    }
}
