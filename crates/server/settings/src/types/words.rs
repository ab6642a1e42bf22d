//! Setting types whose value is one of a fixed set of keywords.

use super::super::declare::words;
use super::super::kind::{SettingType, TomlValue, parse_list};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

words! {
    pub enum Switch {
        Yes = "yes",
        No = "no",
    }
}

words! {
    /// Whether clients must present a certificate when they connect with TLS.
    pub enum ClientCertificatePolicy {
        No = "no",
        /// A certificate is verified if the client presents one.
        Optional = "optional",
        Yes = "yes",
    }
}

words! {
    /// Whether a search that times out fails or returns an empty result.
    pub enum SearchTimeoutPolicy {
        Fail = "fail",
        Return = "return",
    }
}

words! {
    pub enum TlsVersion {
        V12 = "TLSv1.2",
        V13 = "TLSv1.3",
    }
}

words! {
    /// The minimum severity of the messages that are logged.
    pub enum LogLevel {
        Error = "error",
        Warn = "warn",
        Info = "info",
        Debug = "debug",
        Trace = "trace",
    }
}

words! {
    pub enum LogFormat {
        Text = "text",
        /// Writes one JSON object per line.
        Json = "json",
    }
}

words! {
    /// What a node does with a command for a shard that another node leads.
    pub enum Routing {
        /// Replies with `MOVED`, as Redis Cluster clients expect.
        Redirect = "redirect",
        /// Forwards the command to the shard's leader.
        Forward = "forward",
    }
}

words! {
    /// Which node of a replicated server answers reads that are sent to a follower.
    pub enum ReplicaReads {
        /// The leader answers, so clients see all acknowledged writes.
        Leader = "leader",
        /// The follower answers from its own data, like a Redis replica.
        Local = "local",
    }
}

words! {
    /// What a node does if its store has corruption that cannot be repaired in place.
    pub enum OnCorruption {
        /// The node is replaced by a new node in the same directory.
        Replace = "replace",
        /// The node refuses to start, or keeps running with its intact data, until an operator
        /// intervenes.
        Stop = "stop",
    }
}

words! {
    /// How a leader confirms its leadership before answering a read.
    pub enum Reads {
        Lease = "lease",
        ReadIndex = "read-index",
    }
}

words! {
    /// The Pub/Sub channels that new users may access by default.
    pub enum DefaultChannelAccess {
        All = "allchannels",
        None = "resetchannels",
    }
}

words! {
    /// Who can open the web console.
    pub enum ConsoleAccessPolicy {
        All = "all",
        Local = "local",
        None = "none",
    }
}

words! {
    /// Which keys are evicted while the data exceeds `maxmemory`.
    pub enum EvictionPolicy {
        VolatileLru = "volatile-lru",
        VolatileLfu = "volatile-lfu",
        VolatileRandom = "volatile-random",
        VolatileTtl = "volatile-ttl",
        VolatileLrm = "volatile-lrm",
        AllKeysLru = "allkeys-lru",
        AllKeysLfu = "allkeys-lfu",
        AllKeysRandom = "allkeys-random",
        AllKeysLrm = "allkeys-lrm",
        NoEviction = "noeviction",
    }
}

words! {
    /// When compaction compresses values.
    pub enum Compression {
        /// Compresses values only while the data is larger than memory.
        Auto = "auto",
        Always = "always",
        Never = "never",
    }
}

words! {
    /// How a replica loads a snapshot (`repl-diskless-load`). All variants except `Swapdb` behave
    /// the same here.
    pub enum DisklessLoad {
        Disabled = "disabled",
        OnEmptyDb = "on-empty-db",
        /// Keeps the old data until the snapshot has been loaded completely.
        Swapdb = "swapdb",
        Flushdb = "flushdb",
        FlushBeforeLoad = "flush-before-load",
    }
}

words! {
    /// The oldest Redis release that can replicate from this server.
    pub enum ReplicaFormat {
        /// Uses the format that each replica announces support for.
        Auto = "auto",
        Redis6 = "redis-6",
        Redis7 = "redis-7",
        Redis7_4 = "redis-7.4",
        Redis8_6 = "redis-8.6",
    }
}

words! {
    /// The format of the RDB file, identified by the oldest Redis or Valkey release that can load
    /// it.
    pub enum RdbFormat {
        /// Uses the oldest format that preserves all data.
        Auto = "auto",
        Redis7 = "redis-7",
        Redis7_4 = "redis-7.4",
        Valkey9 = "valkey-9",
    }
}

words! {
    /// The clients that may use a dangerous feature.
    pub enum EnabledFor {
        None = "no",
        All = "yes",
        Local = "local",
    }
}

macro_rules! kinds_of_words {
    ($($type:ty),+) => {$(
        impl SettingType for $type {
            const SHAPE: &'static str = "word";
            const CHOICES: &'static [&'static str] = <$type>::WORDS;

            fn parse(text: &str, _: Option<Bounds>) -> Result<Self, InvalidValue> {
                <$type>::from_word(text).ok_or(InvalidValue::NotOneOf(<$type>::WORDS))
            }

            fn show(&self) -> String {
                self.word().to_owned()
            }
        }
    )+};
}

kinds_of_words!(
    DefaultChannelAccess,
    ClientCertificatePolicy,
    Compression,
    ConsoleAccessPolicy,
    DisklessLoad,
    EnabledFor,
    EvictionPolicy,
    LogLevel,
    LogFormat,
    OnCorruption,
    SearchTimeoutPolicy,
    RdbFormat,
    Reads,
    ReplicaFormat,
    ReplicaReads,
    Routing
);

impl SettingType for Switch {
    const SHAPE: &'static str = "yes or no; true or false in the file";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Switch, InvalidValue> {
        Switch::from_word(text).ok_or(InvalidValue::NotYesOrNo)
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Switch, InvalidValue> {
        match written.value.as_bool() {
            Some(true) => Ok(Switch::Yes),
            Some(false) => Ok(Switch::No),
            None => Switch::parse(written.text()?, bounds),
        }
    }

    fn show(&self) -> String {
        self.word().to_owned()
    }

    fn literal(&self) -> String {
        (*self == Switch::Yes).to_string()
    }
}

impl SettingType for Vec<TlsVersion> {
    const SHAPE: &'static str = "TLSv1.2, TLSv1.3, or both separated by a space";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<TlsVersion>, InvalidValue> {
        let mut versions = parse_list(text, |word| {
            TlsVersion::from_word(word).ok_or_else(|| {
                InvalidValue::other(format!("`{word}` is not a supported version of TLS"))
            })
        })?;
        if versions.is_empty() {
            return Err(InvalidValue::other("a version of TLS is required"));
        }
        versions.sort_by_key(|version| version.word());
        versions.dedup();
        Ok(versions)
    }

    /// Parses a new list of versions. As in Redis, an empty list enables all secure versions.
    fn amend(&self, text: &str, bounds: Option<Bounds>) -> Result<Vec<TlsVersion>, InvalidValue> {
        Self::parse(if text.is_empty() { "TLSv1.2 TLSv1.3" } else { text }, bounds)
    }

    fn read(
        written: TomlValue<'_>,
        bounds: Option<Bounds>,
    ) -> Result<Vec<TlsVersion>, InvalidValue> {
        Self::parse(&written.joined_strings()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(|version| version.word()).collect::<Vec<_>>().join(" ")
    }
}
