//! HyperLogLogs: estimates of how many different elements were added, with an error of 0.81 %.
//!
//! ```text
//!  element ─▶ 64-bit hash: the low 14 bits choose a register, which keeps the longest run of zeros
//!             that follows them ─▶ 16384 registers ─▶ estimate
//!
//!  H Y L L │ form u8 │ 3 unused │ cached estimate u64 │ registers: sparse or dense
//! ```
//!
//! Values have the bytes that Redis gives them, so they can be copied from one to the other. The
//! highest bit of the cached estimate says that it is outdated.

mod dense;
mod estimate;
mod hash;
mod parts;
mod sparse;

#[cfg(test)]
mod tests;

pub use self::parts::{DenseUpdate, Header};

/// Number of registers.
pub const REGISTERS: usize = 1 << 14;

const MAGIC: &[u8; 4] = b"HYLL";
/// The size of what precedes the registers, in bytes.
pub const HEADER: usize = 16;
/// The number of the form, in the header.
const FORM: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The cached estimate, in the header.
const ESTIMATE: std::ops::Range<usize> = 8..16;
const OUTDATED: u64 = 1 << 63;

/// Why a value is no HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HyperLogLogError {
    /// It is another string.
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    OtherString,
    /// Its registers are malformed.
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    Corrupt,
}

/// The values of all registers, a byte each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// The estimate.
    pub fn estimate(&self) -> u64 {
        let mut histogram = [0; 64];
        self.0.iter().for_each(|value| histogram[usize::from(*value)] += 1);
        estimate::estimate(&histogram)
    }

    /// The values in order.
    pub fn values(&self) -> &[u8] {
        &*self.0
    }

    fn raise(&mut self, index: usize, value: u8) {
        self.0[index] = self.0[index].max(value);
    }
}

/// A value that is a HyperLogLog.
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
        sparse::write(&mut bytes, sparse::Run { value: 0, length: REGISTERS });
        HyperLogLog { bytes, longest: sparse::LONGEST }
    }
}

impl HyperLogLog {
    /// Checks the header, not the registers.
    ///
    /// # Errors
    /// [`HyperLogLogError::OtherString`].
    pub fn new(bytes: Vec<u8>) -> Result<HyperLogLog, HyperLogLogError> {
        Header::new(&bytes, bytes.len())?;
        Ok(HyperLogLog { bytes, longest: sparse::LONGEST })
    }

    /// Sets the size in bytes above which a change makes it dense.
    pub fn limit_sparse_form(&mut self, longest: usize) {
        self.longest = longest;
    }

    /// The value to store.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub fn is_dense(&self) -> bool {
        self.bytes[FORM] == DENSE
    }

    /// Adds an element. Returns whether a register has changed.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn add(&mut self, element: &[u8]) -> Result<bool, HyperLogLogError> {
        let (index, value) = hash::register(element);
        self.raise(index, value)
    }

    /// Raises a register to `value`. Returns whether it was lower.
    fn raise(&mut self, index: usize, value: u8) -> Result<bool, HyperLogLogError> {
        if !self.is_dense() {
            match sparse::raise(&mut self.bytes, index, value, self.longest)? {
                sparse::Raised::Yes => return Ok(true),
                sparse::Raised::No => return Ok(false),
                sparse::Raised::TooLarge => self.make_dense()?,
            }
        }
        Ok(dense::raise(&mut self.bytes[HEADER..], index, value))
    }

    /// Gives the registers the dense form.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn make_dense(&mut self) -> Result<(), HyperLogLogError> {
        if self.is_dense() {
            return Ok(());
        }
        let registers = self.registers()?;
        self.bytes.truncate(HEADER);
        self.bytes[FORM] = DENSE;
        dense::write(&mut self.bytes, &registers.0);
        Ok(())
    }

    /// Marks the cached estimate as outdated.
    pub fn outdate(&mut self) {
        outdate(&mut self.bytes);
    }

    /// The estimate: the cached one, if it is up to date.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn estimate(&self) -> Result<u64, HyperLogLogError> {
        let cached = Header::new(&self.bytes, self.bytes.len())?.cached_estimate();
        let count = || match self.is_dense() {
            true => Ok(dense::histogram(&self.bytes[HEADER..])),
            false => sparse::histogram(&self.bytes[HEADER..]),
        };
        cached.map_or_else(|| Ok(estimate::estimate(&count()?)), Ok)
    }

    /// The registers.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn registers(&self) -> Result<Registers, HyperLogLogError> {
        let mut registers = Registers::default();
        self.merge_into(&mut registers)?;
        Ok(registers)
    }

    /// The runs of the sparse form as `PFDEBUG DECODE` prints them, such as `Z:8581 v:1,1 z:9`.
    /// `None` if the form is dense.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn runs_as_text(&self) -> Result<Option<String>, HyperLogLogError> {
        if self.is_dense() {
            return Ok(None);
        }
        let runs = sparse::runs(&self.bytes[HEADER..]).map(|run| run.map(|run| run.to_string()));
        Ok(Some(runs.collect::<Result<Vec<String>, HyperLogLogError>>()?.join(" ")))
    }

    /// Raises `registers` to the values of this one.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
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

    /// Raises the registers of this one to `registers`.
    ///
    /// # Errors
    /// [`HyperLogLogError::Corrupt`].
    pub fn merge(&mut self, registers: &Registers) -> Result<(), HyperLogLogError> {
        for (index, value) in registers.0.iter().enumerate().filter(|(_, value)| **value > 0) {
            self.raise(index, *value)?;
        }
        Ok(())
    }
}

fn outdate(header: &mut [u8]) {
    header[ESTIMATE.end - 1] |= (OUTDATED >> 56) as u8;
}
