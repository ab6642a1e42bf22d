//! An amount of data, measured in each dimension that has a limit: `maxmemory` bytes, index entries
//! and log bytes.

/// Approximate overhead of a log record beyond the bytes that count towards `maxmemory`.
const RECORD_OVERHEAD: u64 = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataUsage {
    /// Bytes that count towards `maxmemory`.
    pub counted: u64,
    /// Number of index entries.
    pub records: u64,
    /// Bytes of live records in the log.
    pub logged: u64,
}

impl DataUsage {
    /// Estimates the `DataUsage` of a value that has a size of `value_bytes` bytes and is stored
    /// in `records` records.
    pub fn estimate(value_bytes: u64, records: u64) -> DataUsage {
        DataUsage { counted: value_bytes, records, logged: value_bytes + records * RECORD_OVERHEAD }
    }

    pub fn is_zero(self) -> bool {
        self == DataUsage::default()
    }

    pub fn plus(self, other: DataUsage) -> DataUsage {
        self.with(other, u64::saturating_add)
    }

    /// Returns by how much this amount exceeds `other` in each dimension, saturating at zero.
    pub fn excess_over(self, other: DataUsage) -> DataUsage {
        self.with(other, u64::saturating_sub)
    }

    /// Returns the fraction `part / whole` of this amount, rounded up.
    pub fn fraction(self, part: u64, whole: u64) -> DataUsage {
        self.with(self, |all, _| all.saturating_mul(part).div_ceil(whole))
    }

    fn with(self, other: DataUsage, combine: impl Fn(u64, u64) -> u64) -> DataUsage {
        DataUsage {
            counted: combine(self.counted, other.counted),
            records: combine(self.records, other.records),
            logged: combine(self.logged, other.logged),
        }
    }
}
