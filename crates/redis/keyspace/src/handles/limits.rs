//! Bounds the resources that one command may use.
//!
//! | module | contents |
//! |---|---|
//! | `batch_limits` | the size of the writes in one batch |
//! | `copies` | the memory that a command allocates |
//! | `work` | the work that a command may do on a shared worker thread |

pub mod batch_limits;
pub mod copies;
pub mod work;
