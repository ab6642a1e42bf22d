//! An order-preserving encoding of numbers, strings and tuples as keys.
//!
//! ```text
//!  (7_u16, "ab", -1_i16)  ─▶  00 07 │ 61 62 00 00 │ 7f ff
//!                             │       │             └ the sign bit is flipped
//!                             │       └ ends with two zeros; an embedded zero becomes 00 ff
//!                             └ the most significant byte first
//! ```

/// A value that can be encoded as a key or as part of one.
///
/// The encoding preserves order, so an [ordered](crate::Keyspace::ordered) keyspace sorts numbers
/// by value, strings by their bytes, and tuples lexicographically. Keys that are compared with each
/// other must have the same type.
///
/// ```
/// # use aryavarth::{FromKey, Keyspace, KvStore, ToKey};
/// # let store = KvStore::in_memory()?;
/// let scores = store.keyspace("scores", Keyspace::ordered())?;
/// scores.set(("chess", 1500_u32, "ann").to_key(), "")?;
/// scores.set(("chess", 900_u32, "bob").to_key(), "")?;
/// scores.set(("go", 1000_u32, "ann").to_key(), "")?;
///
/// let best = scores.prefix("chess".to_key()).next_back().unwrap()?;
/// let (game, score, player) = <(String, u32, String)>::from_key(&best.key).unwrap();
/// assert_eq!((&*game, score, &*player), ("chess", 1500, "ann"));
/// # Ok::<(), aryavarth::Error>(())
/// ```
pub trait ToKey {
    /// Appends the encoding of this value to `key`.
    fn add_to(&self, key: &mut Vec<u8>);

    /// Encodes this value as a complete key.
    fn to_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        self.add_to(&mut key);
        key
    }
}

/// A value that can be decoded from a key produced by [`ToKey`].
pub trait FromKey: Sized {
    /// Returns the type name that a [`TypedKeyspace`](crate::TypedKeyspace) stores. It must stay
    /// the same if you rename the type.
    fn key_type() -> String;

    /// Decodes a value from the front of `rest` and advances past it. Returns `None` if the
    /// encoding is invalid.
    fn take_from(rest: &mut &[u8]) -> Option<Self>;

    /// Decodes a complete key. Returns `None` if it is not a valid encoding of this type.
    fn from_key(key: &[u8]) -> Option<Self> {
        let mut rest = key;
        Self::take_from(&mut rest).filter(|_| rest.is_empty())
    }
}

macro_rules! numbers {
    ($($number:ident $sign:expr),+ $(,)?) => {
        $(impl ToKey for $number {
            fn add_to(&self, key: &mut Vec<u8>) {
                key.extend_from_slice(&(self ^ $sign).to_be_bytes());
            }
        }

        impl FromKey for $number {
            fn key_type() -> String {
                stringify!($number).to_owned()
            }

            fn take_from(rest: &mut &[u8]) -> Option<$number> {
                let (bytes, after) = rest.split_first_chunk()?;
                *rest = after;
                Some($number::from_be_bytes(*bytes) ^ $sign)
            }
        })+
    };
}

numbers!(u8 0, u16 0, u32 0, u64 0, u128 0);
numbers!(i8 i8::MIN, i16 i16::MIN, i32 i32::MIN, i64 i64::MIN, i128 i128::MIN);

impl ToKey for [u8] {
    fn add_to(&self, key: &mut Vec<u8>) {
        for byte in self {
            key.push(*byte);
            if *byte == 0 {
                key.push(u8::MAX);
            }
        }
        key.extend_from_slice(&[0, 0]);
    }
}

impl FromKey for Vec<u8> {
    fn key_type() -> String {
        "Vec<u8>".to_owned()
    }

    fn take_from(rest: &mut &[u8]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let (first, after) = rest.split_first()?;
            *rest = after;
            if *first == 0 {
                let (second, after) = rest.split_first()?;
                *rest = after;
                match *second {
                    0 => return Some(bytes),
                    u8::MAX => {}
                    _ => return None,
                }
            }
            bytes.push(*first);
        }
    }
}

impl ToKey for Vec<u8> {
    fn add_to(&self, key: &mut Vec<u8>) {
        self.as_slice().add_to(key);
    }
}

impl ToKey for str {
    fn add_to(&self, key: &mut Vec<u8>) {
        self.as_bytes().add_to(key);
    }
}

impl ToKey for String {
    fn add_to(&self, key: &mut Vec<u8>) {
        self.as_bytes().add_to(key);
    }
}

impl FromKey for String {
    fn key_type() -> String {
        "String".to_owned()
    }

    fn take_from(rest: &mut &[u8]) -> Option<String> {
        String::from_utf8(Vec::take_from(rest)?).ok()
    }
}

impl<T: ToKey + ?Sized> ToKey for &T {
    fn add_to(&self, key: &mut Vec<u8>) {
        (**self).add_to(key);
    }
}

macro_rules! tuples {
    ($(($($part:ident $place:tt),+)),+ $(,)?) => {
        $(impl<$($part: ToKey),+> ToKey for ($($part,)+) {
            fn add_to(&self, key: &mut Vec<u8>) {
                $(self.$place.add_to(key);)+
            }
        }

        impl<$($part: FromKey),+> FromKey for ($($part,)+) {
            fn key_type() -> String {
                format!("({})", [$($part::key_type()),+].join(", "))
            }

            fn take_from(rest: &mut &[u8]) -> Option<($($part,)+)> {
                Some(($($part::take_from(rest)?,)+))
            }
        })+
    };
}

tuples!(
    (A 0),
    (A 0, B 1),
    (A 0, B 1, C 2),
    (A 0, B 1, C 2, D 3),
    (A 0, B 1, C 2, D 3, E 4),
    (A 0, B 1, C 2, D 3, E 4, F 5),
);

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;

    use super::*;

    fn check<T: ToKey + FromKey + Ord + Debug>(one: &T, other: &T) {
        assert_eq!(one.to_key().cmp(&other.to_key()), one.cmp(other), "{one:?} {other:?}");
        assert_eq!(T::from_key(&one.to_key()).as_ref(), Some(one));
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(254), Just(255)], 0..4)
    }

    proptest! {
        #[test]
        fn keys_have_the_order_of_their_values(
            one in (bytes(), any::<i16>(), bytes(), any::<u8>()),
            other in (bytes(), any::<i16>(), bytes(), any::<u8>()),
        ) {
            check(&one, &other);
            check(&one.1, &other.1);
            // Also compare tuples whose leading elements are equal.
            check(&one, &(one.0.clone(), one.1, other.2, other.3));
        }
    }

    #[test]
    fn the_smallest_and_the_greatest_numbers_are_at_the_ends() {
        for pair in [i64::MIN, -256, -1, 0, 1, 255, 256, i64::MAX].windows(2) {
            check(&pair[0], &pair[1]);
        }
        check(&u128::MAX, &0);
        check(&String::from("a"), &String::from("a\0"));
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        assert_eq!(u32::from_key(&[1, 2, 3]), None);
        assert_eq!(u16::from_key(&[1, 2, 3]), None);
        assert_eq!(String::from_key(b"a"), None);
        assert_eq!(Vec::from_key(&[0, 7, 0, 0]), None);
        assert_eq!(String::from_key(&[0xff, 0, 0]), None);
        assert_eq!((7_u16, "ab", -1_i16).to_key(), [0, 7, 0x61, 0x62, 0, 0, 0x7f, 0xff]);
    }
}
