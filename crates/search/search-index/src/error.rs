//! Why an index gives no answer.

use aryavarth_postings::PostingsError;
use aryavarth_query::SearchError;

pub type Result<T> = std::result::Result<T, IndexError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexError {
    /// Only this request has failed.
    #[error(transparent)]
    Search(#[from] SearchError),
    #[error(transparent)]
    Files(#[from] PostingsError),
}
