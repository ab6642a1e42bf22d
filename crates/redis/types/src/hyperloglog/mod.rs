//! HyperLogLog sketches, which estimate the number of distinct elements with a standard error of
//! 0.81 %.
//!
//! ```text
//!  element ─▶ 64-bit hash: the low 14 bits choose a register, which keeps the longest run of zeros
//!             that follows them ─▶ 16384 registers ─▶ estimate
//!
//!  H Y L L │ form u8 │ 3 unused │ cached estimate u64 │ registers: sparse or dense
//! ```
//!
//! The encoding is byte-for-byte that of Redis, so values can be copied between the two. The
//! highest bit of the cached estimate marks it as stale.

mod dense;
mod estimate;
mod hash;
mod parts;
mod sparse;

#[cfg(test)]
mod tests;

pub use self::parts::{DenseUpdate, Header};

/// Number of registers in a HyperLogLog.
pub const REGISTERS: usize = 1 << 14;

const MAGIC: &[u8; 4] = b"HYLL";
/// Length in bytes of the header that precedes the registers.
pub const HEADER: usize = 16;
/// Offset of the header byte that selects the dense or sparse encoding.
const FORM: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The byte range of the cached cardinality estimate within the header.
const ESTIMATE: std::ops::Range<usize> = 8..16;
const OUTDATED: u64 = 1 << 63;

/// The reason why a string is not a valid HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HyperLogLogError {
    /// The string does not have a valid HyperLogLog header.
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    OtherString,
    /// The header is valid, but the registers are malformed.
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    Corrupt,
}

/// The decoded registers of a HyperLogLog, with one byte per register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// Returns the estimated cardinality.
    pub fn estimate_cardinality(&self) -> u64 {
        let mut histogram = [0; 64];
        self.0.iter().for_each(|value| histogram[usize::from(*value)] += 1);
        estimate::estimate_cardinality(&histogram)
    }

    /// Returns the register values in index order.
    pub fn values(&self) -> &[u8] {
        &*self.0
    }

    fn raise(&mut self, index: usize, value: u8) {
        self.0[index] = self.0[index].max(value);
    }
}

/// A HyperLogLog in its Redis string encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HyperLogLog {
    bytes: Vec<u8>,
    /// Maximum size of the sparse form, in bytes.
    longest: usize,
}

impl Default for HyperLogLog {
    fn default() -> HyperLogLog {
        let mut bytes = vec![0; HEADER];
        bytes[..MAGIC.len()].copy_from_slice(MAGIC);
        bytes[FORM] = SPARSE;
        sparse::write_run(&mut bytes, sparse::Run { value: 0, length: REGISTERS });
        HyperLogLog { bytes, longest: sparse::DEFAULT_MAX_SPARSE_BYTES }
    }
}

impl HyperLogLog {
    /// Wraps an encoded HyperLogLog, validating the header but not the registers.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::OtherString`] if the header is invalid.
    pub fn new(bytes: Vec<u8>) -> Result<HyperLogLog, HyperLogLogError> {
        Header::new(&bytes, bytes.len())?;
        Ok(HyperLogLog { bytes, longest: sparse::DEFAULT_MAX_SPARSE_BYTES })
    }

    /// Sets the size in bytes above which an update converts the sparse encoding to the dense one.
    pub fn set_max_sparse_bytes(&mut self, max_bytes: usize) {
        self.longest = max_bytes;
    }

