//! Decides at startup whether to serve the store or to load the Redis data files next to it.
//!
//! Operators restore a Redis backup by copying files into the directory, but the store may contain
//! newer writes. If it is ambiguous which data should be served, the server refuses to start.
//!
//! In the table, *files* are those that Redis would load with the same settings. The server is
//! either a cluster *node* or a *single* standalone server. A store is *saved* if all its data was
//! written to the files at the last shutdown, and *unlisted* if it has no list of known files, as
//! after a restore. It is *in place* if it has not been *copied* since a server last ran on it. The
//! first matching row applies:
//!
//! | files | server | store | verdict |
//! |---|---|---|---|
//! | as the store left them | – | – | **continue** |
//! | an earlier state of the store | – | unlisted | **continue**: it contains all their writes |
//! | removed, or written again | node | – | **continue** |
//! | any others | node | – | **refuse**: its data comes from other nodes |
//! | removed | single | copied, or unlisted | **continue**: only the store was copied |
//! | removed, and no others are left | single | empty, or saved in place | **load** nothing |
//! | removed, or unclear | single | – | **refuse** |
//! | any others | single | empty, or saved | **load** |
//! | from Redis, or a later state of the store | single | – | **refuse**: both may have new writes |
//! | any others | single | in place | **load**: the files came later |
//! | any others | single | copied, or unlisted | **refuse**: the store may have come later |
//!
//! # Invariants
//! - Refusing to start changes nothing in the directory.
//! - A load preserves the old store in another folder, unless it is empty or `keep-replaced-data`
//!   is `no`.
//! - The last file that the store wrote is recognized after any crash, so it never overrides later
//!   writes.

/// How the Redis data files relate to the store. If the files are in different states, the variant
/// that is declared last takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RedisFilesState {
    /// The files are the ones that the store last wrote or loaded, or there never were any.
    Unchanged,
    /// The files were written again with the same content.
    Rewritten,
    EarlierState,
    OfAnotherStore,
    LaterState,
    OfRedis,
    /// The files have changed, but either they cannot be loaded or it is unclear whether the
    /// operator wants them loaded.
    Unclear,
    /// The configured kind of data file (RDB or append-only) is missing, but files of the other
    /// kind remain.
    PartlyRemoved,
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerKind {
    /// A standalone server. This includes a replica, which serves the data from its own files until
    /// it has connected to its primary.
    Single,
    Node,
}

/// The state of the store at startup. If several variants apply, the first one is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreState {
    /// The last server shut down with all data saved to the files, and the store has not been
    /// copied since.
    Saved,
    /// The previous server saved all of its data to the Redis data files before it shut down, but
    /// the store has been copied since then.
    SavedCopy,
    /// The store has no keys, or it was loaded from Redis data files identical to the current ones
    /// and has not been written to since.
    Empty,
    /// The store has no list of known files, for example after a restore.
    Unlisted,
    /// The store has not been copied since a server last ran on it.
    InPlace,
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartupAction {
    Continue,
    Load,
    Refuse,
}

pub(super) fn choose_startup_action(
    files: RedisFilesState,
    role: ServerKind,
    store: StoreState,
) -> StartupAction {
    use RedisFilesState::*;
    match (files, role, store) {
        (Unchanged, ..) | (EarlierState, _, StoreState::Unlisted) => StartupAction::Continue,
        (Removed | PartlyRemoved | Rewritten, ServerKind::Node, _) => StartupAction::Continue,
        (_, ServerKind::Node, _) => StartupAction::Refuse,
        (Removed | PartlyRemoved, _, StoreState::Copied | StoreState::Unlisted) => {
            StartupAction::Continue
        }
        (Removed, _, StoreState::Saved | StoreState::Empty) => StartupAction::Load,
        (Removed | PartlyRemoved | Unclear, ..) => StartupAction::Refuse,
        (_, _, StoreState::Saved | StoreState::SavedCopy | StoreState::Empty) => {
            StartupAction::Load
        }
        (OfRedis | LaterState, ..) => StartupAction::Refuse,
        (_, _, StoreState::InPlace) => StartupAction::Load,
        (_, _, StoreState::Copied | StoreState::Unlisted) => StartupAction::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_of_a_directory() {
        use StoreState::*;
        // Each letter below is the verdict for one of these store states: C for continue, L for
        // load, R for refuse.
        let stores = [Saved, SavedCopy, Empty, Unlisted, InPlace, Copied];
        for (files, single, node) in [
            (RedisFilesState::Unchanged, "CCCCCC", "CCCCCC"),
            (RedisFilesState::Rewritten, "LLLRLR", "CCCCCC"),
            (RedisFilesState::EarlierState, "LLLCLR", "RRRCRR"),
            (RedisFilesState::OfAnotherStore, "LLLRLR", "RRRRRR"),
            (RedisFilesState::LaterState, "LLLRRR", "RRRRRR"),
            (RedisFilesState::OfRedis, "LLLRRR", "RRRRRR"),
            (RedisFilesState::Unclear, "RRRRRR", "RRRRRR"),
            (RedisFilesState::PartlyRemoved, "RRRCRC", "CCCCCC"),
            (RedisFilesState::Removed, "LRLCRC", "CCCCCC"),
        ] {
            for (role, expected) in [(ServerKind::Single, single), (ServerKind::Node, node)] {
                let letter = |store| {
                    format!("{:?}", choose_startup_action(files, role, store))[..1].to_owned()
                };
                assert_eq!(stores.map(letter).concat(), expected, "{files:?} {role:?}");
            }
        }
    }
}
