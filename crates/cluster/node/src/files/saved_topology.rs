//! The last known topology, in the file `cluster.topology`. A node without a replica of the meta
//! group finds the other nodes by it when it starts. The file may be old or missing: nothing else
//! depends on it.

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

/// Writes the topology. A failed write is repeated with the next topology.
pub(crate) fn write(data_dir: &DataDir, topology: &Topology) {
    if let Err(error) = try_write(data_dir, topology) {
        tracing::warn!(%error, "failed to write {FILE}");
    }
}

/// Writes the topology, for a caller that cannot continue without the file.
pub(crate) fn try_write(data_dir: &DataDir, topology: &Topology) -> Result<(), NodeError> {
    data_dir.replace(FILE, &topology.encode())
}
