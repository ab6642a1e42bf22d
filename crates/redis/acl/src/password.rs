//! Password hashing and generation. Only SHA-256 digests are stored, and they are compared in
//! constant time.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// The SHA-256 digest of a password; shown as 64 lowercase hexadecimal digits.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordDigest([u8; 32]);

impl PasswordDigest {
    /// A dummy digest that matches no password.
    pub(super) const DUMMY: PasswordDigest = PasswordDigest([0; 32]);

    pub fn from_password(password: &[u8]) -> PasswordDigest {
        PasswordDigest(Sha256::digest(password).into())
    }

    /// Parses a digest, or returns `None` if `text` is not exactly 64 lowercase hexadecimal digits.
    pub fn from_hex(text: &[u8]) -> Option<PasswordDigest> {
        let mut digest = [0; 32];
        let (pairs, rest) = text.as_chunks::<2>();
        if pairs.len() != digest.len() || !rest.is_empty() {
            return None;
        }
        for (byte, [high, low]) in digest.iter_mut().zip(pairs) {
            *byte = nibble(*high)? << 4 | nibble(*low)?;
        }
        Some(PasswordDigest(digest))
    }

    /// Compares two digests in constant time.
    pub fn matches(&self, other: &PasswordDigest) -> Choice {
        self.0.ct_eq(&other.0)
    }
}

fn nibble(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

impl fmt::Display for PasswordDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for PasswordDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordDigest(..)")
    }
}

/// An error from `ACL GENPASS`. The reply is its message prefixed with `ERR `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordGenerationError {
    /// The number of bits is out of range.
    Bits,
    /// The operating system returned no random bytes; retry later.
    Random,
}

impl fmt::Display for PasswordGenerationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PasswordGenerationError::Bits => {
                "ACL GENPASS argument must be the number of bits for the output password, a \
                 positive number up to 4096"
            }
            PasswordGenerationError::Random => "the operating system returned no random bytes",
        })
    }
}

impl std::error::Error for PasswordGenerationError {}

/// Generates a random hexadecimal password of `bits` bits (256 by default) for `ACL GENPASS`.
pub fn generate_password(bits: Option<i64>) -> Result<String, PasswordGenerationError> {
    let bits = bits.unwrap_or(256);
    if !(1..=4096).contains(&bits) {
        return Err(PasswordGenerationError::Bits);
    }
    let digits = (bits as usize).div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random).map_err(|_| PasswordGenerationError::Random)?;
    let mut text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    text.truncate(digits);
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_those_of_redis() {
        let digest = PasswordDigest::from_password(b"p1");
        let text = "f64551fcd6f07823cb87971cfb91446425da18286b3ab1ef935e0cbd7a69f68a";
        assert_eq!(digest.to_string(), text);
        let read = PasswordDigest::from_hex(digest.to_string().as_bytes()).unwrap();
        assert!(bool::from(read.matches(&digest)));
        assert!(!bool::from(PasswordDigest::from_password(b"p2").matches(&digest)));
    }

    #[test]
    fn a_digest_is_64_lowercase_digits() {
        let good = PasswordDigest::from_password(b"x").to_string();
        assert!(PasswordDigest::from_hex(good.as_bytes()).is_some());
        for bad in [good.to_uppercase(), good[1..].to_owned(), format!("{good}0"), "g".repeat(64)] {
            assert!(PasswordDigest::from_hex(bad.as_bytes()).is_none(), "{bad}");
        }
    }

    #[test]
    fn passwords_are_as_long_as_asked() {
        let length = |bits| generate_password(bits).map(|text| text.len());
        assert_eq!(length(None), Ok(64));
        assert_eq!(length(Some(1)), Ok(1));
        assert_eq!(length(Some(5)), Ok(2));
        assert_eq!(length(Some(4096)), Ok(1024));
        assert_eq!(length(Some(0)), Err(PasswordGenerationError::Bits));
        assert_eq!(length(Some(4097)), Err(PasswordGenerationError::Bits));
        assert_ne!(generate_password(None), generate_password(None));
    }
}
