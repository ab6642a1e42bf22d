//! Opens a store despite flipped bits. No other node can repair a store that does not open, so the
//! checksum of the record finds the bit.
//!
//! # Invariant
//! - A replica with a corrected key is odd: it serves no client until the others have confirmed it.

use aryavarth::{Error, FlippedBit, KvStore, Options};

use super::differences;
use crate::data_dir::DataDir;
use crate::files::identity_file::{IdentityFile, Phase};
use crate::files::saved_topology;
use crate::reserved;

/// Each correction repeats the opening. With more flipped bits, the node is replaced.
const MAX_CORRECTIONS: usize = 32;

pub(super) fn open(data_dir: &DataDir, options: &Options) -> Result<KvStore, Error> {
    let open = || KvStore::open_with(data_dir.directory(), options.clone());
    for _ in 0..MAX_CORRECTIONS {
        match open() {
            // A device may fail once. What it cannot read twice is lost.
            Err(error) if error.is_unreadable() => break,
            Err(error) => correct(data_dir, options, &error).ok_or(error)?,
            opened => return opened,
        }
    }
    open()
}

/// `None` if the corruption stays.
fn correct(data_dir: &DataDir, options: &Options, corruption: &Error) -> Option<()> {
    let bit = FlippedBit::find(data_dir.directory(), options, corruption)?;
    let Phase::Member { node, .. } = IdentityFile::read(data_dir).ok()??.phase else { return None };
    let topology = saved_topology::read(data_dir)?;
    if let Some(key) = bit.key() {
        let shard = reserved::group_in(&topology, key);
        // Without another voter, nothing could confirm the correction.
        topology.replicas(shard).filter(|it| it.voters.iter().any(|voter| *voter != node))?;
        differences::save_as_odd(data_dir, node, shard).ok()?;
    }
    bit.correct().ok()?;
    tracing::error!(place = corruption.place(), "flipped bit corrected; check the disk");
    Some(())
}
