//! The `shutdown-on-sigint` and `shutdown-on-sigterm` settings, which take the options of
//! `SHUTDOWN`.

use super::super::declare::words;
use super::super::kind::SettingType;
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

words! {
    pub enum ShutdownFlag {
        Default = "default",
        Save = "save",
        NoSave = "nosave",
        /// Shuts down without waiting for replicas.
        Now = "now",
        /// Shuts down even if the final save fails.
        Force = "force",
        /// Accepted for Valkey compatibility. A node always waits until it is safe to shut down.
        Safe = "safe",
        /// Accepted for Valkey compatibility. A node always hands over its shards before shutting
        /// down.
        Failover = "failover",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutdownFlags(Vec<ShutdownFlag>);

impl ShutdownFlags {
    /// Creates a set of flags, or returns `None` if it contains both `save` and `nosave`.
    pub fn new(flags: Vec<ShutdownFlag>) -> Option<ShutdownFlags> {
        let flags = ShutdownFlags(flags);
        (!flags.contains(ShutdownFlag::Save) || !flags.contains(ShutdownFlag::NoSave))
            .then_some(flags)
    }

    pub fn contains(&self, flag: ShutdownFlag) -> bool {
        self.0.contains(&flag)
    }
}

impl Default for ShutdownFlags {
    fn default() -> ShutdownFlags {
        ShutdownFlags(vec![ShutdownFlag::Default])
    }
}

impl SettingType for ShutdownFlags {
    const SHAPE: &'static str = "default, or any of save, nosave, now and force";
    const EXAMPLES: &'static [&'static str] = &["nosave now"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<ShutdownFlags, InvalidValue> {
        let flags: Option<Vec<_>> = text.split_whitespace().map(ShutdownFlag::from_word).collect();
        let flags =
            flags.filter(|it| !it.is_empty()).ok_or(InvalidValue::NotOneOf(ShutdownFlag::WORDS))?;
        ShutdownFlags::new(flags)
            .ok_or_else(|| InvalidValue::other("save and nosave cannot be used together"))
    }

    fn show(&self) -> String {
        self.0.iter().map(|flag| flag.word()).collect::<Vec<_>>().join(" ")
    }
}
