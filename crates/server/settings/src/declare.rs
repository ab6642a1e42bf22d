//! The macro that turns the table of settings into code.
//!
//! ```text
//!  /// help text                                                    ┌─▶ Config and its defaults
//!  "port" port: u16 = 6379, [0, 65_535] "", Restart;  ─ settings! ──┤
//!   name  field type  default  bounds  unit mutability              └─▶ SETTINGS: metadata for
//!                                                                       parsing, CONFIG and docs
//! ```

/// Generates `Config` and `SETTINGS` from the table in `table.rs`, which is its only caller.
macro_rules! settings {
    ($(
        $section:ident {
            $(
                $(#[doc = $help:literal])+
                $name:literal $field:ident : $type:ty = $default:expr,
                $([$least:expr, $most:expr] $unit:literal,)?
                $reach:ident;
            )*
        }
    )*) => {
        /// The settings of a server.
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(
                $(#[doc = $help])+
                pub $field: $type,
            )*)*
            /// Redis options that are accepted for compatibility but have no effect.
            pub redis: RedisOptions,
            /// Where each explicitly configured setting came from.
            pub(super) origins: SettingOrigins,
        }

        impl Default for Config {
            fn default() -> Config {
                Config {
                    $($($field: $default,)*)*
                    redis: RedisOptions::default(),
                    origins: SettingOrigins::default(),
                }
            }
        }

        /// All settings, in the order in which they are documented.
        pub static SETTINGS: &[Setting] = &[$($(
            Setting {
                name: $name,
                help: concat!($($help),+).trim_ascii(),
                section: Section::$section,
                unit: concat!($($unit)?),
                bounds: bounds!($($least, $most)?),
                reach: Mutability::$reach,
                shape: <$type as SettingType>::SHAPE,
                examples: <$type as SettingType>::EXAMPLES,
                choices: <$type as SettingType>::CHOICES,
                secrecy: <$type as SettingType>::SECRECY,
                bound: <$type as SettingType>::bound,
                parse: |config, text, bounds| {
                    config.$field = <$type as SettingType>::parse(text, bounds)?;
                    Ok(())
                },
                amend: |config, text, bounds| {
                    config.$field = config.$field.amend(text, bounds)?;
                    Ok(())
                },
                read: |config, written, bounds| {
                    config.$field = <$type as SettingType>::read(written, bounds)?;
                    Ok(())
                },
                show: |config| config.$field.show(),
                literal: |config| config.$field.literal(),
                same: |one, other| one.$field == other.$field,
            },
        )*)*];

        #[cfg(test)]
        pub(super) const FIELDS: &[&str] = &[$($(stringify!($field),)*)*];
    };
}

/// Expands a setting's optional minimum and maximum into an `Option<Bounds>`.
macro_rules! bounds {
    () => {
        None
    };
    ($least:expr, $most:expr) => {
        Some(Bounds { least: $least, most: $most })
    };
}

/// Declares an enum whose variants are parsed from and formatted as keywords.
macro_rules! words {
    (
        $(#[$attribute:meta])*
        pub enum $type:ident {
            $($(#[$inner:meta])* $variant:ident = $word:literal,)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$inner])* $variant,)+
        }

        impl $type {
            /// Returns the keyword for this variant.
            pub fn word(self) -> &'static str {
                match self {
                    $($type::$variant => $word,)+
                }
            }

            /// Parses a keyword, ignoring case.
            pub fn from_word(word: &str) -> Option<$type> {
                $(if word.eq_ignore_ascii_case($word) {
                    return Some($type::$variant);
                })+
                None
            }

            /// The keywords of all variants.
            pub const WORDS: &'static [&'static str] = &[$($word),+];
        }
    };
}

pub(super) use {bounds, settings, words};
