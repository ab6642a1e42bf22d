//! The file `cluster.version`, which records the minimum cluster version that a release must
//! support to use the directory.

use aryavarth_topology::{ClusterVersion, Error};
use parking_lot::Mutex;

use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase};
use crate::files::saved_topology;
use crate::options::ClusterOptions;

const FILE: &str = "cluster.version";

/// Checks that this release may open the store in a directory, since an older release could mistake
/// newer data for corruption.
///
/// # Errors
/// Fails if the release is too old or too new for the directory's cluster.
pub(crate) fn check_directory_version(options: &ClusterOptions) -> Result<(), NodeError> {
    let required = VersionFile::open(options)?.version();
    let phase = IdentityFile::read(&options.data_dir)?.map(|it| it.phase);
    if let (
        Some(MembershipPhase::Member { .. } | MembershipPhase::Replacing { .. }),
        Some(topology),
    ) = (phase, saved_topology::read(&options.data_dir))
    {
        options.newest_version.check_compatible_with(required.max(topology.version()))?;
    }
    Ok(())
}

/// A running node's handle to its `cluster.version` file.
pub(crate) struct VersionFile {
    data_dir: DataDir,
    /// The version stored in the file. The lock is held while the file is being written.
    version: Mutex<ClusterVersion>,
}

impl VersionFile {
    /// Reads the version file. A directory without one is at the first cluster version.
    ///
    /// # Errors
    /// Fails if the file is invalid or this release is too old for the directory.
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

    /// Durably raises the required version, so that releases older than `version` refuse to open
    /// the directory.
    pub fn raise_version(&self, version: ClusterVersion) -> Result<(), NodeError> {
        let mut written = self.version.lock();
        if *written < version {
            self.data_dir.replace(FILE, format!("{version}\n").as_bytes())?;
            *written = version;
        }
        Ok(())
    }
}
