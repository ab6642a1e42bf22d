//! Decides which version of a key's record is correct, based on what the voters have stored.
//!
//! | the voters' intact records | verdict |
//! |---|---|
//! | one of them may already have expired on another node | undecided for now |
//! | a majority of all voters agree | write that record |
//! | they differ, with no majority | disputed: nothing is changed |
//! | they agree, and all other responses are corrupt | write that record, unless only divergent replicas have it; a deletion requires responses from all voters |

use aryavarth::{UnixMillis, WriteEffect};

/// One voter's version of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordVote<'r> {
    /// The voter's record, or `None` if it is corrupt.
    pub record: Option<WriteEffect<'r>>,
    /// Whether the voter's replica disagreed with the majority in an earlier comparison and has not
    /// been verified since.
    pub is_odd: bool,
    /// The time on the voter's expiry clock just after it read the record.
    pub now: UnixMillis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairVerdict<'r> {
    Write(WriteEffect<'r>),
    Disputed,
    Undecided,
}

pub(super) fn decide_repair_verdict<'r>(
    ballots: &[RecordVote<'r>],
    voters: usize,
) -> RepairVerdict<'r> {
    let intact = || ballots.iter().filter_map(|ballot| ballot.record);
    let latest = ballots.iter().map(|ballot| ballot.now).max().unwrap_or_default();
    let is_expiring =
        |record| matches!(record, WriteEffect::Set { expires_at: Some(at), .. } if at <= latest);
    let votes = |record: &WriteEffect<'r>| intact().filter(|other| other == record).count();
    let Some(best) = intact().max_by_key(votes) else { return RepairVerdict::Undecided };
    if 2 * ballots.len() <= voters || intact().any(is_expiring) {
        return RepairVerdict::Undecided;
    }
    if 2 * votes(&best) > voters {
        return RepairVerdict::Write(best);
    }
    if votes(&best) < intact().count() {
        return RepairVerdict::Disputed;
    }
    let is_trusted = ballots.iter().any(|ballot| ballot.record.is_some() && !ballot.is_odd);
    match is_trusted && (best != WriteEffect::Remove || ballots.len() == voters) {
        true => RepairVerdict::Write(best),
        false => RepairVerdict::Undecided,
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::ValueTag;

    use super::*;

    /// Builds a replica's vote on a record from a one-character code: `?` is a corrupt record, `-`
    /// is a missing one, `e` is one that has just expired on another node, and `o` is one from a
    /// divergent replica.
    fn ballot(value: &[u8]) -> RecordVote<'_> {
        let expires_at = (value == b"e").then_some(UnixMillis(5));
        let record = match value {
            b"?" => None,
            b"-" => Some(WriteEffect::Remove),
            _ => Some(WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at }),
        };
        RecordVote {
            record,
            is_odd: value == b"o",
            now: UnixMillis(if value == b"e" { 4 } else { 5 }),
        }
    }

    #[test]
    fn only_a_majority_replaces_an_intact_record() {
        let write =
            |value: &'static str| RepairVerdict::Write(ballot(value.as_bytes()).record.unwrap());
        for (answers, voters, verdict) in [
            ("baa", 3, write("a")),
            ("a--", 3, write("-")),
            ("??a", 3, write("a")),
            ("?a", 3, write("a")),
            ("??-", 3, write("-")),
            ("abc", 3, RepairVerdict::Disputed),
            ("a-", 3, RepairVerdict::Disputed),
            ("ab?", 3, RepairVerdict::Disputed),
            ("aab", 5, RepairVerdict::Disputed),
            ("a", 3, RepairVerdict::Undecided),
            ("?-", 3, RepairVerdict::Undecided),
            ("??o", 3, RepairVerdict::Undecided),
            ("???", 3, RepairVerdict::Undecided),
            ("e--", 3, RepairVerdict::Undecided),
        ] {
            let ballots: Vec<_> = answers.as_bytes().chunks(1).map(ballot).collect();
            assert_eq!(decide_repair_verdict(&ballots, voters), verdict, "{answers} of {voters}");
        }
    }
}
