//! The phases of replacing all of a server's data. The current phase is stored as the first word of
//! the [replacement marker](crate::reserved::REPLACEMENT).

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacementPhase {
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

impl ReplacementPhase {
    pub const ALL: [ReplacementPhase; 5] = [
        ReplacementPhase::Preparing,
        ReplacementPhase::Staging,
        ReplacementPhase::Removing,
        ReplacementPhase::Moving,
        ReplacementPhase::Discarding,
    ];

    pub fn from_marker(mark: &[u8]) -> Option<ReplacementPhase> {
        let word = mark.split(|byte| *byte == b' ').next()?;
        ReplacementPhase::ALL.into_iter().find(|phase| phase.as_str().as_bytes() == word)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            ReplacementPhase::Preparing => "preparing",
            ReplacementPhase::Staging => "staging",
            ReplacementPhase::Removing => "removing",
            ReplacementPhase::Moving => "moving",
            ReplacementPhase::Discarding => "discarding",
        }
    }

    /// Returns whether the replacement has committed but not finished, so that the live databases
    /// hold neither the complete old data nor the complete new data.
    pub fn is_committed(self) -> bool {
        matches!(self, ReplacementPhase::Removing | ReplacementPhase::Moving)
    }
}
