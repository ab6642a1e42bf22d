//! Opens a store, correcting single-bit errors that would prevent it from opening. Other nodes
//! cannot repair a store that is not open, so the flipped bit is located using the record's
//! checksum.
//!
//! # Invariant
//! - A replica with a corrected record is marked as divergent, and serves no clients until the
//!   other replicas have confirmed its data.

use aryavarth::{Error, FlippedBit, KvStore, Options};

use super::differences;
use crate::data_dir::DataDir;
use crate::files::identity_file::{IdentityFile, MembershipPhase};
use crate::files::saved_topology;
use crate::reserved;

/// Maximum number of flipped bits to correct at startup. Each correction requires reopening the
/// store. If more bits are flipped, the node is replaced.
const MAX_CORRECTIONS: usize = 32;

pub(super) fn open(data_dir: &DataDir, options: &Options) -> Result<KvStore, Error> {
    let open = || KvStore::open_with(data_dir.directory(), options.clone());
    for _ in 0..MAX_CORRECTIONS {
        match open() {
            // Retry once, because a read error may be transient. Data that is unreadable twice is
            // considered lost.
            Err(error) if error.is_unreadable() => break,
            Err(error) => correct(data_dir, options, &error).ok_or(error)?,
            opened => return opened,
        }
    }
    open()
}

/// Tries to fix `corruption` by restoring a single flipped bit. Returns `None` if it cannot be
/// corrected.
fn correct(data_dir: &DataDir, options: &Options, corruption: &Error) -> Option<()> {
    let bit = FlippedBit::find(data_dir.directory(), options, corruption)?;
    let MembershipPhase::Member { node, .. } = IdentityFile::read(data_dir).ok()??.phase else {
        return None;
    };
    let topology = saved_topology::read(data_dir)?;
    if let Some(key) = bit.key() {
        let shard = reserved::group_for_key_in_topology(&topology, key);
        // Correct the bit only if the shard has another voter, whose replica can confirm the
        // correction.
        topology.replicas(shard).filter(|it| it.voters.iter().any(|voter| *voter != node))?;
        differences::persist_divergence(data_dir, node, shard).ok()?;
    }
    bit.correct().ok()?;
    tracing::error!(
        place = corruption.describe_without_advice(),
        "flipped bit corrected; check the disk"
    );
    Some(())
}
