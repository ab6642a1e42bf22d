//! The file `cluster.version`: a release needs at least this cluster version to use the directory.

use aryavarth_topology::{ClusterVersion, Error};
use parking_lot::Mutex;

use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, Phase};
use crate::files::saved_topology;
use crate::options::ClusterOptions;

const FILE: &str = "cluster.version";

/// Checks that this release may open the store of a directory. An older one could mistake new data for corruption.
///
/// # Errors
/// If the release is too old or too new for the cluster of the directory.
pub(crate) fn check_directory(options: &ClusterOptions) -> Result<(), NodeError> {
    let required = VersionFile::open(options)?.version();
    let phase = IdentityFile::read(&options.data_dir)?.map(|it| it.phase);
    if let (Some(Phase::Member { .. } | Phase::Replacing { .. }), Some(topology)) =
        (phase, saved_topology::read(&options.data_dir))
    {
        options.newest_version.check_runs_in(required.max(topology.version()))?;
    }
    Ok(())
}

/// The file of a node that runs.
pub(crate) struct VersionFile {
    data_dir: DataDir,
    /// Locked while the file is written.
    version: Mutex<ClusterVersion>,
}

impl VersionFile {
    /// Reads the file. A directory without one has the first version.
    ///
    /// # Errors
    /// If the file is invalid, or this release is too old for the directory.
    pub fn open(options: &ClusterOptions) -> Result<VersionFile, NodeError> {
        let data_dir = options.data_dir.clone();
        let invalid = |error: Error| NodeError::IdentityFile {
            path: data_dir.directory().join(FILE),
            detail: format!("{error}: copy the file from another node"),
        };
        let version = match data_dir.read(FILE)? {
            Some(bytes) => String::from_utf8_lossy(&bytes).trim().parse().map_err(invalid)?,
            None => ClusterVersion::FIRST,
        };
        if options.newest_version < version {
            return Err(
                Error::ReleaseTooOld { release: options.newest_version, cluster: version }.into()
            );
        }
        Ok(VersionFile { data_dir, version: Mutex::new(version) })
    }

    pub fn version(&self) -> ClusterVersion {
        *self.version.lock()
    }

    /// Makes the directory refuse releases before `version`, durably.
    pub fn raise(&self, version: ClusterVersion) -> Result<(), NodeError> {
        let mut written = self.version.lock();
        if *written < version {
            self.data_dir.replace(FILE, format!("{version}\n").as_bytes())?;
            *written = version;
        }
        Ok(())
    }
}
