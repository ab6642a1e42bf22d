//! The values of typed keyspaces.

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
    /// The name that a [`TypedKeyspace`] records. Keep it as long as the type can read its old values.
    fn value_type() -> String;

    /// The bytes to store.
    fn to_value(&self) -> Vec<u8>;

    /// The value with these bytes. `None` if no value of this type has them.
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

/// For a set of keys.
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
