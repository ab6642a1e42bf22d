//! Tests a store's guarantees when its disk fails: every error is reported immediately and
//! accurately, and no data is lost or invented as a result.
//!
//! ```text
//!  run 0:  no fault; records the disk calls 1 … N
//!  run k:  disk call k fails ─▶ the current step returns an error or recovers
//!                            ─▶ later steps succeed, or the store rejects all writes
//!                            ─▶ reads stay correct throughout
//!                            ─▶ after a restart or power failure, the contents match the model
//! ```

mod copies;
mod each_call;
mod emptied;
mod full_disk;
mod reads;
mod transient;
