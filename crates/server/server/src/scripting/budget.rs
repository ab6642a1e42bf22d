//! The memory budget of the catalog, which function libraries and index definitions share.
//!
//! The length of a library says little about its cost, because a loop of a few bytes can create
//! megabytes of descriptions or upvalues. Each library is therefore first loaded into an empty
//! interpreter, and is charged for what remains after a garbage collection. That measurement does
//! not depend on other libraries, so every node and every restart arrives at about the same total.
//!
//! # Invariants
//! - Clients can fill only a part of the budget, so that whatever was accepted loads again even if
//!   its measurement varies slightly.
//! - A change that needs no additional memory, such as a deletion, is never rejected.
//! - A stored library that does not fit provides no functions, but stays in the store, in dumps and
//!   in backups.

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::{Data, RequestOrigin};

use crate::memory_budget::script_memory_limit;

/// The catalog may use at most `1 / SCRIPT_MEMORY_PART` of `script-memory-limit`.
const SCRIPT_MEMORY_PART: usize = 4;
/// The catalog may use at most `1 / USABLE_MEMORY_PART` of the memory of the process.
const USABLE_MEMORY_PART: u64 = 16;
/// Clients must leave `1 / RESERVED_PART` of the budget unused.
const RESERVED_PART: usize = 8;
/// A library's source code is held twice: in the library, and in the serialized catalog.
pub(super) const CODE_COPIES: usize = 2;

/// The memory that the catalog may use after a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatalogBudget {
    bytes: usize,
    is_for_client: bool,
}

impl CatalogBudget {
    /// Returns the whole budget. It applies to entries that a server has already accepted, which
    /// come from the store, a file, a backup or a replication stream.
    pub fn for_stored(data: &Data) -> CatalogBudget {
        let of_scripts = script_memory_limit(data.config()) / SCRIPT_MEMORY_PART;
        let of_process = data.client_memory().usable_bytes() / USABLE_MEMORY_PART;
        CatalogBudget { bytes: of_process.min(of_scripts as u64) as usize, is_for_client: false }
    }

    /// Returns the budget for a change that `sender` requests.
    pub fn for_sender(data: &Data, sender: RequestOrigin) -> CatalogBudget {
        let whole = CatalogBudget::for_stored(data);
        if sender.is_trusted() {
            return whole;
        }
        CatalogBudget { bytes: whole.bytes - whole.bytes / RESERVED_PART, is_for_client: true }
    }

    pub fn bytes(self) -> usize {
        self.bytes
    }

    pub fn is_for_client(self) -> bool {
        self.is_for_client
    }

    /// Returns the total length of source code above which libraries cannot fit.
    pub fn max_code_bytes(self) -> usize {
        self.bytes / CODE_COPIES
    }

    /// Checks a change that takes the catalog's memory from `before` to `after` bytes.
    pub fn check_change(self, before: usize, after: usize) -> CommandResult {
        if after <= self.bytes.max(before) { Ok(()) } else { Err(self.exceeded()) }
    }

    /// Returns the [limit](CommandError::Limit) error for entries that do not fit.
    pub fn exceeded(self) -> CommandError {
        let text = format!(
            "ERR function libraries and index definitions would exceed their memory budget of {} \
             bytes: remove some, or raise script-memory-limit and, if necessary, add memory",
            self.bytes
        );
        CommandError::Limit(text.into())
    }
}
