//! Errors from reading or writing index segments.

use std::path::PathBuf;

pub type Result<T> = std::result::Result<T, PostingsError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum PostingsError {
    /// A segment file is missing, unreadable or modified, so the documents must be reindexed.
    #[error("{} is corrupt: {detail}", path.display())]
    Corrupt { path: PathBuf, detail: String },
    /// A new segment could not be written. The existing layers are unchanged, so the merge can be
    /// retried.
    #[error("cannot write {}: {detail}", path.display())]
    NotWritten { path: PathBuf, detail: String },
    #[error("the merge was cancelled")]
    Cancelled,
}
