//! Why an index cannot be read.

use aryavarth_base::containment::Panicked;
use aryavarth_postings::PostingsError;
use aryavarth_query::SearchError;
use aryavarth_search_index::IndexError;

pub type Result<T> = std::result::Result<T, IndexerError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexerError {
    /// The request has ended before the index was complete. Another one may succeed.
    #[error("LOADING The index is being built: {percent} % of the keys were read")]
    Building { percent: u64 },
    #[error(
        "OOM The indexes need more than {limit} bytes: raise search-max-memory, or drop an index"
    )]
    TooLarge { limit: usize },
    /// A change has panicked. The index must be built again.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    #[error(
        "ERR internal error: building the index has failed repeatedly, and is tried again within five \
         minutes; see the server's log"
    )]
    Failed,
    #[error("ERR search-indexing is off on this node: start it with `--search-indexing yes`")]
    SwitchedOff,
    /// The index must be built again.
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
