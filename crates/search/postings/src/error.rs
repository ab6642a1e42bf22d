//! Why a segment cannot be read or written.

use std::path::PathBuf;

pub type Result<T> = std::result::Result<T, PostingsError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum PostingsError {
    /// A file is missing, unreadable or changed. The documents must be indexed again.
    #[error("{} is corrupt: {detail}", path.display())]
    Corrupt { path: PathBuf, detail: String },
    /// The layers are unchanged, and the merge can be repeated.
    #[error("cannot write {}: {detail}", path.display())]
    NotWritten { path: PathBuf, detail: String },
    #[error("the merge was cancelled")]
    Cancelled,
}
