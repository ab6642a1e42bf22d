//! The promises of a store whose disk fails: an error is an error at once, is reported as what it is, and
//! nothing is lost or made up because of it.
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
mod passing;
mod reads;