    /// Returns the encoded bytes, which are stored as the key's string value.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub fn is_dense(&self) -> bool {
        self.bytes[FORM] == DENSE
    }

    /// Adds an element and returns whether a register changed.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the registers are malformed.
    pub fn add(&mut self, element: &[u8]) -> Result<bool, HyperLogLogError> {
        let (index, value) = hash::register_for_element(element);
        self.raise(index, value)
    }

    /// Raises a register to at least `value` and returns whether it changed.
    fn raise(&mut self, index: usize, value: u8) -> Result<bool, HyperLogLogError> {
        if !self.is_dense() {
            match sparse::update_register_max(&mut self.bytes, index, value, self.longest)? {
                sparse::RegisterUpdateOutcome::Yes => return Ok(true),
                sparse::RegisterUpdateOutcome::No => return Ok(false),
                sparse::RegisterUpdateOutcome::TooLarge => self.make_dense()?,
            }
        }
        Ok(dense::update_register_max(&mut self.bytes[HEADER..], index, value))
    }

    /// Converts the registers to the dense encoding.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the registers are malformed.
    pub fn make_dense(&mut self) -> Result<(), HyperLogLogError> {
        if self.is_dense() {
            return Ok(());
        }
        let registers = self.registers()?;
        self.bytes.truncate(HEADER);
        self.bytes[FORM] = DENSE;
        dense::write_registers(&mut self.bytes, &registers.0);
        Ok(())
    }

    /// Marks the cached estimate as outdated.
    pub fn invalidate_estimate(&mut self) {
        mark_estimate_stale(&mut self.bytes);
    }

    /// Returns the estimated cardinality, using the cached value if it is current.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the registers are malformed.
    pub fn estimate_cardinality(&self) -> Result<u64, HyperLogLogError> {
        let cached = Header::new(&self.bytes, self.bytes.len())?.cached_estimate();
        let count = || match self.is_dense() {
            true => Ok(dense::histogram(&self.bytes[HEADER..])),
            false => sparse::histogram(&self.bytes[HEADER..]),
        };
        cached.map_or_else(|| Ok(estimate::estimate_cardinality(&count()?)), Ok)
    }

    /// Decodes all registers.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if they are malformed.
    pub fn registers(&self) -> Result<Registers, HyperLogLogError> {
        let mut registers = Registers::default();
        self.merge_into(&mut registers)?;
        Ok(registers)
    }

    /// Formats the runs of the sparse encoding as `PFDEBUG DECODE` does, for example
    /// `Z:8581 v:1,1 z:9`. Returns `None` for the dense encoding.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the runs are malformed.
    pub fn format_sparse_runs(&self) -> Result<Option<String>, HyperLogLogError> {
        if self.is_dense() {
            return Ok(None);
        }
        let runs = sparse::runs(&self.bytes[HEADER..]).map(|run| run.map(|run| run.to_string()));
        Ok(Some(runs.collect::<Result<Vec<String>, HyperLogLogError>>()?.join(" ")))
    }

    /// Merges this HyperLogLog into `registers`, keeping the maximum of each register.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the encoded registers are malformed.
    pub fn merge_into(&self, registers: &mut Registers) -> Result<(), HyperLogLogError> {
        let packed = &self.bytes[HEADER..];
        if self.is_dense() {
            dense::merge(packed, &mut registers.0);
            return Ok(());
        }
        let mut next = 0;
        for run in sparse::runs(packed) {
            let run = run?;
            let end = next + run.length;
            if end > REGISTERS {
                return Err(HyperLogLogError::Corrupt);
            }
            if run.value > 0 {
                (next..end).for_each(|index| registers.raise(index, run.value));
            }
            next = end;
        }
        if next == REGISTERS { Ok(()) } else { Err(HyperLogLogError::Corrupt) }
    }

    /// Merges `registers` into this HyperLogLog, keeping the maximum of each register.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::Corrupt`] if the encoded registers are malformed.
    pub fn merge(&mut self, registers: &Registers) -> Result<(), HyperLogLogError> {
        for (index, value) in registers.0.iter().enumerate().filter(|(_, value)| **value > 0) {
            self.raise(index, *value)?;
        }
        Ok(())
    }
}

fn mark_estimate_stale(header: &mut [u8]) {
    header[ESTIMATE.end - 1] |= (OUTDATED >> 56) as u8;
}
