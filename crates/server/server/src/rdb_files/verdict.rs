//! Decides at a start whether the store or the files of Redis beside it have the data.
//!
//! *Files* are those that a Redis with the same settings would load. The first row that matches decides:
//!
//! | files | server | store | verdict |
//! |---|---|---|---|
//! | as the store left them | – | – | **continue** |
//! | an earlier state of the store | – | unlisted | **continue**: it has all their writes |
//! | removed, or written again | node | – | **continue** |
//! | any others | node | – | **refuse**: its data comes from other nodes |
//! | removed | single | copied, or unlisted | **continue**: only the store was copied |
//! | removed, and no others are left | single | empty, or saved in place | **load** nothing |
//! | removed, or unclear | single | – | **refuse** |
//! | any others | single | empty, or saved | **load** |
//! | of a Redis, or a later state of the store | single | – | **refuse**: both may have new writes |
//! | any others | single | in place | **load**: the files came later |
//! | any others | single | copied, or unlisted | **refuse**: the store may have come later |
//!
//! # Invariants
//! - A refusal changes nothing in the directory.
//! - A load keeps the store in another folder, unless it is empty, or the operator wants no replaced data.
//! - The last file that the store wrote is known after any crash, so it never replaces later writes.

/// The state of the files. If they differ, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Files {
    /// The store has written or loaded them last, or there never were any.
    Unchanged,
    /// The same content, written again.
    Rewritten,
    EarlierState,
    OfAnotherStore,
    LaterState,
    OfRedis,
    /// They have changed, but it is not certain that the operator wants them, or they cannot be loaded.
    Unclear,
    /// They are gone, but those of the other kind are left.
    PartlyRemoved,
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Also a replica: it serves its files until it has reached its primary.
    Single,
    Node,
}

/// The first state that applies to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    /// Its last server stopped with all data in the files, and it was not copied since.
    Saved,
    /// The same, but it was copied.
    SavedCopy,
    /// It has no keys, or nothing was written since it was loaded from files with the same content.
    Empty,
    /// It has no list of known files, as after a restore.
    Unlisted,
    /// It was not copied since its last server ran.
    InPlace,
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Continue,
    Load,
    Refuse,
}

pub(super) fn decide(files: Files, role: Role, store: Store) -> Verdict {
    use Files::*;
    match (files, role, store) {
        (Unchanged, ..) | (EarlierState, _, Store::Unlisted) => Verdict::Continue,
        (Removed | PartlyRemoved | Rewritten, Role::Node, _) => Verdict::Continue,
        (_, Role::Node, _) => Verdict::Refuse,
        (Removed | PartlyRemoved, _, Store::Copied | Store::Unlisted) => Verdict::Continue,
        (Removed, _, Store::Saved | Store::Empty) => Verdict::Load,
        (Removed | PartlyRemoved | Unclear, ..) => Verdict::Refuse,
        (_, _, Store::Saved | Store::SavedCopy | Store::Empty) => Verdict::Load,
        (OfRedis | LaterState, ..) => Verdict::Refuse,
        (_, _, Store::InPlace) => Verdict::Load,
        (_, _, Store::Copied | Store::Unlisted) => Verdict::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_of_a_directory() {
        use Store::*;
        // For a single server and for a node: continue, load or refuse.
        let stores = [Saved, SavedCopy, Empty, Unlisted, InPlace, Copied];
        for (files, single, node) in [
            (Files::Unchanged, "CCCCCC", "CCCCCC"),
            (Files::Rewritten, "LLLRLR", "CCCCCC"),
            (Files::EarlierState, "LLLCLR", "RRRCRR"),
            (Files::OfAnotherStore, "LLLRLR", "RRRRRR"),
            (Files::LaterState, "LLLRRR", "RRRRRR"),
            (Files::OfRedis, "LLLRRR", "RRRRRR"),
            (Files::Unclear, "RRRRRR", "RRRRRR"),
            (Files::PartlyRemoved, "RRRCRC", "CCCCCC"),
            (Files::Removed, "LRLCRC", "CCCCCC"),
        ] {
            for (role, expected) in [(Role::Single, single), (Role::Node, node)] {
                let letter = |store| format!("{:?}", decide(files, role, store))[..1].to_owned();
                assert_eq!(stores.map(letter).concat(), expected, "{files:?} {role:?}");
            }
        }
    }
}
