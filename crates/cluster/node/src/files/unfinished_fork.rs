//! The file `cluster.fork`, which exists while `aryavarth cluster fork` rewrites a directory.
//!
//! A fork changes several directories, and cannot do so atomically. The file keeps a node from
//! starting on a half-rewritten directory. It contains the id of the original cluster, so that if
//! the command is run again, it can recognize the directories that already have the new id.

use aryavarth_topology::ClusterId;

use crate::data_dir::DataDir;
use crate::error::NodeError;

const FILE: &str = "cluster.fork";

/// Returns the id of the original cluster if a fork of this directory was interrupted.
pub(crate) fn original_cluster_id(data_dir: &DataDir) -> Result<Option<ClusterId>, NodeError> {
    let parse = |bytes: Vec<u8>| u64::from_str_radix(str::from_utf8(&bytes).ok()?, 16).ok();
    Ok(data_dir.read(FILE)?.and_then(parse).map(ClusterId))
}

/// Marks the directory as being forked from the cluster `origin`.
pub(crate) fn mark_fork_started(data_dir: &DataDir, origin: ClusterId) -> Result<(), NodeError> {
    data_dir.replace(FILE, origin.to_string().as_bytes())
}

/// Removes the file that marks an unfinished fork, so that a node can start in this directory.
pub(crate) fn mark_fork_finished(data_dir: &DataDir) -> Result<(), NodeError> {
    data_dir.remove(FILE)
}

/// Fails with [`NodeError::NotNow`] if a fork of this directory was interrupted.
pub(crate) fn check_no_unfinished_fork(data_dir: &DataDir) -> Result<(), NodeError> {
    match data_dir.read(FILE)? {
        None => Ok(()),
        Some(_) => Err(NodeError::NotNow {
            directory: data_dir.directory().to_owned(),
            detail: "`aryavarth cluster fork` was interrupted: run it again with the same directories",
        }),
    }
}
