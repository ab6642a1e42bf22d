//! An amount of data, measured in each dimension that has a limit: `maxmemory` bytes, index entries
//! and log bytes.

/// Approximate overhead of a log record beyond the bytes that count towards `maxmemory`.
const RECORD: u64 = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Bytes that count towards `maxmemory`.
    pub counted: u64,
    /// Number of index entries.
    pub records: u64,
    /// Bytes of live records in the log.
    pub logged: u64,
}

impl Amount {
    /// Estimates the amount for a value of `counted` bytes that is stored in `records` records.
    pub fn of(counted: u64, records: u64) -> Amount {
        Amount { counted, records, logged: counted + records * RECORD }
    }

    pub fn is_zero(self) -> bool {
        self == Amount::default()
    }

    pub fn plus(self, other: Amount) -> Amount {
        self.with(other, u64::saturating_add)
    }

    /// Returns by how much this amount exceeds `other` in each dimension, saturating at zero.
    pub fn above(self, other: Amount) -> Amount {
        self.with(other, u64::saturating_sub)
    }

    /// Returns the fraction `part / whole` of this amount, rounded up.
    pub fn share(self, part: u64, whole: u64) -> Amount {
        self.with(self, |all, _| all.saturating_mul(part).div_ceil(whole))
    }

    fn with(self, other: Amount, combine: impl Fn(u64, u64) -> u64) -> Amount {
        Amount {
            counted: combine(self.counted, other.counted),
            records: combine(self.records, other.records),
            logged: combine(self.logged, other.logged),
        }
    }
}
