//! Serialization of the values stored in typed keyspaces.

#[cfg(doc)]
use super::TypedKeyspace;

/// A type whose values a [`TypedKeyspace`] can store, for example with `serde`:
///
/// ```
/// # use aryavarth::StoredValue;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// impl StoredValue for User {
///     fn value_type() -> String {
///         "User".to_owned()
///     }
///
///     fn to_value(&self) -> Vec<u8> {
///         serde_json::to_vec(self).expect("JSON has all these types")
///     }
///
///     fn from_value(value: &[u8]) -> Option<User> {
///         serde_json::from_slice(value).ok()
///     }
/// }
/// ```
pub trait StoredValue: Sized {
    /// Returns the type name that a [`TypedKeyspace`] records. Keep the name unchanged for as long
    /// as the type can still decode previously stored values.
    fn value_type() -> String;

    /// Serializes the value to bytes.
    fn to_value(&self) -> Vec<u8>;

    /// Deserializes a value, or returns `None` if the bytes are not a valid encoding of this type.
    fn from_value(value: &[u8]) -> Option<Self>;
}

impl StoredValue for Vec<u8> {
    fn value_type() -> String {
        "Vec<u8>".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        self.clone()
    }

    fn from_value(value: &[u8]) -> Option<Vec<u8>> {
        Some(value.to_vec())
    }
}

impl StoredValue for String {
    fn value_type() -> String {
        "String".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }

    fn from_value(value: &[u8]) -> Option<String> {
        str::from_utf8(value).ok().map(str::to_owned)
    }
}

macro_rules! numbers {
    ($($number:ident)+) => {
        $(/// The most significant byte first.
        impl StoredValue for $number {
            fn value_type() -> String {
                stringify!($number).to_owned()
            }

            fn to_value(&self) -> Vec<u8> {
                self.to_be_bytes().to_vec()
            }

            fn from_value(value: &[u8]) -> Option<$number> {
                value.try_into().ok().map($number::from_be_bytes)
            }
        })+
    };
}

numbers!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128 f32 f64);

impl StoredValue for bool {
    fn value_type() -> String {
        "bool".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        vec![u8::from(*self)]
    }

    fn from_value(value: &[u8]) -> Option<bool> {
        matches!(value, [0 | 1]).then(|| value == [1])
    }
}

/// The unit type is stored as an empty value, which lets a keyspace act as a set of keys.
impl StoredValue for () {
    fn value_type() -> String {
        "()".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        Vec::new()
    }

    fn from_value(value: &[u8]) -> Option<()> {
        value.is_empty().then_some(())
    }
}
