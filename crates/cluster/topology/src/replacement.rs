//! The phases of replacing all of a server's data. The current phase is stored as the first word of
//! the [replacement marker](crate::reserved::REPLACEMENT).

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The staged databases are being emptied.
    Preparing,
    /// The new data is being loaded into the staged databases.
    Staging,
    /// The replacement has committed, and the old keys are being deleted.
    Removing,
    /// The staged keys are being moved into the live databases.
    Moving,
    /// The replacement has failed, and the staged keys are being deleted.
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

    /// Returns whether the replacement has committed but not finished, so that the live databases
    /// hold neither the complete old data nor the complete new data.
    pub fn is_committed(self) -> bool {
        matches!(self, Phase::Removing | Phase::Moving)
    }
}
