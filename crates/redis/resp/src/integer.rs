//! Formats integers as decimal text without allocating.

/// Maximum length in bytes of a formatted integer, which is the length of `i64::MIN`.
pub const MAX_INTEGER_LENGTH: usize = 20;

/// The decimal representation of an integer, stored on the stack.
#[derive(Clone, Copy)]
pub struct IntegerText {
    bytes: [u8; MAX_INTEGER_LENGTH],
    start: usize,
}

impl IntegerText {
    #[inline]
    pub fn from_i64(number: i64) -> IntegerText {
        let mut text = IntegerText::from_u64(number.unsigned_abs());
        if number < 0 {
            text.push_front(b'-');
        }
        text
    }

    #[inline]
    pub fn from_u64(mut number: u64) -> IntegerText {
        let mut text = IntegerText { bytes: [0; MAX_INTEGER_LENGTH], start: MAX_INTEGER_LENGTH };
        // Produce two digits per iteration, because division is slow.
        while number >= 100 {
            let pair = number % 100;
            number /= 100;
            text.push_front(b'0' + (pair % 10) as u8);
            text.push_front(b'0' + (pair / 10) as u8);
        }
        if number >= 10 {
            text.push_front(b'0' + (number % 10) as u8);
            number /= 10;
        }
        text.push_front(b'0' + number as u8);
        text
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    fn push_front(&mut self, byte: u8) {
        self.start -= 1;
        self.bytes[self.start] = byte;
    }
}

impl std::fmt::Debug for IntegerText {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.as_bytes().escape_ascii())
    }
}

/// Appends the decimal representation of `number` to `out`.
pub fn write_i64(out: &mut Vec<u8>, number: i64) {
    out.extend_from_slice(IntegerText::from_i64(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn integers_are_written_in_decimal(signed: i64, unsigned: u64, shift in 0u32..64) {
            let signed = signed >> shift;
            let unsigned = unsigned >> shift;
            let mut out = Vec::new();
            write_i64(&mut out, signed);
            prop_assert_eq!(out, signed.to_string().into_bytes());
            prop_assert_eq!(IntegerText::from_u64(unsigned).as_bytes().to_vec(), unsigned.to_string().into_bytes());
        }
    }

    #[test]
    fn the_longest_integers_fit() {
        assert_eq!(IntegerText::from_i64(i64::MIN).as_bytes(), i64::MIN.to_string().as_bytes());
        assert_eq!(IntegerText::from_u64(u64::MAX).as_bytes(), u64::MAX.to_string().as_bytes());
    }
}
