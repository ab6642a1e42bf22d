//! Errors from querying or updating a search index.

use aryavarth_postings::PostingsError;
use aryavarth_query::SearchError;

pub type Result<T> = std::result::Result<T, IndexError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexError {
    /// The request failed, but the index itself is intact.
    #[error(transparent)]
    Search(#[from] SearchError),
    #[error(transparent)]
    Files(#[from] PostingsError),
}
