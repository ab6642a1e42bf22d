//! The settings `shutdown-on-sigint` and `shutdown-on-sigterm`, which have the options of `SHUTDOWN`.

use super::super::declare::words;
use super::super::kind::Kind;
use super::super::refusal::Refusal;
use super::super::setting::Bounds;

words! {
    pub enum ShutdownFlag {
        Default = "default",
        Save = "save",
        NoSave = "nosave",
        /// Does not wait for replicas.
        Now = "now",
        /// Stops even if the save fails.
        Force = "force",
        /// Of Valkey. A node always waits until it is safe to stop.
        Safe = "safe",
        /// Of Valkey. A node always hands its shards over.
        Failover = "failover",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutdownFlags(Vec<ShutdownFlag>);

impl ShutdownFlags {
    /// `None` if the flags contradict each other.
    pub fn new(flags: Vec<ShutdownFlag>) -> Option<ShutdownFlags> {
        let flags = ShutdownFlags(flags);
        (!flags.has(ShutdownFlag::Save) || !flags.has(ShutdownFlag::NoSave)).then_some(flags)
    }

    pub fn has(&self, flag: ShutdownFlag) -> bool {
        self.0.contains(&flag)
    }
}

impl Default for ShutdownFlags {
    fn default() -> ShutdownFlags {
        ShutdownFlags(vec![ShutdownFlag::Default])
    }
}

impl Kind for ShutdownFlags {
    const SHAPE: &'static str = "default, or any of save, nosave, now and force";
    const EXAMPLES: &'static [&'static str] = &["nosave now"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<ShutdownFlags, Refusal> {
        let flags: Option<Vec<_>> = text.split_whitespace().map(ShutdownFlag::from_word).collect();
        let flags =
            flags.filter(|it| !it.is_empty()).ok_or(Refusal::NotOneOf(ShutdownFlag::WORDS))?;
        ShutdownFlags::new(flags)
            .ok_or_else(|| Refusal::other("save and nosave cannot be used together"))
    }

    fn show(&self) -> String {
        self.0.iter().map(|flag| flag.word()).collect::<Vec<_>>().join(" ")
    }
}
