//! Lets commands query the search indexes that the indexer maintains. Index definitions are stored
//! in the catalog, together with the function libraries.

pub(crate) mod backpressure;
pub(crate) mod call;
pub(crate) mod cursor;
pub(crate) mod permission;
pub(crate) mod request;
pub(crate) mod spelling;
pub(crate) mod status;
