//! An amount of data, by each measure that can reach a limit.

/// What a record of the log needs besides the bytes that `maxmemory` counts, about.
const RECORD: u64 = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Bytes as `maxmemory` counts them.
    pub counted: u64,
    /// Entries of the index.
    pub records: u64,
    /// Bytes of live records in the log.
    pub logged: u64,
}

impl Amount {
    /// A value with this number of records.
    pub fn of(counted: u64, records: u64) -> Amount {
        Amount { counted, records, logged: counted + records * RECORD }
    }

    pub fn is_zero(self) -> bool {
        self == Amount::default()
    }

    pub fn plus(self, other: Amount) -> Amount {
        self.with(other, u64::saturating_add)
    }

    /// What exceeds `other`, by each measure.
    pub fn above(self, other: Amount) -> Amount {
        self.with(other, u64::saturating_sub)
    }

    /// `part` of `whole` equal shares, rounded up.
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
