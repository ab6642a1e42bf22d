//! Errors that occur while starting or running a server. The variants are distinguished by what the
//! operator must do next. Command errors are defined in the keyspace layer.

use std::io;
use std::path::PathBuf;

use aryavarth_acl::FileError;
use aryavarth_connections::net::listener::ListenError;
use aryavarth_keyspace::databases::OpenError;
use aryavarth_node::NodeError;
use aryavarth_settings::{ConfigError, SettingOrigin};

use crate::tls::TlsConfigError;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid and must be corrected.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The store could not be opened or closed.
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
    /// The Redis data files in the directory cannot be loaded. The message explains what to do.
    #[error("{0}")]
    OldData(String),
    /// The backup destination is unusable. Correct the `backup-to` setting.
    #[error("backup-to: {0}")]
    Backups(#[from] aryavarth_backup::Error),
    /// The backup could not be completed at shutdown: keep the volume, and start the server again.
    #[error(
        "the backup in `backup-to` may lack the last writes: {0}; keep the data directory, and start \
         the server again to complete the backup"
    )]
    FinalBackup(aryavarth_backup::Error),
    /// The server cannot listen on an address. Choose another address, or stop the program that is
    /// using it.
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    /// No listener is configured. Set a port or a Unix socket path.
    #[error("nothing to listen on: set `port`, `tls-port` or `unixsocket`")]
    NoListener,
    /// A TLS certificate or private key is unusable, and its file must be replaced.
    #[error("{path}: {detail}")]
    Tls { path: PathBuf, detail: String },
    /// The ACL file is invalid and must be corrected.
    #[error(transparent)]
    Users(#[from] FileError),
    /// A user definition in the configuration is invalid and must be corrected.
    #[error("{place}: user \"{user}\": {detail}")]
    User { place: SettingOrigin, user: String, detail: String },
    /// The node could not start, or had to stop.
    #[error(transparent)]
    Cluster(NodeError),
    /// The operating system refused an operation.
    #[error("cannot {operation}: {source}")]
    Io { operation: &'static str, source: io::Error },
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Error {
        match error {
            NodeError::Store(error) => Error::Store(error),
            error => Error::Cluster(error),
        }
    }
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        match error {
            OpenError::Store(error) => error.into(),
            OpenError::Cluster(advice) => {
                NodeError::Setting { setting: "cluster", detail: advice.to_owned() }.into()
            }
            OpenError::OldData(advice) => Error::OldData(advice.to_owned()),
        }
    }
}

impl From<ListenError> for Error {
    fn from(ListenError { address, source }: ListenError) -> Error {
        Error::Listen { address: address.to_string(), source }
    }
}

impl From<TlsConfigError> for Error {
    fn from(problem: TlsConfigError) -> Error {
        Error::Tls { path: problem.path, detail: problem.detail }
    }
}

impl Error {
    pub(crate) fn io(operation: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { operation, source }
    }
}
