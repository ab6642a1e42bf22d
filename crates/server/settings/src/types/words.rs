//! Settings with a few allowed words.

use super::super::declare::words;
use super::super::kind::{Kind, Written, each};
use super::super::refusal::Refusal;
use super::super::setting::Bounds;

words! {
    pub enum Switch {
        Yes = "yes",
        No = "no",
    }
}

words! {
    /// Whether clients must present a certificate when they connect with TLS.
    pub enum ClientCertificates {
        No = "no",
        /// A certificate is checked if the client presents one.
        Optional = "optional",
        Yes = "yes",
    }
}

words! {
    /// The reply to a search that has reached its timeout.
    pub enum OnTimeout {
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
    /// The lowest level of messages that are logged.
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
        /// One JSON object per line.
        Json = "json",
    }
}

words! {
    /// What a node does with a command for a shard that another node leads.
    pub enum Routing {
        /// It answers `MOVED`, as clients of Redis Cluster expect.
        Redirect = "redirect",
        /// It forwards the command.
        Forward = "forward",
    }
}

words! {
    /// Which node of a replicated server answers reads that reach a follower.
    pub enum ReplicaReads {
        /// The leader, so that a client reads all acknowledged writes.
        Leader = "leader",
        /// The follower, as a replica of Redis does.
        Local = "local",
    }
}

words! {
    /// What a node does if its store has corruption that cannot be repaired in place.
    pub enum OnCorruption {
        /// A new node replaces it, in the same directory.
        Replace = "replace",
        /// It does not start, or continues with the intact data, until an operator intervenes.
        Stop = "stop",
    }
}

words! {
    /// How a leader makes sure that it still leads before it answers a read.
    pub enum Reads {
        Lease = "lease",
        ReadIndex = "read-index",
    }
}

words! {
    /// The channels that new users may use.
    pub enum ChannelsOfNewUsers {
        All = "allchannels",
        None = "resetchannels",
    }
}

words! {
    /// Who can open the console.
    pub enum ConsoleReach {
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
        AllKeysLru = "allkeys-lru",
        AllKeysLfu = "allkeys-lfu",
        AllKeysRandom = "allkeys-random",
        NoEviction = "noeviction",
    }
}

words! {
    /// When compaction compresses values.
    pub enum Compression {
        /// While the data is larger than the memory.
        Auto = "auto",
        Always = "always",
        Never = "never",
    }
}

words! {
    /// How a replica of Redis loads a snapshot. Here only `Swapdb` differs from the others.
    pub enum DisklessLoad {
        Disabled = "disabled",
        OnEmptyDb = "on-empty-db",
        /// The old data stays until the snapshot is complete.
        Swapdb = "swapdb",
        Flushdb = "flushdb",
        FlushBeforeLoad = "flush-before-load",
    }
}

words! {
    /// The oldest release that can follow this server.
    pub enum ReplicaFormat {
        /// What each replica announces that it can read.
        Auto = "auto",
        Redis6 = "redis-6",
        Redis7 = "redis-7",
        Redis7_4 = "redis-7.4",
        Redis8_6 = "redis-8.6",
    }
}

words! {
    /// The oldest release that can load the RDB file.
    pub enum RdbFormat {
        /// The oldest one that keeps all data.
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
        impl Kind for $type {
            const SHAPE: &'static str = "word";
            const CHOICES: &'static [&'static str] = <$type>::WORDS;

            fn parse(text: &str, _: Option<Bounds>) -> Result<Self, Refusal> {
                <$type>::from_word(text).ok_or(Refusal::NotOneOf(<$type>::WORDS))
            }

            fn show(&self) -> String {
                self.word().to_owned()
            }
        }
    )+};
}

kinds_of_words!(
    ChannelsOfNewUsers,
    ClientCertificates,
    Compression,
    ConsoleReach,
    DisklessLoad,
    EnabledFor,
    EvictionPolicy,
    LogLevel,
    LogFormat,
    OnCorruption,
    OnTimeout,
    RdbFormat,
    Reads,
    ReplicaFormat,
    ReplicaReads,
    Routing
);

impl Kind for Switch {
    const SHAPE: &'static str = "yes or no; true or false in the file";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Switch, Refusal> {
        Switch::from_word(text).ok_or(Refusal::NotYesOrNo)
    }

    fn read(written: Written<'_>, bounds: Option<Bounds>) -> Result<Switch, Refusal> {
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

impl Kind for Vec<TlsVersion> {
    const SHAPE: &'static str = "TLSv1.2, TLSv1.3, or both separated by a space";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<TlsVersion>, Refusal> {
        let mut versions = each(text, |word| {
            TlsVersion::from_word(word).ok_or_else(|| {
                Refusal::other(format!("`{word}` is not a supported version of TLS"))
            })
        })?;
        if versions.is_empty() {
            return Err(Refusal::other("a version of TLS is required"));
        }
        versions.sort_by_key(|version| version.word());
        versions.dedup();
        Ok(versions)
    }

    /// In Redis, no version means all secure ones.
    fn amend(&self, text: &str, bounds: Option<Bounds>) -> Result<Vec<TlsVersion>, Refusal> {
        Self::parse(if text.is_empty() { "TLSv1.2 TLSv1.3" } else { text }, bounds)
    }

    fn read(written: Written<'_>, bounds: Option<Bounds>) -> Result<Vec<TlsVersion>, Refusal> {
        Self::parse(&written.words()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(|version| version.word()).collect::<Vec<_>>().join(" ")
    }
}
