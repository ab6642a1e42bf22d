//! The names of Redis persistence files in `dir`. Each setting has its own type, because each has a
//! different error reply.

use super::super::kind::SettingType;
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

macro_rules! file_names {
    ($($type:ident = $refusal:literal;)+) => {$(
        /// A file or directory name that contains no path separator.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $type(pub(crate) String);

        impl $type {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl SettingType for $type {
            const SHAPE: &'static str = "name without /";

            fn parse(text: &str, _: Option<Bounds>) -> Result<Self, InvalidValue> {
                if text.contains('/') {
                    return Err(InvalidValue::other($refusal));
                }
                if text.contains('\0') {
                    return Err(InvalidValue::other("a file name cannot have a null character"));
                }
                Ok($type(text.to_owned()))
            }

            fn show(&self) -> String {
                self.0.clone()
            }
        }
    )+};
}

file_names! {
    RdbName = "dbfilename can't be a path, just a filename";
    AofName = "appendfilename can't be a path, just a filename";
    AofFolder = "appenddirname can't be a path, just a dirname";
}
