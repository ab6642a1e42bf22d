//! The phases of a replacement of all data. The first word of its [mark](crate::reserved::REPLACEMENT) names the phase.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The staged databases are emptied.
    Preparing,
    /// The new data is loaded into the staged databases.
    Staging,
    /// The new data is committed, and the old keys are removed.
    Removing,
    /// The staged keys are moved to the databases.
    Moving,
    /// The replacement has failed, and the staged keys are removed.
    Discarding,
}

impl Phase {
    pub const ALL: [Phase; 5] =
        [Phase::Preparing, Phase::Staging, Phase::Removing, Phase::Moving, Phase::Discarding];

    pub fn of_mark(mark: &[u8]) -> Option<Phase> {
        let word = mark.split(|byte| *byte == b' ').next()?;
        Phase::ALL.into_iter().find(|phase| phase.word().as_bytes() == word)
    }

    pub fn word(self) -> &'static str {
        match self {
            Phase::Preparing => "preparing",
            Phase::Staging => "staging",
            Phase::Removing => "removing",
            Phase::Moving => "moving",
            Phase::Discarding => "discarding",
        }
    }

    /// Whether the databases have neither all old data nor all new data.
    pub fn is_committed(self) -> bool {
        matches!(self, Phase::Removing | Phase::Moving)
    }
}
