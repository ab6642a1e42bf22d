//! Tests a store's guarantees when its disk fails: every error is reported immediately and
//! accurately, and no data is lost or invented as a result.
//!
//! ```text
//!  run 0:  all the calls, 1 … N
//!  run k:  call k fails ─▶ the step it is in fails, or copes ─▶ the other steps go on, or the store is
//!          fenced ─▶ what is read is right throughout ─▶ reopened, after a power cut too: as allowed
//! ```

mod copies;
mod each_call;
mod emptied;
mod full_disk;
mod reads;
mod transient;
