//! Caches the last known topology in the file `cluster.topology`. At startup, a node without a
//! replica of the meta group uses it to find the other nodes. Nothing else depends on the file, so
//! it may be stale or missing.

use aryavarth_topology::Topology;

use crate::data_dir::DataDir;
use crate::error::NodeError;

const FILE: &str = "cluster.topology";

/// Reads the topology, if there is a valid one.
pub(crate) fn read(data_dir: &DataDir) -> Option<Topology> {
    let bytes = data_dir.read(FILE).ok()??;
    Topology::decode(&bytes)
        .inspect_err(|error| tracing::warn!(%error, "ignoring {FILE} because it is invalid"))
        .ok()
}

/// Saves the topology. A failure is only logged, because the file is written again on the next
/// topology change.
pub(crate) fn write(data_dir: &DataDir, topology: &Topology) {
    if let Err(error) = try_write(data_dir, topology) {
        tracing::warn!(%error, "failed to write {FILE}");
    }
}

/// Saves the topology and returns any error. Use this when the caller cannot continue without the
/// file.
pub(crate) fn try_write(data_dir: &DataDir, topology: &Topology) -> Result<(), NodeError> {
    data_dir.replace(FILE, &topology.encode())
}
