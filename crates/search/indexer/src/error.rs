//! Errors that prevent a search index from being read.

use aryavarth_base::containment::Panicked;
use aryavarth_postings::PostingsError;
use aryavarth_query::SearchError;
use aryavarth_search_index::IndexError;

pub type Result<T> = std::result::Result<T, IndexerError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexerError {
    /// The request could not wait any longer for the index to be built. A retry may succeed.
    #[error("LOADING The index is being built: {percent} % of the keys were read")]
    Building { percent: u64 },
    #[error(
        "OOM The indexes need more than {limit} bytes: raise search-max-memory, or drop an index"
    )]
    TooLarge { limit: usize },
    #[error(
        "OOM The index files need more than {limit} bytes, which is out of proportion to the data: \
         index fewer fields, or drop an index"
    )]
    FilesTooLarge { limit: usize },
    /// An update of the index panicked, so the index must be rebuilt.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    #[error(
        "ERR internal error: building the index has failed repeatedly, and is tried again within five \
         minutes; see the server's log"
    )]
    Failed,
    #[error("ERR search-indexing is off on this node: start it with `--search-indexing yes`")]
    SwitchedOff,
    /// The index's files are unusable, so it must be rebuilt.
    #[error("IOERR {0}")]
    Files(#[from] PostingsError),
    #[error("IOERR {0}")]
    Store(#[from] aryavarth::Error),
    #[error(transparent)]
    Search(#[from] SearchError),
}

impl From<IndexError> for IndexerError {
    fn from(error: IndexError) -> IndexerError {
        match error {
            IndexError::Search(error) => error.into(),
            IndexError::Files(error) => error.into(),
        }
    }
}
