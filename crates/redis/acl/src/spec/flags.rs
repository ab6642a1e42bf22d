//! Bitsets for the flags and categories that `COMMAND INFO` and `ACL CAT` report.

/// Declares a bitset type with a constant for each member, and conversions between members and
/// their names.
macro_rules! named_bits {
    ($(#[$meta:meta])* $name:ident: $bits:ty {
        $($(#[$doc:meta])* $member:ident = $text:literal,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name($bits);

        #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
        enum Position { $($member,)* }

        impl $name {
            /// The empty set.
            pub const NONE: $name = $name(0);
            $($(#[$doc])* pub const $member: $name = $name(1 << Position::$member as u32);)*
            /// Every member with its name, in the order in which Redis lists them.
            pub const NAMES: &[(&str, $name)] = &[$(($text, $name::$member),)*];

            /// Returns the union of the two sets.
            pub const fn with(self, other: $name) -> $name {
                $name(self.0 | other.0)
            }

            /// Returns whether this set contains all members of `other`.
            pub const fn contains(self, other: $name) -> bool {
                self.0 & other.0 == other.0
            }

            /// Returns whether this set contains any member of `other`.
            pub const fn intersects(self, other: $name) -> bool {
                self.0 & other.0 != 0
            }

            /// Returns the names of the members of this set.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                let all = Self::NAMES.iter();
                all.filter(move |(_, bit)| self.contains(*bit)).map(|(name, _)| *name)
            }

            /// Looks up a single flag by name, ignoring case.
            pub fn from_name(name: &[u8]) -> Option<$name> {
                let mut all = Self::NAMES.iter();
                let found = all.find(|(text, _)| text.as_bytes().eq_ignore_ascii_case(name));
                found.map(|(_, bit)| *bit)
            }

            /// Parses a space-separated list of names. An unknown name panics, which is a compile
            /// error in a constant.
            pub const fn parse(text: &str) -> $name {
                let text = text.as_bytes();
                let mut start = 0;
                let mut set = $name::NONE;
                while start < text.len() {
                    let mut end = start;
                    while end < text.len() && text[end] != b' ' {
                        end += 1;
                    }
                    set = set.with(Self::word(text, start, end));
                    start = end + 1;
                }
                set
            }

            const fn word(text: &[u8], start: usize, end: usize) -> $name {
                let mut index = 0;
                while index < Self::NAMES.len() {
                    if super::range_equals(text, start, end, Self::NAMES[index].0.as_bytes()) {
                        return Self::NAMES[index].1;
                    }
                    index += 1;
                }
                panic!("a word of the table names nothing")
            }
        }
    };
}

/// Returns whether `text[start..end]` equals `word`.
pub const fn range_equals(text: &[u8], start: usize, end: usize, word: &[u8]) -> bool {
    if end - start != word.len() {
        return false;
    }
    let mut index = 0;
    while index < word.len() {
        if text[start + index] != word[index] {
            return false;
        }
        index += 1;
    }
    true
}

pub use categories::Categories;
pub use flags::Flags;
pub use key_flags::KeyFlags;

#[expect(clippy::module_inception, reason = "a module for each set, so that they do not meet")]
mod flags {
    named_bits! {
        /// Command flags, as reported in the third field of `COMMAND INFO`.
        Flags: u32 {
            /// The command may modify data.
            WRITE = "write",
            /// The command reads data without modifying it.
            READONLY = "readonly",
            /// The command may add data, so it is rejected when the disk is full.
            DENYOOM = "denyoom",
            /// The command is administrative.
            ADMIN = "admin",
            /// The command is part of Pub/Sub.
            PUBSUB = "pubsub",
            /// The command cannot be called from scripts.
            NOSCRIPT = "noscript",
            /// The command may block the client.
            BLOCKING = "blocking",
            /// The command is allowed while the store is being opened.
            LOADING = "loading",
            /// The command is not allowed while the store's data is being replaced.
            NO_ASYNC_LOADING = "no_async_loading",
            /// The command is allowed on a replica that has lost its leader.
            STALE = "stale",
            /// The command is hidden from `MONITOR`.
            SKIP_MONITOR = "skip_monitor",
            /// The command is not recorded in the slow log.
            SKIP_SLOWLOG = "skip_slowlog",
            /// The command runs in constant or logarithmic time.
            FAST = "fast",
            /// The command is allowed before the client has authenticated.
            NOAUTH = "no_auth",
            /// The command has keys that the first key, last key and step fields cannot describe.
            MOVABLEKEYS = "movablekeys",
            /// The command is allowed while the server is busy with a long-running script.
            ALLOW_BUSY = "allow_busy",
            /// The command is not allowed inside a transaction.
            NO_MULTI = "no_multi",
            /// The command's key arguments are optional.
            NO_MANDATORY_KEYS = "no_mandatory_keys",
        }
    }
}

mod categories {
    named_bits! {
        /// The ACL categories that a command belongs to, such as `@read`.
        Categories: u32 {
            /// Commands that operate on keys of any type.
            KEYSPACE = "keyspace",
            /// Commands that read data.
            READ = "read",
            /// Commands that write data.
            WRITE = "write",
            /// Commands that operate on sets.
            SET = "set",
            /// Commands that operate on sorted sets.
            SORTEDSET = "sortedset",
            /// Commands that operate on lists.
            LIST = "list",
            /// Commands that operate on hashes.
            HASH = "hash",
            /// Commands that operate on strings.
            STRING = "string",
            /// Commands that treat strings as bitmaps.
            BITMAP = "bitmap",
            /// Commands that operate on HyperLogLogs.
            HYPERLOGLOG = "hyperloglog",
            /// Commands that operate on geospatial indexes.
            GEO = "geo",
            /// Commands that operate on streams.
            STREAM = "stream",
            /// Pub/Sub commands.
            PUBSUB = "pubsub",
            /// Administrative commands.
            ADMIN = "admin",
            /// Commands that run in constant or logarithmic time.
            FAST = "fast",
            /// All commands that are not in `@fast`.
            SLOW = "slow",
            /// Commands that may block the client.
            BLOCKING = "blocking",
            /// Commands that can harm the data or the server.
            DANGEROUS = "dangerous",
            /// Commands that manage the connection.
            CONNECTION = "connection",
            /// Commands that control transactions.
            TRANSACTION = "transaction",
            /// Commands that run or manage scripts.
            SCRIPTING = "scripting",
            // Categories from Redis 8 and its modules. Rules may refer to any of them, but
            // `ACL CAT` lists only those that contain commands.
            ARRAY = "array",
            BLOOM = "bloom",
            CMS = "cms",
            CUCKOO = "cuckoo",
            JSON = "json",
            SEARCH = "search",
            TDIGEST = "tdigest",
            TIMESERIES = "timeseries",
            TOPK = "topk",
        }
    }
}

mod key_flags {
    named_bits! {
        /// How a command accesses a key, as reported in the key specifications of `COMMAND INFO`.
        KeyFlags: u32 {
            /// The command only reads the value.
            RO = "RO",
            /// The command reads and modifies the value.
            RW = "RW",
            /// The command overwrites the value.
            OW = "OW",
            /// The command removes the key.
            RM = "RM",
            /// The command returns, copies or depends on the contents of the value.
            ACCESS = "access",
            /// The command updates the value, possibly based on its previous contents.
            UPDATE = "update",
            /// The command adds to the value without changing or removing existing contents.
            INSERT = "insert",
            /// The command removes part of the value.
            DELETE = "delete",
            /// The argument is a shard channel, which is routed like a key but is not one.
            NOT_KEY = "not_key",
            /// The kind of access depends on the command's other arguments.
            VARIABLE_FLAGS = "variable_flags",
        }
    }
}

impl KeyFlags {
    /// Returns whether this access requires read permission on the key.
    pub const fn reads(self) -> bool {
        self.contains(KeyFlags::ACCESS)
    }

    /// Returns whether this access requires write permission on the key.
    pub const fn writes(self) -> bool {
        self.intersects(KeyFlags::UPDATE.with(KeyFlags::INSERT).with(KeyFlags::DELETE))
    }
}
